"""Builds the cluster overview that the status page displays.

The broker that receives the request knows the cluster's objects, and queries the other brokers for their local data:

    page ──/v1/overview──▶ broker ──/v1/share──▶ every other broker

A *share* holds a broker's replica sizes and rates, its disk usage and the lags of the groups that it coordinates. A
broker that does not respond in time is flagged in the overview, and the totals that depend on it are null. The overview is
built on demand and cached for at least a second, regardless of how many pages are open.

Brokers do not watch Topics or Rebalances, so their conditions and plans are listed every `CONDITIONS_S`, or less often
if listing is slow. `/v1/topics/NAME` serves the details of one topic, with the offsets that its leaders report at
`/v1/partitions`.
"""

from __future__ import annotations

import asyncio
import gzip
import logging
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from urllib.parse import quote, urlencode

import aiohttp
import orjson

from strandline_broker.errors import KafkaError
from strandline_broker.monitoring.group_lag import GroupLag, largest
from strandline_broker.monitoring.group_losses import ShareFailure, failed_in_share_groups
from strandline_broker.seams.waiting import Pacer
from strandline_cluster import transitions
from strandline_cluster.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.model import (
    MALFORMED,
    NO_LEADER,
    REBALANCE,
    TOPIC,
    BrokerLease,
    Rebalance,
    RebalanceMode,
    http_endpoint,
)
from strandline_cluster.reasons import ADVICE, POSITIVE
from strandline_cluster.store import StoreError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping

    from strandline_broker.monitoring.group_lag import Lags
    from strandline_broker.monitoring.reports import RateSampler
    from strandline_broker.replica.partition import Partition
    from strandline_broker.server.broker import Broker
    from strandline_cluster.model import Endpoint, Object, PartitionState

logger = logging.getLogger(__name__)

_T = TypeVar("_T")

CONDITIONS_S: Final = 5.0
_INTERVAL_PER_LIST_TIME: Final = 100
"""Objects are listed again after this multiple of the time that the last list took, if that exceeds `CONDITIONS_S`."""
REQUEST_TIMEOUT_S: Final = 2.0
"""Timeout for fetching another broker's share."""
UNRESPONSIVE_TIMEOUT_S: Final = 0.5
"""Shorter timeout for a broker that failed to respond last time, so that it cannot stall the page during a failover."""
TTL_PER_BUILD_TIME: Final = 10
"""An overview is cached for this multiple of the time that it took to build."""
MAX_SHARE_BYTES: Final = 16 << 20
MAX_LAGS: Final = 500
"""Maximum number of (group, topic) pairs per share and on the page. The largest lags are kept."""
MAX_MOVES: Final = 100
MAX_CONDITIONS: Final = 100
MAX_REBALANCES: Final = 10
"""Maximum number of Rebalances on the page, newest first."""
MAX_PARTITIONS: Final = 1_000
"""Maximum number of partitions in a topic's details."""
_SLICE = 100  # partitions per step of the event loop, which may have to be parsed
_PIECE_BYTES = 1 << 16
# Field of a partition in `/v1/topics/NAME` -> field in `/v1/partitions`.
_OFFSET_FIELDS: Final = {
    "start": "logStartOffset",
    "end": "highWatermark",
    "stable": "lastStableOffset",
    "volumeStart": "localLogStartOffset",
    "bucketEnd": "remoteEndOffset",
    "volumeBytes": "sizeBytes",
    "bucketBytes": "remoteBytes",
}

_SUMMARIES = ("Ready", "Reconciling", "Stalled")
"""The types of conditions that summarize an object's other conditions."""


class Encoded(NamedTuple):
    """An overview as JSON. `tag` is its ETag."""

    plain: bytes
    compressed: bytes
    tag: str


class TopicShare(NamedTuple):
    """One broker's sizes and byte rates for a topic. The bucket sizes cover only the partitions that it leads."""

    volume_bytes: float = 0
    bucket_bytes: float = 0
    unprotected_bytes: float = 0
    received: float = 0
    sent: float = 0


