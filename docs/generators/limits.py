"""The page of fixed limits, generated from the constants that enforce them.

A limit that is a setting has no row, because the page of settings lists it.
"""

from typing import Final, NamedTuple

from docs.generators.markdown import page, table

from strandline_broker.api import answer_rows, changes, dispatch, fetch_sessions, first_batches
from strandline_broker.api.handlers import describe_configs, produce
from strandline_broker.api.sasl import SaslSettings
from strandline_broker.api.share_delivery import operation, sessions
from strandline_broker.clients import history
from strandline_broker.coordinator import groups, share_client, transaction_gate
from strandline_broker.group.consumer import patterns
from strandline_broker.log import config as log_config
from strandline_broker.log import producers
from strandline_broker.log.integrity import damage
from strandline_broker.monitoring import http
from strandline_broker.net import limits as net_limits
from strandline_broker.run import MIN_FILE_LIMIT
from strandline_broker.security import quotas
from strandline_broker.share import partition as share_partition
from strandline_broker.share.coordinator import shard
from strandline_broker.share_delivery import cache as share_delivery_cache
from strandline_broker.txn import config as txn_config
from strandline_cluster import model
from strandline_cluster.access import tenancy
from strandline_cluster.settings import cluster_settings
from strandline_protocol import compression, schema
from strandline_protocol import share as protocol_share

NETWORK: Final = net_limits.Limits()


class Limit(NamedTuple):
    """One row of the page."""

    subject: str
    value: str
    consequence: str
    """What happens at the limit."""


def _count(number: int) -> str:
    return f"{number:,}"


def _bytes(count: int) -> str:
    mebibytes, remainder = divmod(count, 1 << 20)
    return f"{count:,} bytes" if remainder else f"{mebibytes:,} MiB"


def _seconds(time_s: float) -> str:
    return f"{time_s:g} s"


def _milliseconds(time_ms: int) -> str:
    return _seconds(time_ms / 1000)


