"""Routes request frames to handlers, and defines the table of APIs that this broker serves.

An API without a handler in the table is not advertised. A request that the registry does not accept never reaches a
handler, and neither does an unauthenticated request on a SASL listener (`api.sasl`). There are three kinds of handlers:

- *Hot* handlers (Produce, Fetch, ShareFetch, ShareAcknowledge) have their own optimized code path.
- *Frame* handlers (ApiVersions, Metadata, SASL) are objects that decode raw frames and respond from cached bytes where
  possible.
- *Cold* handlers are modules with a function `handle(broker, request)`, which returns a mapping, a coroutine or a ticket
  that is completed later. `wire.cold` decodes their requests and encodes their responses. Each module is imported on first
  use to keep startup fast. The connection is muted while a coroutine waits.
"""

from __future__ import annotations

import asyncio
import importlib
import inspect
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from strandline_broker.api.audited_changes import CommitSeries, is_audited, record_changes
from strandline_broker.api.authorization import (
    ALTER_CLUSTER,
    ALTER_CLUSTER_CONFIGS,
    ALTER_GROUP_CONFIGS,
    ALTER_TOPIC,
    ALTER_TOPIC_CONFIGS,
    CLUSTER_ACTION,
    CREATE_ON_CLUSTER,
    CREATE_TOPIC,
    DELETE_GROUP,
    DELETE_TOPIC,
    DESCRIBE_CLUSTER,
    DESCRIBE_CLUSTER_CONFIGS,
    DESCRIBE_GROUP,
    DESCRIBE_GROUP_CONFIGS,
    DESCRIBE_TOPIC,
    DESCRIBE_TOPIC_CONFIGS,
    DESCRIBE_TRANSACTIONAL_ID,
    IDEMPOTENT_WRITE,
    READ_GROUP,
    READ_TOPIC,
    WRITE_TOPIC,
    WRITE_TRANSACTIONAL_ID,
    AccessRequirement,
)
from strandline_broker.api.client_quotas import FIRST_STRICT_VERSION
from strandline_broker.api.context import Request
from strandline_broker.api.held_requests import REQUESTED_PARTITIONS
from strandline_broker.errors import ResponseTooLarge
from strandline_broker.limits import note_reached
from strandline_broker.net.connection import HOLD, Pending
from strandline_broker.net.metrics import CloseReason
from strandline_broker.wire import append_mirrored, cold
from strandline_broker.wire.apis import RESTORE_POINT_KEY, ApiKey, Registry, decode_request_header
from strandline_cluster.quotas import Limit

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi
    from strandline_broker.api.error_causes import ErrorCounts
    from strandline_broker.api.handlers.fetch import FetchHandler
    from strandline_broker.api.handlers.produce import ProduceHandler
    from strandline_broker.api.held_requests import HeldRequests, PartitionName
    from strandline_broker.api.sasl import SaslGate
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection
    from strandline_broker.wire.apis import RequestHeader

logger = logging.getLogger(__name__)

ColdResult: TypeAlias = "Mapping[str, Any] | Awaitable[Mapping[str, Any]] | Pending"
ColdHandler = Callable[["BrokerApi", "Request"], ColdResult]
_ShareHandler: TypeAlias = (
    "Callable[[ShareDelivery, Connection, RequestHeader, memoryview], Response | Pending]"
)

