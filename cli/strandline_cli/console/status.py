"""Adds details from a broker's HTTP port to the console's responses.

Kafka's protocol does not report everything that the console shows, such as rates, conditions, replica moves, or which
part of a log is in the bucket. Every Strandline broker reports these on its HTTP port. `server` first builds a response
from Kafka's protocol, and then passes it to one of the `extend_` methods of `BrokerStatus`.

The HTTP port applies no ACLs, so `visibility` filters the result. The details are optional. If no
HTTP port can be reached, the console shows what Kafka's protocol reports.
"""

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

import aiohttp
import orjson

from strandline_cli.client.admin.groups import SHARE
from strandline_cluster.stores.store import StoreError

if TYPE_CHECKING:
    from strandline_cli.console.objects import StoreObjects

logger = logging.getLogger(__name__)

Json = dict[str, Any]
_TIMEOUT_S: Final = 3.0
"""The time limit of one request. A broker collects its response from the other brokers, so this must be longer than the
time for which it waits for them."""
_RETRY_PAUSE_S: Final = 15.0
"""Pause after every address has failed, so that an unreachable port does not delay each response."""
_MAX_RESPONSE_BYTES: Final = 64 << 20
_MAX_SHARE_TOPICS: Final = 20
"""The most topics of a share group that get details. Each topic needs a request of its own."""
# The fields that are copied from the broker's overview.
_CLUSTER_FIELDS: Final = (
    *("cluster", "storeAway", "tiered", "conditions", "conditionsLeftOut"),
    *("rebalances", "moves", "movesLeftOut"),
)
# The fields that are copied from each partition in the broker's details of a topic.
_TIER_FIELDS: Final = ("adding", "volumeStart", "bucketEnd", "volumeBytes", "bucketBytes")


class BrokerStatus:
    """Fetches details from one broker's HTTP port at a time, and moves on to the next broker when one fails.

    If `url` is given, only that address is used, and an empty `url` disables the requests. If it is None, the addresses
    of the running brokers are read from the cluster store through `objects`.
    """

    def __init__(self, url: str | None, objects: StoreObjects | None) -> None:
        self._url = url
        self._objects = objects
        self._session = aiohttp.ClientSession()
        self._urls_to_try: list[str] = []
        """The URLs to try, in order. A URL is removed when it fails."""
        self._retry_at = 0.0
        """The monotonic time from which an empty `_urls_to_try` is filled again."""

    async def close(self) -> None:
        """Close the connections."""
        await self._session.close()

    async def extend_overview(self, overview: Json) -> Json:
        """Return `overview` with the fields of a broker's `/v1/overview` added.

        The field `status` of the result is "available" if a broker responded, "unreachable" if none did, and "none" if
        the console has no way to find a broker's HTTP port.
        """
        reported = await self._get("/v1/overview", "topics")
        if reported is None:
            return {**overview, "status": "unreachable" if self._url or self._objects else "none"}
        topics = {topic["name"]: topic for topic in reported["topics"]}
        brokers = {broker["id"]: broker for broker in overview["brokers"]}
        for broker in reported["brokers"]:
            # The addresses from Kafka's protocol are those of the listener that this user connects to.
            addresses = brokers.get(broker["id"], {}).get("addresses") or broker.get("addresses", [])
            brokers[broker["id"]] = {**broker, "addresses": addresses}
        return {
            **overview,
            **{name: reported[name] for name in _CLUSTER_FIELDS if name in reported},
            "status": "available",
            "brokers": [brokers[broker_id] for broker_id in sorted(brokers)],
            "topics": [{**topic, **topics.get(topic["name"], {})} for topic in overview["topics"]],
        }

    async def extend_topic(self, topic: Json) -> Json:
        """Return a topic's details with each partition's size and the boundary between bucket and volume."""
        reported = await self._get(f"/v1/topics/{topic['name']}", "partitions")
        tiers = {}
        if reported is not None:
            for row in reported["partitions"]:
                tiers[row["partition"]] = {name: row[name] for name in _TIER_FIELDS if name in row}
        return {
            **topic,
            "partitions": [
                {**partition, **tiers.get(partition["partition"], {})} for partition in topic["partitions"]
            ],
        }

    async def extend_group(self, group: Json) -> Json:
        """Return a share group with `inFlight` and `dropped` in each partition whose leader reports them."""
        if group["type"] != SHARE:
            return group
        topics = sorted({partition["topic"] for partition in group["partitions"]})[:_MAX_SHARE_TOPICS]
        paths = [f"/v1/deliveries?{urlencode({'group': group['name'], 'topic': topic})}" for topic in topics]
        responses = await asyncio.gather(*(self._get(path, "partitions") for path in paths))
        counts = {}
        for topic, response in zip(topics, responses, strict=True):
            if response is None:
                continue
            for row in response["partitions"]:
                counts[topic, row["partition"]] = {
                    "inFlight": row.get("inFlight"),
                    "dropped": row.get("dropped"),
                }
        return {
            **group,
            "partitions": [
                {**partition, **counts.get((partition["topic"], partition["partition"]), {})}
                for partition in group["partitions"]
            ],
        }

    async def _get(self, path: str, expected_field: str) -> Json | None:
        """Return the JSON at `path` from the first broker that responds, or None if none does or the path is not found.

        A broker that fails is removed from `_urls_to_try`. Once that list is empty, calls return None at once until
        `_RETRY_PAUSE_S` has passed.
        """
        if not self._urls_to_try and time.monotonic() >= self._retry_at:
            self._urls_to_try = await self._find_urls()
        deadline = time.monotonic() + _TIMEOUT_S
        while self._urls_to_try and time.monotonic() < deadline:
            url = self._urls_to_try[0]
            try:
                return await self._fetch(url + path, expected_field)
            except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
                logger.debug("%s did not return its status: %r", url, error)
            self._urls_to_try = [other for other in self._urls_to_try if other != url]
            self._retry_at = time.monotonic() + _RETRY_PAUSE_S
        return None

    async def _fetch(self, url: str, expected_field: str) -> Json | None:
        """Return the JSON at `url`, or None for status 404.

        The address may belong to some other server, so a response that lacks `expected_field` or is too large raises
        ValueError.
        """
        async with asyncio.timeout(_TIMEOUT_S), self._session.get(url, allow_redirects=False) as response:
            if response.status == 404:
                return None
            response.raise_for_status()
            body = bytearray()
            async for piece in response.content.iter_any():
                body += piece
                if len(body) > _MAX_RESPONSE_BYTES:
                    raise ValueError("the response is too large")
        document = orjson.loads(body)
        if not isinstance(document, dict) or expected_field not in document:
            raise ValueError("the server is not a broker")
        return document

    async def _find_urls(self) -> list[str]:
        if self._url is not None:
            return [self._url] if self._url else []
        if self._objects is None:
            return []
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                return await self._objects.status_urls()
        except (StoreError, TimeoutError) as error:
            logger.debug("the brokers' Leases cannot be listed: %r", error)
            self._retry_at = time.monotonic() + _RETRY_PAUSE_S
            return []
