import random
import struct
from collections import deque
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.log.support import NOW_MS, FailingDisk, OpenLog, append, make_batch
from tests.harness.search import examples

from strandline_broker.log import producers
from strandline_broker.log.producers import CorruptSnapshot, ProducerBatch, ProducerEntry, ProducerState
from strandline_protocol.errors import ErrorCode, KafkaError

LAST = (1 << 31) - 1


@dataclass
class Model:
    """Kafka's rules in the slowest and plainest form."""

    epoch: int = -1
    next_sequence: int = -1
    last_five: deque[tuple[int, int, int, int]] = field(default_factory=lambda: deque(maxlen=5))

    def judge(self, epoch: int, first: int, count: int) -> str | tuple[int, int]:
        last = (first + count - 1) % (1 << 31)
        if self.epoch == -1:
            return "ok"
        if epoch < self.epoch:
            return "epoch"
        if epoch > self.epoch:
            return "ok" if first == 0 else "order"
        for known_first, known_last, base, end in self.last_five:
            if (known_first, known_last) == (first, last):
                return base, end
        return "ok" if first == self.next_sequence else "order"

    def note(self, epoch: int, first: int, count: int, base: int) -> None:
        if epoch != self.epoch:
            self.last_five.clear()
        self.epoch = epoch
        last = (first + count - 1) % (1 << 31)
        self.last_five.append((first, last, base, base + count - 1))
        self.next_sequence = (last + 1) % (1 << 31)


@examples(300)
@given(st.integers(0, 2**32), st.sampled_from([0, 5, LAST - 6]), st.integers(1, 40))
def test_judgement_is_kafkas(seed: int, start: int, steps: int) -> None:
    rng = random.Random(seed)
    state, model, offset = ProducerState(), Model(), 0
    epoch, sequence = 3, start
    history: list[tuple[int, int, int]] = []
    for _ in range(steps):
        kind = rng.randrange(10)
        count = rng.randint(1, 4)
        attempt = (epoch, sequence, count)
        if kind == 0 and history:
            attempt = rng.choice(history[-7:])
        elif kind == 1:
            attempt = (epoch + rng.randint(-1, 1), rng.choice([0, sequence, sequence + 1]) & LAST, count)
        elif kind == 2:
            attempt = (epoch, (sequence + rng.randint(-3, 3)) & LAST, count)
        outcome = model.judge(*attempt)
        try:
            duplicate = state.validate_batch(7, attempt[0], attempt[1], attempt[2] - 1)
            seen: str | tuple[int, int] = "ok"
            if duplicate is not None:
                seen = (duplicate.first_offset, duplicate.last_offset)
        except KafkaError as error:
            seen = {
                ErrorCode.INVALID_PRODUCER_EPOCH: "epoch",
                ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER: "order",
            }[error.code]
        assert seen == outcome
        if outcome == "ok":
            model.note(*attempt, offset)
            state.note(7, attempt[0], attempt[1], attempt[2] - 1, offset + attempt[2] - 1, NOW_MS)
            history.append(attempt)
            offset += attempt[2]
            epoch, sequence = attempt[0], (attempt[1] + attempt[2]) & LAST


def test_sequences_wrap_around() -> None:
    state = ProducerState()
    state.note(1, 0, LAST - 1, 3, 103, NOW_MS)
    entry = state.get(1)
    assert entry is not None
    assert entry.last_sequence == 1
    assert entry.batches[0].first_sequence == LAST - 1
    assert state.validate_batch(1, 0, 2, 0) is None
    assert state.validate_batch(1, 0, LAST - 1, 3) == entry.batches[0]
    with pytest.raises(KafkaError):
        state.validate_batch(1, 0, 5, 0)


def test_sequence_zero_follows_the_last_one() -> None:
    state = ProducerState()
    state.note(1, 0, LAST, 0, 10, NOW_MS)
    assert state.validate_batch(1, 0, 0, 4) is None


def test_changes_can_be_rolled_back() -> None:
    state = ProducerState()
    state.note(1, 0, 0, 0, 0, NOW_MS)
    state.settle()
    before = state.get(1)
    state.note(1, 0, 1, 0, 1, NOW_MS)
    state.note(1, 1, 0, 0, 2, NOW_MS)
    state.note(2, 0, 0, 0, 3, NOW_MS)
    state.undo()
    assert state.get(1) == before
    assert state.get(2) is None
    assert len(state) == 1


def test_expiry_by_last_timestamp_but_not_within_a_transaction() -> None:
    state = ProducerState(expiration_ms=1000)
    state.note(1, 0, 0, 0, 0, NOW_MS)
    state.note(2, 0, 0, 0, 1, NOW_MS + 1)
    state.note(3, 0, 0, 0, 2, NOW_MS, transactional=True)
    state.settle()
    state.expire(NOW_MS + 1000)
    assert [entry.producer_id for entry in state] == [2, 3]
    state.note_marker(3, 0, 1, NOW_MS, 3, committed=True)
    state.settle()
    state.expire(NOW_MS + 1000)
    assert [entry.producer_id for entry in state] == [2]


