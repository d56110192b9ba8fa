"""KubernetesApi: HTTP to one API server with bounds on everything, and every failure under its name.

It speaks through aiohttp and orjson: the generated client (`kubernetes.aio`) takes nearly twice the memory and time.
The class itself knows nothing of our objects: paths and bodies go in, JSON comes out. Pure functions beside it write
paths and bodies, and read events and errors.

An answer that is no success says something either about the request or about the server. `ApiRejection`: the request
was not carried out, and asking again the same way cannot help. `Unavailable`: whether a write happened is open.
Bodies may be anything: a proxy's page, or plain text as the API server's own 429 has.

A watch is an endless body of JSON objects, one a line: `{"type": "ADDED", "object": {...}}`.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import aiohttp
import orjson
from yarl import URL

from strandline_broker.cluster.kubernetes_access import Access, AccessError
from strandline_broker.cluster.model import KINDS, LABEL_CLUSTER, LEASE, Object
from strandline_broker.cluster.store import (
    Event,
    EventType,
    Gone,
    Invalid,
    Operation,
    Subresource,
    Test,
    Unavailable,
)

# Longest message of a server that is passed on, in characters.
_MAX_MESSAGE: Final = 500
# A server that asks for a longer pause than this is asked earlier all the same, in seconds.
_MAX_RETRY_AFTER_S: Final = 30.0
# Codes with which a server judges the request. 401 and 403 are not among them: credentials rotate, and roles and quotas
# change while a broker runs. 404 and 410 have rules of their own.
_REJECTION_CODES: Final = frozenset({400, 404, 409, 410, 413, 415, 422})
# Cause by which a server says that a version lies in the future.
_TOO_NEW: Final = "ResourceVersionTooLarge"

# Go's encoder escapes these inside strings, and the API server's patch library compares strings of a `test` as encoded.
# None of them occurs in JSON outside strings.
_GO_ESCAPES: Final = tuple(
    (char.encode(), b"\\u%04x" % ord(char))
    for char in ("<", ">", "&", "\N{LINE SEPARATOR}", "\N{PARAGRAPH SEPARATOR}")
)

# An object has at most 1.5 MiB in etcd, escapes may make more of it on the wire.
MAX_LINE_BYTES: Final = 16 << 20

JSON: Final = "application/json"
JSON_PATCH: Final = "application/json-patch+json"
# Of an answer that is an error, so much is read.
_MAX_ERROR_BYTES: Final = 64 << 10
# Dead connections are found in this time, in seconds, well below the time after which a silent broker counts as dead.
_KEEPALIVE_IDLE_S: Final = 3
_PROBE_INTERVAL_S: Final = 1
_PROBES: Final = 3


class Cause(NamedTuple):
    """One entry of a Status' `details.causes`."""

    reason: str
    message: str
    field: str


class ApiRejection(Exception):  # noqa: N818 - named like the API server's reasons
    """The API server judged the request and did not carry it out.

    `reason` is the Status' reason (`NotFound`, `AlreadyExists`, `Invalid`, ...), empty where the server gave none.
    """

    def __init__(self, code: int, reason: str, message: str, causes: tuple[Cause, ...] = ()) -> None:
        super().__init__(code, reason, message)
        self.code = code
        self.reason = reason
        self.message = message
        self.causes = causes

    def __str__(self) -> str:
        more = [
            f"{cause.field}: {cause.message}" if cause.field else cause.message
            for cause in self.causes
            if cause.message and cause.message not in self.message
        ]
        return _shortened("; ".join([self.message, *more]))

    @property
    def history_expired(self) -> bool:
        """Whether the server cannot continue from a version: too old (410), or of a future that never was."""
        return self.code == 410 or any(cause.reason == _TOO_NEW for cause in self.causes)

    @property
    def not_applied(self) -> bool:
        """Whether a JSON patch could not be applied: a `test` did not hold, or a path is not there.

        The code is 422 as for a refused schema, but no cause is given.
        """
        return self.code == 422 and not self.causes


class Denied(Unavailable):
    """The API server understood the request and does not carry it out now: for want of a right, by a quota or a webhook.

    Nothing was written. People can change the reason while a program runs, so asking again later can help, as with any
    `Unavailable`; until then it is worth telling them.
    """

    denied = True

    def __init__(self, code: int, message: str, *, retry_after_s: float | None = None) -> None:
        super().__init__(f"the API server answers {code} {message}", retry_after_s=retry_after_s)
        self.message = message


