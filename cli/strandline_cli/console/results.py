"""The dataclasses that describe a cluster for the console, and the functions that compute them from Kafka's responses.

`queries` sends the requests and fills these types, and `responses` turns them into JSON. This module sends no request
itself. A field is None if its value is unknown, for example because a partition is offline or the user lacks a
permission, unless its description gives None another meaning.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from strandline_cli.client.admin.acls import Acl
    from strandline_cli.client.admin.all_groups import GroupHealth, TopicProgress
    from strandline_cli.client.admin.findings import Diagnosis
    from strandline_cli.client.admin.group_configs import Entry
    from strandline_cli.client.admin.group_facts import Activity
    from strandline_cli.client.admin.groups import Group, GroupListing, PartitionLag
    from strandline_cli.client.admin.topics import PartitionInfo, Setting
    from strandline_cli.client.counting import RecordCount

NO_LEADER: Final = -1
"""The leader id that Kafka's metadata reports for an offline partition."""
_SHARE_PREFIXES: Final = ("share.", "errors.deadletterqueue.")
"""The prefixes of the group configs that apply to share groups."""


@dataclass(frozen=True, slots=True)
class Unavailable:
    """Takes the place of a result that the broker did not provide."""

    reason: str


@dataclass(frozen=True, slots=True)
class BrokerSummary:
    """A broker and its share of the partitions. A broker that is down has no address."""

    broker_id: int
    address: str | None
    leader_count: int
    replica_count: int


@dataclass(frozen=True, slots=True)
class TopicSummary:
    """A topic as the overview shows it."""

    name: str
    leaders: list[int]
    """The id of each partition's leader, or `NO_LEADER`, in the order of the partitions."""
    under_replicated: list[int]
    """The partitions that have fewer in-sync replicas than replicas. An offline partition has no in-sync replica."""


@dataclass(frozen=True, slots=True)
class TopicPolicy:
    """How a topic keeps its records. The settings are None without the permission DescribeConfigs."""

    replicas: int | None
    """The fewest replicas that any partition has, or None if the topic's partitions are unknown."""
    cleanup_policy: str | None
    retention_ms: str | None
    retention_bytes: str | None


@dataclass(frozen=True, slots=True)
class ClusterSummary:
    """The brokers, and the topics that the user may describe."""

    server: str
    """The first bootstrap address, which the console shows as the name of the cluster."""
    time_ms: int
    """When the summary was made, as a Unix time."""
    brokers: list[BrokerSummary]
    topics: list[TopicSummary]
    offline_count: int
    """The number of partitions without a leader."""
    is_restricted: bool
    """True if no topic is visible and the user lacks the permission Create on the cluster. The browser then explains
    that ACLs may hide topics, instead of reporting an empty cluster."""


@dataclass(frozen=True, slots=True)
class OpenTransaction:
    """The transaction at a partition's last stable offset."""

    transactional_id: str
    start_ms: int | None
    """When the transaction began, as a Unix time."""


@dataclass(frozen=True, slots=True)
class PartitionDetails:
    """A partition with its last stable offset and its number of records."""

    info: PartitionInfo
    stable_offset: int | None
    """The last stable offset, at which consumers with read_committed stop because a transaction is open."""
    record_count: RecordCount | None
    log_start: int | None
    """The first offset that was not deleted. The records from there to `info.start` are lost or unavailable."""
    open_transaction: OpenTransaction | None


@dataclass(frozen=True, slots=True)
class Settings:
    """The values that a topic or group sets, and those that it inherits."""

    own: dict[str, str | None]
    defaults: dict[str, str | None]


@dataclass(frozen=True, slots=True)
class TopicDetails:
    """A topic. Its settings are unknown without the permission DescribeConfigs."""

    name: str
    partitions: list[PartitionDetails]
    settings: Settings | None


@dataclass(frozen=True, slots=True)
class GroupList:
    """The groups of every type. Only consumer and share groups are described, and have progress by topic."""

    listings: list[GroupListing]
    """Every group, in order of name."""
    described: Mapping[str, Group]
    """The groups whose members were read, by name."""
    progress: Mapping[str, Mapping[str, TopicProgress]]
    """The lag of the described groups, by group name and then by topic."""
    errors: list[str]
    """The reasons why groups may be missing."""
    health: Mapping[str, GroupHealth]
    """The findings by group name. A running group without lag has no entry."""
    exhausted: Mapping[str, int | None]
    """By group name, as in `GroupDetails`."""


@dataclass(frozen=True, slots=True)
class GroupDetails:
    """A group with its progress in each partition. A consumer group has no `share_settings`."""

    group: Group
    partitions: list[PartitionLag]
    share_settings: Settings | Unavailable | None
    diagnosis: Diagnosis
    activity: Activity
    exhausted: int | None
    """The dropped records of a share group that wait for a requeue. This count survives restarts."""


@dataclass(frozen=True, slots=True)
class AclList:
    """All ACLs of the cluster."""

    acls: list[Acl]


def summarize_cluster(metadata: Any, server: str, time_ms: int, *, is_restricted: bool) -> ClusterSummary:
    """Build the overview from `metadata`, which is librdkafka's `ClusterMetadata`.

    This counts the partitions that each broker leads and replicates, and finds the offline and under-replicated ones.
    """
    leader_counts: Counter[int] = Counter()
    replica_counts: Counter[int] = Counter()
    topics = []
    for name, topic in sorted(metadata.topics.items()):
        leaders, under_replicated = [], []
        for number, partition in sorted(topic.partitions.items()):
            leaders.append(partition.leader)
            replica_counts.update(partition.replicas)
            if partition.leader == NO_LEADER or len(partition.isrs) < len(partition.replicas):
                under_replicated.append(number)
        leader_counts.update(leaders)
        topics.append(TopicSummary(name, leaders, under_replicated))
    brokers = []
    # Metadata omits a broker that is down, but partitions still list it as a replica.
    for broker_id in sorted(metadata.brokers.keys() | replica_counts.keys()):
        address = _address(metadata.brokers[broker_id]) if broker_id in metadata.brokers else None
        brokers.append(BrokerSummary(broker_id, address, leader_counts[broker_id], replica_counts[broker_id]))
    return ClusterSummary(server, time_ms, brokers, topics, leader_counts[NO_LEADER], is_restricted)


def _address(broker: Any) -> str:
    is_ipv6 = ":" in str(broker.host)
    return f"[{broker.host}]:{broker.port}" if is_ipv6 else f"{broker.host}:{broker.port}"


def split_settings(entries: Sequence[Setting | Entry]) -> Settings:
    """Separate the values that are set from the defaults."""
    return Settings(
        own={entry.name: entry.value for entry in entries if not entry.is_default},
        defaults={entry.name: entry.value for entry in entries if entry.is_default},
    )


def share_settings(entries: Sequence[Entry]) -> Settings:
    """Return those configs of a group that apply to a share group."""
    return split_settings([entry for entry in entries if entry.name.startswith(_SHARE_PREFIXES)])
