"""An HTTP client for one Kubernetes API server, with limits on concurrency, time and size, and with typed errors.

It uses aiohttp and orjson, because the generated client (`kubernetes.aio`) needs nearly twice the memory and time.
`KubernetesApi` is independent of our object kinds: it takes paths and bodies and returns JSON. The pure functions below it
build paths and bodies, and parse events and errors.

Failures fall into two classes. `ApiRejection` means that the request was not executed and that retrying it unchanged cannot
help. `Unavailable` means that the outcome of a write is unknown. An error body need not be a Status: it may be a proxy's
page, or plain text as in the API server's own 429.

A watch is a stream of JSON objects, one per line: `{"type": "ADDED", "object": {...}}`.
"""

import asyncio
import socket
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Any, Final, NamedTuple
from urllib.parse import quote
from weakref import WeakSet

import aiohttp
import orjson
from yarl import URL

from strandline_cluster.model import KINDS, LABEL_CLUSTER, LEASE, NAMESPACE, TOPIC, Object
from strandline_cluster.model.declaration import needs_managed_fields
from strandline_cluster.stores.kubernetes_access import Access, AccessError
from strandline_cluster.stores.store import (
    Event,
    EventType,
    Gone,
    Invalid,
    Operation,
    Subresource,
    Test,
    Unavailable,
)
from strandline_cluster.stores.write_timeout import WriteTimeout

# Longer server messages are shortened to this many characters.
_MAX_MESSAGE: Final = 500
# Upper limit on the delay that a server may request with Retry-After.
_MAX_RETRY_AFTER_S: Final = 30.0
# Status codes that reject the request itself, so that a retry cannot help. 401 and 403 are excluded, because credentials
# rotate and roles and quotas change while a broker runs. `_error` has further rules for 404 and 410.
_REJECTION_CODES: Final = frozenset({400, 404, 409, 410, 413, 415, 422})
# The Status cause for a resource version that the server has not reached.
_TOO_NEW: Final = "ResourceVersionTooLarge"

# Go's JSON encoder escapes these characters, and the API server compares the strings of a patch's `test` in encoded
# form. A test of a value with "<" would therefore fail unless we escape it in the same way. In JSON these characters
# occur only inside strings, so a plain replacement is safe.
_GO_ESCAPES: Final = tuple(
    (char.encode(), b"\\u%04x" % ord(char))
    for char in ("<", ">", "&", "\N{LINE SEPARATOR}", "\N{PARAGRAPH SEPARATOR}")
)

# etcd limits an object to 1.5 MiB, but escaping can make it larger on the wire.
MAX_LINE_BYTES: Final = 16 << 20

JSON: Final = "application/json"
JSON_PATCH: Final = "application/json-patch+json"
# Only this much of an error response is read.
_MAX_ERROR_BYTES: Final = 64 << 10
# TCP keepalive settings. They detect a dead connection well before a broker's Lease would expire.
_KEEPALIVE_IDLE_S: Final = 3
_PROBE_INTERVAL_S: Final = 1
_PROBES: Final = 3


class Cause(NamedTuple):
    """One entry in `details.causes` of a Status."""

    reason: str
    message: str
    field: str


class ApiRejection(Exception):  # noqa: N818 - named like the API server's reasons
    """The API server rejected the request without executing it.

    `reason` is the reason in the Status (`NotFound`, `AlreadyExists`, `Invalid`, ...), or empty if the server gave none.

    A Status is the JSON object with which the API server describes an error. `code` is the HTTP status code, and
    `causes` has the Status's details, such as the fields that are invalid.
    """

    def __init__(self, code: int, reason: str, message: str, causes: tuple[Cause, ...] = ()) -> None:
        super().__init__(code, reason, message)
        self.code = code
        self.reason = reason
        self.message = message
        self.causes = causes

    def __str__(self) -> str:
        cause_messages = [
            f"{cause.field}: {cause.message}" if cause.field else cause.message
            for cause in self.causes
            if cause.message and cause.message not in self.message
        ]
        return _shortened("; ".join([self.message, *cause_messages]))

    @property
    def history_expired(self) -> bool:
        """Whether the server cannot resume from a resource version, because it is too old (410) or too new."""
        return self.code == 410 or any(cause.reason == _TOO_NEW for cause in self.causes)

    @property
    def not_applied(self) -> bool:
        """Whether a JSON patch could not be applied, because a `test` failed or a path is missing.

        The code is 422, as for a schema violation, but the Status has no causes.
        """
        return self.code == 422 and not self.causes


