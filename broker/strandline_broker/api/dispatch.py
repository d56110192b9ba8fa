"""Routes each request that a connection has received to the handler of its API.

A connection calls `Dispatcher.handle` with one *frame*, the bytes of one request. The result tells it what to do next:

    a response   send it
    a `Pending`  the handler completes the response later
    `HOLD`       the request cannot be handled yet; pass the same frame again when the connection is resumed
    None         send nothing, for example because the connection was closed

A request is *held* while its client's quota is exhausted, while this broker is about to lead one of its partitions
(`api.held_requests`), or while too many other handlers are waiting.

`api.served_apis` assigns each API to a kind of handler. The frequent APIs, such as Produce, Fetch and Metadata, have
handlers that decode the frame themselves, for speed. All others are *cold*. For a cold API, the dispatcher decodes the
request with the generic codec, calls a plain function (`api.context`), writes any audit lines, and encodes the response.
If the function returns an awaitable, the dispatcher awaits it in a task.

A request for an API or a version that the broker does not serve never reaches a handler, and neither does an
unauthenticated request on a SASL listener (`api.sasl`).
"""

import asyncio
import importlib
import inspect
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from strandline_broker.api.audited_changes import CommitSeries, is_audited, record_changes
from strandline_broker.api.client_quotas import FIRST_STRICT_VERSION
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.held_requests import REQUESTED_PARTITIONS, HeldRequests, PartitionName
from strandline_broker.api.served_apis import SERVED_APIS, HandlerKind
from strandline_broker.limits import note_reached
from strandline_broker.net.connection import HOLD, Connection, Pending, RequestHandler
from strandline_broker.net.metrics import CloseReason
from strandline_cluster.access.quotas import Limit
from strandline_protocol import append_mirrored, cold
from strandline_protocol.apis import (
    CUT_KEY,
    PROBE_KEY,
    ApiKey,
    Registry,
    RequestHeader,
    decode_request_header,
)
from strandline_protocol.errors import ResponseTooLarge

if TYPE_CHECKING:
    from types import ModuleType

    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.api.handlers.fetch import FetchHandler
    from strandline_broker.api.handlers.produce import ProduceHandler
    from strandline_broker.api.sasl import SaslGate
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.net.buffers import Response

logger = logging.getLogger(__name__)

type ColdResult = "Mapping[str, Any] | Awaitable[Mapping[str, Any]] | Pending"
"""What a cold handler returns: the response body, an awaitable of it, or a `Pending` that the handler completes itself."""
ColdHandler = Callable[["BrokerApi", "Request"], ColdResult]
type _ShareHandler = "Callable[[ShareDelivery, Connection, RequestHeader, memoryview], Response | Pending]"

MAX_WAITING_BYTES: Final = 16 << 20
"""Most bytes of requests whose handlers are waiting, by wire size. Decoded requests are several times larger."""
_SMALL_REQUEST_BYTES: Final = 4 << 10
"""A request of at most this size may wait even if `MAX_WAITING_BYTES` is reached."""
# The API keys as plain integers, which is how a request header holds them.
_PRODUCE: Final = int(ApiKey.PRODUCE)
_FETCH: Final = int(ApiKey.FETCH)
_SHARE: Final = (int(ApiKey.SHARE_FETCH), int(ApiKey.SHARE_ACKNOWLEDGE))
_API_VERSIONS: Final = int(ApiKey.API_VERSIONS)
_APPEND_MIRRORED: Final = (append_mirrored.APPEND_MIRRORED_KEY, append_mirrored.VERSION)
_COLD_TIMEOUT_S: Final = 5.0
"""Time that a request without a timeout field waits for this broker to become the leader."""

_imported_cold_handlers: dict[ApiKey, ColdHandler] = {}