@dataclass(slots=True)
class Share:
    """The data that one broker contributes to the overview."""

    disk: tuple[int, int] = (-1, -1)
    """Size and free bytes of its volume, -1 for unknown."""
    topics: dict[str, TopicShare] = field(default_factory=dict)
    lags: list[GroupLag] = field(default_factory=list)
    lags_left_out: int = 0
    """The number of pairs of group and topic that `lags` omits."""
    not_loaded: frozenset[str] = frozenset()
    """The topics of which it leads a partition whose manifest is not loaded, so that its bucket sizes are incomplete."""
    share_losses: list[tuple[str, str, int]] = field(default_factory=list)
    """See `Lags.share_losses`."""
    share_failures: list[ShareFailure] = field(default_factory=list)

    def to_json(self) -> bytes:
        """Return the body of `/v1/share`."""
        return orjson.dumps(
            {
                "disk": self.disk,
                "topics": self.topics,
                "lags": self.lags,
                "lagsLeftOut": self.lags_left_out,
                "notLoaded": sorted(self.not_loaded),
                "shareLosses": self.share_losses,
                "shareFailures": self.share_failures,
            },
            default=tuple,  # orjson cannot serialize named tuples
        )

    @classmethod
    def from_json(cls, body: bytes | bytearray) -> Share:
        """Parse another broker's share, ignoring fields that a newer version added. Raises ValueError."""
        try:
            fields = orjson.loads(body)
            size, free = fields["disk"]
            return cls(
                disk=(int(size), int(free)),
                topics={name: _parse_topic_share(row) for name, row in fields["topics"].items()},
                lags=[_parse_lag(*row) for row in fields["lags"][:MAX_LAGS]],
                lags_left_out=int(fields["lagsLeftOut"]),
                not_loaded=frozenset(map(str, fields.get("notLoaded", ()))),
                share_losses=[_parse_share_loss(row) for row in fields.get("shareLosses", [])[:MAX_LAGS]],
                share_failures=[
                    _parse_share_failure(row) for row in fields.get("shareFailures", [])[:MAX_LAGS]
                ],
            )
        except (TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"not a broker's share: {error!r}") from error


@dataclass(slots=True)
class _Layout:
    """The partition layout at one version of the cluster view."""

    version: int = -1
    topics: list[dict[str, Any]] = field(default_factory=list)
    """For each topic its name, the leader of each partition, and the under-replicated partitions (`short`)."""
    hosts: dict[str, set[int]] = field(default_factory=dict)
    """The brokers that have a replica of each topic."""
    leads: Counter[int] = field(default_factory=Counter)
    """The number of partitions that each broker leads. Offline partitions count for NO_LEADER."""
    replicas: Counter[int] = field(default_factory=Counter)
    """The number of replicas on each broker."""
    moves: list[dict[str, Any]] = field(default_factory=list)
    """The rows of the first `MAX_MOVES` reassignments."""
    moving: int = 0
    """The number of all reassignments."""


@dataclass(slots=True)
class _TopicSums:
    """A `TopicShare` while its partitions are being added up."""

    volume_bytes: float = 0.0
    bucket_bytes: float = 0.0
    unprotected_bytes: float = 0.0
    received: float = 0.0
    sent: float = 0.0

    def rounded(self) -> TopicShare:
        return TopicShare(
            round(self.volume_bytes),
            round(self.bucket_bytes),
            round(self.unprotected_bytes),
            round(self.received),
            round(self.sent),
        )


def _parse_topic_share(row: Any) -> TopicShare:
    known_fields = row[: len(TopicShare._fields)]
    return TopicShare(*map(float, known_fields))


def _parse_share_loss(row: Any) -> tuple[str, str, int]:
    group, topic, count = row
    return str(group), str(topic), int(count)


def _parse_share_failure(row: Any) -> ShareFailure:
    group, topic, dropped, dead_letters, *_newer = row
    return ShareFailure(str(group), str(topic), int(dropped), int(dead_letters))


def _parse_lag(
    group: Any,
    topic: Any,
    lag: Any,
    group_type: Any = "classic",
    lost: Any = None,
    skipped: Any = None,
    *_newer: Any,
) -> GroupLag:
    """Parse a row of a share. Older brokers count no losses, and the oldest have only classic groups."""
    lost = None if lost is None else int(lost)
    skipped = None if skipped is None else int(skipped)
    return GroupLag(str(group), str(topic), int(lag), str(group_type), lost, skipped)