@dataclass(frozen=True, slots=True)
class ApiLimits:
    """Bounds of one client. At a bound requests wait; what waits too long is `Unavailable`.

    Requests at once: more than 16 bring little, and 1,000 bring 429. Times in seconds: of
    waiting for a turn, of connecting, of one request, of a watch without a byte. Leases have a shorter one: their brokers
    renew them every 3 s, and a server that stands still must be found out before it looks as if all brokers did.
    `answer_bytes`: largest answer.
    """

    requests: int = 16
    watches: int = 32
    queue_s: float = 15.0
    connect_s: float = 2.0
    request_s: float = 5.0
    watch_idle_timeout_s: float = 75.0
    lease_idle_timeout_s: float = 3.5
    answer_bytes: int = 64 << 20


class KubernetesApi:
    """A pool of connections to the API server of `access`; belongs to the event loop of its first request."""

    def __init__(self, access: Access, limits: ApiLimits | None = None) -> None:
        self.access = access
        self.limits = limits if limits is not None else ApiLimits()
        self._requests = asyncio.Semaphore(self.limits.requests)
        self._watches = asyncio.Semaphore(self.limits.watches)
        self._session: aiohttp.ClientSession | None = None
        self._responses: set[aiohttp.ClientResponse] = set()
        self._closed = False

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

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
        """Carry out one request and return the JSON of its answer, in the form that `accept` names.

        Raises ApiRejection when the server judged the request, Unavailable in any other case that is no success: a write
        may or may not have happened then.
        """
        headers = {"Content-Type": content_type} if body is not None else {}
        if accept != JSON:
            headers["Accept"] = accept
        try:
            async with self._slot(self._requests):
                async with asyncio.timeout(self.limits.request_s if timeout_s is None else timeout_s):
                    async with self._send(method, path, query, headers, body) as response:
                        answer = await self._read(response)
        except (aiohttp.ClientError, OSError, ValueError, AccessError) as error:
            raise self._unavailable(method, path, error) from None
        try:
            return orjson.loads(answer)
        except orjson.JSONDecodeError:
            raise Unavailable(f"{method} {path}: the answer of {len(answer)} bytes is no JSON") from None

    async def stream(
        self, path: str, query: Mapping[str, str], *, silence_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Yield the chunks of an answer that does not end by itself; return when the connection ends.

        An end is nothing bad: servers restart, and end streams on purpose. Raises what `request` raises, only before the
        first chunk. Returns, too, when nothing came for `silence_s` seconds.
        """
        begun = False
        try:
            async with self._slot(self._watches), AsyncExitStack() as stack:
                async with asyncio.timeout(self.limits.request_s):
                    response = await stack.enter_async_context(self._send("GET", path, query, {}, None))
                begun = True
                while True:
                    async with asyncio.timeout(silence_s):
                        chunk = await response.content.readany()
                    if not chunk:
                        return
                    yield chunk
        except (aiohttp.ClientError, OSError, ValueError, AccessError) as error:
            if not begun:
                raise self._unavailable("GET", path, error) from None

    async def close(self) -> None:
        """Close all connections; streams end, requests fail, now and later."""
        self._closed = True
        for answer in self._responses:
            # The session closes their connections, and tells nobody who reads.
            answer.content.set_exception(aiohttp.ClientConnectionError("closed"))
        if self._session is not None:
            await self._session.close()

    @asynccontextmanager
    async def _slot(self, slots: asyncio.Semaphore) -> AsyncIterator[None]:
        """Hold one of the bounded number of requests or watches. Raises TimeoutError when none comes free."""
        async with asyncio.timeout(self.limits.queue_s):
            await slots.acquire()
        try:
            yield
        finally:
            slots.release()

    @asynccontextmanager
    async def _send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None,
        headers: Mapping[str, str],
        body: bytes | None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Yield a successful answer, still unread. Raises ApiRejection, Unavailable, and aiohttp's errors."""
        url = URL(self.access.server + path, encoded=True).with_query(query)
        session = self._open_session()
        token = self.access.token
        for attempt in range(2):
            request_headers = {"Authorization": f"Bearer {token.current()}", **headers} if token else headers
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
                    yield response
                    return
                # A request that was not authenticated was not carried out: once more with a token that changed meanwhile.
                if response.status == 401 and attempt == 0 and token is not None and token.reload():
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
            pass  # what was read is all there is to say
        return error_of(response.status, response.headers, body[:_MAX_ERROR_BYTES])

    async def _read(self, response: aiohttp.ClientResponse) -> bytes:
        limit = self.limits.answer_bytes
        chunks: list[bytes] = []
        size = 0
        async for chunk in response.content.iter_any():
            size += len(chunk)
            if size > limit:
                raise Unavailable(f"an answer of the API server has more than {limit} bytes")
            chunks.append(chunk)
        return b"".join(chunks)

    def _open_session(self) -> aiohttp.ClientSession:
        if self._closed:
            raise Unavailable("the client of the API server is closed")
        if self._session is None:
            connector = aiohttp.TCPConnector(
                ssl=self.access.tls if self.access.tls is not None else True,
                limit=self.limits.requests + self.limits.watches,
                socket_factory=_keepalive_socket,
            )
            self._session = aiohttp.ClientSession(
                connector=connector,
                # The bounds of whole requests are above; aiohttp's own would count watches, too.
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=self.limits.connect_s),
                headers={"User-Agent": "strandline", "Accept": JSON, "Accept-Encoding": "identity"},
                cookie_jar=aiohttp.DummyCookieJar(),
            )
        return self._session

    def _unavailable(self, method: str, path: str, error: Exception) -> Unavailable:
        """Return the error for the caller: what the operating system said, and never a header of the request."""
        text = str(error) if isinstance(error, OSError | AccessError) else ""
        if isinstance(error, TimeoutError):
            text = "no answer in time"
        return Unavailable(f"{method} {path}: {text or type(error).__name__}")


