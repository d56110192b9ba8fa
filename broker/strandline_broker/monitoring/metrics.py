"""The broker's Prometheus metrics, defined in tables and read at scrape time.

A *scrape* is a request for `/metrics`. The broker's components do not call a metrics library. They keep plain integer
counters, which this module reads only during a scrape, so nothing here runs on the hot path.

Each table is a tuple of `_Row` objects that read from the same kind of object. For example, the rows of `_DISK` read from
a `DiskSpace`. A row has a metric's name, type and help text, and a function that returns its value. To add a metric, add a
row to the table of the object that has the value. A scrape has two steps:

- `begin_snapshot` and `count_partitions` copy the values on the event loop, in microseconds per partition.
- `MetricsRegistry.render` formats the copy, and may run in a thread.

Metrics are labelled by topic instead of partition, so that a broker with ten thousand partitions can still be scraped.
`/v1/partitions` has the details. A metric that only leaders report can be summed across brokers to get a topic's total.

prometheus_client is slow to import, so a broker imports this module only after its Kafka listeners are up.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.exposition import generate_latest
from prometheus_client.registry import Collector

from strandline_broker import limits
from strandline_broker.api.handlers.produce import invalid_batches
from strandline_broker.compiled.form import FORM
from strandline_broker.log.compaction.cleaner import CleanerMetrics
from strandline_broker.monitoring.group_losses import expired_in_share_groups
from strandline_broker.monitoring.problem_report import count_errors, count_problems
from strandline_broker.monitoring.reports import TopicTier
from strandline_broker.net.metrics import DURATION_BOUNDS_S, Durations, NetMetrics
from strandline_broker.problems import Tier
from strandline_broker.replica.disk_pressure import Pressure
from strandline_broker.share.partition import AcknowledgeType, DeliveryCounters
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.partitions.default_replicas import expected_factor, full_isr_size
from strandline_cluster.partitions.demotions import demoted_id
from strandline_protocol.apis import ApiKey
from strandline_protocol.scanner import IS_COMPILED
from strandline_tiered.stores.counting_store import MonthlyCost, monthly_cost

if TYPE_CHECKING:
    from strandline_broker.backup.keeper import BucketKeeper
    from strandline_broker.backup.writer.tail_schedule import TailReport
    from strandline_broker.monitoring.group_lag import Lags
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.disk import Inodes
    from strandline_broker.server.broker import Broker
    from strandline_broker.server.disk_space import DiskSpace
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.views.cache import ClusterCache

_COUNTER, _GAUGE, _INFO = CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily
_HISTOGRAM = HistogramMetricFamily
_PRESSURE: Final = {Pressure.FREE: 0, Pressure.THROTTLED: 1, Pressure.REFUSED: 2}
"""The value of `strandline_disk_pressure` for each level."""


@dataclass(frozen=True, slots=True)
class _Row[Source]:
    """The definition of one metric, whose value is read from a `_Source`."""

    name: str
    kind: Callable[..., Any]
    """The metric family class of prometheus_client."""
    help: str
    read: Callable[[Source], float | _Histogram | Mapping[Any, Any] | None]
    """Returns the value, or the values by label if the metric has a label. None omits the metric."""
    label: str | tuple[str, ...] = ""
    """The name of the label, if any. If this is a tuple of names, the keys that `read` returns are tuples too."""


# A metric with its value, or its values by label, at one moment.
_Reading = tuple[_Row[Any], Any]

# The cumulative count for each upper bound, and the sum of all values.
_Histogram = tuple[list[tuple[str, float]], float]


def _durations(metrics: NetMetrics) -> dict[str, _Histogram]:
    """Return a histogram for each API that has received requests, with only every second bucket exported."""
    return {ApiKey(key).display_name: _histogram(counts, 2) for key, counts in metrics.durations.items()}


def _zone_bytes(metrics: NetMetrics) -> dict[tuple[str, str], int]:
    counters_by_traffic = {"client": metrics.client_bytes, "replication": metrics.replication_bytes}
    return {
        (traffic, zone.value): counter.total
        for traffic, counters in counters_by_traffic.items()
        for zone, counter in counters.items()
    }


def _histogram(durations: Durations, bucket_step: int = 1) -> _Histogram:
    """Convert the counts of durations to the cumulative buckets of a Prometheus histogram.

    Only every `bucket_step`-th bound is exported, which saves time series. The counts are cumulative, so the durations
    of an omitted bucket are included in the next exported one.
    """
    cumulative = list(accumulate(durations.counts))
    buckets = [(str(bound), float(cumulative[position])) for position, bound in enumerate(DURATION_BOUNDS_S)]
    return [*buckets[::bucket_step], ("+Inf", float(cumulative[-1]))], durations.total_s


_BROKER: Final[tuple[_Row[Broker], ...]] = (
    _Row(
        "strandline_broker",
        _INFO,
        "The id and cluster id of this broker.",
        lambda broker: {"broker_id": str(broker.config.broker_id), "cluster_id": broker.cluster_id},
    ),
    _Row(
        "strandline_broker_ready", _GAUGE, "1 while the broker serves clients.", lambda broker: broker.ready
    ),
    _Row(
        "strandline_hanging_transaction_seconds",
        _GAUGE,
        "Age of a hanging transaction, which blocks its partition's last stable offset.",
        lambda broker: {
            (txn.topic, str(txn.partition), str(txn.producer_id)): txn.open_s
            for txn in broker.transaction_watch.hanging
        },
        ("topic", "partition", "producer_id"),
    ),
    _Row(
        "strandline_broker_control_plane_away",
        _GAUGE,
        "1 while the cluster store is unreachable and the broker uses its last known state.",
        lambda broker: broker.view.fresh_since is None,
    ),
    _Row(
        "strandline_broker_storage_writable",
        _GAUGE,
        "1 if the disk accepts writes, 0 if it does not.",
        lambda broker: broker.storage.health.writable,
    ),
    _Row(
        "strandline_broker_storage_failures",
        _COUNTER,
        "Times that the disk stopped accepting writes.",
        lambda broker: broker.storage.health.failures,
    ),
    _Row(
        "strandline_tier_bucket_usable",
        _GAUGE,
        "1 while the bucket responds and supports all required operations.",
        lambda broker: broker.bucket_watch.is_usable if broker.bucket_watch is not None else None,
    ),
    _Row(
        "strandline_tier_upload_deadline_seconds",
        _GAUGE,
        "The setting tiering_max_unuploaded_age_ms. Absent without a bucket.",
        lambda broker: (
            broker.config.tiering_max_unuploaded_age_ms / 1000 if broker.bucket_watch is not None else None
        ),
    ),
    _Row(
        "strandline_problems",
        _GAUGE,
        "Open problems of this broker. The topic is empty if a problem concerns the whole broker.",
        lambda broker: count_problems(broker.problems, broker.view),
        ("reason", "topic"),
    ),
    _Row(
        "strandline_repairs",
        _COUNTER,
        "Damaged or missing copies that were replaced from a good one.",
        lambda broker: {tier.value: broker.problems.repairs[tier] for tier in Tier},
        "tier",
    ),
    _Row(
        "strandline_losses",
        _COUNTER,
        "Times that records were damaged or missing and no good copy existed.",
        lambda broker: {tier.value: broker.problems.losses[tier] for tier in Tier},
        "tier",
    ),
    _Row(
        "strandline_background_failures",
        _COUNTER,
        "Times that a background task failed unexpectedly and was restarted. The log has the cause.",
        lambda broker: broker.tasks.failures,
        "work",
    ),
)

# Exported if the volume limits the number of files.
_INODES: Final[tuple[_Row[Inodes], ...]] = (
    _Row(
        "strandline_disk_inodes",
        _GAUGE,
        "Inodes of the broker's volume. Absent if its file system has no limit.",
        lambda inodes: inodes.total,
    ),
    _Row(
        "strandline_disk_free_inodes",
        _GAUGE,
        "Free inodes on the broker's volume.",
        lambda inodes: inodes.free,
    ),
)

# Exported after the first measurement of the disk.
_DISK: Final[tuple[_Row[DiskSpace], ...]] = (
    _Row(
        "strandline_disk_size_bytes",
        _GAUGE,
        "Size of the broker's volume.",
        lambda disk: disk.pressure.total_bytes,
    ),
    _Row(
        "strandline_disk_free_bytes",
        _GAUGE,
        "Free space on the broker's volume.",
        lambda disk: disk.pressure.free_bytes,
    ),
    _Row(
        "strandline_disk_pressure",
        _GAUGE,
        "0 if producers are unrestricted, 1 if they are throttled, 2 if they are rejected.",
        lambda disk: _PRESSURE[disk.pressure.level],
    ),
    _Row(
        "strandline_disk_produce_limit_bytes_per_second",
        _GAUGE,
        "Rate limit for producers while they are throttled.",
        lambda disk: disk.pressure.rate,
    ),
    _Row(
        "strandline_disk_throttled_requests",
        _COUNTER,
        "Bursts of produce requests that were followed by a pause.",
        lambda disk: disk.pressure.throttled,
    ),
    _Row(
        "strandline_disk_refused_batches",
        _COUNTER,
        "Batches rejected because the disk is too full.",
        lambda disk: disk.pressure.refused,
    ),
    _Row(
        "strandline_disk_released_bytes",
        _COUNTER,
        "Bytes deleted locally soon after their upload to the bucket.",
        lambda disk: disk.retention.freed_bytes,
    ),
)

_SERVICE: Final[tuple[_Row[Broker], ...]] = (
    _Row(
        "strandline_net_connections",
        _GAUGE,
        "Open connections.",
        lambda broker: broker.server.metrics.open_by_listener,
        "listener",
    ),
    _Row(
        "strandline_request_errors",
        _COUNTER,
        "Errors in responses to clients, one for each partition or resource. The cause is `client` or `cluster`.",
        lambda broker: count_errors(broker.error_counts()),
        ("api", "error", "cause"),
    ),
    _Row(
        "strandline_net_connection_failures",
        _COUNTER,
        "Connections of clients that were closed or rejected for a reason that may be the cluster's.",
        lambda broker: {
            (key.listener, key.reason.value): count for key, count in broker.server.outcomes.failures.items()
        },
        ("listener", "reason"),
    ),
    _Row(
        "strandline_net_connections_closed",
        _COUNTER,
        "Connections that were closed or rejected.",
        lambda broker: {reason.value: count for reason, count in broker.server.metrics.closed.items()},
        "reason",
    ),
    _Row(
        "strandline_net_connections_accepted",
        _COUNTER,
        "Connections accepted.",
        lambda broker: broker.server.metrics.connections_accepted,
    ),
    _Row(
        "strandline_net_accept_errors",
        _COUNTER,
        "Failures to accept a connection.",
        lambda broker: broker.server.metrics.accept_errors,
    ),
    _Row(
        "strandline_net_received_bytes",
        _COUNTER,
        "Bytes received from clients.",
        lambda broker: broker.server.metrics.bytes_in,
    ),
    _Row(
        "strandline_net_sent_bytes",
        _COUNTER,
        "Bytes sent to clients.",
        lambda broker: broker.server.metrics.bytes_out,
    ),
    _Row(
        "strandline_zone_bytes",
        _COUNTER,
        "Bytes in both directions of accepted connections, without TLS and TCP. `traffic` is `client` or `replication`, "
        "and the peer's `zone` is `same`, `other` or `unknown`.",
        lambda broker: _zone_bytes(broker.server.metrics),
        ("traffic", "zone"),
    ),
    _Row(
        "strandline_net_requests",
        _COUNTER,
        "Requests received.",
        lambda broker: broker.server.metrics.requests,
    ),
    _Row(
        "strandline_request_duration_seconds",
        _HISTOGRAM,
        "Time from a complete request to its complete response, excluding a Fetch's wait for records.",
        lambda broker: _durations(broker.server.metrics),
        "api",
    ),
    _Row(
        "strandline_net_request_bursts",
        _COUNTER,
        "Bursts of requests that were handled together.",
        lambda broker: broker.server.metrics.bursts,
    ),
    _Row(
        "strandline_net_tls_handshakes",
        _COUNTER,
        "TLS handshakes that succeeded.",
        lambda broker: broker.server.metrics.tls_handshakes,
    ),
    _Row(
        "strandline_certificate_expiry_timestamp_seconds",
        _GAUGE,
        "Unix time of the next expiry in a listener's chain or in a file of CAs.",
        lambda broker: dict(broker.certificates.expiries_s),
        ("use", "listener"),
    ),
    _Row(
        "strandline_net_certificate_reloads",
        _COUNTER,
        "Successful reloads of a changed certificate.",
        lambda broker: broker.server.metrics.certificate_reloads,
    ),
    _Row(
        "strandline_net_certificate_reload_failures",
        _COUNTER,
        "Times that a changed certificate was unusable.",
        lambda broker: broker.server.metrics.certificate_reload_failures,
    ),
    _Row(
        "strandline_net_pauses",
        _COUNTER,
        "Times that reading from a connection was paused because a limit was reached.",
        lambda broker: {
            "request_memory": broker.server.metrics.memory_waits,
            "unsent_answers": broker.server.metrics.backlog_pauses,
            "requests_in_flight": broker.server.metrics.in_flight_pauses,
            "disk_pressure": broker.server.metrics.throttles,
        },
        "limit",
    ),
    _Row(
        "strandline_net_request_memory_bytes",
        _GAUGE,
        "Memory held by incomplete or waiting requests.",
        lambda broker: broker.server.metrics.request_memory_in_use_bytes,
    ),
    _Row(
        "strandline_net_unsent_bytes",
        _GAUGE,
        "Memory held by responses that clients have not read yet.",
        lambda broker: broker.server.metrics.unsent_bytes,
    ),
    _Row(
        "strandline_invalid_batches",
        _COUNTER,
        "Produced batches that were rejected for their content. The broker's log names the topic and the client.",
        lambda _: invalid_batches,
        "error",
    ),
    _Row(
        "strandline_build_info",
        _GAUGE,
        "Always 1. `form` is `compiled`, as in the image, or `uncompiled`, which needs more CPU for each request.",
        lambda _: {FORM: 1},
        "form",
    ),
    _Row(
        "strandline_record_scanner_compiled",
        _GAUGE,
        "1 if the record scanner is compiled. With 0, small records are slow; reinstall with a C compiler.",
        lambda _: int(IS_COMPILED),
    ),
    _Row(
        "strandline_limits_reached",
        _COUNTER,
        "Requests, or parts of requests, rejected because of a limit.",
        lambda _: limits.reached,
        "limit",
    ),
    _Row(
        "strandline_limit_usage_ratio",
        _GAUGE,
        "Share in use of a limit that all clients have in common, such as `transactional_ids` or `groups`.",
        lambda broker: broker.limit_watch.ratios,
        "limit",
    ),
    _Row(
        "strandline_authorization_refusals",
        _COUNTER,
        "Operations denied by authorization, by operation and resource type.",
        lambda broker: broker.access.denials,
        ("operation", "resource_type"),
    ),
    _Row(
        "strandline_quota_delays",
        _COUNTER,
        "Times that a client was throttled, by quota.",
        lambda broker: {
            (limit.value, *entity.labels()): count for (limit, entity), count in broker.quotas.delays.items()
        },
        ("limit", "user", "client_id"),
    ),
    _Row(
        "strandline_fetch_parked",
        _GAUGE,
        "Fetches that wait for data.",
        lambda broker: broker.handlers.fetch.parked_count,
    ),
    _Row(
        "strandline_fetch_sessions",
        _GAUGE,
        "Cached fetch sessions.",
        lambda broker: len(broker.handlers.sessions),
    ),
    _Row(
        "strandline_group_rebalances",
        _COUNTER,
        "Changes of a consumer group's members: joined, rejoined, left, restarted, session_timeout or rebalance_timeout.",
        lambda broker: broker.groups.activity.rebalances.counts(),
        ("group", "reason"),
    ),
    _Row(
        "strandline_group_stalled_seconds",
        _GAUGE,
        "Longest wait of a partition's records for a commit, while its member was not advancing in another backlog.",
        lambda broker: broker.groups.activity.stalls_s,
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_expired_locks",
        _COUNTER,
        "Records of a topic that a share group did not acknowledge before their locks expired. Sum it over the brokers.",
        expired_in_share_groups,
        ("group", "topic"),
    ),
    _Row(
        "strandline_share_sessions",
        _GAUGE,
        "Open sessions of share consumers.",
        lambda broker: len(broker.share_delivery.sessions) if broker.share_delivery is not None else 0,
    ),
    _Row(
        "strandline_share_partitions",
        _GAUGE,
        "Pairs of share group and leader partition whose delivery state is in memory.",
        lambda broker: len(broker.share_delivery.partitions) if broker.share_delivery is not None else 0,
    ),
    _Row(
        "strandline_transactional_ids",
        _GAUGE,
        "Transactional ids that this broker coordinates.",
        lambda broker: sum(map(len, broker.transactions.shards())),
    ),
    _Row(
        "strandline_transactions_open",
        _GAUGE,
        "Open transactions that this broker coordinates.",
        lambda broker: sum(shard.open_count for shard in broker.transactions.shards()),
    ),
    _Row(
        "strandline_transactions_stuck",
        _GAUGE,
        "Transactions that have been in PrepareCommit or PrepareAbort for more than a minute.",
        lambda broker: len(broker.transactions.stuck()),
    ),
    _Row(
        "strandline_hidden_partitions",
        _GAUGE,
        "Replicas of deleted topics that this broker keeps open until they are purged.",
        lambda broker: broker.replicas.hidden_count,
    ),
    _Row(
        "strandline_transactions_ended",
        _COUNTER,
        "Transactions that this broker, as their coordinator, committed or aborted.",
        lambda broker: broker.transactions.outcomes,
        "outcome",
    ),
    _Row(
        "strandline_transaction_markers_waiting",
        _GAUGE,
        "Partitions that are waiting for a transaction marker because their leader is unavailable.",
        lambda broker: broker.transactions.markers.waiting,
    ),
    _Row(
        "strandline_transaction_marker_retries",
        _COUNTER,
        "Retried writes of transaction markers.",
        lambda broker: broker.transactions.markers.retries,
    ),
    _Row(
        "strandline_acknowledgement_wait_seconds",
        _HISTOGRAM,
        "Time from the append of a batch to its acknowledgement. Quotas add nothing to it.",
        lambda broker: _histogram(broker.replica_manager.write_waits.durations, 2),
    ),
    _Row(
        "strandline_sync_duration_seconds",
        _HISTOGRAM,
        "Time to make a group of logs durable, directly or through the journal, including the wait for a thread.",
        lambda broker: _histogram(broker.slowness.sync_durations, 2),
    ),
    _Row(
        "strandline_broker_demoted",
        _GAUGE,
        "1 while this broker is demoted, because it is much slower than the others.",
        lambda broker: demoted_id(broker.view.state, broker.view.leases) == broker.config.broker_id,
    ),
    _Row(
        "strandline_peer_delay_seconds",
        _GAUGE,
        "Round trip of the last probe of another broker, plus that broker's trial write while its volume is in doubt.",
        lambda broker: broker.slowness.peer_delays_s(),
        "peer",
    ),
    _Row(
        "strandline_event_loop_delay_seconds",
        _HISTOGRAM,
        "How late a timer fired on the event loop, sampled 20 times a second. Requests wait as long.",
        lambda broker: _histogram(broker.loop_delay.delays),
    ),
    _Row(
        "strandline_event_loop_busy_seconds",
        _COUNTER,
        "Time in which the event loop had work. Its rate, from 0 to 1, is the load that balancing and autoscaling use.",
        lambda broker: broker.loop_time().busy_s,
    ),
    _Row(
        "strandline_log_pending_file_changes",
        _GAUGE,
        "Renames, truncations, deletions and writes of small files that wait for the disk.",
        lambda broker: broker.file_worker.pending,
    ),
    _Row(
        "strandline_log_cold_reads",
        _COUNTER,
        "File ranges that threads have read from the volume, because a reader did not find them in the page cache.",
        lambda broker: broker.logs.cold_reads.finished_loads,
    ),
    _Row(
        "strandline_log_pending_cold_reads",
        _GAUGE,
        "File ranges that readers are waiting for, because they are not in the page cache.",
        lambda broker: broker.logs.cold_reads.pending,
    ),
    _Row(
        "strandline_log_late_rolls",
        _COUNTER,
        "Times that a segment was due to roll while no file was ready for the next one.",
        lambda broker: broker.logs.spares.misses,
    ),
    _Row(
        "strandline_log_sync_groups",
        _COUNTER,
        "Groups of logs synced to disk together.",
        lambda broker: broker.flusher.groups,
    ),
    _Row(
        "strandline_journal_syncs",
        _COUNTER,
        "Syncs of logs that the journal has served.",
        lambda broker: broker.flusher.journaled_syncs,
    ),
    _Row(
        "strandline_journal_writes",
        _COUNTER,
        "Writes to the journal, each of which serves a group of logs.",
        lambda broker: broker.flusher.journal_groups,
    ),
    _Row(
        "strandline_replication_followed_partitions",
        _GAUGE,
        "Partitions for which this broker is a follower.",
        lambda broker: broker.replication.fetchers.followed_count,
    ),
    _Row(
        "strandline_replication_leaders_followed",
        _GAUGE,
        "Leaders from which this broker replicates.",
        lambda broker: broker.replication.fetchers.leader_count,
    ),
    _Row(
        "strandline_replication_connections",
        _COUNTER,
        "Connections opened to leaders.",
        lambda broker: broker.replication.fetchers.counters.connections,
    ),
    _Row(
        "strandline_replication_connection_failures",
        _COUNTER,
        "Connections to leaders that failed or could not be made.",
        lambda broker: broker.replication.fetchers.counters.failures,
    ),
    _Row(
        "strandline_replication_compression_input_bytes",
        _COUNTER,
        "Original size of the responses that this broker compressed for followers (`replica_compression`).",
        lambda broker: totals.input_bytes if (totals := broker.replication.handler.compression) else 0,
    ),
    _Row(
        "strandline_replication_compression_output_bytes",
        _COUNTER,
        "Size of the compressed responses to followers.",
        lambda broker: totals.output_bytes if (totals := broker.replication.handler.compression) else 0,
    ),
    _Row(
        "strandline_replication_fetch_errors",
        _COUNTER,
        "Failures to replicate a partition, caused by the leader's response or the local disk.",
        lambda broker: broker.replication.fetchers.counters.postponed_fetches,
    ),
    _Row(
        "strandline_replication_compaction_restarts",
        _COUNTER,
        "Times that a follower discarded its log and copied it again, because compaction removed records that it needed.",
        lambda broker: broker.replication.fetchers.counters.compaction_restarts,
    ),
    _Row(
        "strandline_replication_isr_shrinks",
        _COUNTER,
        "Replicas that this broker, as leader, removed from an ISR.",
        lambda broker: broker.replication.keeper.shrinks,
    ),
    _Row(
        "strandline_replication_isr_expansions",
        _COUNTER,
        "Replicas that this broker, as leader, added to an ISR.",
        lambda broker: broker.replication.keeper.expansions,
    ),
    _Row(
        "strandline_replication_copy_limit_bytes_per_second",
        _GAUGE,
        "Automatic rate limit per direction for out-of-sync replicas without a throttle. It adapts to produce latency.",
        lambda broker: broker.replication.copying.pace.rate,
    ),
    _Row(
        "strandline_replication_copied_bytes",
        _COUNTER,
        "Bytes copied by replicas that were not in sync.",
        lambda broker: {
            direction: limiter.copied_bytes
            for direction, limiter in broker.replication.copying.directions.items()
        },
        "direction",
    ),
    _Row(
        "strandline_replication_copy_waits",
        _COUNTER,
        "Times that the automatic rate limit delayed an out-of-sync replica.",
        lambda broker: {
            direction: limiter.held_back
            for direction, limiter in broker.replication.copying.directions.items()
        },
        "direction",
    ),
    _Row(
        "strandline_replication_throttle_bytes_per_second",
        _GAUGE,
        "Limit for throttled replicas, if set.",
        lambda broker: {
            direction: limiter.rate
            for direction, limiter in broker.replication.throttles._asdict().items()
            if limiter.rate is not None
        },
        "direction",
    ),
    _Row(
        "strandline_replication_throttle_bytes",
        _COUNTER,
        "Bytes transferred for throttled replicas.",
        lambda broker: {
            direction: limiter.passed_bytes
            for direction, limiter in broker.replication.throttles._asdict().items()
        },
        "direction",
    ),
    _Row(
        "strandline_replication_throttle_waits",
        _COUNTER,
        "Times that a throttled replica had to wait.",
        lambda broker: {
            direction: limiter.held_back
            for direction, limiter in broker.replication.throttles._asdict().items()
        },
        "direction",
    ),
    _Row(
        "strandline_log_cleaner_uncleanable_logs",
        _GAUGE,
        "Compacted logs that are not cleaned any more, because cleaning them failed.",
        lambda broker: len(broker.cleaning.uncleanable) if broker.cleaning is not None else 0,
    ),
)

_SHARE: Final[tuple[_Row[DeliveryCounters], ...]] = (
    _Row(
        "strandline_share_acknowledged_records",
        _COUNTER,
        "Records that share consumers acknowledged, by type: accept, release, reject or renew.",
        lambda share: {
            kind.name.lower(): share.acknowledged[kind]
            for kind in AcknowledgeType
            if kind is not AcknowledgeType.GAP
        },
        "type",
    ),
    _Row(
        "strandline_share_lock_expiries",
        _COUNTER,
        "Records that a share consumer did not acknowledge before their acquisition lock expired.",
        lambda share: share.lock_expiries,
    ),
    _Row(
        "strandline_share_delivery_limit_records",
        _COUNTER,
        "Records that were dropped without a dead letter, because they reached a share group's delivery limit.",
        lambda share: share.archived_at_limit,
    ),
    _Row(
        "strandline_share_dead_letters",
        _COUNTER,
        "Dead letters that were written for records which a share group rejected or delivered too often.",
        lambda share: share.dead_letters,
    ),
)

_CLEANER: Final[tuple[_Row[CleanerMetrics], ...]] = (
    _Row(
        "strandline_log_cleaner_max_dirty_ratio",
        _GAUGE,
        "Dirty ratio of the dirtiest log.",
        lambda cleaner: cleaner.max_dirty_ratio,
    ),
    _Row(
        "strandline_log_cleaner_last_duration_seconds",
        _GAUGE,
        "Duration of the last cleaning.",
        lambda cleaner: cleaner.last_duration_s,
    ),
    _Row(
        "strandline_log_cleaner_cleanings",
        _COUNTER,
        "Cleanings that were completed.",
        lambda cleaner: cleaner.cleanings,
    ),
    _Row(
        "strandline_log_cleaner_failures", _COUNTER, "Cleanings that failed.", lambda cleaner: cleaner.failed
    ),
    _Row(
        "strandline_log_cleaner_aborts",
        _COUNTER,
        "Cleanings aborted because the log changed.",
        lambda cleaner: cleaner.aborted,
    ),
    _Row(
        "strandline_log_cleaner_deferred_removals",
        _COUNTER,
        "Cleanings that kept expired tombstones or transaction markers for a follower that is behind.",
        lambda cleaner: cleaner.removals_deferred,
    ),
    _Row(
        "strandline_log_cleaner_read_bytes",
        _COUNTER,
        "Bytes read by the log cleaner.",
        lambda cleaner: cleaner.bytes_read,
    ),
    _Row(
        "strandline_log_cleaner_written_bytes",
        _COUNTER,
        "Bytes written by the log cleaner.",
        lambda cleaner: cleaner.bytes_written,
    ),
    _Row(
        "strandline_log_cleaner_freed_bytes",
        _COUNTER,
        "Bytes that cleaning freed.",
        lambda cleaner: cleaner.bytes_freed,
    ),
    _Row(
        "strandline_log_cleaner_removed_records",
        _COUNTER,
        "Records that cleaning removed.",
        lambda cleaner: cleaner.records_removed,
    ),
    _Row(
        "strandline_log_cleaner_keyless_records",
        _COUNTER,
        "Records without a key that cleaning removed.",
        lambda cleaner: cleaner.records_without_key,
    ),
    _Row(
        "strandline_log_cleaner_cpu_seconds",
        _COUNTER,
        "Processor time of the cleaner's processes.",
        lambda cleaner: cleaner.cpu_s,
    ),
)

_TOPIC: Final[tuple[_Row[TopicTotals], ...]] = (
    _Row(
        "strandline_topic_partitions",
        _GAUGE,
        "Partitions of the topic on this broker.",
        lambda topic: topic.partitions,
        "topic",
    ),
    _Row(
        "strandline_topic_leaders",
        _GAUGE,
        "Partitions of the topic that this broker leads.",
        lambda topic: topic.leaders,
        "topic",
    ),
    _Row(
        "strandline_topic_under_replicated_partitions",
        _GAUGE,
        "Leader partitions with out-of-sync or missing replicas.",
        lambda topic: topic.under_replicated,
        "topic",
    ),
    _Row(
        "strandline_topic_under_min_isr_partitions",
        _GAUGE,
        "Leader partitions that reject acks=all because too few replicas are in sync.",
        lambda topic: topic.under_min_isr,
        "topic",
    ),
    _Row(
        "strandline_topic_at_min_isr_partitions",
        _GAUGE,
        "Leader partitions with exactly min.insync.replicas in-sync replicas.",
        lambda topic: topic.at_min_isr,
        "topic",
    ),
    _Row(
        "strandline_topic_recovering_partitions",
        _GAUGE,
        "Leader partitions that are being reconciled with the bucket after data loss or a restore.",
        lambda topic: topic.recovering,
        "topic",
    ),
    _Row(
        "strandline_topic_offline_partitions",
        _GAUGE,
        "Partitions on this broker that have no leader.",
        lambda topic: topic.offline,
        "topic",
    ),
    _Row(
        "strandline_topic_max_lag_records",
        _GAUGE,
        "Largest lag of a replica on this broker behind its leader's high watermark.",
        lambda topic: topic.max_lag,
        "topic",
    ),
    _Row(
        "strandline_topic_max_follower_lag_records",
        _GAUGE,
        "Largest lag of a follower of a partition that this broker leads.",
        lambda topic: topic.max_follower_lag,
        "topic",
    ),
    _Row(
        "strandline_topic_failed_partitions",
        _GAUGE,
        "Replicas whose log has failed or cannot be opened.",
        lambda topic: topic.failed,
        "topic",
    ),
    _Row(
        "strandline_topic_size_bytes",
        _GAUGE,
        "Bytes of the topic on this broker's disk.",
        lambda topic: topic.size_bytes,
        "topic",
    ),
    _Row(
        "strandline_topic_unsynced_records",
        _GAUGE,
        "Records written and not yet synced to disk.",
        lambda topic: topic.unsynced_records,
        "topic",
    ),
    _Row(
        "strandline_topic_received_bytes",
        _COUNTER,
        "Bytes of batches accepted from producers.",
        lambda topic: topic.bytes_in,
        "topic",
    ),
    _Row(
        "strandline_topic_sent_bytes",
        _COUNTER,
        "Bytes of batches sent to consumers.",
        lambda topic: topic.bytes_out,
        "topic",
    ),
    _Row(
        "strandline_topic_replication_received_bytes",
        _COUNTER,
        "Bytes of batches copied from leaders.",
        lambda topic: topic.replicated_in,
        "topic",
    ),
    _Row(
        "strandline_topic_replication_sent_bytes",
        _COUNTER,
        "Bytes of batches sent to followers.",
        lambda topic: topic.replicated_out,
        "topic",
    ),
)

_BUCKET: Final[tuple[_Row[Tiering], ...]] = (
    _Row("strandline_tier_uploads", _COUNTER, "Segments uploaded.", lambda tiering: tiering.uploader.uploads),
    _Row(
        "strandline_tier_uploaded_bytes",
        _COUNTER,
        "Bytes of uploaded segments.",
        lambda tiering: tiering.uploader.uploaded_bytes,
    ),
    _Row(
        "strandline_tier_uploads_under_way",
        _GAUGE,
        "Segments being uploaded.",
        lambda tiering: tiering.uploader.in_flight,
    ),
    _Row(
        "strandline_tier_merges",
        _COUNTER,
        "Objects that merges have stored in the bucket.",
        lambda tiering: tiering.merges.stored_objects,
    ),
    _Row(
        "strandline_tier_merged_objects",
        _COUNTER,
        "Small objects that merges have copied into larger ones.",
        lambda tiering: tiering.merges.merged_inputs,
    ),
    _Row(
        "strandline_tier_failures",
        _COUNTER,
        "Archiver operations that failed and are retried.",
        lambda tiering: tiering.failures + sum(archiver.failures for archiver in tiering),
    ),
    _Row(
        "strandline_tier_reads",
        _COUNTER,
        "Ranges read from the bucket.",
        lambda tiering: tiering.reader.segments.counters.requests,
    ),
    _Row(
        "strandline_tier_read_bytes",
        _COUNTER,
        "Bytes read from the bucket.",
        lambda tiering: tiering.reader.segments.counters.bytes_fetched,
    ),
    _Row(
        "strandline_tier_read_failures",
        _COUNTER,
        "Reads from the bucket that failed after all retries.",
        lambda tiering: tiering.reader.segments.counters.failures,
    ),
    _Row(
        "strandline_tier_damaged",
        _COUNTER,
        "Responses from the bucket that failed their checksum.",
        lambda tiering: tiering.reader.segments.counters.damaged,
    ),
    _Row(
        "strandline_tier_read_ahead",
        _COUNTER,
        "Chunks prefetched from the bucket.",
        lambda tiering: tiering.reader.segments.counters.read_ahead,
    ),
    _Row(
        "strandline_tier_read_ahead_unused",
        _COUNTER,
        "Prefetched chunks that were evicted without being read.",
        lambda tiering: tiering.reader.segments.counters.unused,
    ),
    _Row(
        "strandline_tier_cache_hits",
        _COUNTER,
        "Requested chunks that were already in memory or being fetched.",
        lambda tiering: tiering.reader.segments.counters.hits,
    ),
    _Row(
        "strandline_tier_cache_disk_hits",
        _COUNTER,
        "Chunks served from the disk cache.",
        lambda tiering: tiering.reader.segments.counters.disk_hits,
    ),
    _Row(
        "strandline_tier_cache_bytes",
        _GAUGE,
        "Memory used to cache data from the bucket.",
        lambda tiering: tiering.reader.cached_bytes,
    ),
    _Row(
        "strandline_tier_requests",
        _COUNTER,
        "Requests sent to the bucket, including retries.",
        lambda tiering: {
            "put": tiering.counts.puts,
            "get": tiering.counts.gets,
            "list": tiering.counts.lists,
            "delete": tiering.counts.deletes,
        },
        "kind",
    ),
    _Row(
        "strandline_tier_request_bytes",
        _COUNTER,
        "Bytes sent to and received from the bucket.",
        lambda tiering: {"put": tiering.counts.bytes_put, "get": tiering.counts.bytes_got},
        "kind",
    ),
    _Row(
        "strandline_tier_request_failures",
        _COUNTER,
        "Failed requests to the bucket.",
        lambda tiering: tiering.counts.failures,
    ),
)

_COST: Final[tuple[_Row[MonthlyCost], ...]] = (
    _Row(
        "strandline_tier_monthly_cost",
        _GAUGE,
        "Estimated 30-day cost of the partitions that this broker leads, in the currency of tiering_prices.",
        lambda cost: {"storage": cost.storage, "requests": cost.requests, "traffic": cost.traffic},
        "part",
    ),
)

_TOPIC_TIER: Final[tuple[_Row[TopicTier], ...]] = (
    _Row(
        "strandline_tier_remote_bytes",
        _GAUGE,
        "Bytes of log in the bucket.",
        lambda tier: None if tier.not_loaded else tier.remote_bytes,
        "topic",
    ),
    _Row(
        "strandline_tier_object_bytes",
        _GAUGE,
        "Size of the topic's objects in the bucket, including indexes.",
        lambda tier: None if tier.not_loaded else tier.object_bytes,
        "topic",
    ),
    _Row(
        "strandline_tier_unprotected_bytes",
        _GAUGE,
        "Bytes of log that are not in uploaded segments yet. Tails may have them.",
        lambda tier: None if tier.not_loaded else tier.unprotected_bytes,
        "topic",
    ),
    _Row(
        "strandline_tier_unprotected_age_seconds",
        _GAUGE,
        "Age of the oldest record that is not in an uploaded segment yet. With tiering_tail_span_ms, it is at "
        "most the age of the last announced tail. Absent if the topic has switched uploads off.",
        lambda tier: tier.unprotected_age_s if tier.should_copy else None,
        "topic",
    ),
    _Row(
        "strandline_tier_not_loaded_partitions",
        _GAUGE,
        "Leader partitions whose partition manifest is not loaded yet. Their topics' sizes in the bucket are omitted.",
        lambda tier: tier.not_loaded,
        "topic",
    ),
    _Row(
        "strandline_tier_stuck_partitions",
        _GAUGE,
        "Leader partitions whose tiering has stopped until an administrator intervenes.",
        lambda tier: tier.stuck,
        "topic",
    ),
    _Row(
        "strandline_tier_lost_partitions",
        _GAUGE,
        "Leader partitions with objects missing from the bucket.",
        lambda tier: tier.lost,
        "topic",
    ),
)

_GROUPS: Final[tuple[_Row[Lags], ...]] = (
    _Row(
        "strandline_group_lag_records",
        _GAUGE,
        "Records of a topic that a consumer group or share group has yet to process, without markers and aborted records.",
        lambda lags: {(row.group, row.topic): row.lag for row in lags.shown},
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_dormant_lag_records",
        _GAUGE,
        "Replaces strandline_group_lag_records for a group that has not used a topic for seven days. Absent while 0.",
        lambda lags: dict(lags.dormant),
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_overdue_records",
        _GAUGE,
        "The part of a group's lag that already existed one to two minutes ago. It includes records of unknown age.",
        lambda lags: lags.overdue_records(),
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_initial_backlog_records",
        _GAUGE,
        "Offsets from before a group got a partition in which it has no commit yet. They are not in its lag.",
        lambda lags: lags.initial_backlogs(),
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_lost_records",
        _GAUGE,
        "Offsets of a topic that were deleted before a group read them. Sum it over the brokers. Absent while unknown.",
        lambda lags: lags.lost_records(),
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_skipped_records",
        _GAUGE,
        "Existing records that a group jumped over after a loss, as with auto.offset.reset=latest. Absent while unknown.",
        lambda lags: {(row.group, row.topic): row.skipped for row in lags.shown if row.skipped is not None},
        ("group", "topic"),
    ),
    _Row(
        "strandline_group_lags_left_out",
        _GAUGE,
        "Pairs of group and topic omitted from strandline_group_lag_records, which has the 10,000 largest lags and losses.",
        lambda lags: lags.left_out,
    ),
)


def _point_age_s(broker: Broker) -> float:
    now_ms, state = broker.clock.now_ms(), broker.view.state
    age_ms = points_of(state).age_ms(now_ms)
    return (age_ms - suspension_of(state).stopped_ms(now_ms, after_ms=now_ms - age_ms)) / 1000


# Read from a broker only while restore points are on.
_POINTS: Final[tuple[_Row[Broker], ...]] = (
    _Row(
        "strandline_restore_point_age_seconds",
        _GAUGE,
        "Age of the cluster's newest restore point, or the time since points were turned on, without the time of a "
        "suspension. Absent while they are off.",
        _point_age_s,
    ),
    _Row(
        "strandline_restore_point_interval_seconds",
        _GAUGE,
        "Interval between restore points, which is tiering_tail_span_ms while tails replace them.",
        lambda broker: points_of(broker.view.state).interval_ms / 1000,
    ),
    _Row(
        "strandline_restore_point_hold_seconds",
        _GAUGE,
        "How long this broker held commits for the last restore point or tail.",
        lambda broker: broker.transactions.commit_pause.last_s,
    ),
    _Row(
        "strandline_restore_point_uncovered_partitions",
        _GAUGE,
        "Partitions that the newest restore point does not cover, without opted-out and mirrored ones.",
        lambda broker: points_of(broker.view.state).uncovered_count,
    ),
)

# Read from the broker that takes the tails, or from all brokers if there is none.
_TAILS: Final[tuple[_Row[TailReport], ...]] = (
    _Row(
        "strandline_tail_age_seconds",
        _GAUGE,
        "Seconds of records that a restore would lose, without offline partitions. The broker that takes the tails has "
        "this metric and the others about tails. If no broker can take them, all brokers have these metrics.",
        lambda tails: tails.age_s,
    ),
    _Row(
        "strandline_tail_interval_seconds", _GAUGE, "Interval between tails.", lambda tails: tails.interval_s
    ),
    _Row(
        "strandline_tail_chain_bytes",
        _GAUGE,
        "Bytes of the tails since the newest restore point, or 0 while tails wait for a point.",
        lambda tails: tails.chain_bytes,
    ),
    _Row(
        "strandline_tail_lagging_partitions",
        _GAUGE,
        "Partitions that the tails have kept at an earlier end for 20 s or more.",
        lambda tails: tails.lagging_count,
    ),
)

# Offset snapshots, topic manifests and sweeps.
_KEEPER: Final[tuple[_Row[BucketKeeper], ...]] = (
    _Row(
        "strandline_tier_offsets_snapshots",
        _COUNTER,
        "Snapshots of group offsets written.",
        lambda keeper: keeper.snapshots.written,
    ),
    _Row(
        "strandline_tier_offsets_snapshot_bytes",
        _COUNTER,
        "Bytes written in snapshots of group offsets.",
        lambda keeper: keeper.snapshots.written_bytes,
    ),
    _Row(
        "strandline_tier_offsets_snapshot_failures",
        _COUNTER,
        "Failed writes and collections of group offset snapshots.",
        lambda keeper: keeper.snapshots.failures,
    ),
    _Row(
        "strandline_tier_offsets_unprotected_age_seconds",
        _GAUGE,
        "Longest time that committed offsets on this coordinator have been waiting for a snapshot.",
        lambda keeper: keeper.snapshots.stale_s,
    ),
    _Row(
        "strandline_tier_topic_manifests",
        _COUNTER,
        "Topic manifests written.",
        lambda keeper: keeper.topics.written,
    ),
    _Row(
        "strandline_tier_topic_manifest_failures",
        _COUNTER,
        "Failed writes and collections of topic manifests.",
        lambda keeper: keeper.topics.failures,
    ),
    _Row(
        "strandline_tier_topic_manifests_pending",
        _GAUGE,
        "Topics whose topic manifest this broker has yet to update in the bucket.",
        lambda keeper: keeper.topics.pending,
    ),
    _Row(
        "strandline_tier_cluster_record_failures",
        _COUNTER,
        "Failed attempts to store the cluster's ACLs, quotas and users in the bucket.",
        lambda keeper: keeper.record.failures,
    ),
    _Row(
        "strandline_tier_sweeps",
        _COUNTER,
        "Completed sweeps of the bucket for objects of purged topics.",
        lambda keeper: keeper.sweeper.sweeps,
    ),
    _Row(
        "strandline_tier_swept_objects",
        _COUNTER,
        "Objects of deleted topics that were removed.",
        lambda keeper: keeper.sweeper.deleted,
    ),
    _Row(
        "strandline_tier_sweep_failures",
        _COUNTER,
        "Sweeps that failed and are retried.",
        lambda keeper: keeper.sweeper.failures,
    ),
)


@dataclass(slots=True)
class TopicTotals:
    """Sums over the partitions of one topic on this broker. The help texts in `_TOPIC` describe the fields."""

    partitions: int = 0
    leaders: int = 0
    under_replicated: int = 0
    under_min_isr: int = 0
    at_min_isr: int = 0
    recovering: int = 0
    offline: int = 0
    failed: int = 0
    max_lag: int = 0
    max_follower_lag: int = 0
    size_bytes: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    replicated_in: int = 0
    replicated_out: int = 0
    unsynced_records: int = 0

    def add(self, partition: Partition, view: ClusterCache | None = None) -> None:
        """Add a partition to the totals.

        A broker with a failing disk may be unable to follow a leader that exists. A partition without a known leader
        therefore counts as offline only if `view`, the broker's cache of the cluster store, shows no leader either.
        """
        log = partition.log
        self.partitions += 1
        if partition.leadership is not None:
            self._add_leader(partition, _expected_factor_of(partition.topic, view))
        elif partition.leader_id < 0:
            state_in_store = view.partition(partition.topic, partition.index) if view is not None else None
            if state_in_store is None or state_in_store.leader < 0:
                self.offline += 1
        elif partition.lag > self.max_lag:
            self.max_lag = partition.lag
        if log.failed:
            self.failed += 1
        self.size_bytes += log.size_bytes
        self.bytes_in += partition.bytes_in
        self.bytes_out += partition.bytes_out
        self.replicated_in += partition.replicated_in
        self.replicated_out += partition.replicated_out
        self.unsynced_records += log.end_offset - log.synced_end

    def _add_leader(self, partition: Partition, expected_replicas: int) -> None:
        """Count the state of a partition's replicas, which only its leader knows."""
        leadership = partition.leadership
        assert leadership is not None, "this broker leads the partition"
        state = leadership.state
        self.leaders += 1
        if len(state.isr) < full_isr_size(state, expected_replicas):
            self.under_replicated += 1
        if partition.isr_size < partition.min_isr:
            self.under_min_isr += 1
        elif partition.isr_size == partition.min_isr:
            self.at_min_isr += 1
        if state.recovering:
            self.recovering += 1
        for broker_id, follower in leadership.followers.items():
            lag = partition.log.end_offset - follower.log_end
            if lag > self.max_follower_lag and broker_id in state.replicas:
                self.max_follower_lag = lag


