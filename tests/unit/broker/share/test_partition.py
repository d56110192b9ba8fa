"""The range state machine of a share partition behaves like a naive model that tracks each record."""

from dataclasses import dataclass

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from tests.harness.search import examples

from strandline_broker.share.partition import (
    MAX_WINDOW_OVERSHOOT,
    DeliveryCounters,
    Demand,
    SharePartition,
    check_acknowledgements,
    truncated,
)
from strandline_broker.share.state import DeliveryState, ShareState, StateBatch
from strandline_protocol.errors import ErrorCode, KafkaError

AVAILABLE, ACQUIRED, ACKNOWLEDGED, ARCHIVING, ARCHIVED = DeliveryState
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
LIMIT, WINDOW, LOCK_S = 4, 12, 3
MEMBERS = st.sampled_from("ab")


class Batches:
    """A `BatchSource` over (base offset, end offset, has records for consumers)."""

    def __init__(self, batches):
        self.batches = batches

    def seek(self, offset):
        ends = [end for _, end, _ in self.batches]
        found = (max(base, offset) for base, end, is_data in self.batches if is_data and end > offset)
        return next(found, max([offset, *ends]))

    def take(self, offset, stop):
        for base, end, is_data in self.batches:
            if is_data and base <= offset < min(end, stop):
                offset = end
        return offset


def load(start=0, batches=(), limit=LIMIT, window=WINDOW):
    stored = ShareState(1, start, 0, 0, batches)
    return SharePartition(stored, delivery_limit=limit, max_in_flight=window, counters=DeliveryCounters())


def commit(partition):
    update = partition.begin_update(lambda end: [(0, 0)])
    partition.commit_update(update)
    return update


def acquire(partition, batches, records=500, *, exact=False, batch_size=500, member="a", deadline=1.0):
    return partition.acquire(Batches(batches), Demand(member, records, batch_size, exact, deadline))


@dataclass
class Record:
    state: DeliveryState = AVAILABLE
    count: int = 0
    member: str | None = None
    deadline: int = 0
    changed_in: int = 0


