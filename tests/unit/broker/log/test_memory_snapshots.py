"""A truncation replays only the batches after a recent copy of the producer state, and gets the state of a full replay."""

import random

import pytest
from tests.harness.log.support import append, make_batch
from tests.harness.log.transactions import end, write

from strandline_broker.log import producers
from strandline_broker.log.segments.segment import Segment
from strandline_broker.log.state import memory_snapshots
from strandline_broker.log.state.memory_snapshots import INTERVAL_BYTES


def refresh(log, high_watermark):
    log.history.copies.refresh(log.producers, log.active, high_watermark)


def truncate(log, offset, high_watermark):
    log.producers.settle_transactions(high_watermark)
    log.truncate_to(offset)


@pytest.fixture
def replayed_offsets(monkeypatch):
    """Collects the offsets of the batches whose headers are read."""
    offsets = []
    intact_headers = Segment.intact_headers

    def recording(segment, *arguments):
        for position, header in intact_headers(segment, *arguments):
            offsets.append(header.base_offset)
            yield position, header

    monkeypatch.setattr(Segment, "intact_headers", recording)
    return offsets


def fill(log, count, producer_id=7):
    """Append batches that are together larger than the interval."""
    for sequence in range(count):
        append(log, make_batch(producer=(producer_id, 0, sequence), size=INTERVAL_BYTES // count))


def test_a_truncation_reads_only_the_batches_after_the_copy(open_log, replayed_offsets):
    log = open_log()
    fill(log, 100)
    refresh(log, 100)
    for sequence in range(100, 104):
        append(log, make_batch(producer=(7, 0, sequence)))
    truncate(log, 102, high_watermark=101)
    assert min(replayed_offsets) >= 98  # A lookup begins at an index entry.
    assert log.producers.get(7).last_sequence == 101


def test_a_truncation_after_a_crash_reads_only_the_batches_from_the_recorded_high_watermark(
    open_log, replayed_offsets
):
    log = open_log()
    fill(log, 100)
    write(log, 8, 0, b"key", b"value")
    end(log, 8, committed=False)
    for sequence in range(100, 104):
        append(log, make_batch(producer=(7, 0, sequence)))
    log.abandon("killed")

    log = open_log(high_watermark=101)
    replayed_offsets.clear()
    truncate(log, 104, high_watermark=101)
    assert min(replayed_offsets) >= 98  # A lookup begins at an index entry.
    assert log.producers.get(7).last_sequence == 101
    assert log.first_unstable_offset == 100


def test_the_copies_of_an_idle_log_do_not_keep_evicted_producers(open_log):
    log = open_log()
    for producer_id in range(20):
        append(log, make_batch(producer=(producer_id, 0, 0), size=INTERVAL_BYTES // 20))
    refresh(log, 20)
    log.producers.evict(15)
    for _ in range(2):
        refresh(log, 20)
    assert log.history.copies.truncate(log.active, 20).entries == list(log.producers)


def test_a_copy_above_the_high_watermark_is_not_used(open_log):
    log = open_log()
    fill(log, 4)
    write(log, 8, 0, b"key", b"value")
    end(log, 8, committed=True)
    refresh(log, 5)
    append(log, make_batch())
    truncate(log, 6, high_watermark=5)
    assert log.first_unstable_offset == 4


def test_a_copy_does_not_outlive_the_batches_that_it_describes(open_log):
    log = open_log()
    fill(log, 4)
    refresh(log, 4)
    refresh(log, 4)
    truncate(log, 0, high_watermark=4)
    for sequence in range(6):
        append(log, make_batch(producer=(8, 0, sequence)))
    truncate(log, 5, high_watermark=5)
    assert [entry.producer_id for entry in log.producers] == [8]


@pytest.mark.parametrize("seed", range(8))
def test_random_truncations_give_the_state_of_a_full_replay(open_log, monkeypatch, seed):
    monkeypatch.setattr(memory_snapshots, "INTERVAL_BYTES", 200)
    rng, log, high_watermark = random.Random(seed), open_log(), 0
    for _ in range(150):
        producer_id = rng.randrange(3)
        entry = log.producers.get(producer_id)
        action = rng.choices(
            ["write", "end", "replicate", "refresh", "roll", "crash", "truncate"], [8, 4, 3, 4, 0.3, 1.5, 2]
        )[0]
        if action == "write":
            write(log, producer_id, entry.last_sequence + 1 if entry else 0, b"key", b"value")
        elif action == "end":
            end(log, producer_id, committed=rng.random() < 0.5)
        elif action == "replicate":
            high_watermark = rng.randint(high_watermark, log.end_offset)
        elif action == "refresh":
            refresh(log, high_watermark)
        elif action == "roll":
            log.seal(0)
        elif action == "crash":
            log.sync()
            recovery_point = rng.choice([0, log.end_offset])
            log.abandon("killed")
            log = open_log(recovery_point=recovery_point, high_watermark=rng.randint(0, high_watermark))
        elif high_watermark < log.end_offset:
            is_unclean = rng.random() < 0.2
            truncate(log, rng.randrange(0 if is_unclean else high_watermark, log.end_offset), high_watermark)
            high_watermark = min(high_watermark, log.end_offset)
            expected = producers.ProducerState()
            for segment in log.segments:
                producers.replay_segment(expected, segment, segment.headers(), 0, log.end_offset)
            for state in (expected, log.producers):
                state.settle_transactions(high_watermark)
            assert set(log.producers) == set(expected)
            assert log.producers.first_unstable_offset == expected.first_unstable_offset