def _group_rows(lags: Iterable[GroupLag], shares: Iterable[Share]) -> list[dict[str, Any]]:
    """Return the overview's `groups`. If a share group has failed records, its row has their sums over the brokers."""
    rows: dict[tuple[str, str], dict[str, Any]] = {}
    for lag in lags:
        rows[lag.group, lag.topic] = {
            "group": lag.group,
            "type": lag.group_type,
            "topic": lag.topic,
            "lag": lag.lag,
            "lost": lag.lost,
            "skipped": lag.skipped,
        }
    for share in shares:
        for failure in share.share_failures:
            row = rows.get((failure.group, failure.topic))
            if row is not None and row["type"] == "share":
                row["dropped"] = row.get("dropped", 0) + failure.dropped
                row["deadLetters"] = row.get("deadLetters", 0) + failure.dead_letters
    return list(rows.values())


class Overview:
    """Builds a broker's share and the cluster overview. Call `close` when done."""

    def __init__(
        self,
        broker: Broker,
        sampler: RateSampler,
        lags: Callable[[], Awaitable[Lags]],
        slices: Callable[[Iterable[Partition]], Any],
        report: Callable[[str], Awaitable[list[dict[str, Any]]]],
    ) -> None:
        """`slices` divides partitions into groups, and yields to the event loop between them.

        `lags` returns the lags of this broker's groups, and `report` its rows of `/v1/partitions` for a topic.
        """
        self._broker = broker
        self._report = report
        self._sampler = sampler
        self._lags = lags
        self._slices = slices
        self._session: aiohttp.ClientSession | None = None
        self._unresponsive: set[int] = set()
        self.min_ttl_s = 0.0
        """How long to cache the last overview, based on its build time without the wait for other brokers."""
        self._layout = _Layout()
        self._conditions: list[dict[str, str]] = []
        self._rebalances: list[Rebalance] = []
        self._conditions_until = float("-inf")

    async def close(self) -> None:
        """Close the connections to other brokers."""
        if self._session is not None:
            await self._session.close()

    async def share(self) -> Share:
        """Return this broker's share."""
        broker = self._broker
        lags = await self._lags()
        sums: dict[str, _TopicSums] = defaultdict(_TopicSums)
        not_loaded = set()
        async for partitions in self._slices(broker.replicas):
            now = broker.clock.monotonic()
            for partition in partitions:
                topic_sums = sums[partition.topic]
                rates = self._sampler.rates(partition, now)
                topic_sums.volume_bytes += partition.log.size_bytes
                topic_sums.received += rates.bytes_in
                topic_sums.sent += rates.bytes_out
                stats = broker.tiering.stats(partition) if broker.tiering is not None else None
                if stats is None:
                    continue
                is_manifest_loaded = stats.remote_end >= 0
                if is_manifest_loaded:
                    topic_sums.bucket_bytes += stats.remote_bytes
                    topic_sums.unprotected_bytes += stats.unprotected_bytes
                else:
                    not_loaded.add(partition.topic)
        pressure = broker.disk_watch.pressure
        return Share(
            disk=(pressure.total_bytes, pressure.free_bytes),
            topics={topic: totals.rounded() for topic, totals in sums.items()},
            lags=largest(lags.shown, MAX_LAGS),
            lags_left_out=lags.left_out + max(0, len(lags.shown) - MAX_LAGS),
            not_loaded=frozenset(not_loaded),
            share_losses=list(lags.share_losses[:MAX_LAGS]),
            share_failures=failed_in_share_groups(broker)[:MAX_LAGS],
        )

    async def build(self) -> Encoded:
        """Return a new overview."""
        broker = self._broker
        leases = [lease for lease in broker.view.leases.values() if lease.held]
        own_id = broker.config.broker_id
        others = [lease for lease in leases if lease.broker_id != own_id]
        began = broker.clock.monotonic()
        own_share = await self.share()
        sent_at = broker.clock.monotonic()
        responses = await asyncio.gather(*map(self._fetch_share, others))
        received_at = broker.clock.monotonic()
        shares = {own_id: own_share}
        for lease, share in zip(others, responses, strict=True):
            if share is not None:
                shares[lease.broker_id] = share
        await self._refresh_objects()
        if self._layout.version != broker.view.version:
            self._layout = await self._lay_out()
        # Use a thread, because encoding thousands of topics would block the event loop.
        encoded = await asyncio.to_thread(_encode, self._body(shares), self._layout, shares)
        # The build time excludes the wait for other brokers.
        build_s = broker.clock.monotonic() - received_at + sent_at - began
        self.min_ttl_s = TTL_PER_BUILD_TIME * build_s
        return encoded

    async def _fetch_share(self, lease: BrokerLease) -> Share | None:
        return await self._fetch(lease, "/v1/share", Share.from_json)

    async def _fetch(self, lease: BrokerLease, path: str, parse: Callable[[bytearray], _T]) -> _T | None:
        """Fetch and parse a response of another broker, or return None on failure.

        The address comes from its Lease, which brokers already trust for replication.
        """
        endpoint = http_endpoint(lease, self._internal_listener())
        if endpoint is None:
            return None
        if self._session is None:
            self._session = aiohttp.ClientSession()
        url = f"http://{_address(endpoint)}{path}"
        try:
            timeout = aiohttp.ClientTimeout(
                total=UNRESPONSIVE_TIMEOUT_S if lease.broker_id in self._unresponsive else REQUEST_TIMEOUT_S
            )
            async with self._session.get(url, allow_redirects=False, timeout=timeout) as response:
                if response.status != 200:
                    raise ValueError(f"status {response.status}")
                body = bytearray()
                async for piece in response.content.iter_chunked(_PIECE_BYTES):
                    body += piece
                    if len(body) > MAX_SHARE_BYTES:
                        raise ValueError("the response is too large")
            parsed = await asyncio.to_thread(parse, body)
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            logger.debug("broker %d did not return %s: %r", lease.broker_id, path, error)
            self._unresponsive.add(lease.broker_id)
            return None
        self._unresponsive.discard(lease.broker_id)
        return parsed

    def _internal_listener(self) -> str:
        for listener in self._broker.config.resolve_listeners():
            if listener.internal:
                return listener.name
        return ""

    async def topic(self, name: str) -> bytes | None:
        """Return the details of a topic as JSON, or None if it does not exist."""
        topic_view = self._broker.view.topic_by_name(name)
        if topic_view is None:
            return None
        states = list(islice(topic_view.partitions(), MAX_PARTITIONS))
        leaders = sorted({state.leader for _, state in states})
        reports = await asyncio.gather(*(self._leader_offsets(leader, name) for leader in leaders))
        offsets = dict(zip(leaders, reports, strict=True))
        rows = [
            {
                "partition": index,
                "leader": state.leader,
                "replicas": state.replicas,
                "inSync": sorted(state.isr_ids),
                "adding": state.adding,
                **offsets[state.leader].get(index, {}),
            }
            for index, state in states
        ]
        left_out = topic_view.partition_count - len(rows)
        return orjson.dumps(
            {"name": name, "config": topic_view.config, "partitions": rows, "partitionsLeftOut": left_out}
        )

    async def _leader_offsets(self, broker_id: int, topic: str) -> dict[int, dict[str, int]]:
        """Return the offsets of the partitions that a broker leads, or nothing if the broker does not respond."""
        if broker_id == self._broker.config.broker_id:
            return _offsets(await self._report(topic))
        lease = self._broker.view.leases.get(broker_id)
        if lease is None:
            return {}
        offsets = await self._fetch(lease, f"/v1/partitions?topic={quote(topic)}", _parse_offsets)
        return offsets if offsets is not None else {}

    async def deliveries(self, group: str, topic: str, *, local: bool) -> bytes:
        """Return a share group's records in flight and dropped records in a topic, as JSON.

        Only a partition's leader knows them. `local` omits the partitions that other brokers lead.
        """
        broker = self._broker
        topic_view = broker.view.topic_by_name(topic)
        leaders: set[int] = set()
        if topic_view is not None:
            leaders = {state.leader for _, state in islice(topic_view.partitions(), MAX_PARTITIONS)}
        rows = await self._local_deliveries(group, topic)
        others = set() if local else leaders - {broker.config.broker_id}
        path = f"/v1/deliveries?{urlencode({'group': group, 'topic': topic, 'local': ''})}"
        leases = [lease for lease in broker.view.leases.values() if lease.broker_id in others]
        responses = await asyncio.gather(*(self._fetch(lease, path, _parse_deliveries) for lease in leases))
        for remote_rows in responses:
            if remote_rows is not None:
                rows += remote_rows
        return orjson.dumps({"partitions": rows})

    async def _local_deliveries(self, group: str, topic: str) -> list[dict[str, Any]]:
        """Return the rows of `deliveries` for the partitions that this broker leads."""
        broker = self._broker
        rows: list[dict[str, Any]] = []
        replicas = (partition for partition in broker.replicas if partition.topic == topic)
        async for partitions in self._slices(replicas):
            for partition in partitions:
                if partition.leadership is not None and broker.share_delivery is not None:
                    name = partition.topic_id, partition.index
                    in_flight, dropped = broker.share_delivery.partitions.deliveries(group, name)
                    rows.append({"partition": partition.index, "inFlight": in_flight, "dropped": dropped})
        return rows

    async def _refresh_objects(self) -> None:
        """Refresh the Topics' conditions and the active Rebalances, if that is due."""
        clock = self._broker.clock
        began = clock.monotonic()
        if began < self._conditions_until:
            return
        self._conditions_until = began + CONDITIONS_S
        topics = await self._list(TOPIC)
        rebalances = await self._list(REBALANCE)
        if topics is not None:
            conditions: list[dict[str, str]] = []
            for obj in topics:
                name = obj["spec"].get("topicName") or obj["metadata"]["name"]
                conditions += problems(f"Topic {name}", obj.get("status") or {})
            self._conditions = conditions
        if rebalances is not None:
            self._rebalances = list(_active_rebalances(rebalances))
        ended = clock.monotonic()
        self._conditions_until = ended + max(CONDITIONS_S, _INTERVAL_PER_LIST_TIME * (ended - began))

    async def _list(self, kind: str) -> list[Object] | None:
        """List this cluster's objects of a kind, or return None if the store is unavailable."""
        try:
            objects, _ = await self._broker.store.list(kind)
        except StoreError as error:
            logger.debug("objects of kind %s cannot be listed: %s", kind, error)
            return None
        cluster = self._broker.config.cluster_name
        return [obj for obj in objects if _cluster_name_of(obj) == cluster]

    async def _lay_out(self) -> _Layout:
        """Collect leaders, replica counts, under-replicated partitions and reassignments from the view, in slices."""
        view = self._broker.view
        layout = _Layout(view.version)
        pacer = Pacer(_SLICE)
        for name, topic in sorted(view.topics.items()):
            leaders, under_replicated = [], []
            hosts = layout.hosts[name] = set()
            for index, state in topic.partitions():
                leaders.append(state.leader)
                layout.leads[state.leader] += 1
                layout.replicas.update(state.replicas)
                hosts.update(state.replicas)
                if len(state.isr) < len(state.replicas) - len(state.adding):
                    under_replicated.append(index)
                if transitions.is_reassigning(state):
                    layout.moving += 1
                    if len(layout.moves) < MAX_MOVES:
                        layout.moves.append(_move_row(name, index, state))
                await pacer.advance()
            layout.topics.append({"name": name, "leaders": leaders, "short": under_replicated})
        return layout

    def _body(self, shares: Mapping[int, Share]) -> dict[str, Any]:
        broker, layout = self._broker, self._layout
        status = broker.view.cluster.status if broker.view.cluster is not None else {}
        conditions = [*problems(f"Cluster {broker.config.cluster_name}", status), *self._conditions]
        lags = self._current_lags(shares)
        shown = largest(lags, MAX_LAGS)
        left_out = sum(share.lags_left_out for share in shares.values()) + len(lags) - len(shown)
        return {
            "cluster": broker.config.cluster_name,
            "broker": broker.config.broker_id,
            "timeMs": broker.clock.now_ms(),
            "storeAway": broker.view.fresh_since is None,
            "tiered": broker.tiering is not None,
            "brokers": [
                self._broker_row(lease, shares.get(broker_id))
                for broker_id, lease in sorted(broker.view.leases.items())
            ],
            "offline": layout.leads[NO_LEADER],
            "groups": _group_rows(shown, shares.values()),
            "groupsLeftOut": left_out,
            "rebalances": [self._rebalance_row(entry) for entry in self._rebalances[:MAX_REBALANCES]],
            "moves": layout.moves,
            "movesLeftOut": layout.moving - len(layout.moves),
            "conditions": conditions[:MAX_CONDITIONS],
            "conditionsLeftOut": max(0, len(conditions) - MAX_CONDITIONS),
        }

    def _rebalance_row(self, rebalance: Rebalance) -> dict[str, Any]:
        """Return a Rebalance's progress. It is counted from the partitions, because the status lags behind them."""
        moves = rebalance.plan or ()
        completed = 0
        for move in moves:
            state = self._broker.view.partition(move.topic, move.partition)
            if state is None:
                completed += 1  # the partition no longer exists
            elif state.replicas == move.after and not transitions.is_reassigning(state):
                completed += 1
        status_fields = ("phase", "message", "toCopy", "inBucket", "estimatedSeconds", "startTime", "later")
        return {
            "name": rebalance.name,
            "leaving": sorted(rebalance.leaving),
            "planned": rebalance.plan is not None,
            "moves": len(moves),
            "moved": max(completed, rebalance.status.get("moved", 0)),
            **{name: rebalance.status[name] for name in status_fields if name in rebalance.status},
        }

    def _current_lags(self, shares: Mapping[int, Share]) -> list[GroupLag]:
        """Return the lags without duplicates.

        For a few seconds after a failover, the former coordinator reports them too.
        """
        lags: dict[tuple[str, str], GroupLag] = {}
        for broker_id, share in shares.items():
            for row in share.lags:
                if (row.group, row.topic) not in lags or self._coordinates(broker_id, row.group):
                    lags[row.group, row.topic] = row
        # The partitions' leaders report a part of each share group's loss.
        for share in shares.values():
            for group, topic, count in share.share_losses:
                lag = lags.get((group, topic))
                if lag is not None and lag.group_type == "share":
                    lags[group, topic] = lag._replace(lost=(lag.lost or 0) + count)
        return list(lags.values())

    def _coordinates(self, broker_id: int, group: str) -> bool:
        try:
            index = self._broker.groups.partition_of(group)
        except KafkaError:
            return False
        state = self._broker.view.partition(CONSUMER_OFFSETS, index)
        return state is not None and state.leader == broker_id

    def _broker_row(self, lease: BrokerLease, share: Share | None) -> dict[str, Any]:
        state = lease.state.value if lease.held else "stopped"
        # The address of the inter-broker listener is omitted, unless it is the broker's only one.
        internal = self._internal_listener() if len(lease.listeners) > 1 else ""
        size, free = share.disk if share is not None else (-1, -1)
        return {
            "id": lease.broker_id,
            "state": state if lease.writable else f"{state}, cannot write",
            "rack": lease.rack or "",
            "addresses": [
                _address(endpoint) for name, endpoint in lease.listeners.items() if name != internal
            ],
            "leads": self._layout.leads[lease.broker_id],
            "replicas": self._layout.replicas[lease.broker_id],
            "answers": share is not None,
            "diskBytes": size,
            "freeBytes": free,
        }


