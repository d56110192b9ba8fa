"""Finds the records that a group has passed without processing them, so that a lag of 0 does not hide a problem.

There are three kinds of such records:

- A group's lost record was deleted, for example by retention, before the group read it.
- A skipped record still existed when the consumers of a consumer group jumped over it. A reset can recover it.
- A *failed* record is one that a share group gave up on. It was dropped, rejected, or written to a dead-letter topic.

Kafka's protocol has no request for these counts, so Strandline's brokers report them as configs of the group, through
DescribeConfigs. A config with the bare key shows that the broker reports this count, and further configs have the count
of each partition. For example, "strandline.lost.orders-0=12" means that 12 records of orders-0 were lost. The
coordinator has all counts of a consumer group. The counts of a share group are spread over the brokers that have led
its partitions.

Other brokers, such as Kafka's, keep no counts. A loss is then visible only while the group's offset is below the log
start, and otherwise the counts are unknown.
"""

import contextlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import click

from strandline_broker.share.failures import FailedRecords
from strandline_cli.client.admin.groups import SHARE, Group, PartitionLag
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.positions import Partition, known_offsets
from strandline_client.kafka.requests.configs import Resource
from strandline_cluster.settings.group_config import (
    COUNTED_FROM_KEY,
    EMPTY_OFFSETS_KEY,
    JOIN_OFFSET_KEY,
    LOST_KEY,
    SHARE_DEAD_LETTERS_KEY,
    SHARE_DROPPED_KEY,
    SHARE_LOST_KEY,
    SHARE_REJECTED_KEY,
    SKIPPED_END_KEY,
    SKIPPED_KEY,
    SKIPPED_START_KEY,
)

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_GROUPS_PER_REQUEST: Final = 50
"""Keeps a request within its timeout, because the coordinator examines every offset of these groups."""
_TIMEOUT_S: Final = 8.0
_COORDINATOR_KEYS: Final = (LOST_KEY, SKIPPED_KEY, SKIPPED_START_KEY, SKIPPED_END_KEY)
"""The counts of a consumer group. A request for the first key returns all of them."""
_LAG_KEYS: Final = (JOIN_OFFSET_KEY, COUNTED_FROM_KEY, EMPTY_OFFSETS_KEY)
"""What the coordinator knows about the lag. The same response has these keys, if they have entries."""
_FAILURE_KEYS: Final = (SHARE_DROPPED_KEY, SHARE_DEAD_LETTERS_KEY, SHARE_REJECTED_KEY)
"""The keys of the fields of `FailedRecords`, in their order."""
_SHARE_KEYS: Final = (SHARE_LOST_KEY, *_FAILURE_KEYS)
"""The counts of a share group. A request for the first key returns all of them."""
_Counts = dict[str, dict[Partition, int | None]]
"""The counts that one broker reports for a group, by config key and then by partition.

If a key is absent, the broker does not report that count. If a partition is absent, its count is 0. If the value of a
partition is None, the broker does not know the count.
"""
_ShareCounts = dict[str, Counter[Partition]]
"""Like `_Counts`, summed over all brokers."""