class NotServed(Unavailable):
    """The API server does not know the kind or the namespace of a request, for example because a CRD is missing."""


class Denied(Unavailable):
    """The API server denied the request because of a missing permission, a quota or a webhook.

    Nothing was written. An administrator can remove the cause at any time, so a later retry can succeed, as with any
    `Unavailable`. Until then the denial is worth reporting.
    """

    denied = True

    def __init__(self, code: int, message: str, *, retry_after_s: float | None = None) -> None:
        super().__init__(f"the API server returned {code} {message}", retry_after_s=retry_after_s)
        self.message = message


@dataclass(frozen=True, slots=True)
class ApiLimits:
    """The limits of one client. Requests queue at a concurrency limit, and raise `Unavailable` if they wait too long.

    More than 16 concurrent requests gain little, and 1,000 provoke 429 responses.
    """

    requests: int = 16
    """The maximum number of concurrent reads, not counting watches."""
    writes: int = 16
    """The maximum number of concurrent writes. They have their own limit, so that slow writes delay no read."""
    watches: int = 32
    """The maximum number of open watches. They have their own limit because each holds its slot for minutes."""
    queue_s: float = 15.0
    """How long a request or a watch may wait at its concurrency limit."""
    connect_s: float = 2.0
    """The timeout for opening a connection."""
    request_s: float = 5.0
    """The timeout of one request, and of the start of a watch. `WriteTimeout` extends it while writes are slow."""
    watch_idle_timeout_s: float = 75.0
    """A watch ends if it receives no bytes for this long."""
    lease_idle_timeout_s: float = 3.5
    """The idle timeout for a watch of Leases.

    Brokers renew their Leases every 3 s, so a longer gap suggests that the server has stalled. The watcher must notice
    the stall before the missing renewals make every broker appear dead.
    """
    response_bytes: int = 64 << 20
    """The maximum size of the response to one request."""