def _cluster_name_of(obj: Object) -> Any:
    """Return the `spec.clusterRef.name` of an object, or None."""
    spec = obj.get("spec") or {}
    cluster_ref = spec.get("clusterRef") or {}
    return cluster_ref.get("name")


def _move_row(topic: str, index: int, state: PartitionState) -> dict[str, Any]:
    """Describe the reassignment of one partition."""
    target = transitions.target_of(state)
    return {
        "topic": topic,
        "partition": index,
        "from": [broker_id for broker_id in state.replicas if broker_id not in state.adding],
        "to": target,
        "waitingFor": [broker_id for broker_id in target if broker_id not in state.isr_ids],
        "begun": transitions.is_moving(state),
    }


def _address(endpoint: Endpoint) -> str:
    host, port = endpoint
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _offsets(rows: Iterable[Mapping[str, Any]]) -> dict[int, dict[str, int]]:
    """Select the offsets and sizes from the leaders' rows of `/v1/partitions`, by partition."""
    offsets: dict[int, dict[str, int]] = {}
    for row in rows:
        if row["role"] != "leader":
            continue
        fields = {**row, **row.get("tier", {})}
        offsets[fields["partition"]] = {
            name: int(fields[source]) for name, source in _OFFSET_FIELDS.items() if source in fields
        }
    return offsets


