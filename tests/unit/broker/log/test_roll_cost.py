"""Rolls are spread over time, and each one causes little work."""

from itertools import pairwise

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.sim_disk import SimDisk, SimFile

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.producers import decode, snapshot_path

MIB = 1 << 20


def opened(segment_bytes, directory="t-0", disk=None):
    config = LogConfig(segment_bytes=segment_bytes)
    return Log.open(disk or SimDisk(), directory, config, now_ms=NOW_MS, clean=False)


def first_limit(directory):
    log = opened(8 * MIB, directory)
    append(log, make_batch())
    return log.active.safe_size


@pytest.mark.parametrize("topic", ["rolling", "orders", "t"])
@pytest.mark.parametrize("partitions", [range(12), range(0, 36, 3)], ids=["all", "led by one of three"])
def test_partitions_that_fill_at_the_same_rate_roll_evenly_over_time(topic, partitions):
    shares = sorted(first_limit(f"{topic}-{index}") / (8 * MIB) for index in partitions)
    assert 1 / 16 <= shares[0] < shares[-1] <= 1
    gaps = [later - earlier for earlier, later in pairwise([*shares, shares[0] + 1])]
    assert 0.015 < min(gaps) <= max(gaps) < 0.21


def test_replicas_agree_on_the_first_roll_and_topics_differ():
    assert first_limit("t-1") == first_limit("data/t-1") != first_limit("u-1")


@pytest.fixture
def calls(monkeypatch):
    """The preallocations and truncations of segment files."""
    calls = []
    for name, call in (("allocate", SimFile.allocate), ("truncate", SimFile.truncate)):

        def recorded(file, length, name=name, call=call):
            if file.path.endswith(".log"):
                calls.append((name, length))
            call(file, length)

        monkeypatch.setattr(SimFile, name, recorded)
    return calls


def fill_segment(log):
    active, batch = log.active, make_batch(size=30_000)
    while log.active is active:
        append(log, bytearray(batch))


def test_the_successor_of_a_full_segment_is_preallocated_once_and_not_trimmed(calls):
    log = opened(2 * MIB)
    fill_segment(log)
    fill_segment(log)
    calls.clear()
    fill_segment(log)
    assert calls == [("allocate", 2 * MIB)]
    assert log.segments[-2].size > 2 * MIB - 31_000

    calls.clear()
    size = log.active.size
    log.roll(NOW_MS)
    append(log, make_batch())
    assert calls == [("truncate", size)], "a short segment is trimmed, and its successor starts small"


def test_a_roll_stores_the_producer_state_at_the_end_of_the_sealed_segment():
    log = opened(1000)
    append(log, make_batch(size=600, producer=(7, 0, 0)))
    append(log, make_batch(size=600, producer=(7, 0, 1)), make_batch(producer=(8, 0, 0)))
    assert log.snapshots.offsets == [log.active.base_offset] == [1]
    entries = decode(log.disk.read_bytes(snapshot_path(log.directory, 1)))
    assert [(entry.producer_id, entry.last_sequence) for entry in entries] == [(7, 0)]

    log.sync()
    recovered = opened(1000, disk=log.disk)
    assert [(entry.producer_id, entry.last_offset) for entry in recovered.producers] == [(7, 1), (8, 2)]


def test_a_roll_between_staged_batches_stores_the_state_at_each_new_segment():
    log = opened(1000)
    append(log, *(make_batch(size=600, producer=(7, 0, sequence)) for sequence in range(3)))
    assert log.snapshots.offsets == [1, 2]
    assert [decode(log.snapshots.read(offset))[0].last_sequence for offset in (1, 2)] == [0, 1]
