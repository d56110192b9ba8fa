"""Sends the admin requests of Kafka's tools during faults. Each request goes to one broker, without retries."""

from datetime import timedelta
from typing import Any

from tests.simulation.client import SimClient
from tests.simulation.frames import ChannelClosed
from tests.simulation.journal import TopicPartition

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey

_TIMEOUT_S = 6.0
_ATTEMPTS = 4
_TOPIC_RESOURCE = 2
_GROUP_RESOURCE = 32
_SET = 0


class Admin:
    """Sends admin requests and ignores their results, because the cluster must stay correct either way."""

    def __init__(self, client: SimClient) -> None:
        self.client = client

    async def _ask(self, key: ApiKey, version: int, body: dict[str, Any]) -> None:
        client = self.client
        try:
            await client.ask_any(
                lambda cid, name: cold.encode_request(key, version, cid, name, body), _TIMEOUT_S
            )
        except ChannelClosed as error:
            client.journal.event(f"{key.name} ends: {error}")
            return
        client.journal.event(f"{key.name} is answered")

    async def elect_preferred(self, details: dict[str, Any]) -> None:
        """Move all leaderships to their first replicas."""
        body = {"election_type": 0, "topic_partitions": None, "timeout": timedelta(seconds=3)}
        await self._ask(ApiKey.ELECT_LEADERS, 2, body)

    async def set_min_isr(self, details: dict[str, Any]) -> None:
        """Change min.insync.replicas of a topic."""
        change = {"name": "min.insync.replicas", "config_operation": _SET, "value": str(details["value"])}
        resource = {
            "resource_type": _TOPIC_RESOURCE,
            "resource_name": details["topic"],
            "configs": (change,),
        }
        await self._ask(
            ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": (resource,), "validate_only": False}
        )

    async def configure_group(self, group: str, config: dict[str, str]) -> None:
        """Change the settings of a group."""
        changes = [{"name": name, "config_operation": _SET, "value": value} for name, value in config.items()]
        resource = {"resource_type": _GROUP_RESOURCE, "resource_name": group, "configs": changes}
        await self._ask(
            ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": (resource,), "validate_only": False}
        )

    async def limit_producers(self, bytes_per_s: float) -> None:
        """Set the default produce quota of each client id."""
        entry = {
            "entity": [{"entity_type": "client-id", "entity_name": None}],
            "ops": [{"key": "producer_byte_rate", "value": bytes_per_s, "remove": False}],
        }
        await self._ask(ApiKey.ALTER_CLIENT_QUOTAS, 1, {"entries": [entry], "validate_only": False})

    async def reassign(self, details: dict[str, Any]) -> None:
        """Give a partition other replicas."""
        partition = {"partition_index": details["partition"], "replicas": tuple(details["replicas"])}
        topic = {"name": details["topic"], "partitions": (partition,)}
        body = {"topics": (topic,), "timeout": timedelta(seconds=3)}
        await self._ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, body)

    async def add_partitions(self, details: dict[str, Any]) -> None:
        """Add partitions to a topic."""
        topic = {"name": details["topic"], "count": details["count"], "assignments": None}
        body = {"topics": (topic,), "timeout": timedelta(seconds=3), "validate_only": False}
        await self._ask(ApiKey.CREATE_PARTITIONS, 2, body)

    async def delete_records(self, details: dict[str, Any]) -> None:
        """Delete the older part of a partition's records, at its leader."""
        client = self.client
        place = (details["topic"], details["partition"])
        known = [
            ack.offset
            for ack in client.journal.history.acks
            if ack.partition == client.journal.number_of(place)
        ]
        await self.delete_below(place, round(details["share"] * max(known, default=0)))

    async def delete_below(self, place: TopicPartition, offset: int) -> None:
        """Send DeleteRecords to the leader of a partition, with a few retries."""
        client = self.client
        client.journal.delete_requests[place] = max(offset, client.journal.delete_requests[place])
        partition = {"partition_index": place[1], "offset": offset}
        topic = {"name": place[0], "partitions": (partition,)}
        body = {"topics": (topic,), "timeout": timedelta(seconds=5)}
        for _ in range(_ATTEMPTS):
            await client.refresh()
            leader = client.leader(place)
            if leader is None:
                continue
            try:
                answer = await client.ask(
                    leader.broker,
                    lambda cid, name: cold.encode_request(ApiKey.DELETE_RECORDS, 1, cid, name, body),
                    _TIMEOUT_S,
                )
            except ChannelClosed as error:
                client.journal.event(f"DELETE_RECORDS ends: {error}")
                continue
            row = cold.decode_response(ApiKey.DELETE_RECORDS, 1, answer)[1].topics[0].partitions[0]
            client.journal.event(f"DELETE_RECORDS of {place} below {offset}: {row.error_code}")
            if not row.error_code:
                client.journal.count("DeleteRecords answered")
                client.journal.deleted[place] = max(offset, client.journal.deleted[place])
                return

    async def create_topic(self, details: dict[str, Any]) -> None:
        """Create a topic."""
        topic = {
            "name": details["topic"],
            "num_partitions": details["partitions"],
            "replication_factor": 3,
            "assignments": (),
            "configs": (),
        }
        body = {"topics": (topic,), "timeout": timedelta(seconds=3), "validate_only": False}
        await self._ask(ApiKey.CREATE_TOPICS, 5, body)