def _parse_deliveries(body: bytearray) -> list[dict[str, Any]]:
    """Parse another broker's `/v1/deliveries`. Raises ValueError."""
    try:
        return [
            {name: row[name] for name in ("partition", "inFlight", "dropped")}
            for row in orjson.loads(body)["partitions"]
        ]
    except (KeyError, TypeError) as error:
        raise ValueError(f"not a broker's deliveries: {error!r}") from error


def _parse_offsets(body: bytearray) -> dict[int, dict[str, int]]:
    try:
        return _offsets(orjson.loads(body)["partitions"])
    except (TypeError, KeyError, AttributeError) as error:
        raise ValueError(f"not a partition report: {error!r}") from error


def _active_rebalances(objects: Iterable[Object]) -> Iterator[Rebalance]:
    """Yield the Rebalances that move partitions, or are about to, the newest first."""
    for obj in sorted(objects, key=lambda obj: str(obj["metadata"].get("creationTimestamp")), reverse=True):
        try:
            rebalance = Rebalance.from_object(obj)
        except MALFORMED as error:
            logger.debug("Rebalance %s cannot be read: %r", obj["metadata"]["name"], error)
            continue
        if rebalance.mode is RebalanceMode.DRY_RUN or rebalance.ended:
            continue
        if rebalance.plan != ():  # an empty plan moves nothing, and None is a plan that is still to come
            yield rebalance


