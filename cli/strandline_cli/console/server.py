"""The HTTP server of `strandline console`, which shows a cluster in the user's browser.

The server delivers the front end's files, and the JSON under `/v1/` that the front end requests. It reads the cluster
with the user's credentials, so it must keep out other users of the machine and the web sites that the browser has open.
`_check_access` applies three rules:

1. The Host header must be a loopback name. This defeats DNS rebinding, in which a site points its own name at 127.0.0.1
   so that the browser lets the site read the responses.
2. The Origin header, if there is one, must be the console's own.
3. Every request except those for the front end's files must have the *token* in its Authorization header. The token is
   a random secret in the URL that the console prints at its start.

The console sets no cookie, because browsers send cookies to every port of a host, including the ports of other users'
programs. There is no access log. `_apply_acls` then removes from each response what the user's ACLs deny.

Kafka's clients block, so their calls run on threads (`_Workers`). The browser polls, possibly from several tabs, so the
responses that describe the cluster are cached briefly (`_cached`). Records are never cached.
"""

import asyncio
import hmac
import logging
import re
import socket
import time
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click
import orjson
from aiohttp import web

from strandline_broker.monitoring import assets
from strandline_cli.client.reset_command import ClusterOptions
from strandline_cli.client.results import NoResponseError, UnknownTopicError, explain, read_headers
from strandline_cli.console import payloads, records, skipping
from strandline_cli.console.responses import (
    acls_json,
    counts_json,
    group_json,
    groups_json,
    overview_json,
    policies_json,
    topic_json,
)
from strandline_cli.console.visibility import AclFilter, WithheldError
from strandline_client.schemas.records import Part, json_line
from strandline_cluster.stores.store import StoreError

if TYPE_CHECKING:
    from strandline_cli.console.objects import StoreObjects
    from strandline_cli.console.queries import Queries
    from strandline_cli.console.status import BrokerStatus
    from strandline_client.schemas.codec import Codec

logger = logging.getLogger(__name__)

_Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

MAX_CONNECTIONS: Final = 64
"""The most open connections. A further connection closes the oldest one."""
MAX_SEARCHES: Final = 4
"""The number of threads for requests that read records."""
MAX_QUERIES: Final = 8
"""The number of threads for all other requests to the brokers."""
_MAX_BODY_BYTES: Final = 1 << 20
_MAX_CACHED_RESPONSES: Final = 64
_MIN_CACHE_S: Final = 1.0
_CACHE_FACTOR: Final = 3
"""A response is cached for this multiple of the time that it took to compute, between `_MIN_CACHE_S` and
`_MAX_CACHE_S`. An expensive query is thus repeated less often."""
_MAX_CACHE_S: Final = 10.0
_CLEANUP_INTERVAL_S: Final = 300.0
"""Well below the hour after which a stalled client can abort the process (see `group_descriptions`)."""
_LOOPBACK: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d{1,5})?", re.IGNORECASE)
_TOPIC_SEGMENT: Final = "{name:[A-Za-z0-9._-]{1,249}}"
"""The part of a route that matches a legal Kafka topic name, and stores it as `name`."""


class _BusyError(Exception):
    """All threads for this kind of request are in use, and their queue is full. The browser receives status 429."""


class _CachedResponse(NamedTuple):
    """The JSON of a response, and the monotonic time until which it may be reused."""

    body: bytes
    expires_at: float


def _is_reusable(task: asyncio.Task[_CachedResponse]) -> bool:
    """Return whether a task is still computing its response, or has one that has not expired."""
    if not task.done():
        return True
    if task.exception() is not None:
        return False
    return time.monotonic() <= task.result().expires_at


class _Workers:
    """Runs blocking calls on a fixed number of threads.

    As many calls may wait as there are threads. Further calls are rejected at once, so that requests cannot pile up
    while the brokers are slow.
    """

    def __init__(self, threads: int) -> None:
        self._executor = ThreadPoolExecutor(threads, thread_name_prefix="console")
        self._free_slots = 2 * threads
        """How many more calls may run or wait."""

    async def run[T](self, call: Callable[[], T]) -> T:
        """Return the result of `call`. Raises _BusyError."""
        if not self._free_slots:
            raise _BusyError
        self._free_slots -= 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, call)
        finally:
            self._free_slots += 1


