"""When a leader sends a plain response although the follower accepts a compressed one."""

import errno
import random
from types import SimpleNamespace

import pytest
from tests.harness.wire.compressed import split_response

from strandline_broker.replica.compression import LeaderCompression
from strandline_protocol.fetch_compression import PLAIN_HEADER_BYTES, ResponseDecompressor
from strandline_protocol.file_range import FileRange

HEADER = bytes(PLAIN_HEADER_BYTES)
QUARTER_MIB = 256 << 10
NOISE = random.Random(0).randbytes(1_000)


class Link:
    """Both ends of one connection."""

    def __init__(self, leader=None):
        self.stream = (leader or LeaderCompression(0.0)).open_stream()
        self._decompressor = ResponseDecompressor()

    def send(self, body, now=0.0):
        """Return whether the body was compressed."""
        plain = HEADER + body
        response = self.stream.encode(plain, 1, now)
        if response is plain:
            return False
        assert self._decompressor.decompress(*split_response(response)).tobytes() == body
        return True


def test_only_bodies_of_medium_size_are_compressed():
    link = Link()
    outcomes = [link.send(bytes(size)) for size in (63, 64, QUARTER_MIB + 1, QUARTER_MIB)]
    assert outcomes == [False, True, False, True]


def test_all_connections_share_the_rate_limit():
    leader = LeaderCompression(0.0)
    links = [Link(leader), Link(leader)]
    for number in range(200):  # 20 MB within one second, after an idle hour
        links[number % 2].send(bytes(100_000), 3600 + number / 200)
    assert leader.input_bytes == pytest.approx(10_000_000 + (1 << 20), abs=150_000)


@pytest.mark.parametrize(("saving", "plain_count"), [(0.0, 64), (0.1, 64), (0.2, 0)])
def test_a_small_saving_starts_a_bypass_of_16_mib(saving, plain_count):
    link, rng = Link(), random.Random(0)
    for second in range(4):
        assert link.send(bytes(QUARTER_MIB), second), "an earlier good sample must not count"
    for second in range(4, 8):
        assert link.send(rng.randbytes(int(QUARTER_MIB * (1 - saving))).ljust(QUARTER_MIB, b"\0"), second)
    outcomes = [link.send(bytes(QUARTER_MIB), 8 + second) for second in range(plain_count + 5)]
    assert outcomes == [False] * plain_count + [True] * 5


def fail_to_read(length, offset):
    raise OSError(errno.EIO, "damaged")


@pytest.mark.parametrize("pread", [fail_to_read, lambda length, offset: b"too short"])
def test_an_unreadable_range_leaves_the_window_untouched(pread):
    link = Link()
    parts = [HEADER, NOISE, FileRange(SimpleNamespace(pread=pread), 0, 100)]
    assert link.stream.encode(parts, 1, 0.0) is parts
    assert link.send(NOISE)
