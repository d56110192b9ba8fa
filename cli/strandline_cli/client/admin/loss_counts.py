"""Counts the records that a change of topics would delete, so that a command can warn before it makes the change.

`topic_losses` defines hazards and losses. A failed or slow request makes a number unknown, and raises nothing.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeVar

import click

from strandline_cli.client.admin import groups, topics
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import sample_keys
from strandline_cli.client.lookups import is_permitted_on_cluster, permitted_topics
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import result_of
from strandline_cli.topic_losses import Cause, Hazard, LogSize, Loss, count_compacted, estimate_excess

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_Result = TypeVar("_Result")
_REQUEST_TIMEOUT_S: Final = 3.0
_COUNTING_S: Final = 10.0
"""Counts that take longer are unknown, because the change may be urgent, as with a full disk."""
_MAX_GROUPS: Final = 1_000


@dataclass(frozen=True, slots=True)
class GroupOffsets:
    """The committed offsets in some topics."""

    by_group: Mapping[str, Mapping[Partition, int]]
    is_complete: bool
    """Whether the offsets of all groups were read."""


def count_losses(target: Target, hazards: Sequence[Hazard]) -> list[Loss]:
    """Return a loss for each hazard."""
    if not hazards:
        return []
    losses = _collect_in_time(_count_each(target, hazards))
    uncounted = hazards[len(losses) :]
    return losses + [Loss(hazard) for hazard in uncounted]


def _collect_in_time(results: Iterator[_Result]) -> list[_Result]:
    """Return the results that arrive within `_COUNTING_S`. Calls of librdkafka cannot be cancelled, so a thread waits."""
    collected: list[_Result] = []
    deadline = time.monotonic() + _COUNTING_S

    def collect() -> None:
        with contextlib.suppress(click.ClickException):
            for result in results:
                collected.append(result)
                if time.monotonic() >= deadline:
                    return

    thread = threading.Thread(target=collect, name="count", daemon=True)
    thread.start()
    thread.join(_COUNTING_S)
    return collected.copy()


def _connect(target: Target) -> tuple[Target, AdminClient]:
    """Return a target that shares no clients or failures with the main thread, and its admin client."""
    private = Target(
        target.server, target.data_dir, target.settings, _REQUEST_TIMEOUT_S, optional=target.optional
    )
    return private, private.admin()


def _count_each(target: Target, hazards: Sequence[Hazard]) -> Iterator[Loss]:
    target, admin = _connect(target)
    metadata = topics.read_metadata(admin, _REQUEST_TIMEOUT_S)
    for hazard in hazards:
        loss = Loss(hazard)
        with contextlib.suppress(click.ClickException):
            ranges = topics.topic_ranges(admin, metadata, [hazard.topic], _REQUEST_TIMEOUT_S)
            if ranges:
                loss = _count(target, admin, hazard, ranges)
        yield loss


def _count(target: Target, admin: AdminClient, hazard: Hazard, ranges: Mapping[Partition, range]) -> Loss:
    ranges = {partition: offsets for partition, offsets in ranges.items() if offsets}
    total = sum(topics.count_ranges(target, admin, ranges).values())
    if not total or hazard.cause in (Cause.DELETION, Cause.MOVED_KEYS):
        return Loss(hazard, total, total)
    if hazard.cause is Cause.AGE:
        return Loss(hazard, total, _count_older(target, admin, ranges, hazard.limit))
    if hazard.cause is Cause.SIZE:
        logs = _read_sizes(target, admin, ranges)
        if logs is None:
            return Loss(hazard, total)
        excess = estimate_excess(logs, hazard.limit)
        return Loss(hazard, total, None if excess is None else min(excess, total))
    # The remaining cause is compaction, whose effect depends on the records' keys.
    if not permitted_topics(admin, [hazard.topic], "READ"):
        return Loss(hazard, total)
    samples = sample_keys(target, ranges).values()
    compacted_count = sum(count_compacted(keys) for keys in samples)
    sampled_count = sum(len(keys) for keys in samples)
    return Loss(hazard, total, compacted_count, is_partial=sampled_count < total)


def _count_older(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range], age_ms: int
) -> int | None:
    """Count the records before each partition's first younger one, where retention stops."""
    cutoff_ms = max(time.time_ns() // 1_000_000 - age_ms, 0)
    first_kept = known_offsets(admin, ranges, cutoff_ms, timeout_s=_REQUEST_TIMEOUT_S)
    if first_kept.keys() != ranges.keys():
        return None
    expired = {}
    for partition, offsets in ranges.items():
        stop = offsets.stop if first_kept[partition] < 0 else min(first_kept[partition], offsets.stop)
        expired[partition] = range(offsets.start, stop)
    return sum(topics.count_ranges(target, admin, expired).values())


def _read_sizes(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range]
) -> list[LogSize] | None:
    """Return the size of each partition on its leader, or None if any size is unknown."""
    if not is_permitted_on_cluster(admin, "DESCRIBE"):
        return None
    logs = []
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        for leader, numbers_by_topic in protocol.by_leader(ranges).items():
            sizes = topics.local_sizes(protocol, leader, numbers_by_topic, _REQUEST_TIMEOUT_S)
            tiers = topics.tier_offsets(protocol, dict.fromkeys(sizes, leader))
            for partition in sizes.keys() & ranges.keys():
                offsets = ranges[partition]
                local_start = tiers.get(partition, topics.TierOffsets()).volume_start or offsets.start
                logs.append(LogSize(len(offsets), offsets.stop - local_start, sizes[partition]))
    return logs if len(logs) == len(ranges) else None


def read_group_offsets(target: Target, topic_names: Collection[str]) -> GroupOffsets:
    """Return the offsets that consumer groups have committed in these topics, as far as the user may see them."""
    results = _collect_in_time(_read_group_offsets(target, topic_names))
    return results[0] if results else GroupOffsets({}, is_complete=False)


def _read_group_offsets(target: Target, topic_names: Collection[str]) -> Iterator[GroupOffsets]:
    _, admin = _connect(target)
    # `groups.list_groups` would wait much longer for a stalled broker.
    listed = result_of(admin.list_consumer_groups(request_timeout=_REQUEST_TIMEOUT_S))
    names = sorted({listing.group_id for listing in listed.valid if listing.group_id})
    committed = groups.committed_offsets(admin, names[:_MAX_GROUPS], skip_failed=True)
    by_group = {}
    for group, offsets in committed.items():
        selected = {
            (topic, number): offset for (topic, number), offset in offsets.items() if topic in topic_names
        }
        if selected:
            by_group[group] = selected
    yield GroupOffsets(by_group, is_complete=not listed.errors and len(committed) == len(names))