def _expected_factor_of(topic_name: str, view: ClusterCache | None) -> int:
    if view is None or topic_name not in view.topics:
        return 0
    return expected_factor(view.cluster, topic_name, view.topics[topic_name].slices[0].default_factor)


@dataclass(slots=True)
class Snapshot:
    """The values of one scrape, in output order."""

    broker: list[_Reading]
    """The metrics of the broker as a whole, including its disk, its network service and its cleaner."""
    view: ClusterCache
    """The broker's cache of the cluster store, for `TopicTotals.add`. It is not exported."""
    topics: dict[str, TopicTotals] = field(default_factory=dict)
    bucket: list[_Reading] = field(default_factory=list)
    tiers: dict[str, TopicTier] | None = None
    """By topic; None for a broker without a bucket."""
    keeper: list[_Reading] = field(default_factory=list)
    groups: list[_Reading] = field(default_factory=list)
    """The consumer lag metrics. The list stays empty unless `add_lags` is called."""

    def add_lags(self, lags: Lags) -> None:
        """Add the consumer lag metrics."""
        self.groups = _read(_GROUPS, lags)

    def add_cost(self, tiering: Tiering) -> None:
        """Add the bucket's estimated cost, which depends on `tiers`."""
        stored = sum(tier.object_bytes for tier in (self.tiers or {}).values())
        self.bucket += _read(_COST, monthly_cost(stored, tiering.counts, tiering.running_s, tiering.prices))


