"""Counts the records that a change of topics would delete, so that a command can warn before it makes the change.

A `Hazard` is one way in which a change puts the records of a topic at risk, such as a shorter `retention.ms`. A `Loss`
is a hazard with its numbers, such as "800 of 1,000 records". `topic_losses` defines both types. This module reads the
numbers from the brokers, and `commands.loss_warnings` prints them.

The numbers only inform the user, so counting must not prevent the change, which may be urgent if a disk is full. The
requests therefore run in a background thread, and the caller waits for a limited time. If a request fails or is too
slow, its number is None, which means unknown, and no exception is raised.
"""

import contextlib
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin import topics
from strandline_cli.client.admin.clients import ClusterClients, read_clients
from strandline_cli.client.admin.committed import committed_offsets
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import sample_keys
from strandline_cli.client.lookups import is_permitted_on_cluster, permitted_topics
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import result_of
from strandline_cli.topic_losses import Cause, Hazard, LogSize, Loss, count_compacted, estimate_excess
from strandline_client.kafka.requests.topics import read_sizes

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_REQUEST_TIMEOUT_S: Final = 3.0
"""The timeout of one request. It is short, so that one stalled broker does not use up `_COUNTING_S`."""
_COUNTING_S: Final = 10.0
"""How long the caller waits for all results. Results that arrive later are discarded."""
_MAX_GROUPS: Final = 1_000
"""The most groups whose offsets are read."""


@dataclass(frozen=True, slots=True)
class GroupOffsets:
    """The offsets that consumer groups have committed in some topics. Deleting the topics deletes these offsets too."""

    by_group: Mapping[str, Mapping[Partition, int]]
    """The offsets by group name. A group without an offset in the topics is omitted."""
    is_complete: bool
    """Whether the offsets of all groups were read."""


def count_losses(target: Target, hazards: Sequence[Hazard]) -> list[Loss]:
    """Return a loss for each hazard, in the same order. A hazard that was not counted in time gets unknown numbers."""
    if not hazards:
        return []
    losses = _collect_in_time(_count_each(target, hazards))
    uncounted = hazards[len(losses) :]
    return losses + [Loss(hazard) for hazard in uncounted]


def _collect_in_time[Result](results: Iterator[Result]) -> list[Result]:
    """Run a generator in a background thread, and return the results that it yields within `_COUNTING_S`.

    A call of librdkafka cannot be cancelled, so the caller stops waiting and leaves the thread running. The thread is a
    daemon, so it does not delay the exit of the command. A ClickException in the generator ends the collection early.
    """
    collected: list[Result] = []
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
    # The thread may still be running and append another result, which the caller must not see.
    return collected.copy()


def _connect_separately(target: Target) -> tuple[Target, AdminClient]:
    """Return a copy of the target for the background thread, and an admin client of that copy.

    A `Target` keeps its clients and their failures. The thread may outlive the caller's wait, so it must not share this
    state with the main thread.
    """
    separate_target = Target(
        target.server, target.data_dir, target.settings, _REQUEST_TIMEOUT_S, optional=target.optional
    )
    return separate_target, separate_target.admin()


def _count_each(target: Target, hazards: Sequence[Hazard]) -> Iterator[Loss]:
    """Yield the loss of each hazard. The requests are sent during the iteration, so they run in the background thread."""
    target, admin = _connect_separately(target)
    metadata = topics.read_metadata(admin, _REQUEST_TIMEOUT_S)
    for hazard in hazards:
        loss = Loss(hazard)
        with contextlib.suppress(click.ClickException):
            ranges = topics.topic_ranges(admin, metadata, [hazard.topic], _REQUEST_TIMEOUT_S)
            if ranges:
                loss = _count_hazard(target, admin, hazard, ranges)
        yield loss


def _count_hazard(
    target: Target, admin: AdminClient, hazard: Hazard, ranges: Mapping[Partition, range]
) -> Loss:
    """Count the records that one hazard affects. `ranges` has the current offsets of each partition of its topic."""
    ranges = {partition: offsets for partition, offsets in ranges.items() if offsets}
    total = sum(topics.count_ranges(target, admin, ranges).values())
    # An empty topic has nothing to lose. Deleting a topic affects all its records, and so does adding partitions to a
    # compacted topic, because any key may then move to another partition.
    if not total or hazard.cause in (Cause.DELETION, Cause.MOVED_KEYS):
        return Loss(hazard, total, total)
    if hazard.cause is Cause.AGE:
        return Loss(hazard, total, _count_expired(target, admin, ranges, hazard.limit))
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


