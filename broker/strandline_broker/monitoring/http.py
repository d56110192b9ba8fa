"""The HTTP port: `/healthz`, `/readyz`, `/metrics` and the JSON reports below `/v1`.

`/` serves the web front end (`monitoring.assets`), which displays `/v1/overview` and `/v1/topics/NAME` (see
`monitoring.overview`). No route returns records or ACLs.

The server starts after the Kafka listeners, so that importing aiohttp does not delay them. It is read-only but
unauthenticated, so bind it to an address that only the cluster's own tools can reach.

The server shares its event loop with the Kafka clients, so it limits what its own clients can cost:

- Responses are cached for a second (`_Cached`), so frequent polling causes no extra work.
- A response about many partitions is built a few partitions at a time, and other tasks run in between.
- At the connection limit, the oldest connection is closed instead of rejecting the new one. Otherwise a client with idle
  connections could lock out the liveness and readiness probes of Kubernetes.
"""

import asyncio
import functools
import logging
from typing import TYPE_CHECKING, Any, Final

import orjson
from aiohttp import web

from strandline_broker.monitoring import assets, group_lag
from strandline_broker.monitoring.computing import compute
from strandline_broker.monitoring.load_report import LoadReporter
from strandline_broker.monitoring.metrics import (
    MetricsRegistry,
    begin_snapshot,
    count_partitions,
    count_tiers,
)
from strandline_broker.monitoring.overview import Overview
from strandline_broker.monitoring.problem_report import move_report, problem_report, verification_report
from strandline_broker.monitoring.recent_lags import RecentLags
from strandline_broker.monitoring.reports import RateSampler, TierReport, report, storage_report
from strandline_broker.seams.waiting import Pacer
from strandline_broker.tasks import in_groups

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from strandline_broker.server.broker import Broker

    _Handle = Callable[[web.Request], Awaitable[web.StreamResponse]]

logger = logging.getLogger(__name__)


MAX_HTTP_CONNECTIONS: Final = 64
HTTP_IDLE_S: Final = 60.0
"""Idle timeout of a connection, both before its first request and between requests."""
CACHE_TTL_S: Final = 1.0
"""How long a response is cached."""
_SCRAPE_LAG_WAIT_S: Final = 5.0
"""How long a scrape waits for new lags. It is half of Prometheus' default timeout."""
_OVERVIEW_LAG_WAIT_S: Final = 0.25
"""The same for the overview, whose caller may wait only for `overview.UNRESPONSIVE_TIMEOUT_S`."""
_SAMPLE_INTERVAL_S = 5.0
"""How often the partitions' rates are sampled and unused connections are closed."""
# Partitions processed before yielding to the event loop. A step takes less than a millisecond.
_ITEMS_PER_STEP = 100
_SHUTDOWN_S = 1.0
"""How long `HttpServer.stop` lets requests in flight finish."""
# Most reasons that `/readyz` lists.
_MAX_REASONS = 20
# Most cached responses of each route that takes a topic.
_MAX_READERS: Final = 100
_CACHED_TOPICS = 16
_RESPONSE_HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
_PROMETHEUS_TEXT = "text/plain; version=0.0.4; charset=utf-8"


