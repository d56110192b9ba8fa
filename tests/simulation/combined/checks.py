"""The checks of a combined schedule, as pure functions. Each yields the rule that is broken and a description.

| function | what must hold |
|---|---|
| `check_keys` | every in-sync replica gives the same value for every key, the value that the history says |
| `check_no_aborted_records` | no reader with `read_committed` receives an aborted record |
| `check_transactions_whole` | a committed transaction is whole in every topic that still exists or comes back |
| `check_bucket_replays` | the bucket gives the records and values that the history implies |
| `check_restored_offsets` | a restored offset is committed, clamped to the log end, and not older than the last flush |
| `check_transactions_finished` | no transaction is unfinished |
| `check_upload_deadline` | every record below the last stable offset reaches the bucket within the deadline |

A check calls its argument `excuse` for each outcome that only an excuse makes acceptable.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from typing import NamedTuple

from tests.simulation.combined.history import (
    GroupPartition,
    History,
    OffsetCommit,
    Outcome,
    Replay,
    Transaction,
)
from tests.simulation.excuses import CountExcuse, Excuse
from tests.simulation.journal import TopicPartition

Finding = tuple[str, str]

UPLOAD_SLACK_S = 3.0
"""Time for the leader to notice that a segment is due, upload it and publish a manifest."""
_FINISHED_STATES = frozenset({"Empty", "CompleteCommit", "CompleteAbort"})


def committed_transactions(history: History) -> set[Transaction]:
    """Return the transactions that must be whole: the confirmed ones, and unconfirmed ones that a reader has seen."""
    visible = history.delivered.keys() | {seen.id for replay in history.replays for seen in replay.records}
    return {
        transaction
        for transaction in history.transactions
        if transaction.outcome is Outcome.COMMITTED
        or (transaction.outcome is Outcome.UNKNOWN and any(w.id in visible for w in transaction.writes))
    }


def check_no_aborted_records(history: History) -> Iterator[Finding]:
    """Check every record that a consumer or a replay returned."""
    replayed = {
        seen.id: f"{replay} at {seen.offset}" for replay in history.replays for seen in replay.records
    }
    for write_id, position in (history.delivered | replayed).items():
        write = history.writes.get(write_id)
        if write is None:
            yield "never sent", f"{position}: {write_id!r}"
        elif write.transaction.outcome is Outcome.ABORTED:
            yield "aborted record", f"{position}: {write_id!r}"


def check_keys(history: History, excuse: CountExcuse) -> Iterator[Finding]:
    """Compare the last value of each key between the replicas of a log, and with the history."""
    committed = committed_transactions(history)
    first_replays: dict[TopicPartition, tuple[Replay, dict[bytes, bytes]]] = {}
    for replay in history.replays:
        last = {seen.key or b"": seen.value for seen in replay.records}
        values = {key: value for key, value in last.items() if value is not None}
        for text in _wrong_values(history, replay, committed, excuse):
            yield "wrong value", text
        first, first_values = first_replays.setdefault(replay.log, (replay, values))
        for key in sorted(values.keys() | first_values.keys()):
            if values.get(key) != first_values.get(key):
                text = f"{key!r} is {first_values.get(key)!r} in {first}, {values.get(key)!r} in {replay}"
                yield "replicas disagree", text


def _wrong_values(
    history: History, replay: Replay, committed: set[Transaction], excuse: CountExcuse
) -> Iterator[str]:
    """Describe the keys whose last value in a replay contradicts the history."""
    values = {seen.key or b"": seen.value for seen in replay.records}
    allowed = _allowed_values(history, replay, committed)
    for key in sorted(allowed.keys() | values.keys()):
        value, expected = values.get(key), allowed.get(key, [None])
        if value not in expected:
            yield f"{replay}: {key!r} is {value!r}, expected one of {expected}"
        elif value != expected[0]:
            excuse(Excuse.UNKNOWN_OUTCOME)


def _allowed_values(
    history: History, replay: Replay, committed: set[Transaction]
) -> dict[bytes, list[bytes | None]]:
    """Return the values that each key may have. None stands for a key that is deleted or was never written.

    The first value is that of the key's last committed write. The others are those of later writes with an unknown outcome.
    """
    allowed: dict[bytes, list[bytes | None]] = {}
    last_offsets: dict[bytes, int] = {}
    for ack, write in history.acknowledged(replay.log):
        if not replay.covers(ack.offset):
            continue
        if write.transaction in committed:
            allowed[write.key], last_offsets[write.key] = [write.value], ack.offset
        elif write.transaction.outcome is Outcome.UNKNOWN:
            allowed.setdefault(write.key, [None]).append(write.value)
    # Without an acknowledgement in this log the offset is unknown. A value must show that it came last. Compaction
    # removes a tombstone, so a leader must have been seen to append it after the last committed write.
    offsets = {seen.id: seen.offset for seen in replay.records}
    for write in history.writes.values():
        if (
            write.partition == replay.partition
            and (write.ack is None or write.ack.log != replay.log)
            and write.transaction.outcome is not Outcome.ABORTED
        ):
            offset = offsets.get(write.id)
            if offset is None and write.tombstone and replay.compacted:
                offset = max((at for log, at in write.appended_at if log == replay.log), default=None)
            if offset is not None and offset > last_offsets.get(write.key, -1):
                allowed.setdefault(write.key, [None]).append(write.value)
    return allowed


def check_transactions_whole(history: History, excuse: CountExcuse) -> Iterator[Finding]:
    """Check that each replay holds every committed write of its log once, at the acknowledged offset.

    A compacted log may lack a tombstone, and a record that a later write of its key may have replaced.
    """
    committed = committed_transactions(history)
    for replay in history.replays:
        for write_id, copies in Counter(seen.id for seen in replay.records).items():
            if copies > 1:
                yield "duplicated", f"{replay} holds {write_id!r} {copies} times"
        offsets = {seen.id: seen.offset for seen in replay.records}
        allowed = _allowed_values(history, replay, committed)
        for ack, write in history.acknowledged(replay.log):
            offset = offsets.get(write.id)
            if offset is not None and offset != ack.offset:
                yield "moved", f"{replay} holds {write.id!r} at {offset}, acknowledged at {ack.offset}"
            is_aborted = write.transaction.outcome is Outcome.ABORTED
            if offset is not None or is_aborted or not replay.covers(ack.offset):
                continue
            if write.transaction not in committed:
                excuse(Excuse.UNKNOWN_OUTCOME)
            elif replay.compacted and (write.tombstone or allowed[write.key] != [write.value]):
                excuse(Excuse.INDEPENDENT_COMPACTION)
            else:
                yield "transaction not whole", f"{replay} lacks {write.id!r} at {ack.offset}"


def check_bucket_replays(
    history: History, replays: Iterable[Replay], excuse: CountExcuse
) -> Iterator[Finding]:
    """Apply the checks of a replica to replays of the bucket, and report the first wrong replay of each log."""
    committed = committed_transactions(history)
    reported: set[TopicPartition] = set()
    for replay in replays:
        if replay.log in reported:
            continue
        problems = list(_wrong_values(history, replay, committed, excuse))
        if replay.end_offset is None:
            alone = copy(history)
            alone.replays = [replay]
            findings = (*check_no_aborted_records(alone), *check_transactions_whole(alone, excuse))
            problems += (text for _, text in findings)
        if problems:
            reported.add(replay.log)
            yield "wrong value in the bucket", problems[0]


class ReplicaOffsets(NamedTuple):
    """The last stable offset and the high watermark of an in-sync replica."""

    replica: str
    last_stable_offset: int
    high_watermark: int


def check_restored_offsets(
    history: History,
    restored: Mapping[GroupPartition, int],
    ends: Mapping[TopicPartition, int],
    flushed_before: float,
    excuse: CountExcuse,
) -> Iterator[Finding]:
    """Compare the restored offsets with the commits. `ends` has the bucket's end offset of each partition to check."""
    for key in sorted(restored.keys() | history.commits.keys()):
        group, partition = key
        commits, offset = history.commits.get(key, []), restored.get(key)
        text = f"group {group} has {offset} in {partition}"
        if not commits:
            yield "wrong restored offset", f"{text}, and never committed there"
        elif partition in ends:
            end = ends[partition]
            matching = [commit for commit in commits if min(commit.offset, end) == offset]
            flushed = [commit for commit in commits if commit.acknowledged_at < flushed_before]
            if offset is not None and not matching:
                yield "wrong restored offset", f"{text}, which is no committed offset clamped to {end}"
            elif newer := _newer_commit(matching, flushed):
                yield "stale restored offset", f"{text}, but {newer} preceded the last completed flush"
            elif _newer_commit(matching, [commit for commit in commits if commit.acknowledged_at < math.inf]):
                excuse(Excuse.UNFLUSHED_OFFSET)


