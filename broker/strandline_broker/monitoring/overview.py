"""Builds the cluster overview that the status page displays.

The page sends its request to one broker, but no single broker has all the data. Every broker knows the leaders and
replicas of all partitions from its view. Other data is local: the sizes and byte rates of a broker's replicas, its disk
usage, and the lags of the groups that it coordinates. This local data is the broker's *share* of the overview. The term is
unrelated to Kafka's share groups, which appear here only in the fields `share_losses` and `share_failures` and in
`Overview.deliveries`.

    page ──/v1/overview──▶ broker ──/v1/share──▶ every other broker

`Overview.build` takes these steps:

1. It collects its own share, and fetches the shares of all other running brokers concurrently.
2. It lists the Topic and Rebalance objects, because brokers do not watch them. The result is reused for `CONDITIONS_S`,
   or for longer if listing is slow.
3. It walks through all partitions to collect the `_Layout`, unless the view is unchanged since the last build.
4. It adds up the shares for each topic, and encodes the result in a thread.

A broker that does not respond in time is flagged in the overview. The totals that depend on that broker are null,
because a partial sum would look like a correct, smaller value.

`monitoring.http` calls this module on demand and caches the overview for at least a second, however many pages are open.
It also serves two detail views from here, both of which query the partitions' leaders: `Overview.topic` and
`Overview.deliveries`.
"""

import asyncio
import gzip
import logging
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import quote, urlencode

import aiohttp
import orjson