def with_losses(
    admin: AdminClient,
    protocol: ProtocolAdmin,
    groups: Mapping[str, Group],
    progress: Mapping[str, list[PartitionLag]],
    consumer_counts: Mapping[str, _Counts],
) -> dict[str, list[PartitionLag]]:
    """Return each group's progress with `lost`, `skipped`, `recover_from` and `failed` filled in.

    `consumer_counts` is the result of `coordinator_counts`.
    """
    groups_with_rows = [groups[name] for name, rows in progress.items() if rows]
    share_counts = _share_counts(protocol, [group.name for group in groups_with_rows if group.type == SHARE])
    needs_log_start: set[Partition] = set()
    for name, rows in progress.items():
        # Log starts cost a request, so read them only where they matter. A coordinator's count of lost records is
        # already complete. Its group needs the log start only to tell whether skipped records can still be recovered.
        if name in consumer_counts and not consumer_counts[name].get(SKIPPED_KEY):
            continue
        needs_log_start.update((row.topic, row.partition) for row in rows if row.end is not None)
    log_starts = known_offsets(admin, needs_log_start, "earliest")

    def fill(name: str, row: PartitionLag) -> PartitionLag:
        log_start = log_starts.get((row.topic, row.partition))
        if name in consumer_counts:
            return _with_coordinator_counts(row, consumer_counts[name], log_start)
        if name in share_counts:
            return _with_share_counts(row, share_counts[name], log_start)
        # Without the brokers' counts, an earlier loss cannot be ruled out, so 0 becomes unknown.
        return replace(row, lost=_offsets_below_log_start(row, log_start) or None)

    filled = {name: [fill(name, row) for row in rows] for name, rows in progress.items()}
    for name in filled.keys() & consumer_counts.keys():
        filled[name] = [row for row in filled[name] if not _is_unused(row)]
    return filled


def _is_unused(row: PartitionLag) -> bool:
    """Return whether a partition was assigned only in the past, and has no records."""
    return row.committed is None and not row.members and row.lag == 0 and not row.lost


def join_offsets(consumer_counts: Mapping[str, _Counts]) -> dict[str, dict[Partition, int]]:
    """Return, by group, the end that each partition without a commit had when it was first assigned."""
    by_group = {}
    for name, counts in consumer_counts.items():
        offsets = counts.get(JOIN_OFFSET_KEY, {})
        by_group[name] = {partition: offset for partition, offset in offsets.items() if offset is not None}
    return by_group


def total_lost(counts: Iterable[int | None]) -> int | None:
    """Return the sum of counts in which None means unknown.

    A known loss is reported even if other counts are unknown, so `[3, None]` gives 3. But `[0, None]` gives None,
    because 0 would claim that nothing was lost.
    """
    counts = list(counts)
    known_total = sum(count for count in counts if count is not None)
    if known_total == 0 and None in counts:
        return None
    return known_total


def total_failed(counts: Iterable[FailedRecords | None]) -> FailedRecords | None:
    """Return the sum of a share group's failed records, or None if a part is unknown."""
    total = FailedRecords()
    for failed in counts:
        if failed is None:
            return None
        total = total.plus(failed)
    return total


def _offsets_below_log_start(row: PartitionLag, log_start: int | None) -> int | None:
    """Return how many offsets between the group's offset and the log start were deleted, or None if that is unknown."""
    if log_start is None or row.lag is None:
        return None
    return 0 if row.committed is None else max(0, log_start - row.committed)


def _with_coordinator_counts(row: PartitionLag, counts: _Counts, log_start: int | None) -> PartitionLag:
    """Return the row of a consumer group with the counts that its coordinator has reported."""
    partition = row.topic, row.partition
    row = replace(row, lag=_counted_lag(row, counts), lost=counts[LOST_KEY].get(partition, 0))
    # A coordinator that reports only the lost records leaves the skipped ones unknown.
    if any(key not in counts for key in _COORDINATOR_KEYS):
        return row
    skipped = counts[SKIPPED_KEY].get(partition, 0)
    # The skipped records lie between two offsets. Only those at or after the log start can still be recovered.
    start = max(counts[SKIPPED_START_KEY].get(partition) or 0, log_start or 0)
    end = counts[SKIPPED_END_KEY].get(partition) or 0
    return replace(row, skipped=skipped, recover_from=start if skipped and start < end else None)


def _counted_lag(row: PartitionLag, counts: _Counts) -> int | None:
    """Return the lag as the brokers count it for their metrics, unless the client has found an even lower limit.

    Brokers read only the headers of batches, so they examine a longer range, and the user needs no permission to read.
    """
    start = counts.get(COUNTED_FROM_KEY, {}).get(row.key)
    if start is None or start != row.committed or row.lag is None or row.end is None:
        return row.lag
    empty_offsets = counts[EMPTY_OFFSETS_KEY][row.key] or 0
    return min(row.lag, max(0, row.end - start - empty_offsets))


