"""Appends that await acknowledgement: which ones fail on each event, and with which error."""

from strandline_broker.replica.partition import PendingAppends
from strandline_protocol.errors import ErrorCode
from strandline_protocol.produce import ProduceResult, new_result

NOT_TOLD = (ErrorCode.NONE, 7, 1_700_000_000_000)


def _outcomes(*rows):
    return [(row.error_code, row.base_offset, row.append_time_ms) for row in rows]


class Waiter:
    """A produce request, or a coordinator if it is patient."""

    def __init__(self, pending: PendingAppends, *, acks: int = -1, waits_below_min_isr: bool = False) -> None:
        self.acks = acks
        self.waits_below_min_isr = waits_below_min_isr
        self.told: list[ProduceResult] = []
        self.left_behind: list[int] = []
        self._pending = pending

    def partition_done(self, row: ProduceResult) -> None:
        """Take the answer."""
        self.told.append(row)
        self.left_behind.append(len(self._pending.until_synced) + len(self._pending.until_committed))

    def waits(self, offset: int) -> ProduceResult:
        """Wait for what `acks` says until `offset` is passed; return the row."""
        row = new_result(0)
        row.error_code, row.base_offset, row.append_time_ms = NOT_TOLD
        queue = self._pending.until_committed if self.acks == -1 else self._pending.until_synced
        queue.append((self, row, offset))
        return row


def test_all_fail_at_once_each_with_its_row() -> None:
    pending = PendingAppends()
    one, all_in_sync = Waiter(pending, acks=1), Waiter(pending, waits_below_min_isr=True)
    rows = [one.waits(3), all_in_sync.waits(5)]
    pending.fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert _outcomes(*rows) == [(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1, -1)] * 2
    assert (one.told, all_in_sync.told) == ([rows[0]], [rows[1]])
    assert one.left_behind == all_in_sync.left_behind == [0], "nobody is told who could be told again"


def test_only_appends_that_opted_in_fail_below_the_minimum_isr() -> None:
    pending = PendingAppends()
    hasty, patient, synced = (
        Waiter(pending),
        Waiter(pending, waits_below_min_isr=True),
        Waiter(pending, acks=1),
    )
    first, _, kept, _, last = (
        hasty.waits(3), synced.waits(4), patient.waits(5), patient.waits(6), hasty.waits(7)
    )  # fmt: skip
    pending.fail_under_min_isr()
    assert hasty.told == [first, last]
    assert _outcomes(first, last) == [(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, -1, -1)] * 2
    assert (patient.told, synced.told, _outcomes(kept)) == ([], [], [NOT_TOLD])
    assert [offset for _, _, offset in pending.until_committed] == [5, 6]
    assert [offset for _, _, offset in pending.until_synced] == [4]


def test_a_timed_out_waiter_leaves_both_queues_without_a_callback() -> None:
    pending = PendingAppends()
    late, other = Waiter(pending), Waiter(pending)
    rows = [late.waits(3), late.waits(9)]
    other.waits(5)
    late.acks = 1
    rows.insert(0, late.waits(4))
    assert pending.forget(late) == rows
    assert (late.told, _outcomes(*rows)) == ([], [NOT_TOLD] * 3)
    assert [entry[0] for entry in (*pending.until_synced, *pending.until_committed)] == [other]
    assert pending.forget(late) == []


def test_the_queues_stay_the_same_objects() -> None:
    pending = PendingAppends()
    synced, committed = pending.until_synced, pending.until_committed
    waiter = Waiter(pending)
    for end in (
        pending.fail_under_min_isr,
        lambda: pending.forget(waiter),
        lambda: pending.fail(ErrorCode.NONE),
    ):
        waiter.waits(1)
        end()
        assert pending.until_committed is committed
        assert pending.until_synced is synced
        assert not committed