HOT = (ApiKey.PRODUCE, ApiKey.FETCH, ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE)
FRAME = (ApiKey.API_VERSIONS, ApiKey.METADATA, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE)
LAZY_FRAME: Mapping[ApiKey, str] = {
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: "initialize_share_group_state",
    ApiKey.READ_SHARE_GROUP_STATE: "read_share_group_state",
    ApiKey.WRITE_SHARE_GROUP_STATE: "write_share_group_state",
    ApiKey.DELETE_SHARE_GROUP_STATE: "delete_share_group_state",
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: "read_share_group_state_summary",
}
"""Frame handlers that are imported on first use: the module in `api.handlers`, which has `create_handler(broker)`."""
COLD: Mapping[ApiKey, str] = {
    ApiKey.LIST_OFFSETS: "list_offsets",
    ApiKey.OFFSET_COMMIT: "offset_commit",
    ApiKey.OFFSET_FETCH: "offset_fetch",
    ApiKey.FIND_COORDINATOR: "find_coordinator",
    ApiKey.JOIN_GROUP: "join_group",
    ApiKey.HEARTBEAT: "heartbeat",
    ApiKey.LEAVE_GROUP: "leave_group",
    ApiKey.SYNC_GROUP: "sync_group",
    ApiKey.CONSUMER_GROUP_HEARTBEAT: "consumer_group_heartbeat",
    ApiKey.CONSUMER_GROUP_DESCRIBE: "consumer_group_describe",
    ApiKey.SHARE_GROUP_HEARTBEAT: "share_group_heartbeat",
    ApiKey.SHARE_GROUP_DESCRIBE: "share_group_describe",
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: "describe_share_group_offsets",
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: "alter_share_group_offsets",
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: "delete_share_group_offsets",
    ApiKey.DESCRIBE_GROUPS: "describe_groups",
    ApiKey.LIST_GROUPS: "list_groups",
    ApiKey.DELETE_GROUPS: "delete_groups",
    ApiKey.OFFSET_DELETE: "offset_delete",
    ApiKey.CREATE_TOPICS: "create_topics",
    ApiKey.DELETE_TOPICS: "delete_topics",
    ApiKey.DELETE_RECORDS: "delete_records",
    ApiKey.INIT_PRODUCER_ID: "init_producer_id",
    ApiKey.OFFSET_FOR_LEADER_EPOCH: "offset_for_leader_epoch",
    ApiKey.DESCRIBE_CONFIGS: "describe_configs",
    ApiKey.ALTER_CONFIGS: "alter_configs",
    ApiKey.ALTER_REPLICA_LOG_DIRS: "alter_replica_log_dirs",
    ApiKey.DESCRIBE_LOG_DIRS: "describe_log_dirs",
    ApiKey.CREATE_PARTITIONS: "create_partitions",
    ApiKey.ELECT_LEADERS: "elect_leaders",
    ApiKey.INCREMENTAL_ALTER_CONFIGS: "incremental_alter_configs",
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: "alter_partition_reassignments",
    ApiKey.LIST_PARTITION_REASSIGNMENTS: "list_partition_reassignments",
    ApiKey.UPDATE_FEATURES: "update_features",
    ApiKey.DESCRIBE_CLUSTER: "describe_cluster",
    ApiKey.DESCRIBE_PRODUCERS: "describe_producers",
    ApiKey.ADD_PARTITIONS_TO_TXN: "add_partitions_to_txn",
    ApiKey.ADD_OFFSETS_TO_TXN: "add_offsets_to_txn",
    ApiKey.END_TXN: "end_txn",
    ApiKey.WRITE_TXN_MARKERS: "write_txn_markers",
    ApiKey.TXN_OFFSET_COMMIT: "txn_offset_commit",
    ApiKey.DESCRIBE_TRANSACTIONS: "describe_transactions",
    ApiKey.LIST_TRANSACTIONS: "list_transactions",
    ApiKey.DESCRIBE_CLIENT_QUOTAS: "describe_client_quotas",
    ApiKey.ALTER_CLIENT_QUOTAS: "alter_client_quotas",
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: "describe_user_scram_credentials",
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: "alter_user_scram_credentials",
    ApiKey.LIST_CONFIG_RESOURCES: "list_config_resources",
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: "describe_topic_partitions",
    ApiKey.DESCRIBE_ACLS: "describe_acls",
    ApiKey.CREATE_ACLS: "create_acls",
    ApiKey.DELETE_ACLS: "delete_acls",
}
"""Module of each cold API, in `api.handlers`."""
IMPLEMENTED: tuple[ApiKey, ...] = (*HOT, *FRAME, *LAZY_FRAME, *COLD)
REQUIRED_PERMISSIONS: Mapping[ApiKey, tuple[tuple[AccessRequirement, ...], ...]] = {
    ApiKey.PRODUCE: ((WRITE_TOPIC,),),
    ApiKey.FETCH: ((READ_TOPIC,),),
    ApiKey.SHARE_FETCH: ((READ_GROUP,), (READ_TOPIC,)),
    ApiKey.SHARE_ACKNOWLEDGE: ((READ_GROUP,), (READ_TOPIC,)),
    ApiKey.API_VERSIONS: (),
    ApiKey.METADATA: ((DESCRIBE_TOPIC,),),
    ApiKey.SASL_HANDSHAKE: (),
    ApiKey.SASL_AUTHENTICATE: (),
    ApiKey.LIST_OFFSETS: ((DESCRIBE_TOPIC,),),
    ApiKey.OFFSET_COMMIT: ((READ_GROUP,), (READ_TOPIC,)),
    ApiKey.OFFSET_FETCH: ((DESCRIBE_GROUP,), (DESCRIBE_TOPIC,)),
    ApiKey.FIND_COORDINATOR: ((DESCRIBE_GROUP, DESCRIBE_TRANSACTIONAL_ID),),
    ApiKey.JOIN_GROUP: ((READ_GROUP,),),
    ApiKey.HEARTBEAT: ((READ_GROUP,),),
    ApiKey.LEAVE_GROUP: ((READ_GROUP,),),
    ApiKey.SYNC_GROUP: ((READ_GROUP,),),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: ((READ_GROUP,), (DESCRIBE_TOPIC,)),
    ApiKey.CONSUMER_GROUP_DESCRIBE: ((DESCRIBE_GROUP,),),
    ApiKey.SHARE_GROUP_HEARTBEAT: ((READ_GROUP,), (DESCRIBE_TOPIC,)),
    ApiKey.SHARE_GROUP_DESCRIBE: ((DESCRIBE_GROUP,),),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: ((DESCRIBE_GROUP,), (DESCRIBE_TOPIC,)),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: ((READ_GROUP,), (READ_TOPIC,)),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: ((DELETE_GROUP,), (READ_TOPIC,)),
    ApiKey.DESCRIBE_GROUPS: ((DESCRIBE_GROUP,),),
    ApiKey.LIST_GROUPS: ((DESCRIBE_CLUSTER, DESCRIBE_GROUP),),
    ApiKey.DELETE_GROUPS: ((DELETE_GROUP,),),
    ApiKey.OFFSET_DELETE: ((DELETE_GROUP,), (READ_TOPIC,)),
    ApiKey.CREATE_TOPICS: ((CREATE_ON_CLUSTER, CREATE_TOPIC),),
    ApiKey.DELETE_TOPICS: ((DELETE_TOPIC,),),
    ApiKey.DELETE_RECORDS: ((DELETE_TOPIC,),),
    ApiKey.INIT_PRODUCER_ID: ((IDEMPOTENT_WRITE, WRITE_TOPIC, WRITE_TRANSACTIONAL_ID),),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: ((CLUSTER_ACTION, DESCRIBE_TOPIC),),
    ApiKey.DESCRIBE_CONFIGS: ((DESCRIBE_CLUSTER_CONFIGS, DESCRIBE_GROUP_CONFIGS, DESCRIBE_TOPIC_CONFIGS),),
    ApiKey.ALTER_CONFIGS: ((ALTER_CLUSTER_CONFIGS, ALTER_GROUP_CONFIGS, ALTER_TOPIC_CONFIGS),),
    ApiKey.ALTER_REPLICA_LOG_DIRS: ((ALTER_CLUSTER,),),
    ApiKey.DESCRIBE_LOG_DIRS: ((DESCRIBE_CLUSTER,),),
    ApiKey.CREATE_PARTITIONS: ((ALTER_TOPIC,),),
    ApiKey.ELECT_LEADERS: ((ALTER_CLUSTER,),),
    ApiKey.UPDATE_FEATURES: ((ALTER_CLUSTER,),),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: ((ALTER_CLUSTER_CONFIGS, ALTER_GROUP_CONFIGS, ALTER_TOPIC_CONFIGS),),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: ((ALTER_CLUSTER,),),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: ((DESCRIBE_CLUSTER,),),
    ApiKey.DESCRIBE_CLUSTER: (),
    ApiKey.DESCRIBE_PRODUCERS: ((READ_TOPIC,),),
    ApiKey.ADD_PARTITIONS_TO_TXN: ((CLUSTER_ACTION, WRITE_TRANSACTIONAL_ID), (CLUSTER_ACTION, WRITE_TOPIC)),
    ApiKey.ADD_OFFSETS_TO_TXN: ((WRITE_TRANSACTIONAL_ID,), (READ_GROUP,)),
    ApiKey.END_TXN: ((WRITE_TRANSACTIONAL_ID,),),
    ApiKey.WRITE_TXN_MARKERS: ((ALTER_CLUSTER, CLUSTER_ACTION),),
    ApiKey.TXN_OFFSET_COMMIT: ((WRITE_TRANSACTIONAL_ID,), (READ_GROUP,), (READ_TOPIC,)),
    ApiKey.DESCRIBE_TRANSACTIONS: ((DESCRIBE_TRANSACTIONAL_ID,),),
    ApiKey.LIST_TRANSACTIONS: ((DESCRIBE_TRANSACTIONAL_ID,),),
    ApiKey.LIST_CONFIG_RESOURCES: ((DESCRIBE_CLUSTER_CONFIGS,),),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: ((DESCRIBE_TOPIC,),),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: ((DESCRIBE_CLUSTER_CONFIGS,),),
    ApiKey.ALTER_CLIENT_QUOTAS: ((ALTER_CLUSTER_CONFIGS,),),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: ((DESCRIBE_CLUSTER,),),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: ((ALTER_CLUSTER,),),
    ApiKey.DESCRIBE_ACLS: ((DESCRIBE_CLUSTER,),),
    ApiKey.CREATE_ACLS: ((ALTER_CLUSTER,),),
    ApiKey.DELETE_ACLS: ((ALTER_CLUSTER,),),
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: ((CLUSTER_ACTION,),),
    ApiKey.READ_SHARE_GROUP_STATE: ((CLUSTER_ACTION,),),
    ApiKey.WRITE_SHARE_GROUP_STATE: ((CLUSTER_ACTION,),),
    ApiKey.DELETE_SHARE_GROUP_STATE: ((CLUSTER_ACTION,),),
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: ((CLUSTER_ACTION,),),
}
"""The permissions that each API requires: one from each inner tuple, on the named resources. Handlers check them."""
_loaded: dict[ApiKey, ColdHandler] = {}
MAX_WAITING_BYTES = 16 << 20
"""Most bytes of requests whose handlers are waiting, by wire size. Decoded requests are several times larger."""
_SMALL_REQUEST = 4 << 10
_PRODUCE = int(ApiKey.PRODUCE)
_FETCH = int(ApiKey.FETCH)
_SHARE = (int(ApiKey.SHARE_FETCH), int(ApiKey.SHARE_ACKNOWLEDGE))
_API_VERSIONS = int(ApiKey.API_VERSIONS)
_APPEND_MIRRORED = (append_mirrored.APPEND_MIRRORED_KEY, append_mirrored.VERSION)
_COLD_TIMEOUT_S = 5.0
"""Time that a request without a timeout field waits for this broker to become the leader."""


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
    assert REQUIRED_PERMISSIONS.keys() == set(IMPLEMENTED), "every API must declare its required permissions"
    return Registry(IMPLEMENTED)