class ConsoleServer:
    """Serves the front end and its data.

    `queries` reads through Kafka's protocol, and `status` adds details from a broker's HTTP port. `objects` is None
    without access to the cluster store, and the views of users, tenants and rebalances are then absent. `codec` decodes
    records that have a schema, if it is given. `cluster_options` are the connection options for the commands that the
    console suggests.
    """

    def __init__(
        self,
        token: str,
        queries: Queries,
        status: BrokerStatus,
        objects: StoreObjects | None,
        codec: Codec | None,
        cluster_options: ClusterOptions,
    ) -> None:
        self._codec = codec
        self._cluster_options = cluster_options
        self._authorization = f"Bearer {token}".encode()
        self._queries = queries
        self._status = status
        self._objects = objects
        # Separate pools, so that slow searches cannot block the other views.
        self._query_workers = _Workers(MAX_QUERIES)
        self._search_workers = _Workers(MAX_SEARCHES)
        self._acl_filter = AclFilter(
            self._check_permissions, lambda: self._query_workers.run(queries.topic_names)
        )
        self._cache: OrderedDict[str, asyncio.Task[_CachedResponse]] = OrderedDict()
        """The task that computes each URL's response, from the least to the most recently requested."""

    def application(self) -> web.Application:
        """Return the routes. Names of groups are query parameters, because a name such as `..` cannot be in a path."""
        middlewares = [self._check_access, _map_errors, self._apply_acls]
        app = web.Application(client_max_size=_MAX_BODY_BYTES, middlewares=middlewares)
        app.cleanup_ctx.append(self._cleaning_up)
        assets.add_routes(app)
        queries, run = self._queries, self._query_workers.run
        # For each path under /v1/ whose response is cached, the function that builds the response.
        cached: dict[str, Callable[[web.Request], Awaitable[Any]]] = {
            "session": self._session,
            "overview": self._overview,
            f"topics/{_TOPIC_SEGMENT}": self._topic,
            f"topics/{_TOPIC_SEGMENT}/clients": lambda request: run(
                lambda: queries.topic_clients(request.match_info["name"]).to_json()
            ),
            "counts": lambda request: run(
                lambda: counts_json(queries.record_counts(request.query.getall("topic", [])))
            ),
            "policies": lambda request: run(
                lambda: policies_json(queries.topic_policies(request.query.getall("topic", [])))
            ),
            "groups": lambda _: run(lambda: groups_json(queries.groups())),
            "group": self._group,
            "acls": lambda _: run(lambda: acls_json(queries.acls())),
        }
        objects = self._objects
        if objects is not None:
            cached["users"] = lambda _: objects.users()
            cached["tenants"] = lambda _: objects.tenants()
            cached["rebalances"] = lambda _: objects.rebalances()
        for path, build in cached.items():
            app.router.add_get(f"/v1/{path}", self._cached(build))
        app.router.add_post(f"/v1/topics/{_TOPIC_SEGMENT}/search", self._search)
        record = f"/v1/topics/{_TOPIC_SEGMENT}/records/{{partition:[0-9]{{1,9}}}}/{{offset:[0-9]{{1,18}}}}"
        app.router.add_get(record, self._record)
        app.router.add_get(f"{record}/value", self._value)
        app.router.add_get(f"{record}/line", self._line)
        app.router.add_get(f"{record}/skip", self._skip)
        return app

    async def start(self, listener: socket.socket) -> None:
        """Serve on a listening socket until the process exits."""
        # A request for the counts of a hundred topics has a long first line.
        runner = web.AppRunner(
            self.application(), access_log=None, keepalive_timeout=60, max_line_size=32 << 10
        )
        await runner.setup()
        server = runner.server
        assert server is not None, "the runner is set up"

        def accept() -> asyncio.BaseProtocol:
            # Keep only the newest connections, with room for the new one.
            for oldest in server.connections[: -MAX_CONNECTIONS + 1]:
                oldest.force_close()
            return server()

        await asyncio.get_running_loop().create_server(accept, sock=listener)

    async def _cleaning_up(self, _: web.Application) -> AsyncIterator[None]:
        """Run the periodic cleanup for as long as the application runs."""
        task = asyncio.create_task(self._clean_up_periodically())
        yield
        task.cancel()

    async def _clean_up_periodically(self) -> None:
        while True:
            await asyncio.sleep(_CLEANUP_INTERVAL_S)
            # The traceback of a failed task would keep its client open.
            self._cache = OrderedDict((url, task) for url, task in self._cache.items() if _is_reusable(task))
            await asyncio.to_thread(self._queries.close_stalled_clients)

    @web.middleware
    async def _check_access(self, request: web.Request, handler: _Handler) -> web.StreamResponse:
        host = request.headers.get("Host", "")
        if not _LOOPBACK.fullmatch(host):
            return _error(403, "open the console as 127.0.0.1 or localhost")
        if request.headers.get("Origin", f"http://{host}") != f"http://{host}":
            return _error(403, "the console does not accept requests from other sites")
        is_public = request.path == "/" or request.path.startswith("/web/")
        given = request.headers.get("Authorization", "").encode(errors="replace")
        if not is_public and not hmac.compare_digest(given, self._authorization):
            return _error(401, "the token is missing, or is from an earlier run of the console")
        return await handler(request)

    @web.middleware
    async def _apply_acls(self, request: web.Request, handler: _Handler) -> web.StreamResponse:
        response = await handler(request)
        resource = request.match_info.route.resource
        assert resource is not None, "the handler of an unknown path raises"
        assert isinstance(response, web.Response), "a stream would be sent before it is filtered"
        assert isinstance(response.body, bytes), "every handler returns bytes"
        response.body = await self._acl_filter.apply(resource.canonical, response.body)
        return response

    async def _check_permissions(self) -> bool | None:
        """Return whether the user may describe the cluster and every topic, or None if the check fails."""
        from confluent_kafka import KafkaException

        try:
            return await self._query_workers.run(self._queries.may_describe_everything)
        except (_BusyError, click.ClickException, KafkaException) as error:
            logger.debug("the user's permissions cannot be checked: %r", error)
            return None

    def _cached(self, build: Callable[[web.Request], Awaitable[Any]]) -> _Handler:
        """Return a handler that responds with the result of `build` as JSON, and caches it by URL.

        The cache holds tasks instead of results. A request that arrives while the response is being computed therefore
        waits for the same task and sends nothing to the brokers. An error is not cached.
        """

        async def compute(request: web.Request) -> _CachedResponse:
            began = time.monotonic()
            body = orjson.dumps(await build(request))
            now = time.monotonic()
            lifetime_s = min(max(_MIN_CACHE_S, _CACHE_FACTOR * (now - began)), _MAX_CACHE_S)
            return _CachedResponse(body, expires_at=now + lifetime_s)

        async def handle(request: web.Request) -> web.Response:
            # Removing and inserting the entry makes it the most recent one.
            task = self._cache.pop(request.path_qs, None)
            if task is None or not _is_reusable(task):
                task = asyncio.create_task(compute(request))
            self._cache[request.path_qs] = task
            if len(self._cache) > _MAX_CACHED_RESPONSES:
                self._cache.popitem(last=False)
            # Other requests may wait for the same task, so a cancelled request must not cancel it.
            response = await asyncio.shield(task)
            return _json(response.body)

        return handle

    async def _session(self, _: web.Request) -> dict[str, Any]:
        """Tell the front end who the user is, and which views and features this console supports."""
        stored = ["users", "tenants", "rebalances"] if self._objects else []
        return {
            "server": "console",
            "user": self._queries.username,
            "views": ["records", "acls", *stored],
            "decodes": self._codec is not None,
            "uncommitted": self._queries.reads_uncommitted,
        }

    async def _overview(self, _: web.Request) -> dict[str, Any]:
        overview = await self._query_workers.run(lambda: overview_json(self._queries.overview()))
        if self._objects is not None:
            overview["cluster"] = self._objects.cluster
        overview = await self._status.extend_overview(overview)
        if overview["status"] != "available":
            brokers = {broker["id"]: broker for broker in overview["brokers"]}
            headroom = await self._query_workers.run(lambda: self._queries.headroom(list(brokers)))
            for broker_id, values in headroom.items():
                brokers[broker_id].update(values.to_json())
        return overview

    async def _topic(self, request: web.Request) -> dict[str, Any]:
        topic = await self._query_workers.run(
            lambda: topic_json(self._queries.topic(request.match_info["name"]))
        )
        return await self._status.extend_topic(topic)

    async def _group(self, request: web.Request) -> dict[str, Any]:
        group = await self._query_workers.run(
            lambda: group_json(self._queries.group(request.query.get("name", "")))
        )
        return await self._status.extend_group(group)

    async def _search(self, request: web.Request) -> web.Response:
        try:
            body = orjson.loads(await request.read())
            wanted = records.parse_search(
                request.match_info["name"], body, time.time_ns() // 1_000_000, self._codec
            )
        except ValueError as error:
            return _error(400, str(error))
        page = await self._search_workers.run(lambda: records.search(*self._queries.connect(), wanted))
        return _json(orjson.dumps(page))

    async def _read_record(self, request: web.Request) -> Any:
        """Return the Kafka message that the request's URL names."""

        def read() -> Any:
            target, admin = self._queries.connect()
            uncommitted = request.query.get("uncommitted") == "true"
            return records.read_record(
                target,
                admin,
                *_position(request),
                uncommitted=uncommitted,
                topic_id=request.query.get("topicId"),
            )

        return await self._search_workers.run(read)

    async def _decode_record(self, request: web.Request) -> tuple[Any, Part, Part]:
        """Return a record with its key and its value."""
        try:
            decoder = records.decoder_for(
                request.match_info["name"], self._codec, request.query.get("keyType")
            )
        except ValueError as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        message = await self._read_record(request)
        return await self._search_workers.run(
            lambda: (message, decoder.key(message.key()), decoder.value(message.value()))
        )

    async def _record(self, request: web.Request) -> web.Response:
        """Respond with the details of one record, cut to the limits of `payloads.FULL`."""
        message, key, value = await self._decode_record(request)
        return _json(
            orjson.dumps(payloads.to_json(message, key, value, read_headers(message), payloads.FULL))
        )

    async def _line(self, request: web.Request) -> web.Response:
        """Respond with one whole record as a line of an export. The browser uses this for lines too long for a page."""
        message, key, value = await self._decode_record(request)
        return _json(json_line(message, key, value, read_headers(message) or ()))

    async def _skip(self, request: web.Request) -> web.Response:
        """Respond with the command that would move a group past a record. This changes nothing in the cluster."""

        def plan() -> dict[str, Any]:
            groups = self._queries.group_reader()
            group = groups.find(request.query.get("group", ""))
            target, admin = self._queries.connect()
            return skipping.plan(target, admin, groups, group, *_position(request), self._cluster_options)

        return _json(orjson.dumps(await self._search_workers.run(plan)))

    async def _value(self, request: web.Request) -> web.Response:
        """Respond with the stored bytes of a record's value, as a download so that the browser does not interpret them."""
        value = (await self._read_record(request)).value() or b""
        headers = {**assets.HEADERS, "Content-Disposition": "attachment"}
        return web.Response(body=value, content_type="application/octet-stream", headers=headers)