class _ConnectionPool(aiohttp.TCPConnector):
    """A pool that can stop reusing its current connections.

    A proxy that has lost its backend keeps connections open but silent, which TCP keepalive cannot detect. Each of them
    would cost another request its whole timeout.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # A connection is identified by its protocol object, which lives as long as its socket.
        self._used_protocols: WeakSet[object] = WeakSet()
        self._retired_protocols: WeakSet[object] = WeakSet()

    def retire_connections(self) -> None:
        """Give further requests new connections. Running requests and watches continue."""
        self._retired_protocols |= self._used_protocols

    async def connect(self, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        """Return an idle or a new connection, and close the retired ones that come up first."""
        while True:
            connection = await super().connect(*arguments, **options)
            if connection.protocol not in self._retired_protocols:
                self._used_protocols.add(connection.protocol)
                return connection
            if connection.transport is not None:
                connection.transport.abort()  # a silent peer would not complete a TLS shutdown
            connection.close()


class KubernetesApi:
    """A connection pool for the API server in `access`. It is bound to the event loop of its first request."""

    def __init__(self, access: Access, limits: ApiLimits | None = None) -> None:
        self.access = access
        self.limits = limits if limits is not None else ApiLimits()
        self._reads = asyncio.Semaphore(self.limits.requests)
        self._writes = asyncio.Semaphore(self.limits.writes)
        self._write_timeout = WriteTimeout(self.limits.request_s)
        self._watches = asyncio.Semaphore(self.limits.watches)
        self._session: aiohttp.ClientSession | None = None
        self._pool: _ConnectionPool | None = None
        # The responses that are being read, so that `close` can interrupt their readers.
        self._responses: set[aiohttp.ClientResponse] = set()
        self._closed = False
        # The time in the newest `Date` header minus the monotonic clock.
        self._server_lead_s: float | None = None

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    def server_time_ms(self) -> int | None:
        """Return the API server's current time, to within a few seconds, or None if no response has shown it."""
        if self._server_lead_s is None:
            return None
        return int(1000 * (self._server_lead_s + time.monotonic()))

    def _note_server_time(self, date_header: str) -> None:
        with suppress(ValueError, OverflowError):
            sent_at = parsedate_to_datetime(date_header).replace(tzinfo=UTC)  # HTTP dates are in GMT
            self._server_lead_s = sent_at.timestamp() - time.monotonic()

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        content_type: str = JSON,
        accept: str = JSON,
        timeout_s: float | None = None,
    ) -> Any:
        """Send one request and return the parsed JSON response, in the representation that `accept` selects.

        Raises ApiRejection if the server rejected the request. Any other failure raises Unavailable, and the outcome of a
        write is then unknown.
        """
        headers = {"Content-Type": content_type} if body is not None else {}
        if accept != JSON:
            headers["Accept"] = accept
        limited = self._limit_read if method == "GET" else self._limit_write
        try:
            async with limited(timeout_s), self._send(method, path, query, headers, body) as response:
                with self._awaiting_server():
                    content = await self._read(response)
        except (aiohttp.ClientError, OSError, ValueError, AccessError) as error:
            raise self._unavailable(method, path, error) from None
        try:
            return orjson.loads(content)
        except orjson.JSONDecodeError:
            raise Unavailable(f"{method} {path}: the response of {len(content)} bytes is not JSON") from None

    async def stream(
        self, path: str, query: Mapping[str, str], *, idle_timeout_s: float
    ) -> AsyncGenerator[bytes]:
        """Yield the chunks of a streaming response until the connection closes or is idle for `idle_timeout_s` seconds.

        A closed stream is not an error, because servers restart and also close streams deliberately. Raises the same errors
        as `request`, but only before the first chunk.
        """
        has_response = False
        try:
            async with self._slot(self._watches), AsyncExitStack() as stack:
                async with asyncio.timeout(self.limits.request_s):
                    response = await stack.enter_async_context(self._send("GET", path, query, {}, None))
                has_response = True
                while True:
                    async with asyncio.timeout(idle_timeout_s):
                        chunk = await response.content.readany()
                    if not chunk:
                        return
                    yield chunk
        except (aiohttp.ClientError, OSError, ValueError, AccessError) as error:
            # Once the stream has begun, a broken connection or an idle timeout only ends the stream.
            if not has_response:
                raise self._unavailable("GET", path, error) from None

    async def close(self) -> None:
        """Close all connections. Open streams end, and current and future requests fail."""
        self._closed = True
        for response in self._responses:
            # Closing the session closes the connections, but does not wake their readers.
            response.content.set_exception(aiohttp.ClientConnectionError("closed"))
        if self._session is not None:
            await self._session.close()

    @asynccontextmanager
    async def _limit_read(self, timeout_s: float | None) -> AsyncIterator[None]:
        """Apply the limits of a read to the block. Raises TimeoutError."""
        async with self._slot(self._reads):
            async with asyncio.timeout(self.limits.request_s if timeout_s is None else timeout_s):
                yield

    @asynccontextmanager
    async def _limit_write(self, timeout_s: float | None) -> AsyncIterator[None]:
        """Apply the limits of a write to the block, and record its duration. Raises TimeoutError."""
        loop = asyncio.get_running_loop()
        async with self._slot(self._writes):
            started_at = loop.time()
            try:
                async with asyncio.timeout(self._write_timeout.seconds if timeout_s is None else timeout_s):
                    yield
            finally:
                self._write_timeout.record(loop.time() - started_at, loop.time())

    @asynccontextmanager
    async def _slot(self, slots: asyncio.Semaphore) -> AsyncIterator[None]:
        """Hold one of the limited request or watch slots. Raises TimeoutError if none becomes free."""
        async with asyncio.timeout(self.limits.queue_s):
            await slots.acquire()
        try:
            yield
        finally:
            slots.release()

    @contextmanager
    def _awaiting_server(self) -> Iterator[None]:
        """Retire the pooled connections if a timeout cancels the block, whether it is this client's or the caller's."""
        try:
            yield
        except asyncio.CancelledError:
            if self._pool is not None:
                self._pool.retire_connections()
            raise

    @asynccontextmanager
    async def _send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None,
        headers: Mapping[str, str],
        body: bytes | None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield a successful response with its body unread. Raises ApiRejection, Unavailable and aiohttp's errors."""
        url = URL(self.access.server + path, encoded=True).with_query(query)
        session = self._open_session()
        token = self.access.token
        for attempt in range(2):
            request_headers = {"Authorization": f"Bearer {token.current()}", **headers} if token else headers
            with self._awaiting_server():
                response = await session.request(
                    method,
                    url,
                    data=body,
                    headers=request_headers,
                    allow_redirects=False,
                    server_hostname=self.access.server_name,
                )
            self._responses.add(response)
            try:
                if 200 <= response.status < 300:
                    self._note_server_time(response.headers.get("Date", ""))
                    yield response
                    return
                # An unauthenticated request was not executed, so it is safe to retry once with a rotated token.
                if response.status == 401 and attempt == 0 and token is not None:
                    is_rotated = token.reload()
                    if is_rotated:
                        continue
                raise await self._error(response)
            finally:
                self._responses.discard(response)
                _release_response(response)

    async def _error(self, response: aiohttp.ClientResponse) -> ApiRejection | Unavailable:
        body = b""
        try:
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) >= _MAX_ERROR_BYTES:
                    break
        except aiohttp.ClientError:
            pass  # report the part that was read
        return error_of(response.status, response.headers, body[:_MAX_ERROR_BYTES])

    async def _read(self, response: aiohttp.ClientResponse) -> bytes:
        limit = self.limits.response_bytes
        chunks: list[bytes] = []
        size = 0
        async for chunk in response.content.iter_any():
            size += len(chunk)
            if size > limit:
                raise Unavailable(f"a response from the API server has more than {limit} bytes")
            chunks.append(chunk)
        return b"".join(chunks)

    def _open_session(self) -> aiohttp.ClientSession:
        if self._closed:
            raise Unavailable("the client of the API server is closed")
        if self._session is None:
            self._pool = _ConnectionPool(
                ssl=self.access.tls if self.access.tls is not None else True,
                limit=self.limits.requests + self.limits.writes + self.limits.watches,
                socket_factory=_keepalive_socket,
            )
            self._session = aiohttp.ClientSession(
                connector=self._pool,
                # This class enforces request timeouts itself, because aiohttp's total timeout would also end watches.
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=self.limits.connect_s),
                headers={"User-Agent": "strandline", "Accept": JSON, "Accept-Encoding": "identity"},
                cookie_jar=aiohttp.DummyCookieJar(),
            )
        return self._session

    def _unavailable(self, method: str, path: str, error: Exception) -> Unavailable:
        """Return the error for the caller. It may quote the operating system, but never a request header."""
        text = str(error) if isinstance(error, OSError | AccessError) else ""
        if isinstance(error, TimeoutError):
            text = "timed out"
        return Unavailable(f"{method} {path}: {text or type(error).__name__}")