class AgainstRecords(RuleBasedStateMachine):
    """The model checks each acquisition record by record, and predicts every other result."""

    @initialize(
        shapes=st.lists(
            st.tuples(st.sampled_from([0, 0, 0, 2]), st.integers(1, 6), st.integers(0, 4)), min_size=8
        )
    )
    def write_log(self, shapes):
        self.log, end = [], 0
        for gap, size, kind in shapes:
            self.log.append((end + gap, end + gap + size, kind > 0))
            end += gap + size
        self.data = {offset for base, end, is_data in self.log if is_data for offset in range(base, end)}
        self.log_end, self.now = end, 0
        self.stored_start, self.stored = 0, {}
        self.fail_over()

    @precondition(lambda self: self.now % 3 == 2)
    @rule()
    def fail_over(self):
        kept = sorted(item for item in self.stored.items() if item[0] >= self.stored_start)
        self.partition = load(self.stored_start, [StateBatch(offset, offset, *row) for offset, row in kept])
        self.start = self.stored_start
        self.end = kept[-1][0] + 1 if kept else self.start
        self.records = {o: Record(*self.stored.get(o, ())) for o in range(self.start, self.end)}
        self.writes, self.committed, self.update = 0, 0, None

    def is_deliverable(self, offset):
        record = self.records.get(offset, Record())
        return offset >= self.start and record.state is AVAILABLE and record.changed_in <= self.committed

    def change(self, record, state):
        record.state = ARCHIVED if state is AVAILABLE and record.count >= LIMIT else state
        record.changed_in = self.writes + 1

    @rule(member=MEMBERS, wanted=st.integers(1, 9), exact=st.booleans(), batch_size=st.integers(1, 9))
    def fetch(self, member, wanted, exact, batch_size):
        in_flight = sum(r.state is not ARCHIVED or r.count > 0 for r in self.records.values())
        candidates = [o for o in sorted(self.data) if self.is_deliverable(o)]
        if in_flight >= WINDOW:
            candidates = [offset for offset in candidates if offset < self.end]
        deadline, old_end = self.now + LOCK_S, self.end
        ranges = acquire(
            self.partition,
            self.log,
            wanted,
            exact=exact,
            batch_size=batch_size,
            member=member,
            deadline=deadline,
        )
        got = [(offset, count) for first, last, count in ranges for offset in range(first, last + 1)]
        assert [offset for offset, _ in got] == candidates[: len(got)], "lowest offsets first, none left out"
        assert got or not candidates
        assert len(got) <= (wanted if exact else wanted + 5)
        assert sum(offset >= old_end for offset, _ in got) <= max(WINDOW - in_flight + (0 if exact else 5), 0)
        assert len(got) == 1 or all(count < LIMIT for _, count in got), "the last attempt is alone"
        self.end = self.partition.end_offset
        for offset in range(old_end, self.end):
            self.records[offset] = Record()
            if offset not in self.data:
                self.change(self.records[offset], ARCHIVED)
        for offset, count in got:
            record = self.records[offset]
            assert count == record.count + 1 <= LIMIT
            record.state, record.count, record.member, record.deadline = ACQUIRED, count, member, deadline

    @precondition(lambda self: any(record.member for record in self.records.values()))
    @rule(
        data=st.data(),
        is_owner=st.integers(0, 5),
        types=st.lists(st.integers(GAP, RENEW), min_size=1, max_size=5),
    )
    def acknowledge(self, data, is_owner, types):
        first = data.draw(st.sampled_from([o for o, record in self.records.items() if record.member]))
        member = self.records[first].member if is_owner else "other"
        kinds = dict(enumerate(types, first))
        batch = (first, first + len(types) - 1, bytes(types if len(set(types)) > 1 else types[:1]))
        after = {GAP: ARCHIVED, ACCEPT: ACKNOWLEDGED, RELEASE: AVAILABLE, REJECT: ARCHIVED, RENEW: ACQUIRED}

        def is_valid(offset):
            record = self.records.get(offset, Record())
            at_limit = kinds[offset] == RELEASE and record.count >= LIMIT
            return record.member == member and record.state in (
                ACQUIRED,
                ARCHIVED if at_limit else after[kinds[offset]],
            )

        if not all(map(is_valid, kinds)):
            with pytest.raises(KafkaError):
                self.partition.acknowledge(member, [batch], self.now + LOCK_S)
            return
        assert self.partition.acknowledge(member, [batch], self.now + LOCK_S) == (set(types) != {RENEW})
        for offset, kind in kinds.items():
            record = self.records[offset]
            if kind == RENEW:
                record.deadline = self.now + LOCK_S
            elif record.state is ACQUIRED:
                self.change(record, after[kind])

    @rule()
    def tick(self):
        self.now += 1
        self.partition.expire_locks(self.now)
        for record in self.records.values():
            if record.state is ACQUIRED and record.deadline <= self.now:
                record.member = None
                self.change(record, AVAILABLE)

    @rule(member=MEMBERS)
    def close_session(self, member):
        held = [r for r in self.records.values() if r.state is ACQUIRED and r.member == member]
        assert self.partition.release_member(member) == len(held)
        for record in held:
            record.member = None
            self.change(record, AVAILABLE)

    @rule(member=MEMBERS)
    def withdraw(self, member):
        self.partition.withdraw(member, self.start, self.end)
        for record in self.records.values():
            if record.state is ACQUIRED and record.member == member:
                record.state, record.member, record.count = AVAILABLE, None, record.count - 1

    @precondition(lambda self: self.now % 4 == 3)
    @rule(count=st.integers(1, 8))
    def delete_records(self, count):
        log_start = min(self.start + count, self.log_end)
        self.partition.skip(self.start, log_start)
        self.end = max(self.end, log_start)
        for offset in range(self.start, log_start):
            if self.records.setdefault(offset, Record()).state is AVAILABLE:
                self.change(self.records[offset], ARCHIVED)

    @precondition(lambda self: self.update is None)
    @rule(at_once=st.booleans())
    def begin_write(self, at_once):
        self.writes += 1
        self.update = update = self.partition.begin_update(lambda end: [(0, 0)])
        unfinished = [offset for offset, record in self.records.items() if record.state <= ACQUIRED]
        assert update.start_offset == min(unfinished, default=self.end)
        rest = {offset: record for offset, record in self.records.items() if offset >= update.start_offset}
        assert update.delivery_complete_count == sum(record.state > ACQUIRED for record in rest.values())
        self.written = {
            o: (s, count) for first, last, s, count in update.batches for o in range(first, last + 1)
        }
        assert self.written == {
            o: (r.state, r.count) for o, r in rest.items() if r.changed_in > self.committed
        }
        if at_once:
            self.end_write("committed")

    @precondition(lambda self: self.update is not None)
    @rule(outcome=st.sampled_from(["committed", "committed without a response", "lost"]))
    def end_write(self, outcome):
        update, self.update = self.update, None
        if outcome != "lost":
            for offset, (state, count) in self.written.items():
                old_state, old_count = self.stored.get(offset, (AVAILABLE, 0))
                assert count >= old_count, "a stored delivery count never falls"
                assert old_state in (AVAILABLE, state), "a finished record stays finished"
            self.stored_start, self.stored = update.start_offset, self.stored | self.written
        if outcome == "committed":
            self.partition.commit_update(update)
            self.committed, self.start = self.writes, update.start_offset
            self.records = {o: record for o, record in self.records.items() if o >= self.start}
            for record in self.records.values():
                if record.state is not ACQUIRED and record.changed_in <= self.committed:
                    record.member = None

    @invariant()
    def agrees(self):
        partition, records = self.partition, self.records.values()
        assert (partition.start_offset, partition.end_offset) == (self.start, self.end)
        assert partition.has_pending_changes == any(record.changed_in > self.committed for record in records)
        deadlines = [record.deadline for record in records if record.state is ACQUIRED]
        assert partition.next_lock_deadline() == min(deadlines, default=None)
        assert partition.range_count <= len(records)