def test_the_number_of_producers_is_bounded() -> None:
    state = ProducerState(max_producers=16)
    for producer_id in range(100):
        state.note(producer_id, 0, 0, 0, producer_id, NOW_MS + producer_id)
        state.settle()
    assert len(state) <= 16
    assert state.get(99) is not None
    assert state.get(0) is None


def test_made_up_producer_ids_evict_only_each_other() -> None:
    state = ProducerState(max_producers=16)
    for number in range(2):
        state.note(1, 0, number, 0, number, NOW_MS)  # a producer at work
    for producer_id in range(2, 100):
        state.note(producer_id, 0, 0, 0, producer_id, NOW_MS + 10**9)  # as late as the client likes
        state.settle()
    assert state.get(1) is not None
    assert state.get(99) is not None
    assert state.get(2) is None


BATCHES = st.builds(
    ProducerBatch, st.integers(0, LAST), st.integers(0, 2**62), st.integers(0, 1000), st.integers(-1, 2**62)
)
ENTRIES = st.lists(
    st.builds(
        lambda producer_id, epoch, batches, coordinator, txn: ProducerEntry(
            producer_id, epoch, tuple(batches), batches[-1].timestamp if batches else -1, coordinator, txn
        ),
        st.integers(0, 2**63 - 1),
        st.integers(0, 2**15 - 1),
        st.lists(BATCHES, max_size=5),
        st.integers(-1, 2**31 - 1),
        st.integers(-1, 2**62),
    ),
    max_size=5,
    unique_by=lambda entry: entry.producer_id,
)


@given(ENTRIES)
def test_a_reader_that_keeps_one_entry_for_each_producer_gets_its_last_batch(entries) -> None:
    def read_like_older_versions(data):
        return {fields[0]: fields for fields in struct.iter_unpack(">qhiqiqiq", data[10:])}

    last_batches = producers.encode(
        ProducerEntry(
            entry.producer_id,
            entry.epoch,
            entry.batches[-1:],
            entry.last_timestamp,
            entry.coordinator_epoch,
            entry.txn_first_offset,
        )
        for entry in entries
    )
    assert read_like_older_versions(producers.encode(entries)) == read_like_older_versions(last_batches)


@pytest.mark.parametrize("last", [ProducerEntry(1, 0), ProducerEntry(1, 1, (ProducerBatch(0, 9, 0, -1),))])
def test_a_snapshot_entry_without_a_batch_or_with_another_epoch_replaces_earlier_ones(last) -> None:
    first = ProducerEntry(1, 0, (ProducerBatch(3, 8, 0, -1),))
    assert producers.decode(producers.encode([first, last])) == [last]


def test_a_snapshot_that_format_7_stored_has_several_batches_of_a_producer() -> None:
    # Never change these bytes. The archive of format 7 has no such snapshot.
    stored = bytes.fromhex(
        "00014fbaed1f00000002"
        "0000000000000007000200000001000000000000000b0000000100000000000003e800000003000000000000000a"
        "0000000000000007000200000004000000000000000e0000000200000000000007d000000003000000000000000a"
    )
    batches = (ProducerBatch(1, 11, 1, 1000), ProducerBatch(4, 14, 2, 2000))
    entries = [ProducerEntry(7, 2, batches, 2000, coordinator_epoch=3, txn_first_offset=10)]
    assert producers.decode(stored) == entries
    assert producers.encode(entries) == stored


def test_a_snapshot_has_all_batches_only_of_the_producers_that_wrote_last(monkeypatch) -> None:
    monkeypatch.setattr(producers, "MAX_PRODUCERS_WITH_ALL_BATCHES", 2)
    state = ProducerState()
    writes = [(1, 0), (2, 0), (2, 1), (3, 0), (3, 1), (1, 1), (4, 0), (5, 0)]
    for offset, (producer_id, sequence) in enumerate(writes):
        state.note(producer_id, 0, sequence, 0, offset, NOW_MS)
    loaded = producers.decode(producers.encode(state))
    offsets = {entry.producer_id: [batch.last_offset for batch in entry.batches] for entry in loaded}
    assert offsets == {1: [0, 5], 2: [2], 3: [3, 4], 4: [6], 5: [7]}


@given(ENTRIES)
def test_snapshots_round_trip(entries: list[ProducerEntry]) -> None:
    assert producers.decode(producers.encode(entries)) == entries


@given(ENTRIES, st.data())
def test_damaged_snapshots_are_recognised(entries: list[ProducerEntry], data: st.DataObject) -> None:
    good = producers.encode(entries)
    broken = bytearray(good)
    broken[data.draw(st.integers(0, len(good) - 1))] ^= data.draw(st.integers(1, 255))
    with pytest.raises(CorruptSnapshot):
        producers.decode(bytes(broken))
    with pytest.raises(CorruptSnapshot):
        producers.decode(good[: data.draw(st.integers(0, len(good) - 1))])