def _release_response(response: aiohttp.ClientResponse) -> None:
    """Abort a partly read response without a TLS shutdown, because the event loop may stop before that completes.

    A fully read response has already returned its connection to the pool.
    """
    connection = response.connection
    if connection is not None and connection.transport is not None:
        connection.transport.abort()
    response.close()


def _keepalive_socket(address: Any) -> socket.socket:
    """Return a socket whose connection fails if the peer's machine is unresponsive for a few seconds.

    A watch sends nothing. Without keepalive probes it would hang for minutes after a network partition and miss all Lease
    renewals.
    """
    family, type_, protocol, _, _ = address
    sock = socket.socket(family, type_, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", _KEEPALIVE_IDLE_S),
        ("TCP_KEEPINTVL", _PROBE_INTERVAL_S),
        ("TCP_KEEPCNT", _PROBES),
        ("TCP_USER_TIMEOUT", 1000 * (_KEEPALIVE_IDLE_S + _PROBE_INTERVAL_S * _PROBES)),
    ):
        if hasattr(socket, name):  # not available on every platform
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return sock


def collection_path(kind: str, namespace: str) -> str:
    """Return the path of all objects of a kind in a namespace."""
    info = KINDS[kind]
    root = "/api" if info.api_version == "v1" else "/apis"
    if kind == NAMESPACE:
        return f"{root}/{info.api_version}/{info.plural}"
    return f"{root}/{info.api_version}/namespaces/{quote(namespace, safe='')}/{info.plural}"


