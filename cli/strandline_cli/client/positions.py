"""Resolves the positions of `reading.positions` to offsets, with requests to the brokers.

There are two ways to request offsets. `list_offsets` retries, and fails if a partition keeps failing. `known_offsets`
omits such partitions, which suits a command that only displays the state of the cluster.
"""

import random
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, wait
from time import sleep, time_ns
from typing import TYPE_CHECKING, Any, Final, Literal

import click

from strandline_cli.client.connection import TIMEOUT_S
from strandline_cli.client.lookups import refresh_leaders
from strandline_cli.client.results import is_error, result_of
from strandline_cli.output import warn
from strandline_client.offsets import name_offsets
from strandline_client.reading.positions import Kind, Position, describe_time_as_offset, parse
from strandline_cluster.network.backoff import Backoff

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Partition = tuple[str, int]
"""Topic name and partition number."""
OffsetQuery = Literal["earliest", "latest"] | int
"""One end of a partition, or a timestamp in milliseconds."""

_RETRY_FOR_S: Final = 10.0
"""The total pause between the attempts to get an offset from a leader that is not ready."""
_NEW_LEADER_TIMEOUT_S: Final = 3.0
"""The timeout of the attempts after a leader has not responded. It is short, because the leader may be the same."""
_VIEW_TIMEOUT_S: Final = 10.0
"""A view must not wait long for one partition, because people use it to find out what is wrong."""


def warn_about_months(text: str) -> None:
    """Warn about an age such as `1M`, which the user may mean as one month but which is parsed as one minute."""
    if age := re.fullmatch(r"\s*(\d+)M\s*", text):
        warn(f"{text} means minutes, not months; for months, write {age[1]}mo")


class PositionType(click.ParamType[Position]):
    """The type of `--from` and `--to`."""

    name = "position"

    def __init__(self, parser: Callable[[str, int], Position] = parse) -> None:
        self._parse = parser

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Position:
        """Parse the option's value."""
        if isinstance(value, Position):
            return value
        warn_about_months(value)
        try:
            return self._parse(value, time_ns() // 1_000_000)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def list_offsets(
    admin: AdminClient, partitions: Iterable[Partition], at: OffsetQuery, *, committed: bool = False
) -> dict[Partition, int]:
    """Return each partition's earliest or latest offset, or its offset for a timestamp (-1 if all records are older).

    With `committed`, the latest offset is the last stable offset. Partitions that no longer exist are omitted. Raises
    ClickException if none of the partitions exists, or if a lookup fails.
    """
    from confluent_kafka import KafkaError

    futures = _request_with_retries(admin, partitions, at, TIMEOUT_S, committed=committed)
    # Another broker may have replaced a dead leader while the request was waiting for it.
    if unreachable := [partition for partition, future in futures.items() if _has_no_response(future)]:
        refresh_leaders(admin)
        futures |= _request_with_retries(admin, unreachable, at, _NEW_LEADER_TIMEOUT_S, committed=committed)
    offsets = {}
    for (topic, number), future in futures.items():
        if is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_PARTITION):
            continue  # The partition no longer exists.
        try:
            offsets[topic, number] = result_of(future).offset
        except click.ClickException as error:
            raise type(error)(f"{topic}-{number}: {error.message}") from None
    return offsets


def _request_with_retries(
    admin: AdminClient, partitions: Iterable[Partition], at: OffsetQuery, timeout_s: float, *, committed: bool
) -> dict[Partition, Future[Any]]:
    """Like `_request_offsets`, but retry for `_RETRY_FOR_S` while a partition has no leader that is ready."""
    from confluent_kafka import KafkaError

    # librdkafka does not retry these errors, which occur during an election and while a leader loads its log.
    retriable = (
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.OFFSET_NOT_AVAILABLE,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError.UNKNOWN_LEADER_EPOCH,
    )
    futures: dict[Partition, Future[Any]] = {}
    pending = list(partitions)
    backoff, paused_s = Backoff(random.SystemRandom(), first_s=0.2, cap_s=4.0), 0.0
    while True:
        futures |= _request_offsets(admin, [pending], at, timeout_s, committed=committed)
        pending = [partition for partition, future in futures.items() if is_error(future, *retriable)]
        if not pending or paused_s >= _RETRY_FOR_S:
            return futures
        pause_s = backoff.next_s()
        sleep(pause_s)
        paused_s += pause_s
        refresh_leaders(admin)


