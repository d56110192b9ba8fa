"""An administrator who removes and resets things in the source, and who reads both clusters after the promotion."""

import asyncio
import math
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.simulation.mirroring.clients import GROUP
from tests.simulation.mirroring.schedule import COMPACTED, REPLICAS, SETTINGS, TIERED
from tests.simulation.node import PORT
from tests.virtual.seams import SimClock

from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.requests.access import describe_acls
from strandline_client.kafka.requests.configs import alter_settings, describe_settings
from strandline_client.kafka.requests.groups import Committed, commit_offsets, fetch_offsets
from strandline_client.kafka.requests.offsets import EARLIEST, LATEST, list_offset
from strandline_client.kafka.requests.partition_rows import by_topic, rows_of
from strandline_cluster.access.acl import ANY, Operation, PatternType, Permission, ResourceType
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror.clusters import connect
from strandline_workers.mirror.errors import Side

if TYPE_CHECKING:
    from tests.simulation.mirroring.sites import Site

BATCH_GROUP = "batch"
"""A group that commits once, so that a reset of its offset lasts."""
_RETRY_S = 0.4
_FIRST = (TIERED, 0)


class Fact(NamedTuple):
    """Something that a promotion compares. `name` is a partition, a setting, a group or an ACL's principal."""

    topic: str
    kind: str
    name: str = ""


class Administrator:
    """A client of one cluster that repeats each request until it succeeds."""

    def __init__(self, site: Site) -> None:
        self._site, self._loop = site, site.cluster.loop
        endpoint = Endpoint(",".join(f"{site.side}-{number}:{PORT}" for number in range(REPLICAS)))
        seams = site.cluster.network.of("administrator"), SimClock(self._loop), random.Random(0)
        self._client = connect(Side.TARGET, lambda: endpoint, *seams)
        self._turn = asyncio.Lock()
        self.process = site.client("administrator").process
        self.changed_at: dict[Fact, float] = defaultdict(float)
        """When the last change of a fact was complete. It is infinite during a change."""

    async def _retry[T](self, request: Callable[[Cluster], Awaitable[T]]) -> T:
        while True:
            try:
                await self._client.refresh(None, bool)
                return await request(self._client)
            except RequestError as error:
                self._site.cluster.journal.event(f"the administrator retries: {error}")
            await asyncio.sleep(_RETRY_S)

    async def _change(self, fact: Fact, request: Callable[[Cluster], Awaitable[object]]) -> None:
        self.changed_at[fact] = math.inf
        await self._retry(request)
        self.changed_at[fact] = self._loop.time()

    async def apply(self, details: dict[str, Any]) -> None:
        """Make one change, after the earlier ones."""
        async with self._turn:
            match details:
                case {"purge": share}:
                    await self._purge(share)
                case {"setting": name, "value": value}:
                    await self._set(TIERED, name, value)
                case {"offset": offset}:
                    await self._change(
                        Fact(TIERED, "group", BATCH_GROUP), lambda client: _commit(client, offset)
                    )
                case {"principal": principal, "permission": permission}:
                    fact = Fact(TIERED, "acl", principal)
                    await self._change(fact, lambda client: _authorize(client, principal, permission))

    async def _set(self, topic: str, name: str, value: str | None) -> None:
        await self._change(
            Fact(topic, "setting", name), lambda client: alter_settings(client, topic, {name: value})
        )

    async def _purge(self, share: float) -> None:
        """Delete records of the compacted topic, which needs another policy for a moment."""
        key = (COMPACTED, 0)

        async def delete(client: Cluster) -> None:
            offset = round(share * await list_offset(client, key, LATEST))
            body = {"topics": by_topic([(key, {"offset": offset})]), "timeout": 3000}
            response = await client.send(ApiKey.DELETE_RECORDS, body, client.leader(key).broker)
            check(client.side, rows_of(response.topics)[key])

        await self._set(COMPACTED, "cleanup.policy", "compact,delete")
        await self._change(Fact(COMPACTED, "start", f"{COMPACTED}-0"), delete)
        await self._set(COMPACTED, "cleanup.policy", "compact")

    async def read_facts(self) -> dict[Fact, Any]:
        """Return the current value of every fact."""
        return await self.process.spawn(self._retry(_read_facts))


async def _commit(client: Cluster, offset: int | None) -> None:
    """Set the offset of the batch group. None deletes the offset."""
    if offset is not None:
        await commit_offsets(client, BATCH_GROUP, {_FIRST: Committed(offset)})
        return

    def read(response: Any) -> None:
        if response.error_code != ErrorCode.GROUP_ID_NOT_FOUND:
            check(client.side, response)

    body = {"group_id": BATCH_GROUP, "topics": by_topic([(_FIRST, {})])}
    await client.send_to_coordinator(BATCH_GROUP, ApiKey.OFFSET_DELETE, body, read)


async def _authorize(client: Cluster, principal: str, permission: str | None) -> None:
    """Allow or deny a principal to write to the tiered topic. None deletes the principal's rules."""
    if permission is None:
        matching = dict.fromkeys(
            ("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY
        )
        names = {"principal_filter": principal, "resource_name_filter": None, "host_filter": None}
        (result,) = (await client.send(ApiKey.DELETE_ACLS, {"filters": [matching | names]})).filter_results
    else:
        rule = {
            "resource_type": ResourceType.TOPIC,
            "resource_name": TIERED,
            "resource_pattern_type": PatternType.LITERAL,
            "principal": principal,
            "host": "*",
            "operation": Operation.WRITE,
            "permission_type": Permission.parse(permission),
        }
        (result,) = (await client.send(ApiKey.CREATE_ACLS, {"creations": [rule]})).results
    check(client.side, result)


async def _read_facts(client: Cluster) -> dict[Fact, Any]:
    facts: dict[Fact, Any] = {}
    for topic, settings in (await describe_settings(client, client.topics)).items():
        if isinstance(settings, RequestError):
            raise settings
        facts |= {
            Fact(topic, "setting", name): settings[name].value for name in (*SETTINGS, "cleanup.policy")
        }
        facts[Fact(topic, "partitions")] = len(client.topics[topic].leaders)
        for index in client.topics[topic].leaders:
            start = await list_offset(client, (topic, index), EARLIEST)
            facts[Fact(topic, "start", f"{topic}-{index}")] = start
    for group in (GROUP, BATCH_GROUP):
        for (topic, _), committed in (await fetch_offsets(client, group)).items():
            facts[Fact(topic, "group", group)] = committed.offset
    for rule in await describe_acls(client) or ():
        facts[Fact(rule.resource_name, "acl", rule.principal)] = rule.permission
    return facts
