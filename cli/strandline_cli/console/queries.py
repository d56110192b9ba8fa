"""Reads what the console shows about brokers, topics, groups and ACLs, through Kafka's admin API.

`server` calls the methods of `Queries` on worker threads, because they block. The methods are thread-safe and share one
admin client. Most return a dataclass from `results`, which `responses` turns into JSON.

Kafka has no request that counts records. A partition's *range* is its offsets from the log start to the log end, and
the length of the range is only an upper limit: transaction markers use offsets too, and compaction leaves gaps. This
module therefore reads a small range to count its records exactly, and reports the length of a large range as an
upper limit.
"""

import contextlib
import gc
import threading
import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin import acls, group_configs, topics, transactions
from strandline_cli.client.admin.activity import require_coordinator
from strandline_cli.client.admin.all_groups import AllGroups, GroupHealth, progress_by_topic
from strandline_cli.client.admin.clients import TopicClients, read_clients
from strandline_cli.client.admin.diagnosis import diagnose
from strandline_cli.client.admin.group_descriptions import has_stalled_clients, is_stalled
from strandline_cli.client.admin.groups import SHARE, Group, PartitionLag
from strandline_cli.client.admin.headroom import read_headroom
from strandline_cli.client.admin.losses import total_lost
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import RecordCount, count_committed
from strandline_cli.client.lookups import is_permitted_on_cluster, permitted_topics
from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.client.results import NoResponseError, explain, failed
from strandline_cli.console.observed_progress import ObservedProgress
from strandline_cli.console.reading import read_log_starts
from strandline_cli.console.results import (
    AclList,
    ClusterSummary,
    GroupDetails,
    GroupList,
    OpenTransaction,
    PartitionDetails,
    Settings,
    TopicDetails,
    TopicPolicy,
    Unavailable,
    share_settings,
    split_settings,
    summarize_cluster,
)
from strandline_cluster.reports.headroom import Headroom

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient, ClusterMetadata, TopicMetadata  # type: ignore[attr-defined]

MAX_GROUPS: Final = 1_000
"""The most groups whose members and lag are read for the list. Groups with later names show only their state."""
MAX_COUNTED_TOPICS: Final = 100
"""The most topics that one call of `record_counts` or `topic_policies` handles. Further names are ignored."""
_METADATA_TIMEOUT_S: Final = 5.0
_COORDINATOR_TIMEOUT_S: Final = 8.0
"""Short, because the page polls again, and another broker soon replaces a coordinator that does not respond."""
_HEADROOM_RETRY_S: Final = 15.0
_HEALTH_CACHE_S: Final = 15.0
"""Several pages poll the list of groups, and a diagnosis of all groups costs the coordinators more than their lag."""
_MAX_CACHED_COUNTS: Final = 20_000
_COUNT_CACHE_S: Final = 300.0
"""Compaction changes a count without changing the offsets, so counts expire."""