def known_offsets(
    admin: AdminClient,
    partitions: Iterable[Partition],
    at: OffsetQuery,
    *,
    committed: bool = False,
    timeout_s: float = _VIEW_TIMEOUT_S,
) -> dict[Partition, int]:
    """Like `list_offsets`, but omit each partition that fails, so that a view can still show the others.

    For example, the leader of a tiered partition does not know the earliest offset until it has read the bucket.
    """
    from confluent_kafka import KafkaError

    def query(batches: Iterable[Sequence[Partition]]) -> dict[Partition, Future[Any]]:
        return _request_offsets(admin, batches, at, timeout_s, committed=committed)

    wanted = list(partitions)
    futures = query([wanted])
    if len(wanted) > 1 and all(map(_has_timed_out, futures.values())):
        # One stalled leader fails the whole call, so repeat the call separately for each leader.
        by_leader = _group_by_leader(admin, wanted, timeout_s)
        futures = query(by_leader.values()) if len(by_leader) > 1 else {}
    elif wanted and all(is_error(future, KafkaError.LEADER_NOT_AVAILABLE) for future in futures.values()):
        refresh_leaders(admin)  # for the next call, because a view does not wait for the election
    return {
        partition: future.result().offset
        for partition, future in futures.items()
        if future.exception() is None
    }


def _group_by_leader(
    admin: AdminClient, partitions: Iterable[Partition], timeout_s: float
) -> dict[int, list[Partition]]:
    """Request the metadata, and group the existing partitions by their leader. The result is empty if the request fails."""
    from confluent_kafka import KafkaException

    try:
        topics = admin.list_topics(timeout=timeout_s).topics
    except KafkaException:
        return {}
    by_leader: dict[int, list[Partition]] = {}
    for topic, number in partitions:
        if topic in topics and number in topics[topic].partitions:
            leader = topics[topic].partitions[number].leader
            by_leader.setdefault(leader, []).append((topic, number))
    return by_leader


def _has_timed_out(future: Future[Any]) -> bool:
    from confluent_kafka import KafkaError

    return is_error(future, KafkaError._TIMED_OUT, KafkaError._TIMED_OUT_QUEUE)


def _has_no_response(future: Future[Any]) -> bool:
    from confluent_kafka import KafkaError

    return _has_timed_out(future) or is_error(future, KafkaError._TRANSPORT)


def _request_offsets(
    admin: AdminClient,
    batches: Iterable[Sequence[Partition]],
    at: OffsetQuery,
    timeout_s: float,
    *,
    committed: bool,
) -> dict[Partition, Future[Any]]:
    """Request the offsets of partitions, and return each partition's future after waiting for at most the timeout.

    Each of `batches` is a list of partitions that share one call to librdkafka. Every returned future has finished, but
    may have failed.
    """
    from confluent_kafka import IsolationLevel, TopicPartition
    from confluent_kafka.admin import OffsetSpec  # type: ignore[attr-defined]

    untyped_spec: Any = OffsetSpec
    spec = untyped_spec.for_timestamp(at) if isinstance(at, int) else getattr(untyped_spec, at)()
    isolation = IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED
    futures: dict[Partition, Future[Any]] = {}
    for batch in filter(None, batches):
        requests = {TopicPartition(*partition): spec for partition in batch}
        batch_futures = admin.list_offsets(requests, isolation_level=isolation, request_timeout=timeout_s)
        futures |= {
            (partition.topic, partition.partition): future for partition, future in batch_futures.items()
        }
    # librdkafka may exceed its timeout while it waits for a leader.
    wait(futures.values(), timeout_s + 1)
    return {partition: _require_response(future) for partition, future in futures.items()}