def _release_response(response: aiohttp.ClientResponse) -> None:
    """End what was not read to its end: without TLS' goodbye, for which the loop may not live long enough.

    An answer that was read to its end gave its connection back already.
    """
    connection = response.connection
    if connection is not None and connection.transport is not None:
        connection.transport.abort()
    response.close()


def _keepalive_socket(address: Any) -> socket.socket:
    """Return a socket whose connection breaks when the other side's machine does not answer for some seconds.

    A watch has nothing to send: without probes it would wait on a cut network for minutes, and see no broker's Lease
    change meanwhile.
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
        if hasattr(socket, name):  # not every system has all of them
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return sock


def collection_path(kind: str, namespace: str) -> str:
    """Return the path of all objects of a kind in a namespace."""
    info = KINDS[kind]
    root = "/api" if info.api_version == "v1" else "/apis"
    return f"{root}/{info.api_version}/namespaces/{quote(namespace, safe='')}/{info.plural}"


def object_path(kind: str, namespace: str, name: str, subresource: Subresource | None = None) -> str:
    """Return the path of one object, or of its status."""
    path = f"{collection_path(kind, namespace)}/{quote(name, safe='')}"
    return f"{path}/{subresource}" if subresource else path


def selector(kind: str) -> dict[str, str]:
    """Return the query parameters that leave out what is not ours.

    Leases belong to everybody: to nodes' agents, to whoever elects a leader. Ours carry the label of their Cluster.
    """
    return {"labelSelector": LABEL_CLUSTER} if kind == LEASE else {}


def encode(value: Any) -> bytes:
    """Return JSON as Go would write it, see `patch_body`. Raises Invalid for what is not JSON."""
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
    """Return DeleteOptions that hold only for this UID and, if given, this version.

    Dependents go in the background, as with kubectl: nothing of ours waits for that.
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
    """Return an object as the contract has it; the argument is changed.

    Items of a list of Leases come without their kind. `managedFields` is half of an object's bytes, and nobody here
    reads it.
    """
    obj["apiVersion"] = KINDS[kind].api_version
    obj["kind"] = kind
    obj["metadata"].pop("managedFields", None)
    return obj


class LineSplitter:
    """Cuts a stream of chunks into lines. Holds at most `limit` bytes of an unfinished one."""

    __slots__ = ("_limit", "_rest", "_size")

    def __init__(self, limit: int = MAX_LINE_BYTES) -> None:
        self._limit = limit
        self._rest: list[bytes] = []
        self._size = 0

    def feed(self, chunk: bytes) -> Iterator[bytes]:
        """Yield the lines that `chunk` completes, without their ends. Raises Unavailable for an endless line."""
        *lines, last = chunk.split(b"\n")
        for line in lines:
            self._rest.append(line)
            yield b"".join(self._rest)
            self._rest.clear()
            self._size = 0
        if last:
            self._size += len(last)
            if self._size > self._limit:
                raise Unavailable(f"a watch of the API server has a line above {self._limit} bytes")
            self._rest.append(last)