def _with_share_counts(row: PartitionLag, counts: _ShareCounts, log_start: int | None) -> PartitionLag:
    """Return the row of a share group with the sums of all brokers' counts."""
    partition = row.topic, row.partition
    # A broker counts deleted records only once the group has passed them. Deleted records that the group has not
    # reached yet are lost too, so they are added here.
    pending_loss = _offsets_below_log_start(row, log_start)
    if SHARE_LOST_KEY in counts and pending_loss is not None:
        row = replace(row, lost=counts[SHARE_LOST_KEY][partition] + pending_loss)
    else:
        row = replace(row, lost=pending_loss or None)
    if all(key in counts for key in _FAILURE_KEYS):
        row = replace(row, failed=FailedRecords(*(counts[key][partition] for key in _FAILURE_KEYS)))
    # After a deletion, a share group continues at the log start, so it never skips records that still exist.
    return replace(row, skipped=0)


def coordinator_counts(protocol: ProtocolAdmin, groups: Iterable[Group]) -> dict[str, _Counts]:
    """Return the counts of the groups whose coordinators report their losses."""
    by_coordinator: dict[int, list[str]] = defaultdict(list)
    for group in groups:
        if group.type != SHARE and group.coordinator is not None:
            by_coordinator[group.coordinator].append(group.name)
    by_group: dict[str, _Counts] = {}
    for broker_id, names in by_coordinator.items():
        by_group |= _request_counts(protocol, broker_id, names, _COORDINATOR_KEYS + _LAG_KEYS)
    return {name: counts for name, counts in by_group.items() if LOST_KEY in counts}


def _share_counts(protocol: ProtocolAdmin, names: Sequence[str]) -> dict[str, _ShareCounts]:
    """Return the counts of share groups, summed over all brokers.

    Each broker counts only what happened while it led a partition. A sum without one broker could be too low, so a key
    is omitted, and its count is unknown, unless every broker reports the key.
    """
    totals: dict[str, _ShareCounts] = {name: {key: Counter() for key in _SHARE_KEYS} for name in names}
    if not names:
        return totals
    for broker_id in protocol.broker_ids():
        # A group has no keys left if an earlier broker reported none. Its counts are then unknown in any case.
        countable = [name for name in names if totals[name]]
        reported = _request_counts(protocol, broker_id, countable, _SHARE_KEYS)
        for name in names:
            counts = reported.get(name, {})
            totals[name] = {key: total for key, total in totals[name].items() if key in counts}
            for key, total in totals[name].items():
                total.update({partition: count for partition, count in counts[key].items() if count})
    return totals


def _request_counts(
    protocol: ProtocolAdmin, broker_id: int, names: Sequence[str], keys: Sequence[str]
) -> dict[str, _Counts]:
    """Return the counts that one broker reports for the named groups, by group name.

    The request names only the first of `keys`, because the broker adds the others to its response. If a request fails,
    the groups that have not been read yet are omitted, and nothing is raised.
    """
    counts: dict[str, _Counts] = {}
    with contextlib.suppress(click.ClickException):
        for start in range(0, len(names), _GROUPS_PER_REQUEST):
            batch = names[start : start + _GROUPS_PER_REQUEST]
            reported = protocol.read_configs(broker_id, Resource.GROUP, batch, keys[:1], _TIMEOUT_S)
            for name, values in reported.items():
                counts[name] = {key: _parse_counts(values, f"{key}.") for key in keys if key in values}
    return counts


def _parse_counts(values: Mapping[str, str | None], prefix: str) -> dict[Partition, int | None]:
    """Return the counts in the configs that are named `<prefix><topic>-<partition>`."""
    counts = {}
    for name, value in values.items():
        if name.startswith(prefix):
            topic, _, number = name.removeprefix(prefix).rpartition("-")
            counts[topic, int(number)] = None if value is None else int(value)
    return counts
