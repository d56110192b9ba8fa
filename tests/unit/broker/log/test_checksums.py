"""The checksum of small files, and the cross-checks of files that earlier versions wrote without one."""

import json

import pytest
from tests.harness.log.support import NOW_MS, make_batch
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.state.checkpoints import encode_epochs, encode_single_offset
from strandline_broker.log.state.checksums import ChecksumError, is_intact, verified, with_checksum


@pytest.mark.parametrize("content", [b"0\n1\n1234\n", b'{"first": 1000, "end": 2000}'])
def test_every_flipped_bit_is_detected_and_corrected(content):
    data = with_checksum(content)
    assert is_intact(data)
    for bit in range(8 * len(data)):
        damaged = (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))
        assert not is_intact(damaged)
        assert verified(damaged) == content


def test_other_damage_is_rejected():
    with pytest.raises(ChecksumError):
        verified(with_checksum(b"0\n1\n1234\n").replace(b"1234", b"9876"))


def test_the_stored_bytes_never_change():
    checksum = b"01100010011011000001111011001000".translate(bytes.maketrans(b"01", b" \t"))
    assert encode_single_offset(7) == b"0\n1\n7\t\t" + checksum + b"\n"


def test_a_reader_that_knows_no_checksum_gets_the_same_fields():
    lines = encode_epochs([(0, 0), (3, 40)]).decode().split("\n")
    assert [line.split() for line in lines if line] == [["0"], ["2"], ["0", "0"], ["3", "40"]]
    assert json.loads(with_checksum(b'{"version": 1}')) == {"version": 1}


def closed_log(disk):
    """Write a tiered log with the offsets 0 to 39, which begins at 12 and on the volume at 25."""
    log = Log.open(disk, "t-0", LogConfig(), now_ms=NOW_MS, clean=True)
    log.start_tiering()
    for _ in range(40):
        log.stage(memoryview(make_batch()), 0, NOW_MS)
    log.write_staged()
    log.advance_tier_start(12)
    log.advance_start(25)
    log.close()


def starts(disk, checkpointed=25):
    log = Log.open(
        disk, "t-0", LogConfig(), now_ms=NOW_MS, clean=True, start_offset=checkpointed, recovery_point=40
    )
    return log.tier.log_start, log.start_offset, log.end_offset


@pytest.mark.parametrize(
    ("tier_start", "local_start"), [(12, 25), (16, 25), (32, 25), (92, 25), (12, 27), (12, 65)]
)
def test_a_start_offset_without_a_checksum_deletes_nothing_unless_another_file_confirms_it(
    tier_start, local_start
):
    disk = SimDisk()
    closed_log(disk)
    disk.write_atomic("t-0/leader-epoch-checkpoint", b"0\n1\n0 12\n")
    disk.write_atomic("t-0/tier-log-start", b"0\n1\n%d\n" % tier_start)
    disk.write_atomic("t-0/log-start-offset", b"0\n1\n%d\n" % local_start)
    assert starts(disk) == (12, 25, 40)


@pytest.mark.parametrize(
    ("name", "expected"), [("tier-log-start", (0, 25, 40)), ("log-start-offset", (12, 25, 40))]
)
def test_a_start_offset_that_cannot_be_corrected_errs_low(name, expected):
    disk = SimDisk()
    closed_log(disk)
    data = disk.read_bytes(f"t-0/{name}")
    disk.write_atomic(f"t-0/{name}", b"0\n1\n39" + data[6:])
    assert starts(disk) == expected