def _require_response(future: Future[Any]) -> Future[Any]:
    """Return a finished future, which has failed unless the partition's leader has responded.

    If librdkafka cannot connect to a leader, it reports success with the offset OFFSET_INVALID. Callers would take such a
    partition for empty. If no partition of a call has a leader, it fails the whole call with `_NOENT`.
    """
    from confluent_kafka import OFFSET_INVALID, KafkaError, KafkaException

    if not future.done():
        error = KafkaError(KafkaError._TIMED_OUT, "no response from the leader")
    elif future.exception() is None and future.result().offset == OFFSET_INVALID:
        error = KafkaError(KafkaError._TRANSPORT, "the leader cannot be reached")
    elif is_error(future, KafkaError._NOENT):
        error = KafkaError(KafkaError.LEADER_NOT_AVAILABLE, "the partition has no leader or no longer exists")
    else:
        return future
    failure: Future[Any] = Future()
    failure.set_exception(KafkaException(error))
    return failure


def resolve(
    admin: AdminClient, partitions: Iterable[Partition], position: Position, on_clamp: Callable[[str], None]
) -> dict[Partition, int]:
    """Return the offset of a position in each partition. Raises ClickException.

    A position outside a partition's range becomes the nearest end of the range, and `on_clamp` receives a message about it.
    A negative number counts offsets here; `counting.locate` counts records.
    """
    if position.kind is Kind.BEGINNING:
        return list_offsets(admin, partitions, "earliest")
    ends = list_offsets(admin, partitions, "latest")
    if position.kind is Kind.END:
        return ends
    if position.kind is Kind.TIME:
        return _resolve_time(admin, ends, position.number, on_clamp)
    return _resolve_offset(admin, ends, position, on_clamp)


def _resolve_time(
    admin: AdminClient, ends: dict[Partition, int], time_ms: int, on_clamp: Callable[[str], None]
) -> dict[Partition, int]:
    """Return each partition's first offset at or after a time, or its end if all records are older."""
    offsets = list_offsets(admin, ends, time_ms)
    clamped = {partition: ends[partition] for partition, offset in offsets.items() if offset < 0}
    if clamped:
        on_clamp(f"there is no record at or after that time, so the end is used: {name_offsets(clamped)}")
    return offsets | clamped


def _resolve_offset(
    admin: AdminClient, ends: dict[Partition, int], position: Position, on_clamp: Callable[[str], None]
) -> dict[Partition, int]:
    """Return an absolute offset, or one that is relative to the end, within the range of each partition."""
    if position.kind is Kind.OFFSET:
        reject_time(position.number, ends)
    if position.kind is Kind.OFFSET and position.number < 0:
        wanted = {partition: end + position.number for partition, end in ends.items()}
    else:
        wanted = dict.fromkeys(ends, position.number)

    log_starts = known_offsets(admin, ends, "earliest")
    # `known_offsets` omits a partition whose earliest offset is not available. A non-negative offset can still be used
    # unchecked. A negative offset is invalid and must be raised to the earliest offset, so insist on a response for it.
    needs_log_start = [partition for partition in wanted.keys() - log_starts.keys() if wanted[partition] < 0]
    log_starts |= list_offsets(admin, needs_log_start, "earliest")

    without_log_start = wanted.keys() - log_starts.keys()
    if without_log_start:
        unchecked = {partition: min(wanted[partition], ends[partition]) for partition in without_log_start}
        on_clamp(f"the first offset is unknown, so the record may no longer exist: {name_offsets(unchecked)}")
    raised = {partition: start for partition, start in log_starts.items() if wanted[partition] < start}
    if raised:
        on_clamp(
            f"{position.number} is before the first offset, which is used instead: {name_offsets(raised)}"
        )
    lowered = {partition: end for partition, end in ends.items() if wanted[partition] > end}
    if lowered:
        on_clamp(f"{position.number} is after the end offset, which is used instead: {name_offsets(lowered)}")
    return wanted | raised | lowered


def reject_time(number: int, ends: Mapping[Partition, int]) -> None:
    """Raise UsageError for a number that is evidently a time. Read as an offset, it would skip every record."""
    if problem := describe_time_as_offset(number, ends.values()):
        raise click.UsageError(problem)