def _count_expired(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range], age_ms: int
) -> int | None:
    """Count the records that a `retention.ms` of `age_ms` would delete. Return None if any partition does not respond.

    Retention deletes only from the start of a log. It therefore stops at the first record that is young enough, even if
    older records follow that one.
    """
    cutoff_ms = max(time.time_ns() // 1_000_000 - age_ms, 0)
    first_kept = known_offsets(admin, ranges, cutoff_ms, timeout_s=_REQUEST_TIMEOUT_S)
    if first_kept.keys() != ranges.keys():
        return None
    expired = {}
    for partition, offsets in ranges.items():
        # ListOffsets returns a negative offset if no record is young enough, so the whole partition expires.
        stop = offsets.stop if first_kept[partition] < 0 else min(first_kept[partition], offsets.stop)
        expired[partition] = range(offsets.start, stop)
    return sum(topics.count_ranges(target, admin, expired).values())


def _read_sizes(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range]
) -> list[LogSize] | None:
    """Return the size of each partition on its leader, or None if any size is unknown."""
    # The sizes come from DescribeLogDirs, which needs the permission Describe on the cluster.
    if not is_permitted_on_cluster(admin, "DESCRIBE"):
        return None
    logs = []
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        for leader, keys in protocol.by_leader(ranges).items():
            sizes = protocol.call_once(
                partial(read_sizes, broker=leader, keys=keys), leader, _REQUEST_TIMEOUT_S
            )
            tiers = topics.tier_offsets(protocol, dict.fromkeys(sizes, leader))
            for partition in sizes.keys() & ranges.keys():
                offsets = ranges[partition]
                # The size covers only the records on the leader's volume, and older records may be only in the bucket.
                # `LogSize` therefore also gets the number of offsets on the volume, from which the whole size is
                # estimated.
                local_start = tiers.get(partition, topics.TierOffsets()).volume_start or offsets.start
                logs.append(LogSize(len(offsets), offsets.stop - local_start, sizes[partition]))
    return logs if len(logs) == len(ranges) else None


def read_clients_in_time(target: Target, topic_names: Collection[str]) -> ClusterClients:
    """Return the clients of these topics. If the brokers are unreachable or slow, the result says so."""

    def read() -> Iterator[ClusterClients]:
        with contextlib.closing(ProtocolAdmin(_connect_separately(target)[0])) as protocol:
            yield read_clients(protocol, topic_names)

    results = _collect_in_time(read())
    return results[0] if results else ClusterClients(problem="the brokers did not respond in time")


def read_group_offsets(target: Target, topic_names: Collection[str]) -> GroupOffsets:
    """Return the offsets that consumer groups have committed in these topics, as far as the user may see them."""
    results = _collect_in_time(_read_group_offsets(target, topic_names))
    return results[0] if results else GroupOffsets({}, is_complete=False)


def _read_group_offsets(target: Target, topic_names: Collection[str]) -> Iterator[GroupOffsets]:
    """Yield the one result of `read_group_offsets`. This is a generator so that `_collect_in_time` can run it."""
    target, admin = _connect_separately(target)
    # `groups.list_groups` would wait much longer for a stalled broker.
    listed = result_of(admin.list_consumer_groups(request_timeout=_REQUEST_TIMEOUT_S))
    names = sorted({listing.group_id for listing in listed.valid if listing.group_id})
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        committed = committed_offsets(
            admin, protocol, names[:_MAX_GROUPS], skip_failed=True, timeout_s=_REQUEST_TIMEOUT_S
        )
    by_group = {}
    for group, offsets in committed.items():
        selected = {
            (topic, number): offset for (topic, number), offset in offsets.items() if topic in topic_names
        }
        if selected:
            by_group[group] = selected
    yield GroupOffsets(by_group, is_complete=not listed.errors and len(committed) == len(names))