def cold_handler(api_key: ApiKey) -> ColdHandler:
    """Return the handler of a cold API, importing its module on first use. Raises KeyError for other APIs."""
    handler = _loaded.get(api_key)
    if handler is None:
        module = importlib.import_module(f"strandline_broker.api.handlers.{COLD[api_key]}")
        assert module.KEY is api_key, "the table names the module of another API"
        handler = _loaded[api_key] = module.handle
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


class Dispatcher:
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
        """`open_share` is called for the first request of a share consumer."""
        self._broker = broker
        self._accepts = broker.registry.accepts
        self._produce = produce
        self._fetch = fetch
        self._held = held
        self._open_share = open_share
        self._share: ShareDelivery | None = None
        self._share_handlers: dict[int, _ShareHandler] = {}
        self.errors: ErrorCounts = Counter()
        """The errors in the responses of cold handlers and of Metadata."""
        self._frame_handlers = frame_handlers(broker, self.errors)
        self.on_restore_point: Callable[[RequestHeader, memoryview], Pending] | None = None
        """Handles the requests with `RESTORE_POINT_KEY`, if this broker has a bucket."""
        self.mirrored: FrameHandler | None = None
        """Handles AppendMirrored."""
        self._record_changes = partial(record_changes, broker, CommitSeries())
        self._max_waiting = max_waiting
        # Running handler tasks with their request sizes. The event loop keeps only weak references to tasks.
        self._waiting: dict[asyncio.Task[None], int] = {}
        self._waiting_bytes = 0
        # Connections whose next request is held until one of those tasks finishes, oldest first.
        self._held_connections: dict[Connection, None] = {}
        self.end_of_burst = produce.end_of_burst
        self._quotas = broker.quotas
        # The connection being timed and its handling time in this burst. Used only if a request quota exists.
        self._is_timing = False
        self._timed: Connection | None = None
        self._timed_s = 0.0

    def handle(self, connection: Connection, frame: memoryview, /) -> Response | Pending | None:
        """Handle one request frame. Raises ValueError for a malformed request, which closes the connection."""
        if self._quotas.on_request and not self._is_timing:
            return self._handle_timed(connection, frame)
        gate: SaslGate | None = connection.context
        if gate is not None and gate.intercepts(frame):
            return gate.handle_intercepted(frame)
        header = decode_request_header(frame)
        api_key = header.api_key
        if not self._accepts(api_key, header.api_version) and api_key != _API_VERSIONS:
            return self._handle_unadvertised(connection, header, frame)
        if connection.client_id is None:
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
        if frame_handler is None and key in LAZY_FRAME:
            module = importlib.import_module(f"strandline_broker.api.handlers.{LAZY_FRAME[key]}")
            frame_handler = self._frame_handlers[key] = module.create_handler(self._broker)
        if frame_handler is not None:
            return frame_handler.handle(connection, header, frame)
        return self._cold(key, connection, header, frame)

    def _handle_unadvertised(
        self, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending | None:
        """Handle one of Strandline's own requests, and close the connection for any other."""
        api_key, version = header.api_key, header.api_version
        if api_key == RESTORE_POINT_KEY and connection.listener.internal and self.on_restore_point:
            return self.on_restore_point(header, frame)
        if self.mirrored and (api_key, version) == _APPEND_MIRRORED:
            if connection.client_id is None:
                connection.client_id = header.client_id
            return self.mirrored.handle(connection, header, frame)
        # Close as Kafka does. A client that skipped ApiVersions could not parse an error response.
        connection.close(self._unserved(api_key, version))
        return None

    def _handle_share(
        self, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending:
        if self._share is None:
            from strandline_broker.api.handlers import share_acknowledge, share_fetch

            self._share = self._open_share()
            self._share_handlers = {
                ApiKey.SHARE_FETCH: share_fetch.handle,
                ApiKey.SHARE_ACKNOWLEDGE: share_acknowledge.handle,
            }
        return self._share_handlers[header.api_key](self._share, connection, header, frame)

    def _handle_timed(self, connection: Connection, frame: memoryview) -> Response | Pending | None:
        """Handle a request and measure its time. A burst whose only request is held ends without `end_of_burst`."""
        if self._timed is not connection:
            self._timed, self._timed_s = connection, 0.0
        now = self._broker.clock.monotonic
        began, self._is_timing = now(), True
        try:
            return self.handle(connection, frame)
        finally:
            self._is_timing = False
            self._timed_s += now() - began
            self.end_of_burst = self._end_timed_burst

    def _end_timed_burst(self) -> None:
        """End a timed burst, and charge its time to the connection's request quota."""
        connection, self._timed = self._timed, None
        self.end_of_burst = self._produce.end_of_burst
        began = self._broker.clock.monotonic()
        self.end_of_burst()
        if connection is not None:
            self._quotas.record_request_time(
                connection, self._timed_s + self._broker.clock.monotonic() - began
            )

    def _unserved(self, api_key: int, version: int) -> str:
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

    def _cold(
        self, key: ApiKey, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending | None:
        version = header.api_version
        if version < FIRST_STRICT_VERSION.get(key, 0) and self._quotas.holds(connection, Limit.MUTATION):
            return HOLD
        body = cold.decode_request(key, version, frame, header.body_offset)
        if key in REQUESTED_PARTITIONS and self._held.hold(
            connection, header.correlation_id, self._awaited(key, connection, body), _COLD_TIMEOUT_S
        ):
            return HOLD
        request = Request(
            key, version, header.correlation_id, header.client_id, connection, body, self.errors
        )
        if is_audited(request):
            request.on_end = self._record_changes
        try:
            result = cold_handler(key)(self._broker, request)
        except Exception:
            request.end({})
            raise
        if isinstance(result, Pending):
            return result
        if not inspect.isawaitable(result):
            request.end(result)
            try:
                return request.encode_response(result)
            except ResponseTooLarge as error:
                _close_for_oversized_response(request, error)
                return None
        size = len(frame)
        if len(self._waiting) >= self._max_waiting or (
            self._waiting_bytes and size > _SMALL_REQUEST and self._waiting_bytes + size > MAX_WAITING_BYTES
        ):
            if inspect.iscoroutine(result):
                result.close()  # not started yet; the request is retried when a task finishes
            note_reached(
                "waiting_requests",
                f"{len(self._waiting)} slow requests wait, with {self._waiting_bytes} bytes",
            )
            self._held_connections[connection] = None
            return HOLD
        pending = Pending(mute=True)
        task = asyncio.get_running_loop().create_task(self._wait(request, result, pending))
        self._waiting[task] = size
        self._waiting_bytes += size
        task.add_done_callback(self._on_task_done)
        return pending

    def _awaited(self, key: ApiKey, connection: Connection, body: Any) -> Iterable[PartitionName]:
        """Return the partitions that a request may wait for. Unauthorized partitions are omitted and fail at once."""
        named, access = REQUESTED_PARTITIONS[key](body), self._broker.access
        if not access.is_on:
            return named
        permission = REQUIRED_PERMISSIONS[key][-1][-1]
        return [name for name in named if access.may(connection, permission, str(name[0]))]

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._waiting_bytes -= self._waiting.pop(task)
        if self._held_connections:
            connection = next(iter(self._held_connections))
            del self._held_connections[connection]
            connection.resume()

    @staticmethod
    async def _wait(request: Request, result: Awaitable[Mapping[str, Any]], pending: Pending) -> None:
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