def test_ranges_behave_like_single_records() -> None:
    run_state_machine_as_test(AgainstRecords, settings=examples(2_000, stateful_step_count=80))


def test_withdrawn_records_that_are_deleted_leave_the_window() -> None:
    partition, log = load(window=4), [(0, 4, True), (4, 8, True)]
    assert acquire(partition, log) == [(0, 3, 1)]
    partition.withdraw("a", 0, 4)
    partition.skip(0, 4)
    assert acquire(partition, log) == [(4, 7, 1)]


def test_a_poison_record_reaches_the_delivery_limit_alone() -> None:
    partition, log, sizes = load(limit=5, window=100), [(0, 16, True)], []
    accepted = set()
    while ranges := acquire(partition, log):
        ((first, last, count),) = ranges
        is_poisoned = first <= 5 <= last
        sizes += [(count, last - first + 1)] if is_poisoned else []
        accepted |= set() if is_poisoned else set(range(first, last + 1))
        partition.acknowledge("a", [(first, last, bytes([RELEASE if is_poisoned else ACCEPT]))], 0)
        commit(partition)
    assert sizes == [(1, 16), (2, 16), (3, 16), (4, 8), (5, 1)]
    assert (accepted, partition.start_offset) == (set(range(16)) - {5}, 16)


def test_acquisitions_end_at_batch_boundaries_unless_the_limit_is_exact() -> None:
    log = [(base, base + 10, True) for base in range(0, 100, 10)]
    assert acquire(load(window=100), log, 35, batch_size=15) == [(0, 19, 1), (20, 39, 1)]
    assert acquire(load(window=100), log, 35, batch_size=15, exact=True) == [(0, 34, 1)]
    assert acquire(load(start=3, window=12), log) == [(3, 19, 1)]
    assert acquire(load(window=12), [(0, 10**6, True)]) == [(0, 11 + MAX_WINDOW_OVERSHOOT, 1)]


def test_a_huge_gap_is_one_range_and_does_not_close_the_window() -> None:
    partition = load()
    assert acquire(partition, [(0, 1, True), (10**12, 10**12 + 1, True)]) == [(0, 0, 1), (10**12, 10**12, 1)]
    assert commit(partition).delivery_complete_count == 2**31 - 1
    assert (partition.range_count, partition.next_offset()) == (3, 10**12 + 1)


def test_acknowledgements_below_the_start_offset_are_ignored() -> None:
    partition = load(start=5)
    acquire(partition, [(0, 8, True)])
    assert not partition.acknowledge("a", [(0, 3, bytes([RELEASE]))], 0)
    assert partition.acknowledge("a", [(3, 7, bytes([RELEASE, RELEASE, ACCEPT, RELEASE, ACCEPT]))], 0)
    assert commit(partition).batches == [StateBatch(6, 6, AVAILABLE, 1), StateBatch(7, 7, ACKNOWLEDGED, 1)]


@pytest.mark.parametrize(
    "batches",
    [
        [(3, 2, b"\1")],
        [(-1, 2, b"\1")],
        [(0, 2, b"")],
        [(0, 2, b"\1\1")],
        [(0, 0, b"\5")],
        [(0, 0, b"\xff")],
        [(0, 1, b"\1\4")],
        [(0, 2, b"\1"), (2, 3, b"\1")],
    ],
)
def test_malformed_acknowledgements_are_rejected(batches) -> None:
    with pytest.raises(KafkaError) as raised:
        check_acknowledgements(batches, may_renew=False)
    assert raised.value.code is ErrorCode.INVALID_REQUEST


def test_truncation_cuts_the_batches_and_then_the_start_offset() -> None:
    state = ShareState(1, 10, 7, 9, [StateBatch(12, 19, ACKNOWLEDGED, 1), StateBatch(30, 30, ARCHIVED, 2)])
    assert truncated(state, 15, lambda end: [(end - 1, -1)]) == ShareState(
        1, 10, 14, 3, [StateBatch(12, 14, ACKNOWLEDGED, 1)]
    )
    assert truncated(state, 4, lambda end: [(end - 1, -1)]) == ShareState(1, 4, 3, 0, [])