def take_snapshot(broker: Broker) -> Snapshot:
    """Copy every value. Runs on the event loop and takes a few microseconds per partition."""
    snapshot = begin_snapshot(broker)
    count_partitions(snapshot, broker.replicas)
    if broker.tiering is not None:
        count_tiers(snapshot, broker.tiering, broker.tiering)
        snapshot.add_cost(broker.tiering)
    return snapshot


def begin_snapshot(broker: Broker) -> Snapshot:
    """Copy every value but those of open partitions, which `count_partitions` and `count_tiers` add."""
    disk, cleaning, share = broker.disk_watch, broker.cleaning, broker.share_delivery
    readings = _read(_BROKER, broker)
    is_disk_measured = disk.pressure.total_bytes >= 0
    if is_disk_measured:
        readings += _read(_DISK, disk)
    if broker.inode_watch.inodes is not None:
        readings += _read(_INODES, broker.inode_watch.inodes)
    readings += _read(_SERVICE, broker)
    # A component that has not started reports zeros.
    readings += _read(_SHARE, share.counters if share is not None else DeliveryCounters())
    readings += _read(_CLEANER, cleaning.metrics if cleaning is not None else CleanerMetrics())
    snapshot = Snapshot(readings, broker.view)
    if broker.tiering is not None:
        snapshot.tiers, snapshot.bucket = {}, _read(_BUCKET, broker.tiering)
    if broker.keeper is not None:
        snapshot.keeper = _read(_KEEPER, broker.keeper)
        if points_of(broker.view.state).interval_ms:
            snapshot.keeper += _read(_POINTS, broker)
        if broker.cuts is not None and (tails := broker.cuts.terms.report()) is not None:
            snapshot.keeper += _read(_TAILS, tails)
    for topic, _, _ in broker.replicas.unopened():
        snapshot.topics.setdefault(topic, TopicTotals()).failed += 1
    return snapshot