def _newer_commit(matching: list[OffsetCommit], candidates: list[OffsetCommit]) -> OffsetCommit | None:
    """Return the last candidate if it is certainly newer than all matching commits."""
    newest = max(candidates, key=lambda commit: commit.sent_at, default=None)
    # Concurrent commits have no known order, so only a commit that ended before `newest` began is older.
    if newest is not None and all(commit.acknowledged_at < newest.sent_at for commit in matching):
        return newest
    return None


def check_transactions_finished(
    states: Mapping[str, str], replicas: Iterable[ReplicaOffsets], blocked_writers: Iterable[str]
) -> Iterator[Finding]:
    """Check the coordinators' state of each transactional id, the in-sync replicas and the writers."""
    for transactional_id, state in states.items():
        if state not in _FINISHED_STATES:
            yield "unfinished transaction", f"{transactional_id} is in state {state}"
    for replica, stable, high_watermark in replicas:
        if stable < high_watermark:
            yield "unfinished transaction", f"{replica} is stable up to {stable} of {high_watermark}"
    for text in blocked_writers:
        yield "unfinished transaction", text


class UploadState(NamedTuple):
    """A tiered partition after the faults. Its leader has been able to upload since the time `able_since`."""

    log: TopicPartition
    uploaded_end: int
    last_stable_offset: int
    able_since: float
    announced_tail_at: float = -math.inf
    """With a span, when the announced tail was taken. No record then counts as older."""


def check_upload_deadline(
    history: History, state: UploadState, deadline_s: float, now: float
) -> Iterator[Finding]:
    """Check the age of the oldest stable record that is not in the bucket.

    The deadline counts from the acknowledgement. A record that became due during a fault is due when the fault ends.
    """
    if state.uploaded_end >= state.last_stable_offset:
        return
    for ack, write in history.acknowledged(state.log):
        due = max(max(ack.at, state.announced_tail_at) + deadline_s, state.able_since) + UPLOAD_SLACK_S
        if state.uploaded_end <= ack.offset < state.last_stable_offset and now > due:
            text = f"{state.log} offset {ack.offset}, {write.id!r}, is {now - ack.at:.1f} s old"
            yield "late upload", f"{text}; the deadline is {deadline_s:g} s"
            return