class TestInTheLog:
    def test_duplicates_answer_with_the_original_offsets_and_write_nothing(self, open_log: OpenLog) -> None:
        log = open_log()
        batches = [make_batch(2, producer=(4, 0, sequence)) for sequence in range(0, 14, 2)]
        append(log, *[bytearray(batch) for batch in batches])
        size = log.size_bytes
        for number, batch in enumerate(batches):
            if number < 2:
                with pytest.raises(KafkaError) as caught:
                    log.stage(memoryview(bytearray(batch)), 0, NOW_MS)
                assert caught.value.code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
                continue
            staged = log.stage(memoryview(bytearray(batch)), 0, NOW_MS)
            assert (staged.base_offset, staged.last_offset) == (2 * number, 2 * number + 1)
            assert staged.duplicate
        log.write_staged()
        assert (log.size_bytes, log.end_offset) == (size, 14)

    def test_a_duplicate_within_one_burst(self, open_log: OpenLog) -> None:
        log = open_log()
        first = log.stage(memoryview(make_batch(1, producer=(4, 0, 0))), 0, NOW_MS)
        again = log.stage(memoryview(make_batch(1, producer=(4, 0, 0))), 0, NOW_MS)
        assert (first.base_offset, again.base_offset, again.duplicate) == (0, 0, True)
        log.write_staged()
        assert log.end_offset == 1

    def test_an_unknown_producer_may_start_anywhere(self, open_log: OpenLog) -> None:
        log = open_log()
        append(log, make_batch(1, producer=(4, 2, 100)))
        with pytest.raises(KafkaError):
            log.stage(memoryview(make_batch(1, producer=(4, 2, 100 + 2))), 0, NOW_MS)
        append(log, make_batch(1, producer=(4, 2, 101)), make_batch(1, producer=(4, 3, 0)))
        with pytest.raises(KafkaError) as caught:
            log.stage(memoryview(make_batch(1, producer=(4, 2, 102))), 0, NOW_MS)
        assert caught.value.code is ErrorCode.INVALID_PRODUCER_EPOCH

    @pytest.mark.parametrize("clean", [True, False])
    @pytest.mark.parametrize("with_snapshots", [True, False])
    def test_state_survives_a_restart(
        self, open_log: OpenLog, disk: FailingDisk, *, clean: bool, with_snapshots: bool
    ) -> None:
        log = open_log()
        for sequence in range(0, 30, 3):
            append(
                log, make_batch(3, producer=(4, 1, sequence)), make_batch(1, producer=(5, 0, sequence // 3))
            )
            if sequence == 15:
                log.roll(NOW_MS)
        if clean:
            log.close()
        if not with_snapshots:
            for name in disk.listdir("topic-0"):
                if name.endswith(".snapshot"):
                    disk.remove(f"topic-0/{name}")
        again = open_log(clean=clean)
        for producer_id, last in ((4, 29), (5, 9)):
            entry = again.producers.get(producer_id)
            assert entry is not None
            assert entry.last_sequence == last
        for number in range(5, 10):
            retry = again.stage(memoryview(make_batch(3, producer=(4, 1, 3 * number))), 0, NOW_MS)
            assert (retry.duplicate, retry.base_offset) == (True, 4 * number)

    def test_a_corrupt_snapshot_falls_back_to_the_one_before(
        self, open_log: OpenLog, disk: FailingDisk
    ) -> None:
        log = open_log()
        append(log, make_batch(1, producer=(4, 0, 0)))
        log.roll(NOW_MS)
        append(log, make_batch(1, producer=(4, 0, 1)))
        log.close()
        names = [name for name in disk.listdir("topic-0") if name.endswith(".snapshot")]
        assert len(names) == 2
        disk.open(f"topic-0/{names[-1]}").pwrite(b"\xff", 8)
        again = open_log(clean=True)
        entry = again.producers.get(4)
        assert entry is not None
        assert entry.last_sequence == 1
        assert names[-1] not in disk.listdir("topic-0")

    def test_truncation_goes_back_in_time(self, open_log: OpenLog) -> None:
        log = open_log()
        for sequence in range(10):
            append(log, make_batch(1, producer=(4, 0, sequence)))
        log.truncate_to(6)
        entry = log.producers.get(4)
        assert entry is not None
        assert entry.last_sequence == 5
        append(log, make_batch(1, producer=(4, 0, 6)))


@pytest.mark.parametrize(
    ("kind", "fields", "others"),
    [
        (ProducerBatch, (1, 2, 3, 4), (9, 9, 9, 9)),
        (ProducerEntry, (1, 2, (ProducerBatch(1, 2, 3, 4),), 4, 5, 6), (9, 9, (), 9, 9, 9)),
    ],
)
def test_batches_and_entries_are_equal_only_if_all_fields_are(kind, fields, others) -> None:
    assert {kind(*fields)} == {kind(*fields)}
    for position, other in enumerate(others):
        assert kind(*fields) != kind(*fields[:position], other, *fields[position + 1 :])