def _read[Source](rows: Iterable[_Row[Source]], source: Source) -> list[_Reading]:
    """Read the metrics of a table. Mappings are copied, because a thread formats them later."""
    readings = []
    for row in rows:
        value = row.read(source)
        if value is not None:
            readings.append((row, dict(value) if isinstance(value, Mapping) else value))
    return readings


def count_tiers(snapshot: Snapshot, tiering: Tiering, archivers: Iterable[Archiver]) -> None:
    """Add tiered partitions to the totals of their topics. Call `Snapshot.add_cost` after the last ones."""
    topics = snapshot.tiers
    assert topics is not None, "the broker has a bucket"
    for archiver in archivers:
        stats = tiering.stats(archiver.partition)
        if stats is not None:
            topics.setdefault(archiver.partition.topic, TopicTier()).add(stats)


def count_partitions(snapshot: Snapshot, partitions: Iterable[Partition]) -> None:
    """Add partitions to the totals of their topics."""
    topics = snapshot.topics
    for partition in partitions:
        totals = topics.get(partition.topic)
        if totals is None:
            totals = topics[partition.topic] = TopicTotals()
        totals.add(partition, snapshot.view)


class MetricsRegistry:
    """The registry of one broker; several brokers in one process do not share anything."""

    def __init__(self) -> None:
        self._process = CollectorRegistry()
        ProcessCollector(registry=self._process)
        PlatformCollector(registry=self._process)
        GCCollector(registry=self._process)

    def render(self, snapshot: Snapshot) -> bytes:
        """Return a snapshot in Prometheus' text format; safe in any thread."""
        registry = CollectorRegistry()
        registry.register(_SnapshotCollector(snapshot))
        return generate_latest(registry) + generate_latest(self._process)


