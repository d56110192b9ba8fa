"""A small HTTP API server with the semantics of `SqliteStore` and the protocol of Kubernetes.

It tests how the Kubernetes client maps that protocol to the store contract, and it can inject protocol errors that a real
server cannot be made to produce. `tests/kubernetes` runs the same contract against a real API server.
"""

import asyncio
import json
import time
import uuid
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from strandline_cluster.model import KINDS, Object
from strandline_cluster.stores import sqlite_store
from strandline_cluster.stores.object_rules import apply_operations
from strandline_cluster.stores.store import AlreadyExists, Conflict, Gone, Invalid, NotFound

NAMESPACE = "test"
PLURALS = {info.plural: kind for kind, info in KINDS.items()}
Handler = Callable[[web.Request], Awaitable[web.StreamResponse | None]]


def status(code: int, reason: str, message: str, **details: Any) -> web.Response:
    """Return an error in the format of an API server."""
    body = {
        "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason, "message": message,
        "details": details,
    }  # fmt: skip
    return web.json_response(body, status=code)


class FakeApiServer:
    """Use it as `async with FakeApiServer() as server:`, and connect clients to `server.url`.

    Each of `interceptors` receives one request and returns a response, or None to let the request through. If `tokens` is
    not empty, every request must carry one of them.
    """

    def __init__(self, *, history: int = 1_000) -> None:
        connection = sqlite_store.connect(":memory:")
        sqlite_store.prepare(connection)
        self._engine = sqlite_store.Engine(
            connection,
            history=history,
            validator=None,
            new_uid=lambda: str(uuid.uuid4()),
            now_ms=lambda: time.time_ns() // 1_000_000,
        )
        self._written = asyncio.Event()
        self._snapshots: dict[str, tuple[list[Object], str]] = {}
        self.interceptors: deque[Handler] = deque()
        self.tokens: set[str] = set()
        self.requests: list[tuple[str, str]] = []
        self.watches = 0
        app = web.Application(middlewares=[self._before])
        for group in ("/api", "/apis/{group}"):
            base = group + "/{version}/namespaces/{namespace}/{plural}"
            app.router.add_get(base, self._list_or_watch)
            app.router.add_post(base, self._create)
            for path, subresource in ((base + "/{name}", None), (base + "/{name}/status", "status")):
                app.router.add_get(path, self._get)
                app.router.add_delete(path, self._delete)
                app.router.add_patch(path, self._patch_of(subresource))
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        self.url = ""

    async def __aenter__(self) -> FakeApiServer:
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0)
        await site.start()
        self.url = "http://{}:{}".format(*self._runner.addresses[0][:2])
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()
        self._engine.close()

    @web.middleware
    async def _before(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        self.requests.append((request.method, request.path_qs))
        if (
            self.tokens
            and request.headers.get("Authorization", "").removeprefix("Bearer ") not in self.tokens
        ):
            return status(401, "Unauthorized", "Unauthorized")
        if self.interceptors:
            answer = await self.interceptors.popleft()(request)
            if answer is not None:
                return answer
        if request.match_info.get("plural") not in PLURALS:
            return web.Response(status=404, text="404 page not found\n")
        if request.match_info["namespace"] != NAMESPACE and request.method == "POST":
            return status(404, "NotFound", "there is no namespace", name=NAMESPACE, kind="namespaces")
        try:
            return await handler(request)
        except NotFound as error:
            return status(404, "NotFound", str(error), name=request.match_info.get("name"))
        except AlreadyExists as error:
            return status(409, "AlreadyExists", str(error))
        except Invalid as error:
            return status(
                422, "Invalid", str(error), causes=[{"reason": "FieldValueInvalid", "message": str(error)}]
            )

    def _kind(self, request: web.Request) -> str:
        return PLURALS[request.match_info["plural"]]

    def _sent(self, obj: Object) -> web.Response:
        obj["metadata"]["managedFields"] = [{"manager": "strandline", "fieldsV1": {"f:spec": {}}}]
        return web.json_response(obj)

    def _wake(self) -> None:
        written, self._written = self._written, asyncio.Event()
        written.set()

    async def _get(self, request: web.Request) -> web.StreamResponse:
        return self._sent(self._engine.get(self._kind(request), request.match_info["name"]))

    async def _create(self, request: web.Request) -> web.StreamResponse:
        created = self._engine.create(self._kind(request), await request.json())
        self._wake()
        return self._sent(created)

    def _patch_of(self, subresource: Any) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
        async def patch(request: web.Request) -> web.StreamResponse:
            kind, name = self._kind(request), request.match_info["name"]
            assert request.content_type == "application/json-patch+json"
            operations = await request.json()
            current = self._engine.get(kind, name)
            try:
                apply_operations(kind, current, operations)
            except Conflict, Invalid:
                # The error does not reveal whether a `test` operation failed or a path is missing.
                return status(
                    422, "Invalid", "the server rejected our request due to an error in our request"
                )
            uid = current["metadata"]["uid"]
            patched = self._engine.patch_if(kind, name, uid, (), operations, subresource)
            self._wake()
            return self._sent(patched)

        return patch

    async def _delete(self, request: web.Request) -> web.StreamResponse:
        kind, name = self._kind(request), request.match_info["name"]
        preconditions = (await request.json())["preconditions"]
        version = preconditions.get("resourceVersion")
        tests = [("/metadata/resourceVersion", version)] if version else []
        try:
            self._engine.delete_if(kind, name, preconditions["uid"], tests)
        except Conflict as error:
            return status(409, "Conflict", f"Precondition failed: {error}", name=name)
        self._wake()
        return web.json_response({"kind": "Status", "apiVersion": "v1", "status": "Success"})

    async def _list_or_watch(self, request: web.Request) -> web.StreamResponse:
        if request.query.get("watch"):
            return await self._watch(request)
        assert "resourceVersion" not in request.query, "a list must be a consistent read"
        kind = self._kind(request)
        token, _, offset = request.query.get("continue", "").partition(":")
        if not token:
            token = str(uuid.uuid4())
            self._snapshots[token] = self._engine.list_objects(kind)
        elif token not in self._snapshots:
            return status(410, "Expired", "The provided continue parameter is too old")
        found, version = self._snapshots[token]
        found = [obj for obj in found if self._selected(request, obj)]
        start, limit = int(offset or 0), int(request.query["limit"])
        items = json.loads(json.dumps(found[start : start + limit]))
        for obj in items:
            # Typed lists name the kind once, for the list.
            del obj["kind"], obj["apiVersion"]
        more = f"{token}:{start + limit}" if start + limit < len(found) else ""
        metadata = {"resourceVersion": version, "continue": more}
        return web.json_response({"kind": f"{kind}List", "metadata": metadata, "items": items})

    def _selected(self, request: web.Request, obj: Object) -> bool:
        labels = obj["metadata"].get("labels") or {}
        wanted = (one.partition("=") for one in request.query.get("labelSelector", "").split(",") if one)
        return all(key in labels and (not equals or labels[key] == value) for key, equals, value in wanted)

    def forget_continuations(self) -> None:
        """Expire the continue tokens of all lists in progress."""
        self._snapshots.clear()

    async def _watch(self, request: web.Request) -> web.StreamResponse:
        kind, version = self._kind(request), request.query["resourceVersion"]
        if not version.isdigit():
            return status(400, "BadRequest", f"Invalid value: {version!r}: invalid resource version")
        stream = web.StreamResponse()
        await stream.prepare(request)
        self.watches += 1
        position = int(version)
        await send(stream, {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": version}}})
        while True:
            waiting = self._written
            try:
                events = self._engine.events_after(kind, position, 256)
            except Gone as error:
                gone = {"kind": "Status", "code": 410, "reason": "Expired", "message": str(error)}
                await send(stream, {"type": "ERROR", "object": gone})
                return stream
            for event in events:
                position = int(event.version)
                if self._selected(request, event.object):
                    await send(stream, {"type": event.type.value, "object": event.object})
            await waiting.wait()


async def send(stream: web.StreamResponse, frame: dict[str, Any]) -> None:
    await stream.write(json.dumps(frame).encode() + b"\n")