def problems(name: str, status: Mapping[str, Any]) -> Iterator[dict[str, str]]:
    """Yield each distinct problem in an object's status, with advice."""
    entries = status.get("problems") or ()
    for entry in entries:
        yield {
            "object": name,
            "reason": entry["reason"],
            "message": entry["message"],
            "step": entry["nextStep"],
        }
    # Conditions repeat these entries.
    repeated = tuple(entry["message"] for entry in entries)
    conditions: list[Object] = [
        condition
        for condition in status.get("conditions") or ()
        if not condition.get("message", "").startswith(repeated)
    ]
    for condition in _failing_conditions(conditions):
        kind, reason = str(condition.get("type", "")), str(condition.get("reason", ""))
        yield {
            "object": name,
            "reason": reason if kind == "Ready" else kind,
            "message": str(condition.get("message", "")),
            "step": ADVICE.get(kind) or ADVICE.get(reason, ""),
        }


def _failing_conditions(conditions: list[Object]) -> list[Object]:
    """Return the Ready condition if it is false, and then the other conditions that report a further problem."""
    failing = [
        condition
        for condition in conditions
        if condition.get("type") == "Ready" and condition.get("status") == "False"
    ]
    not_ready_reasons = {condition.get("reason") for condition in failing}
    for condition in conditions:
        kind = condition.get("type")
        if kind in _SUMMARIES:
            continue
        failing_status = "False" if kind in POSITIVE else "True"
        if condition.get("status") == failing_status and condition.get("reason") not in not_ready_reasons:
            failing.append(condition)
    return failing