class FrameHandler(Protocol):
    """Handles an API without the generic codec."""

    def handle(
        self, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending | None:
        """Return the complete response frame, or a `Pending` that delivers it later. Raises DecodeError."""
        ...

    def close(self) -> None:
        """Cancel any background work."""
        ...


def build_registry() -> Registry:
    """Return the registry of implemented APIs."""
    return Registry(SERVED_APIS)


def _import_handler_module(api_key: ApiKey) -> ModuleType:
    return importlib.import_module(f"strandline_broker.api.handlers.{api_key.name.lower()}")


def cold_handler(api_key: ApiKey) -> ColdHandler:
    """Return the handler of a cold API, importing its module on first use. Raises KeyError for other APIs."""
    handler = _imported_cold_handlers.get(api_key)
    if handler is None:
        if SERVED_APIS[api_key].kind is not HandlerKind.COLD:
            raise KeyError(api_key)
        module = _import_handler_module(api_key)
        assert module.KEY is api_key, "the module handles another API"
        handler = _imported_cold_handlers[api_key] = module.handle
    return handler


def frame_handlers(broker: BrokerApi, errors: ErrorCounts) -> dict[ApiKey, FrameHandler]:
    """Create the frame handlers of one broker."""
    from strandline_broker.api.handlers.api_versions import ApiVersionsHandler
    from strandline_broker.api.handlers.metadata import MetadataHandler
    from strandline_broker.api.handlers.sasl_authenticate import SaslAuthenticateHandler
    from strandline_broker.api.handlers.sasl_handshake import SaslHandshakeHandler

    return {
        ApiKey.API_VERSIONS: ApiVersionsHandler(broker),
        ApiKey.METADATA: MetadataHandler(broker, errors),
        ApiKey.SASL_HANDSHAKE: SaslHandshakeHandler(),
        ApiKey.SASL_AUTHENTICATE: SaslAuthenticateHandler(),
    }


class Dispatcher(RequestHandler):
    """Routes the requests of one broker."""

    def __init__(
        self,
        broker: BrokerApi,
        produce: ProduceHandler,
        fetch: FetchHandler,
        held: HeldRequests,
        open_share: Callable[[], ShareDelivery],
        *,
        max_waiting: int = 10_000,
    ) -> None:
        """Create the dispatcher of `broker`.

        `open_share` creates the service for share consumers. It is called at their first request, so that a broker without
        such consumers never loads that code. `max_waiting` limits the cold handlers that wait in tasks at the same time.
        """
        self._broker = broker
        self._registry = broker.registry
        self._produce = produce
        self._fetch = fetch
        self._held = held
        self._open_share = open_share
        self._share: ShareDelivery | None = None
        self._share_handlers: dict[int, _ShareHandler] = {}
        self.errors: ErrorCounts = Counter()
        """The errors in the responses of cold handlers and of Metadata."""
        self._frame_handlers = frame_handlers(broker, self.errors)
        self.on_cut_request: Callable[[RequestHeader, memoryview], Pending] | None = None
        """Handles the requests with `CUT_KEY`, if this broker has a bucket."""
        self.on_probe: Callable[[RequestHeader, memoryview], bytes] | None = None
        """Handles the requests with `PROBE_KEY`."""
        self.mirrored: FrameHandler | None = None
        """Handles AppendMirrored."""
        self._record_changes = partial(record_changes, broker, CommitSeries())
        self._max_waiting = max_waiting
        # Running handler tasks with their request sizes. The event loop keeps only weak references to tasks.
        self._waiting: dict[asyncio.Task[None], int] = {}
        self._waiting_bytes = 0
        # Connections whose next request is held until one of those tasks finishes, oldest first.
        self._held_connections: dict[Connection, None] = {}
        self._quotas = broker.quotas
        # The connection being timed, and its handling time in this burst.
        self._timed_connection: Connection | None = None
        self._timed_s = 0.0

    def handle(self, connection: Connection, frame: memoryview, /) -> Response | Pending | None:
        """Handle one request frame. Raises ValueError for a malformed request, which closes the connection."""
        if self._quotas.on_request:
            return self._route_timed(connection, frame)
        self._timed_connection = None
        return self._route(connection, frame)

    def _route(self, connection: Connection, frame: memoryview) -> Response | Pending | None:
        # On a SASL listener, the connection's gate takes over the frames that must not reach a handler unauthenticated.
        gate: SaslGate | None = connection.context
        if gate is not None and gate.intercepts(frame):
            return gate.handle_intercepted(frame)
        header = decode_request_header(frame)
        api_key = header.api_key
        # ApiVersions responds to every version, so that a newer client can learn which versions to use.
        if not self._registry.accepts(api_key, header.api_version) and api_key != _API_VERSIONS:
            return self._handle_unadvertised(connection, header, frame)
        if connection.client_id is None:
            # Quotas depend on the client id, which is known only from the first request. A client that was throttled may
            # have reconnected, so this request waits until the pause ends.
            connection.client_id = header.client_id
            if self._quotas.on_request and self._quotas.holds(connection, Limit.REQUEST):
                return HOLD
        if api_key == _PRODUCE:
            return self._produce.handle(connection, header, frame)
        if api_key == _FETCH:
            return self._fetch.handle(connection, header, frame)
        if api_key in _SHARE:
            return self._handle_share(connection, header, frame)
        key = ApiKey(api_key)
        frame_handler = self._frame_handlers.get(key)
        if frame_handler is None and SERVED_APIS[key].kind is HandlerKind.LAZY_FRAME:
            module = _import_handler_module(key)
            frame_handler = self._frame_handlers[key] = module.create_handler(self._broker)
        if frame_handler is not None:
            return frame_handler.handle(connection, header, frame)
        return self._handle_cold(key, connection, header, frame)

    def _handle_unadvertised(
        self, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending | None:
        """Handle one of Strandline's own requests, and close the connection for any other."""
        api_key, version = header.api_key, header.api_version
        if api_key == CUT_KEY and connection.listener.internal and self.on_cut_request:
            return self.on_cut_request(header, frame)
        if api_key == PROBE_KEY and connection.listener.internal and self.on_probe:
            return self.on_probe(header, frame)
        if self.mirrored and (api_key, version) == _APPEND_MIRRORED:
            if connection.client_id is None:
                connection.client_id = header.client_id
            return self.mirrored.handle(connection, header, frame)
        # Close as Kafka does. A client that skipped ApiVersions could not parse an error response.
        connection.close(self._describe_unsupported(api_key, version))
        return None

    def _handle_share(
        self, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending:
        """Handle ShareFetch or ShareAcknowledge. The first such request loads the handlers and creates their service."""
        if self._share is None:
            from strandline_broker.api.handlers import share_acknowledge, share_fetch

            self._share = self._open_share()
            self._share_handlers = {
                ApiKey.SHARE_FETCH: share_fetch.handle,
                ApiKey.SHARE_ACKNOWLEDGE: share_acknowledge.handle,
            }
        return self._share_handlers[header.api_key](self._share, connection, header, frame)

    def _route_timed(self, connection: Connection, frame: memoryview) -> Response | Pending | None:
        """Handle a request, and add its duration to the time that `end_of_burst` charges to the connection's quota.

        If a burst's only request is held, `end_of_burst` is never called, and that connection stays in
        `_timed_connection`. The sum therefore starts again whenever the connection differs, so that no client is charged
        for another's time.
        """
        if self._timed_connection is not connection:
            self._timed_connection, self._timed_s = connection, 0.0
        now = self._broker.clock.monotonic
        began = now()
        try:
            return self._route(connection, frame)
        finally:
            self._timed_s += now() - began

    def end_of_burst(self) -> None:
        """Write the batches of a *burst*, the requests from one read of a socket, and charge any request quota."""
        connection, self._timed_connection = self._timed_connection, None
        if connection is None:
            self._produce.end_of_burst()
            return
        now = self._broker.clock.monotonic
        began = now()
        self._produce.end_of_burst()
        self._quotas.record_request_time(connection, self._timed_s + now() - began)

    def _describe_unsupported(self, api_key: int, version: int) -> str:
        served = self._broker.registry.range_of(api_key)
        if served is None:
            return f"the client requested API {api_key}, which is not supported"
        name, first, last = served.key.display_name, served.min_version, served.max_version
        return f"the client requested {name} v{version}, but only v{first} to v{last} are supported: use another client"

    def connection_lost(self, connection: Connection, /) -> None:
        """Discard the pending requests of a closed connection."""
        self._held_connections.pop(connection, None)
        self._produce.connection_lost(connection)
        self._fetch.connection_lost(connection)
        self._held.connection_lost(connection)
        if self._share is not None:
            self._share.connection_lost(connection)
        if connection.context is not None:
            connection.context.closed()

    async def close(self) -> None:
        """Cancel the handlers that are still waiting. Their clients see the connection close."""
        for handler in self._frame_handlers.values():
            handler.close()
        if self.mirrored is not None:
            self.mirrored.close()
        if self._share is not None:
            self._share.close()
        await self._fetch.close()
        for task in self._waiting:
            task.cancel()
        await asyncio.gather(*self._waiting, return_exceptions=True)

    def _handle_cold(
        self, key: ApiKey, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending | None:
        """Decode a request with the generic codec, hold it if it must wait, and otherwise call its handler."""
        version = header.api_version
        # Old versions of the APIs that create or delete partitions cannot report an exhausted quota, so they wait for it.
        is_old_mutation = version < FIRST_STRICT_VERSION.get(key, 0)
        if is_old_mutation and self._quotas.holds(connection, Limit.MUTATION):
            return HOLD
        body = cold.decode_request(key, version, frame, header.body_offset)
        if key in REQUESTED_PARTITIONS:
            # If this broker is about to lead one of the request's partitions, a short wait spares the client an error and
            # a retry.
            partitions = self._authorized_partitions(key, connection, body)
            is_held = self._held.hold(connection, header.correlation_id, partitions, _COLD_TIMEOUT_S)
            if is_held:
                return HOLD
        request = Request(
            key, version, header.correlation_id, header.client_id, connection, body, self.errors
        )
        if is_audited(request):
            request.on_end = self._record_changes
        try:
            result = cold_handler(key)(self._broker, request)
        except Exception:
            request.end(
                {}
            )  # the handler may have changed something, so audit the request with an unknown result
            raise
        if isinstance(result, Pending):
            return result
        if inspect.isawaitable(result):
            return self._start_task(request, result, len(frame))
        request.end(result)
        try:
            return request.encode_response(result)
        except ResponseTooLarge as error:
            _close_for_oversized_response(request, error)
            return None

    def _start_task(self, request: Request, result: Awaitable[Mapping[str, Any]], size: int) -> Pending:
        """Await a handler's result in a task, or hold the request if too many wait. `size` is the request's bytes."""
        if not self._has_room_for_task(size):
            if inspect.iscoroutine(result):
                # The coroutine has not started, so it can be discarded. The handler is called again for the same frame
                # when `_on_task_done` resumes the connection.
                result.close()
            note_reached(
                "waiting_requests",
                f"{len(self._waiting)} slow requests wait, with {self._waiting_bytes} bytes",
            )
            self._held_connections[request.connection] = None
            return HOLD
        pending = Pending(mute=True)
        task = asyncio.get_running_loop().create_task(self._respond_when_done(request, result, pending))
        self._waiting[task] = size
        self._waiting_bytes += size
        task.add_done_callback(self._on_task_done)
        return pending

    def _has_room_for_task(self, size: int) -> bool:
        """Return whether the limits allow one more waiting request of `size` bytes."""
        if len(self._waiting) >= self._max_waiting:
            return False
        # A request that would wait alone is always accepted. Otherwise one above the limit could never be handled.
        if not self._waiting_bytes or size <= _SMALL_REQUEST_BYTES:
            return True
        return self._waiting_bytes + size <= MAX_WAITING_BYTES

    def _authorized_partitions(
        self, key: ApiKey, connection: Connection, body: Any
    ) -> Iterable[PartitionName]:
        """Return the partitions that a request may wait for. Unauthorized partitions are omitted and fail at once."""
        requested = REQUESTED_PARTITIONS[key](body)
        access = self._broker.access
        if not access.is_on:
            return requested
        permission = SERVED_APIS[key].topic_permission
        return [
            (topic, index) for topic, index in requested if access.may(connection, permission, str(topic))
        ]

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """Release a finished task's share of the limits, and resume the connection that has been held for longest."""
        self._waiting_bytes -= self._waiting.pop(task)
        if self._held_connections:
            connection = next(iter(self._held_connections))
            del self._held_connections[connection]
            connection.resume()

    @staticmethod
    async def _respond_when_done(
        request: Request, result: Awaitable[Mapping[str, Any]], pending: Pending
    ) -> None:
        try:
            body = await result
            request.end(body)
            response = request.encode_response(body)
        except ResponseTooLarge as error:
            _close_for_oversized_response(request, error)
            return
        except Exception:
            # Close the connection on an internal error, so that the client retries instead of waiting forever.
            logger.exception("%s v%d failed", request.api_key.name, request.version)
            request.connection.close(f"{request.api_key.name} failed", CloseReason.HANDLER_ERROR)
            return
        finally:
            request.end({})  # takes effect only if the handler failed or was cancelled
        pending.complete(response)


def _close_for_oversized_response(request: Request, error: ResponseTooLarge) -> None:
    text = f"the response to {request.api_key.display_name} would be too large: {error}"
    note_reached("answer_bytes", text)
    request.connection.close(text)
