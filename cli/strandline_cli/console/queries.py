"""Builds the console's JSON responses from Kafka's admin API. The methods block and are thread-safe.

The overview and the topic details have the same fields as the broker's `/v1/overview` and `/v1/topics/NAME`, so that the
front end displays both with the same code.
"""

from __future__ import annotations

import threading
import time
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.admin import acls, group_configs, topics
from strandline_cli.client.admin.all_groups import AllGroups
from strandline_cli.client.admin.groups import SHARE, Group
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.connection import NoResponseError, Target, explain, failed
from strandline_cli.client.positions import Partition, known_offsets

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Json = dict[str, Any]
MAX_GROUPS: Final = 1_000
"""Groups whose members and lag are listed, in order of name. The others are listed with their state only."""
MAX_COUNTED_TOPICS: Final = 100
_METADATA_TIMEOUT_S: Final = 5.0
_MAX_CACHED_COUNTS: Final = 20_000
_COUNT_CACHE_S: Final = 300.0
"""Compaction changes a count without changing the offsets, so counts expire."""


class Queries:
    """Queries a cluster through one shared admin client. All methods raise ClickException."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._admin: AdminClient | None = None
        self._protocol: ProtocolAdmin | None = None
        self._lock = threading.Lock()
        self._counts: dict[tuple[Partition, range], int] = {}
        self._counts_expire_at = 0.0
        self._topics: Mapping[str, Any] = {}

    @property
    def username(self) -> str | None:
        """The SASL user name, if the settings have one."""
        return self._target.settings.get("sasl.username")

    @property
    def reads_uncommitted(self) -> bool:
        """Whether the user's settings include aborted and open transactions."""
        return not self._target.reads_committed

    def connect(self) -> tuple[Target, AdminClient]:
        """Return the admin client, and a target for the consumers of one request."""
        with self._lock:
            if self._admin is None:
                attempt = self._copy_target()
                self._admin = attempt.admin()
                self._target = replace(attempt, server=attempt.addresses)
                self._protocol = ProtocolAdmin(self._target)
            # Polling refreshes OAuth tokens and drains the queue of connection errors.
            self._admin.poll(0)
            return self._copy_target(), self._admin

    def _copy_target(self) -> Target:
        return replace(self._target, clients=[], failures=deque(maxlen=self._target.failures.maxlen))

    def _groups(self) -> AllGroups:
        target, admin = self.connect()
        assert self._protocol is not None, "connected"
        return AllGroups(target, admin, self._protocol)

    def _metadata(self) -> Any:
        from confluent_kafka import KafkaException

        target, admin = self.connect()
        try:
            return admin.list_topics(timeout=_METADATA_TIMEOUT_S)
        except KafkaException as error:
            raise failed(
                f"no response from {target.server}: {explain(error.args[0])}", error.args[0]
            ) from None

    def overview(self) -> Json:
        """Return the brokers, and the leaders of all topics that the user may describe."""
        metadata = self._metadata()
        self._topics = metadata.topics
        leads: Counter[int] = Counter()
        replicas: Counter[int] = Counter()
        rows = []
        for name, topic in sorted(metadata.topics.items()):
            partitions = [partition for _, partition in sorted(topic.partitions.items())]
            leads.update(partition.leader for partition in partitions)
            replicas.update(broker_id for partition in partitions for broker_id in partition.replicas)
            short = [
                partition.id for partition in partitions if len(partition.isrs) < len(partition.replicas)
            ]
            rows.append(
                {"name": name, "leaders": [partition.leader for partition in partitions], "short": short}
            )
        brokers = [
            # Metadata omits a broker that is down, but partitions still list it as a replica.
            _broker(broker_id, metadata.brokers.get(broker_id), leads[broker_id], replicas[broker_id])
            for broker_id in sorted(metadata.brokers.keys() | replicas.keys())
        ]
        return {
            "cluster": (self._target.server or "").partition(",")[0],
            "timeMs": time.time_ns() // 1_000_000,
            "brokers": brokers,
            "topics": rows,
            "offline": leads[-1],
        }

    def topic(self, name: str) -> Json:
        """Return a topic's partitions and settings. `settings` is None without the permission DescribeConfigs."""
        _, admin = self.connect()
        partitions = topics.describe_partitions(admin, name)
        ranges = {
            (name, partition.partition): range(partition.start, partition.end)
            for partition in partitions
            if partition.start is not None and partition.end is not None
        }
        stable, counts = known_offsets(admin, ranges, "latest", committed=True), self._count(ranges)
        settings = topics.describe_settings(admin, name)
        return {
            "name": name,
            "partitions": [
                {
                    "partition": partition.partition,
                    "leader": -1 if partition.leader is None else partition.leader,
                    "replicas": partition.replicas,
                    "inSync": partition.isr,
                    "start": partition.start,
                    "end": partition.end,
                    "stable": stable.get((name, partition.partition)),
                    "records": counts.get((name, partition.partition)),
                }
                for partition in partitions
            ],
            "config": settings
            and {setting.name: setting.value for setting in settings if not setting.is_default},
            "defaults": settings
            and {setting.name: setting.value for setting in settings if setting.is_default},
        }

    def record_counts(self, names: Sequence[str]) -> dict[str, int]:
        """Return the number of records of each topic whose offsets are all known."""
        # The browser polls the overview, so this is recent. Listing thousands of topics again would be slow.
        known = self._topics or self._metadata().topics
        _, admin = self.connect()
        ranges = topics.topic_ranges(admin, known, names[:MAX_COUNTED_TOPICS], _METADATA_TIMEOUT_S)
        totals: Counter[str] = Counter()
        for (name, _number), count in self._count(ranges).items():
            totals[name] += count
        return dict(totals)

    def _count(self, ranges: Mapping[Partition, range]) -> dict[Partition, int]:
        """Count the records of small ranges by reading them, unless a count is cached. Other ranges count offsets."""
        if time.monotonic() > self._counts_expire_at or len(self._counts) > _MAX_CACHED_COUNTS:
            self._counts, self._counts_expire_at = {}, time.monotonic() + _COUNT_CACHE_S
        cache = self._counts
        missing = {
            partition: offsets
            for partition, offsets in ranges.items()
            if 0 < len(offsets) <= topics.MAX_COUNTED_OFFSETS and (partition, offsets) not in cache
        }
        counted = topics.count_ranges(*self.connect(), missing)
        cache.update({(partition, missing[partition]): count for partition, count in counted.items()})
        return {
            partition: cache.get((partition, offsets), len(offsets)) for partition, offsets in ranges.items()
        }

    def groups(self) -> Json:
        """Return the groups of every type. Consumer and share groups have their member count and their lag by topic."""
        groups = self._groups()
        listed, errors = groups.list_all()
        consuming = [listing for _, listing in sorted(listed.items()) if listing.is_consuming]
        described = groups.describe(consuming[:MAX_GROUPS], skip_failed=True)
        by_topic = groups.topic_lags(described)
        rows = []
        for name, listing in sorted(listed.items()):
            row: Json = {"name": name, "type": listing.type, "state": listing.state}
            if group := described.get(name):
                row |= {"members": len(group.members), "lags": by_topic.get(name)}
            rows.append(row)
        return {"groups": rows, "errors": errors}

    def find_group(self, name: str) -> Group:
        """Return a consumer group or a share group."""
        return self._groups().find(name)

    def _share_settings(self, name: str) -> Json:
        """Return a share group's `config` and `defaults`, as for a topic, or the reason why they are unknown."""
        found, omitted = group_configs.describe_entries(self.connect()[1], [name])
        if name in omitted:
            return {"problem": omitted[name]}
        entries = [
            entry for entry in found[name] if entry.name.startswith(("share.", "errors.deadletterqueue."))
        ]
        return {
            "config": {entry.name: entry.value for entry in entries if not entry.is_default},
            "defaults": {entry.name: entry.value for entry in entries if entry.is_default},
        }

    def group(self, name: str) -> Json:
        """Return a group's members and its progress in each partition."""
        groups = self._groups()
        group = groups.find(name)
        return {
            "name": name,
            "type": group.type,
            "state": group.state,
            "coordinator": group.coordinator,
            "assignor": group.assignor,
            "settings": self._share_settings(name) if group.type == SHARE else None,
            "members": [
                {
                    "id": member.member_id,
                    "client": member.client_id,
                    "host": member.host,
                    "instance": member.instance_id,
                }
                for member in group.members
            ],
            "partitions": [
                {
                    "topic": progress.topic,
                    "partition": progress.partition,
                    "committed": progress.committed,
                    "end": progress.end,
                    "lag": progress.lag,
                    "member": progress.members[0].member_id
                    if progress.members and group.type != SHARE
                    else None,
                    "members": [member.member_id for member in progress.members],
                }
                for progress in groups.partition_lags(group)
            ],
        }

    def acls(self) -> Json:
        """Return all ACLs, or the reason why the broker does not list them."""
        _, admin = self.connect()
        try:
            found = acls.list_acls(admin)
        except NoResponseError:
            raise
        except click.ClickException as error:
            return {"acls": [], "problem": error.message}
        return {
            "acls": [
                {
                    "principal": acl.principal,
                    "type": acl.resource_type,
                    "name": acl.resource_name,
                    "prefixed": acl.pattern_type == "Prefixed",
                    "operation": acl.operation,
                    "permission": acl.permission,
                    "host": acl.host,
                }
                for acl in found
            ]
        }


def _broker(broker_id: int, node: Any, leads: int, replicas: int) -> Json:
    return {
        "id": broker_id,
        "state": "running" if node else "unavailable",
        "addresses": [f"[{node.host}]:{node.port}" if ":" in node.host else f"{node.host}:{node.port}"]
        if node
        else [],
        "leads": leads,
        "replicas": replicas,
    }