def object_path(kind: str, namespace: str, name: str, subresource: Subresource | None = None) -> str:
    """Return the path of one object, or of its status."""
    path = f"{collection_path(kind, namespace)}/{quote(name, safe='')}"
    return f"{path}/{subresource}" if subresource else path


def selector(kind: str) -> dict[str, str]:
    """Return the query parameters that exclude other applications' objects.

    Kubelets and leader elections also use Leases. Ours carry the label of their Cluster.
    """
    return {"labelSelector": LABEL_CLUSTER} if kind == LEASE else {}


def encode(value: Any) -> bytes:
    """Encode JSON with Go's escapes (see `_GO_ESCAPES`). Raises Invalid if the value is not serializable."""
    try:
        body = orjson.dumps(value)
    except TypeError as error:
        raise Invalid(f"not JSON: {error}") from error
    for char, escaped in _GO_ESCAPES:
        if char in body:
            body = body.replace(char, escaped)
    return body


def patch_body(uid: str, tests: Sequence[Test], operations: Sequence[Operation]) -> bytes:
    """Return the JSON patch that tests the UID and `tests` before it applies `operations`. Raises Invalid."""
    patch: list[Operation] = [{"op": "test", "path": "/metadata/uid", "value": uid}]
    patch += ({"op": "test", "path": path, "value": expected} for path, expected in tests)
    patch += operations
    return encode(patch)


def delete_body(uid: str, version: str | None) -> bytes:
    """Return DeleteOptions with the UID and, if given, the resource version as preconditions.

    Dependents are deleted in the background, as with kubectl.
    """
    preconditions = {"uid": uid} if version is None else {"uid": uid, "resourceVersion": version}
    return orjson.dumps(
        {
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "preconditions": preconditions,
            "propagationPolicy": "Background",
        }
    )


def received(kind: str, obj: Object) -> Object:
    """Normalize an object in place to the form of the store contract, and return it.

    Items in a list of Leases arrive without their kind. `managedFields` is dropped, because it is half of an object's size.
    Only some Topics keep it, to show which of their fields a manifest declares.
    """
    obj["apiVersion"] = KINDS[kind].api_version
    obj["kind"] = kind
    if kind != TOPIC or not needs_managed_fields(obj["metadata"]):
        obj["metadata"].pop("managedFields", None)
    return obj


class LineSplitter:
    """Splits a stream of chunks into lines, buffering at most `limit` bytes of an incomplete line."""

    __slots__ = ("_limit", "_pieces", "_size")

    def __init__(self, limit: int = MAX_LINE_BYTES) -> None:
        self._limit = limit
        self._pieces: list[bytes] = []
        self._size = 0

    def feed(self, chunk: bytes) -> Iterator[bytes]:
        """Yield the lines that `chunk` completes, without newlines. Raises Unavailable if a line exceeds the limit."""
        *lines, incomplete_line = chunk.split(b"\n")
        for line in lines:
            self._pieces.append(line)
            yield b"".join(self._pieces)
            self._pieces.clear()
            self._size = 0
        if incomplete_line:
            self._size += len(incomplete_line)
            if self._size > self._limit:
                raise Unavailable(f"a watch of the API server has a line above {self._limit} bytes")
            self._pieces.append(incomplete_line)


def event_of(kind: str, line: bytes) -> Event | None:
    """Parse one line of a watch. Return None for an empty line or a bookmark.

    Raises Gone if the history has expired, which the server reports as an event after HTTP 200. Raises Unavailable for any
    other server error and for a malformed line.
    """
    if not line.strip():
        return None
    try:
        frame: Any = orjson.loads(line)
        type_, obj = frame["type"], frame["object"]
        if type_ == "BOOKMARK":
            return None
        if type_ != "ERROR":
            event = Event(EventType(type_), received(kind, obj))
            assert event.version, "an event without a version"
            return event
    except (AssertionError, KeyError, TypeError, ValueError, AttributeError) as error:
        raise Unavailable(f"a watch of {kind} has a line that is not an event: {error!r}") from error
    raise watch_error(kind, error_in_stream(obj if isinstance(obj, dict) else {}))