def topic_totals(
    name: str, leaders: Iterable[int], hosts: Iterable[int], shares: Mapping[int, Share]
) -> dict[str, float | None]:
    """Return a topic's sizes and rates. A total is None unless all brokers that contribute to it have reported."""
    topic_shares = [share.topics[name] for share in shares.values() if name in share.topics]
    unreported_leaders = set(leaders).difference(shares)
    # An offline partition has no traffic, so it leaves the rates complete. Its size in the bucket is unknown.
    has_rates = unreported_leaders <= {NO_LEADER}
    has_volumes = all(broker_id in shares for broker_id in hosts)
    has_bucket = not unreported_leaders and not any(name in share.not_loaded for share in shares.values())
    return {
        "volumeBytes": sum(entry.volume_bytes for entry in topic_shares) if has_volumes else None,
        "bucketBytes": sum(entry.bucket_bytes for entry in topic_shares) if has_bucket else None,
        "unprotectedBytes": sum(entry.unprotected_bytes for entry in topic_shares) if has_bucket else None,
        "received": sum(entry.received for entry in topic_shares) if has_rates else None,
        "sent": sum(entry.sent for entry in topic_shares) if has_rates else None,
    }


def _encode(overview: dict[str, Any], layout: _Layout, shares: Mapping[int, Share]) -> Encoded:
    """Add the topics with their totals to `overview`, and encode it. Runs in a thread."""
    overview["topics"] = [
        {**topic, **topic_totals(topic["name"], topic["leaders"], layout.hosts[topic["name"]], shares)}
        for topic in layout.topics
    ]
    body = orjson.dumps(overview)
    return Encoded(body, gzip.compress(body, compresslevel=1), f"{overview['broker']}-{overview['timeMs']}")