from strandline_broker.monitoring.computing import compute
from strandline_broker.monitoring.group_lag import GroupLag, Lags, UnknownLag, largest
from strandline_broker.monitoring.group_losses import ShareFailure, failed_in_share_groups
from strandline_broker.seams.waiting import Pacer
from strandline_cluster.model import (
    MALFORMED,
    NO_LEADER,
    REBALANCE,
    TOPIC,
    BrokerLease,
    Endpoint,
    Object,
    PartitionState,
    Rebalance,
    RebalanceMode,
    http_endpoint,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.default_replicas import expected_factor, full_isr_size
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.reports.headroom import UNKNOWN_HEADROOM, Headroom
from strandline_cluster.reports.reasons import ADVICE, POSITIVE
from strandline_cluster.stores.store import StoreError
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping

    from strandline_broker.monitoring.reports import RateSampler
    from strandline_broker.replica.partition import Partition
    from strandline_broker.server.broker import Broker

logger = logging.getLogger(__name__)


CONDITIONS_S: Final = 5.0
"""The shortest interval between two listings of the Topics (for their conditions) and the Rebalances."""
_INTERVAL_PER_LIST_TIME: Final = 100
"""A slow listing lengthens that interval by this factor. After a listing of 0.2 s, the next one is due in 20 s."""
REQUEST_TIMEOUT_S: Final = 2.0
"""Timeout for fetching another broker's share."""
UNRESPONSIVE_TIMEOUT_S: Final = 0.5
"""Shorter timeout for a broker that failed to respond last time, so that it cannot stall the page during a failover."""
TTL_PER_BUILD_TIME: Final = 10
"""An overview is cached for this multiple of its build time, so a broker spends at most about a tenth of its time on
it."""
MAX_SHARE_BYTES: Final = 16 << 20
"""The largest response that is accepted from another broker. A larger one is treated like no response."""
MAX_LAGS: Final = 500
"""Maximum number of (group, topic) pairs per share and on the page. The largest lags are kept."""
MAX_MOVES: Final = 100
"""Maximum number of partition reassignments on the page. Further ones are only counted."""
MAX_CONDITIONS: Final = 100
"""Maximum number of problems of the Cluster and its Topics on the page. Further ones are only counted."""
MAX_REBALANCES: Final = 10
"""Maximum number of Rebalances on the page, newest first."""
MAX_PARTITIONS: Final = 1_000
"""Maximum number of partitions in a topic's details."""
_PARTITIONS_PER_STEP = 100
"""How many partitions are read from the view before other tasks may run. Reading a state may involve parsing it."""
_PIECE_BYTES = 1 << 16
"""Another broker's response is read in pieces of this size, so that `MAX_SHARE_BYTES` is checked as it arrives."""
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
    """A finished overview, ready to be sent to any number of pages."""

    plain: bytes
    """The JSON body."""
    compressed: bytes
    """The same body, compressed with gzip."""
    tag: str
    """The ETag, which consists of the id of the broker that built the overview and the time of the build."""


class TopicShare(NamedTuple):
    """One broker's sizes and byte rates for a topic. The bucket sizes cover only the partitions that it leads."""

    volume_bytes: float = 0
    bucket_bytes: float = 0
    unprotected_bytes: float = 0
    """The size of the records that have not been uploaded to the bucket yet."""
    received: float = 0
    """Bytes per second from producers."""
    sent: float = 0
    """Bytes per second to consumers."""


@dataclass(slots=True)
class Share:
    """The data that one broker contributes to the overview."""

    disk: tuple[int, int] = (-1, -1)
    """Size and free bytes of its volume, -1 for unknown."""
    topics: dict[str, TopicShare] = field(default_factory=dict)
    lags: list[GroupLag] = field(default_factory=list)
    """The largest lags of the groups that the broker coordinates."""
    lags_left_out: int = 0
    """The number of pairs of group and topic that `lags` omits."""
    not_loaded: frozenset[str] = frozenset()
    """The topics whose bucket sizes are incomplete. The broker leads a partition of such a topic, but has not yet loaded
    the partition's manifest, which lists its objects in the bucket."""
    share_losses: list[tuple[str, str, int]] = field(default_factory=list)
    """Rows of (share group, topic, number of records that were deleted before the group received them)."""
    share_failures: list[ShareFailure] = field(default_factory=list)
    """The records that share groups have dropped or sent to a dead-letter topic, in this broker's partitions."""
    headroom: Headroom = UNKNOWN_HEADROOM
    unknown_lags: list[UnknownLag] = field(default_factory=list)
    has_groups: bool = True
    """False while the broker has no recent lags, so that the groups that it coordinates are missing."""

    def to_json(self) -> bytes:
        """Return the body of `/v1/share`."""
        return orjson.dumps(
            {
                "disk": self.disk,
                "headroom": self.headroom.to_json(),
                "topics": self.topics,
                "lags": self.lags,
                "lagsLeftOut": self.lags_left_out,
                "notLoaded": sorted(self.not_loaded),
                "shareLosses": self.share_losses,
                "shareFailures": self.share_failures,
                "unknownLags": self.unknown_lags,
                "hasGroups": self.has_groups,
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
                headroom=Headroom.from_json(fields["headroom"]),
                topics={name: _parse_topic_share(row) for name, row in fields["topics"].items()},
                lags=[_parse_lag(*row) for row in fields["lags"][:MAX_LAGS]],
                lags_left_out=int(fields["lagsLeftOut"]),
                not_loaded=frozenset(map(str, fields["notLoaded"])),
                share_losses=[_parse_share_loss(row) for row in fields["shareLosses"][:MAX_LAGS]],
                share_failures=[_parse_share_failure(row) for row in fields["shareFailures"][:MAX_LAGS]],
                unknown_lags=[UnknownLag(*map(str, row[:3])) for row in fields["unknownLags"][:MAX_LAGS]],
                has_groups=bool(fields["hasGroups"]),
            )
        except (TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"not a broker's share: {error!r}") from error


@dataclass(slots=True)
class _Layout:
    """Where the partitions are, and which of them are being reassigned.

    Collecting this means visiting every partition of the cluster, so the result is reused until the view changes.
    """

    version: int = -1
    """The version of the view at which the collection began, or -1 before the first collection."""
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
    group, topic, dropped, dead_letters, rejected, *_newer = row
    return ShareFailure(str(group), str(topic), int(dropped), int(dead_letters), int(rejected))


def _parse_lag(
    group: Any, topic: Any, lag: Any, group_type: Any, lost: Any, skipped: Any, *_newer: Any
) -> GroupLag:
    """Parse one row of the lags in a share, whose columns are passed as arguments.

    During an upgrade, the row may come from a later version, and `_newer` takes the columns that it adds.
    """
    lost = None if lost is None else int(lost)
    skipped = None if skipped is None else int(skipped)
    return GroupLag(str(group), str(topic), int(lag), str(group_type), lost, skipped)


def _group_rows(lags: Iterable[GroupLag], shares: Collection[Share]) -> list[dict[str, Any]]:
    """Return the overview's `groups`, with one row per group and topic.

    The lag comes from the group's coordinator, but the failed records of a share group are counted by the leader of each
    partition. Those counts are therefore added up over the shares of all brokers.
    """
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
    unknown_lags = (lag for share in shares for lag in share.unknown_lags)
    for group, topic, group_type in unknown_lags:
        unknown_counts = dict.fromkeys(("lag", "lost", "skipped"))
        rows.setdefault(
            (group, topic), {"group": group, "type": group_type, "topic": topic, **unknown_counts}
        )
    for share in shares:
        for failure in share.share_failures:
            row = rows.get((failure.group, failure.topic))
            if row is not None and row["type"] == "share":
                row["dropped"] = row.get("dropped", 0) + failure.dropped
                row["deadLetters"] = row.get("deadLetters", 0) + failure.dead_letters
                row["rejected"] = row.get("rejected", 0) + failure.rejected
    return list(rows.values())


class Overview:
    """Builds a broker's share and the cluster overview. Call `close` when done."""

    def __init__(
        self,
        broker: Broker,
        sampler: RateSampler,
        lags: Callable[[], Awaitable[Lags | None]],
        in_groups: Callable[[Iterable[Partition]], Any],
        report: Callable[[str], Awaitable[list[dict[str, Any]]]],
    ) -> None:
        """Take the data sources that the HTTP server also uses for its other endpoints.

        - `sampler` provides the byte rates of the local replicas.
        - `lags` returns the lags of the groups that this broker coordinates, or None while they are unknown.
        - `in_groups` is an asynchronous generator that yields partitions a few at a time, and lets other tasks run in
          between.
        - `report` takes a topic name and returns this broker's rows of `/v1/partitions` for that topic.
        """
        self._broker = broker
        self._report = report
        self._sampler = sampler
        self._lags = lags
        self._in_groups = in_groups
        self._session: aiohttp.ClientSession | None = None
        # The brokers whose last request failed. Requests to them use `UNRESPONSIVE_TIMEOUT_S`.
        self._unresponsive: set[int] = set()
        self.min_ttl_s = 0.0
        """How long to cache the last overview, based on its build time without the wait for other brokers."""
        self._layout = _Layout()
        # The results of the last successful listings, and the monotonic time at which the next listing is due.
        self._conditions: list[dict[str, str]] = []
        self._rebalances: list[Rebalance] = []
        self._next_list_at = float("-inf")

    async def close(self) -> None:
        """Close the connections to other brokers."""
        if self._session is not None:
            await self._session.close()

    async def share(self) -> Share:
        """Return this broker's share, for its own overview or for another broker that requests `/v1/share`."""
        broker = self._broker
        recent_lags = await self._lags()
        lags = Lags([], 0) if recent_lags is None else recent_lags
        sums: dict[str, _TopicSums] = defaultdict(_TopicSums)
        not_loaded = set()
        async for partitions in self._in_groups(broker.replicas):
            now = broker.clock.monotonic()
            for partition in partitions:
                topic_sums = sums[partition.topic]
                rates = self._sampler.rates(partition, now)
                topic_sums.volume_bytes += partition.log.size_bytes
                topic_sums.received += rates.bytes_in
                topic_sums.sent += rates.bytes_out
                stats = broker.tiering.stats(partition) if broker.tiering is not None else None
                if stats is None:
                    continue  # only the leader of a tiered partition has sizes in the bucket
                is_manifest_loaded = stats.remote_end >= 0
                if is_manifest_loaded:
                    topic_sums.bucket_bytes += stats.remote_bytes
                    topic_sums.unprotected_bytes += stats.unprotected_bytes
                else:
                    not_loaded.add(partition.topic)
        pressure = broker.disk_watch.pressure
        return Share(
            disk=(pressure.total_bytes, pressure.free_bytes),
            headroom=broker.headroom(),
            topics={topic: totals.rounded() for topic, totals in sums.items()},
            lags=largest(lags.shown, MAX_LAGS),
            lags_left_out=lags.left_out + len(lags.shown[MAX_LAGS:]) + len(lags.unknown[MAX_LAGS:]),
            unknown_lags=list(lags.unknown[:MAX_LAGS]),
            has_groups=recent_lags is not None,
            not_loaded=frozenset(not_loaded),
            share_losses=list(lags.share_losses[:MAX_LAGS]),
            share_failures=failed_in_share_groups(broker)[:MAX_LAGS],
        )

    async def build(self) -> Encoded:
        """Return a new overview, and set `min_ttl_s` to the time for which the caller should cache it."""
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
        await self._refresh_conditions_and_rebalances()
        if self._layout.version != broker.view.version:
            self._layout = await self._collect_layout()
        # Use a thread, because encoding thousands of topics would block the event loop.
        encoded = await compute(_encode, self._body(shares), self._layout, shares)
        # Count the time before and after the wait for other brokers. The wait itself costs this broker no CPU time.
        build_s = broker.clock.monotonic() - received_at + sent_at - began
        self.min_ttl_s = TTL_PER_BUILD_TIME * build_s
        return encoded

    async def _fetch_share(self, lease: BrokerLease) -> Share | None:
        return await self._fetch(lease, "/v1/share", Share.from_json)

    async def _fetch[T](self, lease: BrokerLease, path: str, parse: Callable[[bytearray], T]) -> T | None:
        """Request `path` from the broker that holds `lease`, and return the parsed response, or None on any failure.

        The outcome also updates `_unresponsive`, which selects the timeout of the next request to that broker. `parse`
        runs in a thread and raises ValueError for an invalid body. The address comes from the Lease, which brokers
        already trust for replication.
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
            parsed = await compute(parse, body)
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            logger.debug("broker %d did not return %s: %r", lease.broker_id, path, error)
            self._unresponsive.add(lease.broker_id)
            return None
        self._unresponsive.discard(lease.broker_id)
        return parsed

    def _internal_listener(self) -> str:
        """Return the name of the inter-broker listener, or an empty string if there is none."""
        for listener in self._broker.config.resolve_listeners():
            if listener.internal:
                return listener.name
        return ""

    async def topic(self, name: str) -> bytes | None:
        """Return the body of `/v1/topics/NAME`, or None if the topic does not exist.

        Replicas and leaders come from the view, and offsets and sizes from each partition's leader. If a leader does not
        respond, its partitions are listed without those fields.
        """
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
            return _offsets_of_led_partitions(await self._report(topic))
        lease = self._broker.view.leases.get(broker_id)
        if lease is None:
            return {}
        offsets = await self._fetch(lease, f"/v1/partitions?topic={quote(topic)}", _parse_offsets)
        return offsets if offsets is not None else {}

    async def deliveries(self, group: str, topic: str, *, local: bool) -> bytes:
        """Return the body of `/v1/deliveries`: a share group's records in flight and dropped records in a topic.

        Only a partition's leader knows these records, so this broker forwards the request to the other leaders and
        combines their rows with its own. A forwarded request has `local` set, which stops the receiver from forwarding
        it again.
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
        async for partitions in self._in_groups(replicas):
            for partition in partitions:
                if partition.leadership is not None and broker.share_delivery is not None:
                    name = partition.topic_id, partition.index
                    in_flight, dropped = broker.share_delivery.partitions.deliveries(group, name)
                    rows.append({"partition": partition.index, "inFlight": in_flight, "dropped": dropped})
        return rows

    async def _refresh_conditions_and_rebalances(self) -> None:
        """List the Topics and the Rebalances if that is due. If a listing fails, its previous result stays in use."""
        clock = self._broker.clock
        began = clock.monotonic()
        if began < self._next_list_at:
            return
        self._next_list_at = began + CONDITIONS_S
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
        self._next_list_at = ended + max(CONDITIONS_S, _INTERVAL_PER_LIST_TIME * (ended - began))

    async def _list(self, kind: str) -> list[Object] | None:
        """List this cluster's objects of a kind, or return None if the store is unavailable."""
        try:
            objects, _ = await self._broker.store.list(kind)
        except StoreError as error:
            logger.debug("objects of kind %s cannot be listed: %s", kind, error)
            return None
        cluster = self._broker.config.cluster_name
        return [obj for obj in objects if _cluster_name_of(obj) == cluster]

    async def _collect_layout(self) -> _Layout:
        """Visit every partition in the view and return the layout. Other tasks run in between, as there may be many."""
        view = self._broker.view
        layout = _Layout(view.version)
        pacer = Pacer(_PARTITIONS_PER_STEP)
        for name, topic in sorted(view.topics.items()):
            leaders, under_replicated = [], []
            hosts = layout.hosts[name] = set()
            expected = expected_factor(view.cluster, name, topic.slices[0].default_factor)
            for index, state in topic.partitions():
                leaders.append(state.leader)
                layout.leads[state.leader] += 1
                layout.replicas.update(state.replicas)
                hosts.update(state.replicas)
                # An offline partition keeps its last ISR, but the controller counts only running brokers as in sync.
                if state.leader == NO_LEADER or len(state.isr) < full_isr_size(state, expected):
                    under_replicated.append(index)
                if transitions.is_reassigning(state):
                    layout.moving += 1
                    if len(layout.moves) < MAX_MOVES:
                        layout.moves.append(_move_row(name, index, state))
                await pacer.advance()
            layout.topics.append({"name": name, "leaders": leaders, "short": under_replicated})
        return layout

    def _body(self, shares: Mapping[int, Share]) -> dict[str, Any]:
        """Return all fields of the overview except `topics`, which `_encode` adds in a thread.

        `shares` has an entry for each broker that has responded, by broker id.
        """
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
        # These fields are copied from the Rebalance's status, if it has them.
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
        """Merge the lags of all shares into one entry per group and topic.

        For a few seconds after a failover, both the former and the new coordinator report a group. The report of the
        broker that the view names as the coordinator then wins.
        """
        lags: dict[tuple[str, str], GroupLag] = {}
        for broker_id, share in shares.items():
            for row in share.lags:
                if (row.group, row.topic) not in lags or self._coordinates(broker_id, row.group):
                    lags[row.group, row.topic] = row
        # A share group's lost records are counted partly by its coordinator and partly by the leaders of its
        # partitions, so add the leaders' counts to the coordinator's.
        for share in shares.values():
            for group, topic, count in share.share_losses:
                lag = lags.get((group, topic))
                if lag is not None and lag.group_type == "share":
                    lags[group, topic] = lag._replace(lost=(lag.lost or 0) + count)
        return list(lags.values())

    def _coordinates(self, broker_id: int, group: str) -> bool:
        """Return whether a broker is the group's coordinator, which is the leader of the group's offsets partition."""
        try:
            index = self._broker.groups.partition_of(group)
        except KafkaError:
            return False
        state = self._broker.view.partition(CONSUMER_OFFSETS, index)
        return state is not None and state.leader == broker_id

    def _broker_row(self, lease: BrokerLease, share: Share | None) -> dict[str, Any]:
        """Return a broker's entry in the overview. `share` is None if the broker is stopped or did not respond."""
        state = lease.state.value if lease.held else "stopped"
        # The address of the inter-broker listener is omitted, unless it is the broker's only one.
        internal = self._internal_listener() if len(lease.listeners) > 1 else ""
        size, free = share.disk if share is not None else (-1, -1)
        headroom = share.headroom if share is not None else UNKNOWN_HEADROOM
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
            "hasGroups": share is not None and share.has_groups,
            "diskBytes": size,
            "freeBytes": free,
            **headroom.to_json(),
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


def _offsets_of_led_partitions(rows: Iterable[Mapping[str, Any]]) -> dict[int, dict[str, int]]:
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
        return _offsets_of_led_partitions(orjson.loads(body)["partitions"])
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
    """Yield the page's rows for the problems in the status of a Cluster or Topic. `name` labels the object.

    A status reports problems in two places: in its `problems` list, where each entry has its own advice, and in its
    Kubernetes conditions. The entries come first, followed by the failing conditions that add something new.
    """
    entries = status.get("problems") or ()
    for entry in entries:
        yield {
            "object": name,
            "reason": entry["reason"],
            "message": entry["message"],
            "step": entry["nextStep"],
        }
    # A condition whose message starts with the message of an entry reports the same problem again.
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
        # A condition in `POSITIVE` names a healthy state, so it fails when it is false. Any other one names a problem.
        failing_status = "False" if kind in POSITIVE else "True"
        if condition.get("status") == failing_status and condition.get("reason") not in not_ready_reasons:
            failing.append(condition)
    return failing


def topic_totals(
    name: str, leaders: Iterable[int], hosts: Iterable[int], shares: Mapping[int, Share]
) -> dict[str, float | None]:
    """Return a topic's sizes and rates. A total is None unless all brokers that contribute to it have reported.

    `leaders` has the leader of each partition, and `hosts` the brokers that have any replica. Every replica uses space
    on a volume, so that total needs all hosts. The other totals need the leaders.
    """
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