_CONNECTIONS: Final = (
    Limit(
        "memory for incoming inter-broker requests",
        _bytes(NETWORK.broker_memory_bytes),
        "those connections are not read",
    ),
    Limit(
        "size of an inter-broker request", _bytes(NETWORK.max_broker_frame_bytes), "the connection is closed"
    ),
    Limit(
        "memory for all unsent responses",
        _bytes(NETWORK.output_memory_bytes),
        "connections with unsent responses are not read",
    ),
    Limit(
        "time for which a client reads no responses while that memory is exhausted",
        _milliseconds(NETWORK.slow_reader_timeout_ms),
        "the connection is closed",
    ),
    Limit(
        "time to receive a request of up to 64 KiB while others wait for memory",
        _milliseconds(NETWORK.small_frame_grace_ms),
        "the connection is closed",
    ),
    Limit(
        "the same for larger requests that arrive at less than 64 KiB/s",
        _milliseconds(NETWORK.slow_frame_grace_ms),
        "the connection is closed",
    ),
    Limit(
        "queued PLAIN password checks", _count(SaslSettings.max_waiting_checks), "the connection is closed"
    ),
    Limit(
        "idle time of a login while new connections wait",
        _seconds(net_limits.EVICTION_GRACE_S),
        "the connection is closed",
    ),
    Limit(
        "duration of a TLS handshake, or of SASL, while new connections wait",
        _seconds(net_limits.MAX_PROTECTION_S),
        "the connection is closed",
    ),
    Limit("HTTP connections", _count(http.MAX_HTTP_CONNECTIONS), "the oldest is closed"),
    Limit("idle time of an HTTP connection", _seconds(http.HTTP_IDLE_S), "the connection is closed"),
)
_PRODUCERS: Final = (
    Limit(
        "records per batch (or one per 5 bytes of `max.message.bytes`, if that is more)",
        _count(log_config.BATCH_RECORDS_MIN),
        "MESSAGE_TOO_LARGE; producers then send smaller batches",
    ),
    Limit(
        "decompressed size of a produced batch (or `max.message.bytes`, if that is more)",
        _bytes(compression.MAX_DECOMPRESSED_BYTES),
        "MESSAGE_TOO_LARGE",
    ),
    Limit(
        "decompressed size of a coordinator's batch, as a multiple of `max.message.bytes`",
        _count(log_config.UNPACKED_PER_MESSAGE_BYTE),
        "the group's request fails",
    ),
    Limit(
        "decompressed size of a coordinator's batch that is always accepted",
        _bytes(log_config.UNPACKED_BYTES_MIN),
        "the previous limit applies",
    ),
    Limit(
        "size of a batch after its conversion to `compression.type`",
        _bytes(damage.MAX_BATCH_BYTES),
        "MESSAGE_TOO_LARGE",
    ),
    Limit(
        "size of the batches that wait for inspection or for their transaction coordinator",
        _bytes(produce.MAX_LATE_BYTES),
        "the request that crosses the limit is accepted; later requests with such batches wait, and their "
        "connections are not read; transactions wait from half of the limit",
    ),
    Limit(
        "batches that wait for their transaction coordinator",
        _count(transaction_gate.MAX_WAITING),
        "NOT_ENOUGH_REPLICAS, which producers retry",
    ),
    Limit(
        "pending transaction verifications per partition",
        _count(producers.MAX_VERIFICATIONS),
        "NOT_ENOUGH_REPLICAS for the oldest",
    ),
    Limit(
        "new producers whose first batch was rejected, per broker",
        _count(first_batches.MAX_PRODUCERS),
        "the longest idle one is forgotten, so its retry may get OUT_OF_ORDER_SEQUENCE_NUMBER",
    ),
    Limit(
        "idempotent producers per partition",
        _count(producers.DEFAULT_MAX_PRODUCERS),
        "the oldest producers with a single batch are dropped first",
    ),
    Limit(
        "idempotent producers per broker",
        _count(producers.MAX_ALL_PRODUCERS),
        "the same, in the partitions with the most producers",
    ),
    Limit(
        "total characters in a broker's transactional ids",
        _count(txn_config.MAX_NAME_CHARACTERS),
        "as at `transactional_ids_max`",
    ),
)
_ADMINISTRATION: Final = (
    Limit(
        "size of a response about configurations, groups, offsets or producers",
        _bytes(answer_rows.MAX_ANSWER_BYTES),
        "the remaining entries get POLICY_VIOLATION",
    ),
    Limit("size of a broker's report of clients", _bytes(answer_rows.MAX_ANSWER_BYTES), "POLICY_VIOLATION"),
    Limit("size of any other admin response", _bytes(schema.MAX_MESSAGE_BYTES), "the connection is closed"),
    Limit(
        "non-topic resources in a DescribeConfigs request",
        _count(describe_configs.MAX_OTHER_RESOURCES),
        "POLICY_VIOLATION",
    ),
    Limit(
        "partitions of deleted topics (or `cluster.max.partitions`, if that is higher)",
        _count(cluster_settings.DEFAULT_MAX_PARTITIONS),
        "new partitions displace the oldest deleted topics, which are purged early",
    ),
    Limit(
        "their average replicas per broker (or `broker.max.partitions`, if that is higher)",
        _count(cluster_settings.DEFAULT_MAX_BROKER_PARTITIONS),
        "the same",
    ),
    Limit("ACLs created by Kafka clients", _count(changes.MAX_RULES_OF_CLIENTS), "POLICY_VIOLATION"),
    Limit(
        "[tenants](../guides/tenants.md) of a Cluster",
        _count(tenancy.MAX_TENANTS),
        "the condition `TenantsRejected`",
    ),
    Limit("ACLs in one object, such as a User", _count(model.MAX_RULES), "the object is rejected"),
    Limit("quota entities set by Kafka clients", _count(quotas.MAX_QUOTAS), "POLICY_VIOLATION"),
    Limit("bytes in the name of a quota entity", _count(quotas.MAX_NAME_BYTES), "POLICY_VIOLATION"),
    Limit(
        "clients whose usage a broker tracks, per quota type",
        _count(quotas.MAX_METERS),
        "the least recently seen client is dropped",
    ),
    Limit(
        "rows of `strandline clients` in a broker",
        f"{_count(history.MAX_ROWS_PER_TOPIC)} for each topic, and {_count(history.MAX_ROWS)} in total",
        "the topic's oldest row is merged into `(others)`",
    ),
    Limit("throttle time of a client", _seconds(quotas.MAX_DELAY_S), "the client may continue"),
    Limit(
        "slow admin requests in progress",
        _bytes(dispatch.MAX_WAITING_BYTES),
        "other admin requests wait, except small ones",
    ),
)
_GROUPS: Final = (
    Limit(
        "partitions in all fetch sessions", _count(fetch_sessions.MAX_TARGETS), "responses have no session"
    ),
    Limit("metadata of one group member", _bytes(groups.MAX_MEMBER_BYTES), "MESSAGE_TOO_LARGE"),
    Limit(
        "Unicode classes in a subscription pattern",
        _count(patterns.MAX_UNICODE_CLASSES),
        "INVALID_REGULAR_EXPRESSION",
    ),
    Limit(
        "groups and repetitions in a subscription pattern, where `x{1,9}` counts as 9",
        _count(patterns.MAX_EXPANDED_PARTS),
        "INVALID_REGULAR_EXPRESSION",
    ),
    Limit(
        "member metadata and group names per broker",
        _bytes(groups.MAX_METADATA_BYTES),
        "GROUP_MAX_SIZE_REACHED for new members",
    ),
    Limit("group members per broker", _count(groups.MAX_MEMBERS), "the same"),
    Limit("groups per broker", _count(groups.MAX_GROUPS), "the same, and INVALID_COMMIT_OFFSET_SIZE"),
    Limit(
        "committed offsets per broker",
        _count(groups.MAX_OFFSETS),
        "INVALID_COMMIT_OFFSET_SIZE for new offsets",
    ),
    Limit(
        "total characters of offset metadata", _bytes(groups.MAX_OFFSET_TEXT), "INVALID_COMMIT_OFFSET_SIZE"
    ),
    Limit("groups with their own configuration", _count(changes.MAX_GROUPS), "POLICY_VIOLATION"),
    Limit("bytes in the name of such a group", _count(changes.MAX_NAME_BYTES), "POLICY_VIOLATION"),
)
_SHARE_GROUPS: Final = (
    Limit(
        "estimated memory of the share state that a broker coordinates",
        _bytes(shard.MAX_STATE_BYTES),
        "from half of it, no new share partitions; at the limit, writes that add ranges fail",
    ),
    Limit(
        "operations that wait for share coordinators",
        _count(share_client.MAX_CALLS),
        "COORDINATOR_NOT_AVAILABLE",
    ),
    Limit(
        "share sessions on one connection",
        _count(sessions.MAX_SESSIONS_PER_CONNECTION),
        "SHARE_SESSION_LIMIT_REACHED",
    ),
    Limit(
        "partitions in one share session",
        _count(sessions.MAX_PARTITIONS_PER_SESSION),
        "SHARE_SESSION_LIMIT_REACHED",
    ),
    Limit(
        "partitions in all share sessions",
        _count(sessions.MAX_SESSION_PARTITIONS),
        "SHARE_SESSION_LIMIT_REACHED",
    ),
    Limit(
        "share partitions that a broker serves",
        _count(share_delivery_cache.MAX_SHARE_PARTITIONS),
        "OFFSET_NOT_AVAILABLE, which clients retry",
    ),
    Limit(
        "offsets in flight beyond `share.partition.max.record.locks`, to finish a batch",
        _count(share_partition.MAX_WINDOW_OVERSHOOT),
        "a part of the batch is acquired",
    ),
    Limit(
        "ranges of offsets in flight per broker",
        _count(share_delivery_cache.MAX_RANGES),
        "share partitions with offsets in flight get no new records",
    ),
    Limit(
        "acknowledgement results in waiting share requests",
        _count(operation.MAX_WAITING_ROWS),
        "REQUEST_TIMED_OUT; the acknowledgements are still written",
    ),
    Limit(
        "topics, partitions and acknowledgement batches in a share request",
        _count(protocol_share.MAX_ELEMENTS),
        "the connection is closed",
    ),
    Limit(
        "acknowledge types in a share request",
        _count(protocol_share.MAX_ACKNOWLEDGE_TYPES),
        "the connection is closed",
    ),
)
_INTRODUCTION: Final = """
Every queue, cache and buffer in a broker has a limit. Reaching it causes back-pressure or a Kafka error, which
[metrics report](../operations.md#limits). This page lists the fixed limits, and
[Broker settings](broker-settings.md#connections-and-requests) has those that you can change. Brokers
[warn at 80%](reasons.md#limitnearlyreached) of the limits that applications can fill over time. The supported size of a
cluster is among the [known limitations](../limitations.md#size-of-a-cluster).
"""
_SHARES_OF_CONNECTIONS: Final = """
A connection that exceeds a timeout is closed. Requests above 1 MB get at most two thirds of `queued_max_request_bytes`. One
address gets at most half of `max_connections_before_login` and of the queued password checks.

At `max_connections_before_login`, twice as many new client connections can wait, half of them from one address. Further
ones are closed.
"""
_TRANSACTIONAL_IDS: Final = """
A broker coordinates at most `transactional_ids_max` ids, and keeps an unused id for `transactional.id.expiration.ms`. If a
new id does not fit, the broker expires its oldest *superseded* ids until a tenth of the limit is free. The producer retries
meanwhile. Without such ids, new ids get POLICY_VIOLATION, and known ids keep working.

Ids that differ only in their final number form a series, like Flink's `sink-0-41` and `sink-0-42`. An id is superseded if
all of these conditions hold:

- It has no open transaction.
- It has been idle for `transactional_id_early_expiration_ms`.
- On this broker, 100 ids of its series with higher numbers have since committed, in the order of their numbers.

A Flink subtask without records initializes ids, but begins no transaction. For such an unused id, 1,000 unused successors
also meet the last condition.
"""
_PARTITIONS: Final = """
[`cluster.max.partitions` and `broker.max.partitions`](topic-settings.md#cluster-wide-settings) limit the partitions of all
topics.
"""
_OPEN_FILES: Final = f"""
Connections and files both count toward the process's limit of open files (`ulimit -n`). A broker raises its soft limit to
the hard limit, and needs at least {MIN_FILE_LIMIT}. If the limit is too low for the defaults, the broker lowers its
limits on connections and log files, and logs the new values. Idle partitions need no open file, so 1,024 is enough for
thousands of partitions and about 350 clients. The files of a sealed segment are closed five to ten minutes after their
last use.

After "Too many open files", raise the hard limit and restart the broker. On Kubernetes, the container runtime's
`LimitNOFILE` sets it. Meanwhile the broker retries and keeps its leaderships.
"""


def pages() -> dict[str, str]:
    """Return the page by its name."""
    header = ("limit", "value", "at the limit")
    return {
        "limits.md": page(
            "Fixed limits",
            "docs/generators/limits.py",
            _INTRODUCTION,
            "## Requests and connections",
            _SHARES_OF_CONNECTIONS,
            table(header, _CONNECTIONS),
            "## Records and producers",
            table(header, _PRODUCERS),
            "### Transactional ids",
            _TRANSACTIONAL_IDS,
            "## Administration",
            _PARTITIONS,
            table(header, _ADMINISTRATION),
            "## Consumers and groups",
            table(header, _GROUPS),
            "## Share groups",
            table(header, _SHARE_GROUPS),
            "## Open files",
            _OPEN_FILES,
        )
    }
