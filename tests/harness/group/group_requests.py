"""Consumer group requests for the raw client, and ways to wait for a group coordinator."""

from collections.abc import Mapping
from typing import Any

from tests.harness.brokers.in_process import Cluster, leads, until
from tests.harness.brokers.raw_client import Client
from tests.harness.brokers.trio import Trio

from strandline_broker.server.broker import Broker
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, partition_for
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

NEWEST = {
    ApiKey.OFFSET_COMMIT: 9,
    ApiKey.OFFSET_FETCH: 9,
    ApiKey.FIND_COORDINATOR: 6,
    ApiKey.JOIN_GROUP: 9,
    ApiKey.HEARTBEAT: 4,
    ApiKey.LEAVE_GROUP: 5,
    ApiKey.SYNC_GROUP: 5,
    ApiKey.DESCRIBE_GROUPS: 6,
    ApiKey.LIST_GROUPS: 5,
    ApiKey.DELETE_GROUPS: 2,
    ApiKey.OFFSET_DELETE: 0,
}
PARTITIONS = 8
FAST: dict[str, Any] = {"group_initial_rebalance_delay_ms": "0", "group_min_session_timeout_ms": "50"}


async def ask(client: Client, key: ApiKey, body: Mapping[str, Any], version: int | None = None) -> Any:
    return await client.ask(key, NEWEST[key] if version is None else version, body)


def commit_body(
    offsets: Mapping[int, int],
    *,
    member_id: str = "",
    generation: int = -1,
    group: str = "g",
    topic: str = "t",
) -> dict[str, Any]:
    return {
        "group_id": group,
        "generation_id_or_member_epoch": generation,
        "member_id": member_id,
        "group_instance_id": None,
        "retention_time": -1,
        "topics": [
            {
                "name": topic,
                "partitions": [
                    {
                        "partition_index": index,
                        "committed_offset": offset,
                        "committed_leader_epoch": 3,
                        "committed_metadata": "m",
                    }
                    for index, offset in offsets.items()
                ],
            }
        ],
    }


async def committed(client: Client, *, group: str = "g") -> dict[tuple[str, int], int]:
    body = {
        "groups": [{"group_id": group, "member_id": None, "member_epoch": -1, "topics": None}],
        "require_stable": False,
    }
    answer = await ask(client, ApiKey.OFFSET_FETCH, body)
    (found,) = answer.groups
    assert found.error_code is ErrorCode.NONE
    return {(t.name, p.partition_index): p.committed_offset for t in found.topics for p in t.partitions}


def rows(answer: Any) -> list[tuple[int, ErrorCode]]:
    return [(part.partition_index, part.error_code) for topic in answer.topics for part in topic.partitions]


async def configure(made: Cluster, replicas: int = 1) -> None:
    obj = await made.store.get("Cluster", "test")
    spec = {"replicas": replicas, "config": {"offsets.topic.num.partitions": str(PARTITIONS)}}
    await made.store.patch_if(
        "Cluster",
        "test",
        uid=obj["metadata"]["uid"],
        tests=[],
        operations=[{"op": "replace", "path": "/spec", "value": spec}],
    )


async def coordinates(broker: Broker, count: int = PARTITIONS) -> None:
    await leads(broker, CONSUMER_OFFSETS, count)
    await until(lambda: len(broker.groups._runtime.active_slots()) >= count)


async def coordinator(three: Trio, group: str = "g") -> Broker:
    """Wait until a broker coordinates the group, and return that broker."""
    body = {"key": "", "key_type": 0, "coordinator_keys": [group]}
    async with three.client(three.brokers[0]) as client:
        await ask(client, ApiKey.FIND_COORDINATOR, body)

    def found() -> list[Broker]:
        return [
            broker
            for broker in three.brokers.values()
            if (topic := broker.view.topic_by_name("__consumer_offsets")) is not None
            and partition_for(group, topic.partition_count)
            in [slot.partition.index for slot in broker.groups.active_slots()]
        ]

    await until(lambda: len(found()) == 1)
    return found()[0]


class ConsumerMember:
    """A member that uses ConsumerGroupHeartbeat. It sends all fields every time, and revokes partitions at once."""

    def __init__(self, member_id, *, group="g", topics=("t",), pattern=None, version=1):
        self.member_id = member_id
        self.epoch = 0
        self.assignment = {}
        self._version = version
        self._fields = {
            "group_id": group,
            "subscribed_topic_names": topics,
            "subscribed_topic_regex": pattern,
        }

    @property
    def partitions(self):
        return sorted(partition for found in self.assignment.values() for partition in found)

    async def send(self, client):
        owned = [{"topic_id": topic_id, "partitions": found} for topic_id, found in self.assignment.items()]
        body = {
            **self._fields,
            "member_id": self.member_id,
            "member_epoch": self.epoch,
            "rebalance_timeout": 60_000,
            "topic_partitions": owned,
        }
        return await client.ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, self._version, body)

    async def beat(self, client):
        """Send a heartbeat that must succeed, and adopt its response."""
        response = await self.send(client)
        assert response.error_code is ErrorCode.NONE, response
        self.member_id, self.epoch = response.member_id, response.member_epoch
        self.assignment = {topic.topic_id: topic.partitions for topic in response.assignment.topic_partitions}
        return response

    async def commit(self, client, offsets):
        body = commit_body(
            offsets, member_id=self.member_id, generation=self.epoch, group=self._fields["group_id"]
        )
        return await ask(client, ApiKey.OFFSET_COMMIT, body)


async def describe_consumer_group(client, group="g", version=1):
    body = {"group_ids": [group], "include_authorized_operations": True}
    return (await client.ask(ApiKey.CONSUMER_GROUP_DESCRIBE, version, body)).groups[0]