def event_of(kind: str, line: bytes) -> Event | None:
    """Return the event of one line of a watch, or None for what is none (an empty line, a bookmark).

    Raises Gone when the history is no longer kept (it comes as an event, after HTTP 200), Unavailable for any other
    error of the server and for what is no watch event.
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
        raise Unavailable(f"a watch of {kind} has a line that is no event: {error!r}") from error
    raise watch_error(kind, error_in_stream(obj if isinstance(obj, dict) else {}))


def watch_error(kind: str, error: ApiRejection | Unavailable) -> Gone | Unavailable:
    """Return what the contract calls an error of a watch."""
    if isinstance(error, Unavailable):
        return error
    if error.history_expired:
        return Gone(f"events of {kind}: {error}")
    return Unavailable(f"the watch of {kind} was refused: {error}")


def error_of(code: int, headers: Mapping[str, str], body: bytes) -> ApiRejection | Unavailable:
    """Return the error that an answer with an HTTP code of 300 or above stands for."""
    return _error(code, _status_of(body), body, _retry_after_s(headers))


def error_in_stream(status: Mapping[str, Any]) -> ApiRejection | Unavailable:
    """Return the error of a watch event of type ERROR, whose object is a Status."""
    code = status.get("code")
    return _error(code if isinstance(code, int) else 500, status, b"", None)


def _error(
    code: int, status: Mapping[str, Any] | None, body: bytes, retry_after_s: float | None
) -> ApiRejection | Unavailable:
    if status is None:
        text = body[: 4 * _MAX_MESSAGE].decode("utf-8", "replace").strip()
        message = f"{code} {text}"[:_MAX_MESSAGE]
        # Without a Status it is no judgement: a path that no API serves (its CRD is missing), or a proxy's page.
        return Unavailable(f"the API server answers {message}", retry_after_s=retry_after_s)
    details = status.get("details") or {}
    causes = tuple(
        Cause(*(str(entry.get(key) or "") for key in ("reason", "message", "field")))
        for entry in details.get("causes") or ()
        if isinstance(entry, dict)
    )
    message = _shortened(str(status.get("message") or ""))
    rejection = ApiRejection(code, str(status.get("reason") or ""), message, causes)
    if rejection.history_expired or (
        code in _REJECTION_CODES and not _is_missing_namespace_or_kind(code, details)
    ):
        return rejection
    seconds = details.get("retryAfterSeconds")
    if retry_after_s is None and isinstance(seconds, int) and seconds > 0:
        retry_after_s = min(float(seconds), _MAX_RETRY_AFTER_S)
    if code == 403 or (code == 500 and "webhook" in message):
        return Denied(code, message, retry_after_s=retry_after_s)
    return Unavailable(f"the API server answers {code} {message}", retry_after_s=retry_after_s)


def _shortened(text: str) -> str:
    """Return a message of bearable length: some hold the whole object in the middle, and what is wrong at the end."""
    if len(text) <= _MAX_MESSAGE:
        return text
    head = _MAX_MESSAGE // 4
    return f"{text[:head]} ... {text[head - _MAX_MESSAGE :]}"


def _is_missing_namespace_or_kind(code: int, details: Mapping[str, Any]) -> bool:
    """Return whether a 404 says that there is no such namespace, or no such kind: nothing about the object."""
    return code == 404 and (details.get("kind") == "namespaces" or not details.get("name"))


def _status_of(body: bytes) -> dict[str, Any] | None:
    try:
        status = orjson.loads(body)
    except orjson.JSONDecodeError:
        return None
    return status if isinstance(status, dict) and status.get("kind") == "Status" else None


def _retry_after_s(headers: Mapping[str, str]) -> float | None:
    """Return the pause that the server asks for. Only seconds are understood, which is what API servers send."""
    text = headers.get("Retry-After", "").strip()
    if not (text.isascii() and text.isdigit()):
        return None
    return min(float(text), _MAX_RETRY_AFTER_S)