class _Cached[T]:
    """Caches one response. Concurrent callers share a single computation."""

    def __init__(
        self,
        compute: Callable[[], Awaitable[T]],
        now: Callable[[], float],
        ttl_s: float,
        min_ttl_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Cache the response for `ttl_s` seconds, or for `min_ttl_s()` seconds if that is longer."""
        self._compute = compute
        self._now = now
        self._ttl_s = ttl_s
        self._min_ttl_s = min_ttl_s
        self._until = float("-inf")
        self._value: T | None = None
        self._lock = asyncio.Lock()

    async def get(self) -> T:
        """Return the cached response, and recompute it if it has expired."""
        async with self._lock:
            if self._value is None or self._now() >= self._until:
                self._value = await self._compute()
                self._until = self._now() + max(self._ttl_s, self._min_ttl_s())
            return self._value


class HttpServer:
    """The HTTP server of one broker. Call `start` to listen and `stop` at shutdown.

    `ttl_s` is how long responses are cached. Consumer lag is expensive and has its own, longer lifetime, unless `ttl_s`
    is 0.
    """

    def __init__(self, broker: Broker, *, ttl_s: float = CACHE_TTL_S) -> None:
        self._broker = broker
        self._metrics = MetricsRegistry()
        self._sampler = RateSampler()
        self._load = LoadReporter()
        self._runner: web.AppRunner | None = None
        self._listening: asyncio.Server | None = None
        self._sampling: asyncio.Task[None] | None = None
        # Connections that have not sent a request yet, with the time at which they were opened.
        self._awaiting_request: dict[web.RequestHandler, float] = {}
        now = broker.clock.monotonic
        self._reasons = _Cached(self._find_reasons, now, ttl_s)
        self._lags = RecentLags(
            group_lag.GroupLags(broker).compute, now, group_lag.CACHE_TTL_S if ttl_s else 0.0
        )
        self._overview_lag_wait_s = _OVERVIEW_LAG_WAIT_S if ttl_s else None
        self._metrics_body = _Cached(self._render, now, ttl_s)
        self._rows = _Cached(self._report, now, ttl_s)
        self._overview = Overview(broker, self._sampler, self._overview_lags, in_groups, self._report)
        self._shares = _Cached(self._overview.share, now, ttl_s)
        self._overviews = _Cached(self._overview.build, now, ttl_s, lambda: self._overview.min_ttl_s)
        self._problems = _Cached(self._report_problems, now, ttl_s)
        self._verifications = _Cached(self._report_verifications, now, ttl_s)
        self._tiers_body = _Cached(self._report_tiers, now, ttl_s)
        # Some routes take arguments, such as a topic name, and need one `_Cached` for each value. Each of the
        # functions below returns the `_Cached` for its arguments. The LRU cache keeps clients from creating any number of
        # them.
        per_topic = functools.lru_cache(_CACHED_TOPICS)
        self._topic_details = per_topic(lambda name: _Cached(lambda: self._overview.topic(name), now, ttl_s))
        self._topic_rows = per_topic(lambda name: _Cached(lambda: self._report(name), now, ttl_s))
        self._readers = per_topic(lambda name: _Cached(lambda: self._report_readers(name), now, ttl_s))
        self._deliveries = per_topic(
            lambda group, topic, local: _Cached(
                lambda: self._overview.deliveries(group, topic, local=local), now, ttl_s
            )
        )

    async def start(self, host: str, port: int) -> tuple[str, int]:
        """Listen (port 0: any free one) and return the address. Raises OSError."""
        app = web.Application(client_max_size=64 * 1024, middlewares=[self._mark_active])
        assets.add_routes(app)
        app.router.add_get("/v1/session", self._show_session)
        app.router.add_get("/v1/overview", self._show_overview)
        app.router.add_get("/v1/topics/{name}", self._show_topic)
        app.router.add_get("/v1/share", self._show_share)
        app.router.add_get("/healthz", self._healthz)
        app.router.add_get("/readyz", self._readyz)
        app.router.add_get("/metrics", self._show_metrics)
        app.router.add_get("/v1/partitions", self._show_partitions)
        app.router.add_get("/v1/deliveries", self._show_deliveries)
        app.router.add_get("/v1/readers", self._show_readers)
        app.router.add_get("/v1/headroom", self._show_headroom)
        app.router.add_get("/v1/identity", self._show_identity)
        app.router.add_get("/v1/problems", self._show_problems)
        app.router.add_get("/v1/storage", self._show_storage)
        app.router.add_get("/v1/tiers", self._show_tiers)
        runner = web.AppRunner(
            app,
            access_log=None,
            handle_signals=False,
            shutdown_timeout=_SHUTDOWN_S,
            keepalive_timeout=HTTP_IDLE_S,
        )
        await runner.setup()
        loop = asyncio.get_running_loop()
        try:
            self._listening = await loop.create_server(
                lambda: self._connected(runner), host, port, backlog=16
            )
        except OSError:
            await runner.cleanup()
            raise
        self._runner = runner
        self._sampling = loop.create_task(self._sample())
        address = self._listening.sockets[0].getsockname()
        return str(address[0]), int(address[1])

    def _connected(self, runner: web.AppRunner) -> asyncio.BaseProtocol:
        """Return the handler for a new connection, and close the oldest connections if the limit is reached."""
        server = runner.server
        assert server is not None, "the runner is set up"
        connections = server.connections
        excess = len(connections) + 1 - MAX_HTTP_CONNECTIONS  # including the new connection
        for oldest in connections[: max(0, excess)]:
            oldest.force_close()
        handler = server()
        self._awaiting_request[handler] = asyncio.get_running_loop().time()
        return handler

    @web.middleware
    async def _mark_active(self, request: web.Request, handler: _Handle) -> web.StreamResponse:
        """Note that a connection has sent a request, so that `_close_unused` leaves it to aiohttp's keep-alive timeout."""
        self._awaiting_request.pop(request.protocol, None)
        return await handler(request)

    async def stop(self) -> None:
        """Stop listening, and give requests in flight a moment to finish."""
        if self._sampling is not None:
            self._sampling.cancel()
            await asyncio.gather(self._sampling, return_exceptions=True)
        if self._listening is not None:
            self._listening.close()
        if self._runner is not None:
            await self._runner.cleanup()
        await self._overview.close()
        await self._lags.close()

    async def _sample(self) -> None:
        """Periodically sample the rates of partitions, and close unused connections."""
        while True:
            try:
                self._sampler.sample(self._broker.replicas, self._broker.clock.monotonic())
            except Exception:
                # Rates are only informational, so continue with the next sample.
                logger.exception("rates of partitions could not be sampled")
            self._close_unused()
            await asyncio.sleep(_SAMPLE_INTERVAL_S)

    def _close_unused(self) -> None:
        """Close connections that sent no first request in time, and stop tracking closed ones."""
        server = self._runner.server if self._runner is not None else None
        open_now = frozenset(server.connections) if server is not None else frozenset()
        idle_before = asyncio.get_running_loop().time() - HTTP_IDLE_S
        for handler, opened_at in tuple(self._awaiting_request.items()):
            if handler not in open_now:
                del self._awaiting_request[handler]
            elif opened_at < idle_before:
                handler.force_close()
                del self._awaiting_request[handler]

    async def _show_session(self, _: web.Request) -> web.Response:
        """Tell the web front end that it is talking to a broker, and not to `strandline console`."""
        return web.json_response({"server": "broker", "views": []}, headers=_RESPONSE_HEADERS)

    async def _show_overview(self, request: web.Request) -> web.Response:
        """Respond with the overview, compressed if the client accepts that, or with 304 if the client has it already."""
        overview = await self._overviews.get()
        headers = {**_RESPONSE_HEADERS, "Vary": "Accept-Encoding", "ETag": f'"{overview.tag}"'}
        if any(etag.value == overview.tag for etag in request.if_none_match or ()):
            return web.Response(status=304, headers=headers)
        if "gzip" not in request.headers.get("Accept-Encoding", ""):
            return web.Response(body=overview.plain, content_type="application/json", headers=headers)
        headers["Content-Encoding"] = "gzip"
        return web.Response(body=overview.compressed, content_type="application/json", headers=headers)

    async def _overview_lags(self) -> group_lag.Lags | None:
        """Return recent lags, or None. A longer wait, as for a frozen leader, would make this broker seem unresponsive."""
        return await self._lags.get(self._overview_lag_wait_s)

    async def _show_topic(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        body = await self._topic_details(name).get()
        if body is None:
            return web.Response(status=404, text="no such topic\n", headers=_RESPONSE_HEADERS)
        return web.Response(body=body, content_type="application/json", headers=_RESPONSE_HEADERS)

    async def _show_share(self, _: web.Request) -> web.Response:
        share = await self._shares.get()
        return web.Response(body=await compute(share.to_json), content_type="application/json")

    async def _show_deliveries(self, request: web.Request) -> web.Response:
        query = request.query
        if "group" not in query or "topic" not in query:
            return web.Response(status=400, text="add ?group=NAME&topic=NAME\n", headers=_RESPONSE_HEADERS)
        body = await self._deliveries(query["group"], query["topic"], "local" in query).get()
        return web.Response(body=body, content_type="application/json", headers=_RESPONSE_HEADERS)

    async def _show_readers(self, request: web.Request) -> web.Response:
        if "topic" not in request.query:
            return web.Response(status=400, text="add ?topic=NAME\n", headers=_RESPONSE_HEADERS)
        return web.json_response(await self._readers(request.query["topic"]).get(), headers=_RESPONSE_HEADERS)

    async def _report_readers(self, topic: str) -> dict[str, Any]:
        """Return some groups whose members read a topic, and the partitions of `__consumer_offsets` that were searched."""
        groups: list[str] = []
        searched = []
        for slot in self._broker.groups.active_slots():
            if slot in self._broker.groups.active_slots():  # a shard that was unloaded meanwhile is empty
                groups += slot.machine.groups_reading(topic)
                searched.append(slot.partition.index)
            await asyncio.sleep(0)
        return {"groups": sorted(groups)[:_MAX_READERS], "offsetsPartitions": searched}

    async def _healthz(self, _: web.Request) -> web.Response:
        """Respond unconditionally. Any response proves that the process and its event loop are alive."""
        return web.Response(text="ok\n")

    async def _show_headroom(self, _: web.Request) -> web.Response:
        return web.json_response(self._broker.headroom().to_json(), headers=_RESPONSE_HEADERS)

    async def _show_identity(self, _: web.Request) -> web.Response:
        """Name this process, so that the operator can tell that the holder of an overdue Lease is still running."""
        identity = {"broker": self._broker.config.broker_id, "incarnation": self._broker.incarnation}
        return web.json_response(identity, headers=_RESPONSE_HEADERS)

    async def _readyz(self, _: web.Request) -> web.Response:
        reasons = await self._reasons.get()
        if reasons:
            return web.Response(status=503, text="\n".join(reasons) + "\n")
        return web.Response(text="ready\n")

    async def _find_reasons(self) -> list[str]:
        """Return the first `_MAX_REASONS` reasons why the broker is not ready. An empty list means that it is ready."""
        reasons: list[str] = []
        async for reason in self._not_ready():
            if len(reasons) == _MAX_REASONS:
                reasons.append("...")
                break
            reasons.append(reason)
        return reasons

    async def _not_ready(self) -> AsyncIterator[str]:
        """Yield the reasons why this broker is not ready (docs/design/control-loop.md).

        A ready broker is serving, can write to its disk, has opened all logs and is in the ISR of each of its partitions.
        The last condition does not apply to a retired broker, or to a replica that a reassignment is adding or removing.
        """
        if not self._broker.ready:
            yield "starting or stopping"
            return
        if not self._broker.storage.health.writable:
            yield "its disk cannot be written to"
        for name, index, reason in self._broker.replicas.unopened():
            yield f"{name}-{index}: cannot open the log, retrying: {reason}"
        if self._broker.replica_manager.has_retired:
            return
        own_ref = self._broker.own_ref
        pacer = Pacer(_ITEMS_PER_STEP)
        for topic in tuple(self._broker.view.topics.values()):
            for index, state in topic.partitions_on(own_ref.broker_id):
                must_be_in_sync = own_ref.broker_id not in (*state.adding, *state.removing)
                # An ISR entry with an earlier log generation does not count.
                if must_be_in_sync and own_ref not in state.isr:
                    yield f"{topic.topic_name}-{index}: not in the in-sync replicas"
                await pacer.advance()

    async def _show_metrics(self, _: web.Request) -> web.Response:
        return web.Response(body=await self._metrics_body.get(), headers={"Content-Type": _PROMETHEUS_TEXT})

    async def _render(self) -> bytes:
        """Return the body of `/metrics`. The values are copied on the event loop, and a thread formats them."""
        lags = await self._lags.get(_SCRAPE_LAG_WAIT_S)
        snapshot = begin_snapshot(self._broker)
        async for some_partitions in in_groups(self._broker.replicas):
            count_partitions(snapshot, some_partitions)
        tiering = self._broker.tiering
        if tiering is not None:
            async for archivers in in_groups(tiering):
                count_tiers(snapshot, tiering, archivers)
            snapshot.add_cost(tiering)
        if lags is not None:
            snapshot.add_lags(lags)
        return await compute(self._metrics.render, snapshot)

    async def _show_partitions(self, request: web.Request) -> web.Response:
        topic = request.query.get("topic")
        cache = self._rows if topic is None else self._topic_rows(topic)
        rows = await cache.get()
        body = await compute(orjson.dumps, {"broker": self._broker.config.broker_id, "partitions": rows})
        return web.Response(body=body, content_type="application/json")

    async def _report(self, topic: str | None = None) -> list[dict[str, Any]]:
        """Return the rows of `/v1/partitions` for one topic, or for all topics."""
        rows: list[dict[str, Any]] = []
        broker = self._broker
        wanted = (partition for partition in broker.replicas if topic is None or partition.topic == topic)
        partitions = sorted(wanted, key=lambda partition: (partition.topic, partition.index))
        async for some_partitions in in_groups(partitions):
            now = broker.clock.monotonic()
            rows += report(some_partitions, self._sampler, now, broker.tiering, broker.replication.copying)
        return rows

    async def _show_problems(self, request: web.Request) -> web.Response:
        """Respond with the problems. `?verified` adds the times of the scrubs, which have a row for each topic."""
        body_fields = await self._problems.get()
        if "verified" in request.query:
            body_fields = {**body_fields, "verified": await self._verifications.get()}
        return web.Response(body=orjson.dumps(body_fields), content_type="application/json")

    async def _report_problems(self) -> dict[str, Any]:
        broker = self._broker
        report = problem_report(broker.config.broker_id, broker.problems, broker.view, broker.clock.now_ms())
        return report | {"moves": move_report(broker.replicas)}

    async def _report_verifications(self) -> list[dict[str, Any]]:
        return verification_report(self._broker.config.broker_id, self._broker.problems, self._broker.view)

    async def _show_storage(self, _: web.Request) -> web.Response:
        broker = self._broker
        body_fields = storage_report(broker.config.broker_id, broker.storage.health, broker.disk_watch)
        return web.Response(body=orjson.dumps(body_fields), content_type="application/json")

    async def _show_tiers(self, _: web.Request) -> web.Response:
        return web.Response(body=await self._tiers_body.get(), content_type="application/json")

    async def _report_tiers(self) -> bytes:
        """Return the body of `/v1/tiers`."""
        pressure = self._broker.disk_watch.pressure
        copy_room_bytes = None
        if pressure.room_bytes is not None:
            admission = self._broker.replication.admission
            copy_room_bytes = admission.room_for_copies(pressure.free_bytes, pressure.total_bytes)
        tier_report = TierReport(
            self._broker.config.broker_id,
            self._broker.tiering,
            pressure.room_bytes,
            self._broker.transaction_watch.hanging,
            copy_room_bytes,
        )
        async for some_partitions in in_groups(self._broker.replicas):
            tier_report.add(some_partitions)
            self._load.add(some_partitions)
        load = self._load.finish(self._broker.loop_time())
        body = tier_report.body()
        if load is not None:
            body["load"] = load
        return orjson.dumps(body)