def _position(request: web.Request) -> tuple[str, int, int]:
    """Return the topic, the partition and the offset in a record's URL."""
    parameters = request.match_info
    return parameters["name"], int(parameters["partition"]), int(parameters["offset"])


@web.middleware
async def _map_errors(request: web.Request, handler: _Handler) -> web.StreamResponse:
    """Turn the expected exceptions of all handlers into an HTTP status with a message that the front end shows."""
    from confluent_kafka import KafkaException

    try:
        return await handler(request)
    except _BusyError:
        return _error(429, "the console is busy with other requests; close some tabs, or retry")
    except WithheldError as error:
        return _error(error.status, str(error))
    except records.ReadDeniedError as error:
        return _error(403, error.message)
    except UnknownTopicError as error:
        return _error(404, error.message)
    except records.TopicGoneError as error:
        return _error(410, error.message)
    except NoResponseError as error:
        return _error(504, error.message)
    except click.ClickException as error:
        return _error(502, error.message)
    except KafkaException as error:
        return _error(502, explain(error.args[0]))
    except StoreError as error:
        return _error(502, f"the cluster store cannot be read: {error}")


def _json(body: bytes, status: int = 200) -> web.Response:
    return web.Response(body=body, status=status, content_type="application/json", headers=assets.HEADERS)


def _error(status: int, message: str) -> web.Response:
    return _json(orjson.dumps({"error": message}), status)