class _SnapshotCollector(Collector):
    """Exposes one snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that the registry does not call `collect` to discover the names."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield every metric."""
        snapshot = self._snapshot
        readings = [*snapshot.broker, *_by_topic(_TOPIC, snapshot.topics), *snapshot.bucket]
        if snapshot.tiers is not None:
            readings += _by_topic(_TOPIC_TIER, snapshot.tiers)
        for row, value in [*readings, *snapshot.keeper, *snapshot.groups]:
            yield _metric_family(row, value)


def _metric_family(row: _Row[Any], value: Any) -> Any:
    """Convert a reading into the metric family that prometheus_client formats."""
    if not row.label:
        if row.kind is _HISTOGRAM:
            buckets, total = value
            return row.kind(row.name, row.help, buckets=buckets, sum_value=total)
        return row.kind(row.name, row.help, value)
    has_several_labels = isinstance(row.label, tuple)
    family = row.kind(row.name, row.help, labels=row.label if has_several_labels else (row.label,))
    for key, sample in value.items():
        label_values = key if has_several_labels else (key,)
        if row.kind is _HISTOGRAM:
            buckets, total = sample
            family.add_metric(label_values, buckets, total)
        else:
            family.add_metric(label_values, sample)
    return family


def _by_topic[Source](rows: Iterable[_Row[Source]], topics: Mapping[str, Source]) -> Iterator[_Reading]:
    """Read each metric of a table for all topics, and omit the topics that have no value."""
    for row in rows:
        values = ((topic, row.read(totals)) for topic, totals in topics.items())
        yield row, {topic: value for topic, value in values if value is not None}