def watch_error(kind: str, error: ApiRejection | Unavailable) -> Gone | Unavailable:
    """Translate a watch failure into an error of the store contract."""
    if isinstance(error, Unavailable):
        return error
    if error.history_expired:
        return Gone(f"events of {kind}: {error}")
    return Unavailable(f"the watch of {kind} was rejected: {error}")


def error_of(code: int, headers: Mapping[str, str], body: bytes) -> ApiRejection | Unavailable:
    """Return the error for a response with an HTTP status of 300 or above."""
    return _error(code, _status_of(body), body, _retry_after_s(headers))


def error_in_stream(status: Mapping[str, Any]) -> ApiRejection | Unavailable:
    """Return the error of a watch event of type ERROR, whose object is a Status."""
    code = status.get("code")
    return _error(code if isinstance(code, int) else 500, status, b"", None)


def _error(
    code: int, status: Mapping[str, Any] | None, body: bytes, retry_after_s: float | None
) -> ApiRejection | Unavailable:
    """Classify a failure as a rejection or as one of the kinds of `Unavailable`. `status` is the parsed Status, if any."""
    if status is None:
        # A response without a Status is not a rejection. Either a CRD is missing, or a proxy responded.
        text = body[: 4 * _MAX_MESSAGE].decode("utf-8", "replace").strip()  # a character has up to 4 bytes
        message = f"{code} {text}"[:_MAX_MESSAGE]
        error_type = NotServed if code == 404 else Unavailable
        return error_type(f"the API server returned {message}", retry_after_s=retry_after_s)
    details = status.get("details") or {}
    causes = tuple(_cause(entry) for entry in details.get("causes") or () if isinstance(entry, dict))
    message = _shortened(str(status.get("message") or ""))
    rejection = ApiRejection(code, str(status.get("reason") or ""), message, causes)
    if rejection.history_expired:
        return rejection
    if code in _REJECTION_CODES and not _is_missing_namespace_or_kind(code, details):
        return rejection
    seconds = details.get("retryAfterSeconds")
    if retry_after_s is None and isinstance(seconds, int) and seconds > 0:
        retry_after_s = min(float(seconds), _MAX_RETRY_AFTER_S)
    if code == 403 or (code == 500 and "webhook" in message):
        return Denied(code, message, retry_after_s=retry_after_s)
    error_type = NotServed if code == 404 else Unavailable
    return error_type(f"the API server returned {code} {message}", retry_after_s=retry_after_s)


def _cause(entry: Mapping[str, Any]) -> Cause:
    return Cause(
        reason=str(entry.get("reason") or ""),
        message=str(entry.get("message") or ""),
        field=str(entry.get("field") or ""),
    )


def _shortened(text: str) -> str:
    """Shorten a long message in the middle, because some quote the whole object and end with the actual problem."""
    if len(text) <= _MAX_MESSAGE:
        return text
    head = _MAX_MESSAGE // 4
    tail = _MAX_MESSAGE - head
    return f"{text[:head]} ... {text[-tail:]}"


def _is_missing_namespace_or_kind(code: int, details: Mapping[str, Any]) -> bool:
    """Return whether a 404 is about a missing namespace or kind, and not about the object."""
    return code == 404 and (details.get("kind") == "namespaces" or not details.get("name"))


def _status_of(body: bytes) -> dict[str, Any] | None:
    try:
        status = orjson.loads(body)
    except orjson.JSONDecodeError:
        return None
    return status if isinstance(status, dict) and status.get("kind") == "Status" else None


def _retry_after_s(headers: Mapping[str, str]) -> float | None:
    """Return the delay in the Retry-After header. Only seconds are supported, which is the form that API servers send."""
    text = headers.get("Retry-After", "").strip()
    if not (text.isascii() and text.isdigit()):
        return None
    return min(float(text), _MAX_RETRY_AFTER_S)
