"""Reads ranges of offsets of one topic with a consumer that joins no group and commits no offsets."""

import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.polling import split_runs, take_ready
from strandline_cli.client.results import NoResponseError, is_end
from strandline_cluster.settings.tool_clients import INSPECTOR

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message

# The consumer reports the end of each partition, so that a read knows when to stop. It waits only briefly and fetches
# little ahead, because a search often needs only a few records.
_SETTINGS: Final = {
    "client.id": INSPECTOR,
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
    "max.partition.fetch.bytes": 256 << 10,
    "queued.max.messages.kbytes": 16 << 10,
}


def consumer_settings(*, uncommitted: bool) -> dict[str, Any]:
    """Return the settings of a consumer for `read_ranges`."""
    return {**_SETTINGS, "isolation.level": "read_uncommitted" if uncommitted else "read_committed"}


def read_ranges(
    consumer: Consumer,
    topic: str,
    ranges: Mapping[int, range],
    visit: Callable[[list[Message]], bool | None],
    should_stop: Callable[[set[int]], bool],
) -> set[int]:
    """Call `visit` with each run of records in `ranges`, and return the partitions whose range was read completely.

    `ranges` has the offsets to read by partition number. If `visit` returns True, the rest of that run's partition is
    skipped, and the partition is not complete. `should_stop` is called before each poll and each run with the partitions
    that are complete so far, and ends the whole read by returning True. The partitions are unassigned before the
    function returns, so the caller can use the consumer again. Raises ClickException.
    """
    from confluent_kafka import TopicPartition

    pending, complete = set(ranges), set[int]()
    consumer.incremental_assign([TopicPartition(topic, number, ranges[number].start) for number in pending])
    deadline = time.monotonic() + TIMEOUT_S
    runs: deque[list[Message]] = deque()
    while pending and not should_stop(complete):
        if time.monotonic() > deadline:
            raise NoResponseError(f"the brokers did not return the records within {TIMEOUT_S:.0f} s")
        if not runs:
            runs.extend(split_runs(take_ready(consumer, 0.1)))
            continue
        run = runs.popleft()
        message = run[0]
        number = message.partition() or 0
        offset = message.offset() or 0
        error = message.error()
        if error is not None and not is_end((topic, number), error):
            continue  # The error is transient, and librdkafka retries.
        if number not in pending:
            continue  # The partition is finished, but the consumer had fetched ahead.
        is_partition_end = error is not None
        has_enough = False
        wanted = run[max(0, ranges[number].start - offset) : max(0, ranges[number].stop - offset)]
        if wanted and not is_partition_end:
            has_enough = bool(visit(wanted))
        if not has_enough and (is_partition_end or offset + len(run) >= ranges[number].stop):
            complete.add(number)
        if has_enough or number in complete:
            pending.remove(number)
            consumer.incremental_unassign([TopicPartition(topic, number)])
    if pending:
        consumer.incremental_unassign([TopicPartition(topic, number) for number in pending])
    return complete


def offsets_in(
    target: Target, topic: str, ranges: Mapping[int, range], *, uncommitted: bool
) -> dict[int, set[int]]:
    """Return the offsets in `ranges` at which a consumer receives a record. Raises ClickException."""
    received: dict[int, set[int]] = {number: set() for number in ranges}

    def visit(run: list[Message]) -> None:
        received[run[0].partition() or 0].update(message.offset() or 0 for message in run)

    wanted = {number: offsets for number, offsets in ranges.items() if offsets}
    if wanted:
        with target.consumer(consumer_settings(uncommitted=uncommitted)) as consumer:
            read_ranges(consumer, topic, wanted, visit, lambda _: False)
    return received


def read_log_starts(
    target: Target, topic: str, earliest: Mapping[int, int], ends: Mapping[int, int]
) -> dict[int, int]:
    """Return the first offset that has not been deleted in each partition of `earliest`. Raises ClickException.

    This offset is before the earliest one if the broker cannot read its oldest records (see `reading.gaps`). Only a
    fetch reports it, so the user needs the permission Read.
    """
    from confluent_kafka import TopicPartition

    log_starts = dict(earliest)
    # A fetch at the end loads nothing from the bucket.
    probes = {number: range(ends[number], ends[number] + 1) for number, offset in earliest.items() if offset}
    if not probes:
        return log_starts
    with target.consumer({**consumer_settings(uncommitted=True), "auto.offset.reset": "latest"}) as consumer:
        for number in read_ranges(consumer, topic, probes, lambda _: False, lambda _: False):
            log_start, _ = consumer.get_watermark_offsets(TopicPartition(topic, number), cached=True)
            if log_start >= 0:
                log_starts[number] = min(log_start, earliest[number])
    return log_starts