class Queries:
    """Queries a cluster through one shared admin client. All methods raise ClickException."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._admin: AdminClient | None = None
        self._protocol: ProtocolAdmin | None = None
        """The client for requests that librdkafka does not support. The first `connect` creates it."""
        self._lock = threading.Lock()
        """Ensures that only one thread creates the clients."""
        self._counts: dict[tuple[Partition, range], RecordCount] = {}
        """The cached number of records in a range of a partition. The whole cache expires at once."""
        self._counts_expire_at = 0.0
        self._headroom_retry_at = 0.0
        self._latest_topics: Mapping[str, TopicMetadata] = {}
        """The topics as of the last overview."""
        self._progress = ObservedProgress()
        self._health: Mapping[str, GroupHealth] = {}
        self._exhausted: Mapping[str, int | None] = {}
        """The dropped records of each share group that wait for a requeue. They expire together with `_health`."""
        self._health_expires_at = 0.0
        self._broker_ids: set[int] = set()
        """The running brokers as of the last request about groups."""

    @property
    def username(self) -> str | None:
        """The SASL user name, if the settings have one."""
        return self._target.settings.get("sasl.username")

    @property
    def reads_uncommitted(self) -> bool:
        """Whether the user's settings include aborted and open transactions."""
        return not self._target.reads_committed

    def connect(self) -> tuple[Target, AdminClient]:
        """Return a `Target` for the use of one request, and the shared admin client. The first call connects.

        A `Target` holds the connection settings, and also records the clients that it creates and their connection
        errors. Each request gets its own copy, so that it does not report the errors of a concurrent request.
        """
        with self._lock:
            if self._admin is None:
                attempt = self._copy_target()
                self._admin = attempt.admin()
                if self._protocol is None:
                    self._target = replace(attempt, server=attempt.addresses)
                    self._protocol = ProtocolAdmin(self._target, _COORDINATOR_TIMEOUT_S)
                self._target.clients[:] = [self._admin]
            # Polling refreshes OAuth tokens and drains the queue of connection errors.
            self._admin.poll(0)
            return self._copy_target(), self._admin

    def close_stalled_clients(self) -> None:
        """Close the clients with abandoned requests, unless a call still uses them. The next call connects again."""
        with self._lock:
            if self._admin is not None and is_stalled(self._admin):
                self._admin = None
                self._target.clients.clear()
        if has_stalled_clients():
            gc.collect()  # A client closes when it is freed, and a timeout's traceback holds it in a cycle.

    def _copy_target(self) -> Target:
        """Return a target with its own clients and failures, so that concurrent requests do not share them."""
        return replace(self._target, clients=[], failures=deque(maxlen=self._target.failures.maxlen))

    def group_reader(self) -> AllGroups:
        """Return the cluster's groups, for the use of one request."""
        target, admin = self.connect()
        assert self._protocol is not None, "connected"
        with contextlib.suppress(
            click.ClickException
        ):  # The old client may still work, and reports the failure otherwise.
            broker_ids = set(self._protocol.broker_ids())
            # librdkafka keeps waiting for a frozen coordinator, even after the cluster has removed that broker.
            if self._broker_ids - broker_ids:
                admin = self._replace_admin(admin)
            self._broker_ids = broker_ids
        return AllGroups(target, admin, self._protocol, self._replace_admin)

    def _replace_admin(self, outdated: AdminClient) -> AdminClient:
        """Return a new shared admin client. If it cannot connect, the old one stays, because it serves other pages."""
        target, current = self.connect()
        if current is not outdated:
            return current  # Another thread has already replaced it.
        admin = target.admin()
        with self._lock:
            self._admin = admin
            self._target.clients[:] = [admin]  # Without this reference, the old client closes.
        return admin

    def _metadata(self) -> ClusterMetadata:
        from confluent_kafka import KafkaException

        target, admin = self.connect()
        try:
            return admin.list_topics(timeout=_METADATA_TIMEOUT_S)
        except KafkaException as error:
            raise failed(
                f"no response from {target.server}: {explain(error.args[0])}", error.args[0]
            ) from None

    def overview(self) -> ClusterSummary:
        """Return the brokers, and the leaders of all topics that the user may describe."""
        metadata = self._metadata()
        self._latest_topics = metadata.topics
        target, admin = self.connect()
        # Metadata omits the topics that the user may not describe, so an empty list does not prove that the cluster is
        # empty. For an empty list, the browser either suggests creating a topic or explains that topics may be hidden.
        # The permission Create on the cluster allows the user to create any topic, so it selects the first message.
        is_restricted = not metadata.topics and not is_permitted_on_cluster(admin, "CREATE")
        server = (target.server or "").partition(",")[0]
        return summarize_cluster(metadata, server, time.time_ns() // 1_000_000, is_restricted=is_restricted)

    def topic_names(self) -> set[str]:
        """Return the names of the topics that the user may describe."""
        return set(self._metadata().topics)

    def may_describe_everything(self) -> bool:
        """Return whether the user may describe the cluster and every topic, including topics that do not exist."""
        _, admin = self.connect()
        return acls.may_describe_everything(admin)

    def headroom(self, broker_ids: Sequence[int]) -> dict[int, Headroom]:
        """Return the brokers' load. If no broker reports it, as in Apache Kafka, the next calls send no requests."""
        if time.monotonic() < self._headroom_retry_at:
            return {}
        _, admin = self.connect()
        assert self._protocol is not None, "connected"
        by_broker = read_headroom(admin, self._protocol, broker_ids)
        if not by_broker:
            self._headroom_retry_at = time.monotonic() + _HEADROOM_RETRY_S
        return by_broker

    def topic(self, name: str) -> TopicDetails:
        """Return a topic's partitions and settings."""
        _, admin = self.connect()
        partitions = topics.describe_partitions(admin, name)
        ranges = {
            (name, partition.partition): range(partition.start, partition.end)
            for partition in partitions
            if partition.start is not None and partition.end is not None
        }
        stable_offsets = known_offsets(admin, ranges, "latest", committed=True)
        record_counts = self._count_records(ranges)
        log_starts = self._log_starts(name, ranges)
        blocked = [
            partition for partition, offset in stable_offsets.items() if offset < ranges[partition].stop
        ]
        open_transactions = self._open_transactions(blocked)
        settings = topics.describe_settings(admin, name)
        details = []
        for info in partitions:
            partition = name, info.partition
            details.append(
                PartitionDetails(
                    info,
                    stable_offsets.get(partition),
                    record_counts.get(partition),
                    log_starts.get(info.partition),
                    open_transactions.get(partition),
                )
            )
        return TopicDetails(name, details, None if settings is None else split_settings(settings))

    def topic_clients(self, name: str) -> TopicClients:
        """Return who has written or read a topic."""
        self.connect()
        assert self._protocol is not None, "connected"
        return read_clients(self._protocol, [name]).of_topic(name)

    def _log_starts(self, topic: str, ranges: Mapping[Partition, range]) -> dict[int, int]:
        """Return each partition's first offset that was not deleted, or nothing if the offsets cannot be read."""
        target, admin = self.connect()
        earliest = {number: offsets.start for (_, number), offsets in ranges.items()}
        ends = {number: offsets.stop for (_, number), offsets in ranges.items()}
        with contextlib.suppress(click.ClickException):
            if not any(earliest.values()) or permitted_topics(admin, [topic], "READ"):
                return read_log_starts(target, topic, earliest, ends)
        return {}

    def _open_transactions(self, partitions: Sequence[Partition]) -> dict[Partition, OpenTransaction]:
        """Return each partition's oldest open transaction, if the user may read the topic and describe the transaction."""
        # Without their coordinator, the requests would be retried until the page times out.
        if not partitions or transactions.has_offline_coordinator(self.connect()[1]):
            return {}
        assert self._protocol is not None, "connected"
        oldest: dict[Partition, OpenTransaction] = {}
        with contextlib.suppress(click.ClickException):
            writes = transactions.open_writes(self._protocol, partitions)
            ids = {write.transactional_id for write in writes if write.transactional_id is not None}
            described = {
                row.transactional_id: row for row in transactions.describe_transactions(self._protocol, ids)
            }
            for write in sorted(writes, reverse=True):
                oldest.pop(write.partition, None)
                if write.transactional_id in described:
                    start_ms = described[write.transactional_id].start_ms
                    oldest[write.partition] = OpenTransaction(write.transactional_id, start_ms)
        return oldest

    def record_counts(self, names: Sequence[str]) -> dict[str, RecordCount]:
        """Return the number of records by topic name. A topic with any unknown offset is omitted."""
        # The browser polls the overview, so its list of topics is recent. Listing thousands of topics again would be slow.
        topic_metadata = self._latest_topics or self._metadata().topics
        _, admin = self.connect()
        ranges = topics.topic_ranges(admin, topic_metadata, names[:MAX_COUNTED_TOPICS], _METADATA_TIMEOUT_S)
        totals: dict[str, RecordCount] = {}
        for (topic, _), count in self._count_records(ranges).items():
            total = totals.get(topic, RecordCount(0, is_exact=True))
            totals[topic] = RecordCount(total.records + count.records, total.is_exact and count.is_exact)
        return totals

    def topic_policies(self, names: Sequence[str]) -> dict[str, TopicPolicy]:
        """Return the replicas, the cleanup policy and the retention of each of these topics that exists."""
        topic_metadata = self._latest_topics or self._metadata().topics
        existing = [name for name in names[:MAX_COUNTED_TOPICS] if name in topic_metadata]
        _, admin = self.connect()
        values_by_topic = topics.describe_values(admin, existing)
        policies = {}
        for name in existing:
            values = values_by_topic.get(name, {})
            # If the store has lost the object with a partition's state (its PartitionSet), metadata lists the partition
            # without replicas. Skip it, so that the topic does not show a replication factor of 0.
            factors = [len(row.replicas) for row in topic_metadata[name].partitions.values() if row.replicas]
            policies[name] = TopicPolicy(
                min(factors, default=None),
                values.get("cleanup.policy"),
                values.get("retention.ms"),
                values.get("retention.bytes"),
            )
        return policies

    def _count_records(self, ranges: Mapping[Partition, range]) -> dict[Partition, RecordCount]:
        """Return the number of records in each partition's range.

        A range of up to `topics.MAX_COUNTED_OFFSETS` offsets is read to count it exactly, and the count is cached. For
        a larger range, or one that could not be counted, the result is the number of offsets, which may be too high.
        """
        if time.monotonic() > self._counts_expire_at or len(self._counts) > _MAX_CACHED_COUNTS:
            self._counts, self._counts_expire_at = {}, time.monotonic() + _COUNT_CACHE_S
        # Another thread may replace `_counts` while this one reads records, so keep a reference to the current cache.
        cache = self._counts
        uncached = {
            partition: offsets
            for partition, offsets in ranges.items()
            if 0 < len(offsets) <= topics.MAX_COUNTED_OFFSETS and (partition, offsets) not in cache
        }
        counted = count_committed(*self.connect(), uncached)
        cache.update({(partition, uncached[partition]): count for partition, count in counted.items()})
        return {
            partition: cache.get((partition, offsets), RecordCount(len(offsets), is_exact=not offsets))
            for partition, offsets in ranges.items()
        }

    def groups(self) -> GroupList:
        """Return the groups of every type, in order of name."""
        groups = self.group_reader()
        by_name, errors = groups.list_all()
        listings = [by_name[name] for name in sorted(by_name)]
        consuming = [listing for listing in listings if listing.is_consuming]
        described = groups.describe(consuming[:MAX_GROUPS], skip_failed=True)
        rows_by_group = groups.partition_progress(described)
        if time.monotonic() >= self._health_expires_at:
            self._health = groups.health(described, rows_by_group)
            self._exhausted = {
                name: _count_exhausted(groups, described[name], rows) for name, rows in rows_by_group.items()
            }
            self._health_expires_at = time.monotonic() + _HEALTH_CACHE_S
        progress = {name: progress_by_topic(rows) for name, rows in rows_by_group.items()}
        return GroupList(listings, described, progress, errors, self._health, self._exhausted)

    def group(self, name: str) -> GroupDetails:
        """Return a group's members, its progress in each partition, and why it is behind."""
        self.connect()
        assert self._protocol is not None, "connected"
        require_coordinator(self._protocol, name)
        groups = self.group_reader()
        group = groups.find(name)
        settings = self._share_settings(name) if group.type == SHARE else None
        rows = groups.partition_lags(group)
        activity = groups.activity(group, rows)
        if group.type != SHARE and activity.partitions is None:
            now_ms = time.monotonic_ns() // 1_000_000
            activity = replace(activity, partitions=self._progress.observe(name, rows, now_ms))
        diagnosis = diagnose(group, rows, activity)
        return GroupDetails(group, rows, settings, diagnosis, activity, _count_exhausted(groups, group, rows))

    def _share_settings(self, name: str) -> Settings | Unavailable:
        _, admin = self.connect()
        entries, reasons = group_configs.describe_entries(admin, [name])
        return Unavailable(reasons[name]) if name in reasons else share_settings(entries[name])

    def acls(self) -> AclList | Unavailable:
        """Return all ACLs, or the reason why the broker does not list them."""
        _, admin = self.connect()
        try:
            return AclList(acls.list_acls(admin))
        except NoResponseError:
            raise
        except click.ClickException as error:
            return Unavailable(error.message)


def _count_exhausted(groups: AllGroups, group: Group, rows: Sequence[PartitionLag]) -> int | None:
    """Return how many dropped records of a share group wait for a requeue, or None if that is unknown."""
    if group.type != SHARE:
        return None
    counts = groups.exhausted_records(group, [row.key for row in rows])
    return total_lost(counts.get(row.key) for row in rows)
