"""An in-memory API server that implements the calls of the operator's client and records writes."""

import asyncio
import copy
import itertools
from collections.abc import AsyncGenerator, Callable, Mapping
from typing import Any

import orjson

from strandline_cluster.model import API_VERSION, KINDS, Object
from strandline_cluster.stores.kubernetes_api import ApiRejection, NotServed
from strandline_cluster.stores.store import Unavailable

Body = dict[str, Any]


class FakeApi:
    """A fake `KubernetesApi`. `objects` is keyed by path, and `writes` lists (method, path) of each effective write."""

    def __init__(self) -> None:
        self.objects: dict[str, Object] = {}
        self.writes: list[tuple[str, str]] = []
        self.whole_reads: list[str] = []
        self.away = False
        # API versions whose CRDs are not installed.
        self.unserved: set[str] = set()
        # Errors to raise on writes, keyed by a substring of the path.
        self.refusals: dict[str, Exception] = {}
        # Called with path and object after every write.
        self.on_write: Callable[[str, Object], None] = lambda path, obj: None
        self._versions = itertools.count(1)
        self._watchers: dict[asyncio.Event, None] = {}
        self._events: list[tuple[int, str, str, Object]] = []

    def server_time_ms(self) -> None:
        """Report no time, so that the operator uses its own clock."""

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        content_type: str = "",
        accept: str = "",
        timeout_s: float | None = None,
    ) -> Any:
        await asyncio.sleep(0)
        if self.away:
            raise Unavailable("away")
        if any(path.startswith(f"/apis/{version}") for version in self.unserved):
            raise NotServed("the API server returned 404 page not found")
        if path == f"/apis/{API_VERSION}":
            return {"resources": [{"name": info.plural} for info in KINDS.values()]}
        for refused, error in self.refusals.items():
            if refused in path and method != "GET" and not (query or {}).get("dryRun"):
                raise error
        content = orjson.loads(body) if body is not None else {}
        match method:
            case "GET" if _is_collection(path):
                return await self._list(path, query or {})
            case "GET" if "PartialObjectMetadata" in accept:
                return {"metadata": copy.deepcopy(self._found(path)["metadata"])}
            case "GET":
                self.whole_reads.append(path)
                return copy.deepcopy(self._found(path))
            case "POST" if path.endswith("/eviction"):
                return await self.remove(path.removesuffix("/eviction"))
            case "POST":
                name = (
                    content["metadata"].get("name")
                    or f"{content['metadata']['generateName']}{len(self.objects)}"
                )
                if f"{path}/{name}" in self.objects:
                    raise ApiRejection(409, "AlreadyExists", f"{path}/{name} exists")
                if (query or {}).get("dryRun"):
                    return content
                return await self.put(
                    f"{path}/{name}", {**content, "metadata": {**content["metadata"], "name": name}}
                )
            case "PATCH":
                return await self._patch(path, content, content_type)
            case "DELETE":
                if content["preconditions"]["uid"] != self._found(path)["metadata"]["uid"]:
                    raise ApiRejection(409, "Conflict", "another object")
                return await self.remove(path)
        raise AssertionError((method, path))

    async def stream(
        self, path: str, query: Mapping[str, str], *, idle_timeout_s: float
    ) -> AsyncGenerator[bytes]:
        version = int(query["resourceVersion"])
        changed = asyncio.Event()
        self._watchers[changed] = None
        while True:
            while not (news := [event for event in self._events if event[0] > version]):
                changed.clear()
                await changed.wait()
            version = news[-1][0]
            for _, type_, where, obj in news:
                if where.startswith(f"{path}/") and matches(obj, query):
                    yield orjson.dumps({"type": type_, "object": obj}) + b"\n"

    async def close(self) -> None:
        pass

    async def put(self, path: str, obj: Object) -> Object:
        """Store an object as the server would, and notify watchers."""
        old = self.objects.get(path)
        stored = copy.deepcopy(obj)
        version = next(self._versions)
        uid = old["metadata"]["uid"] if old else stored["metadata"].get("uid", f"uid-{version}")
        generation = old["metadata"]["generation"] + (old.get("spec") != stored.get("spec")) if old else 1
        stored["metadata"] |= {"uid": uid, "resourceVersion": str(version), "generation": generation}
        self.objects[path] = stored
        self.writes.append(("MODIFIED" if old else "ADDED", path))
        self._tell(version, "MODIFIED" if old else "ADDED", path, stored)
        return copy.deepcopy(stored)

    async def remove(self, path: str) -> Object:
        """Delete an object and notify watchers."""
        gone = self._found(path)
        del self.objects[path]
        self.writes.append(("DELETED", path))
        version = next(self._versions)
        gone["metadata"]["resourceVersion"] = str(version)
        self._tell(version, "DELETED", path, gone)
        return gone

    def _tell(self, version: int, type_: str, path: str, obj: Object) -> None:
        self._events.append((version, type_, path, copy.deepcopy(obj)))
        for watcher in self._watchers:
            watcher.set()
        self.on_write(path, obj)

    def _found(self, path: str) -> Object:
        if path not in self.objects:
            raise ApiRejection(404, "NotFound", f"no {path}")
        return self.objects[path]

    async def _list(self, path: str, query: Mapping[str, str]) -> Body:
        items = [
            {key: value for key, value in copy.deepcopy(obj).items() if key not in ("kind", "apiVersion")}
            for where, obj in sorted(self.objects.items())
            if where.rpartition("/")[0] == path and matches(obj, query)
        ]
        return {"items": items, "metadata": {"resourceVersion": str(next(self._versions))}}

    async def _patch(self, path: str, content: Any, content_type: str) -> Object:
        if content_type.startswith("application/apply-patch"):
            old = self.objects.get(path, {})
            version = content["metadata"].pop("resourceVersion", None)
            if old and version not in (None, old["metadata"]["resourceVersion"]):
                raise ApiRejection(409, "Conflict", "the object has been modified")
            merged = _merged(old, content)
            if content.get("kind") == "Service":
                merged["spec"]["selector"] = content["spec"]["selector"]  # an atomic map
                # The operator owns these annotations, so an apply removes those that it omits.
                merged["metadata"]["annotations"] = content["metadata"]["annotations"]
                if "loadBalancerSourceRanges" not in content["spec"]:
                    merged["spec"].pop("loadBalancerSourceRanges", None)
            return await self.put(path, merged)
        old = self._found(path)
        if content_type.startswith("application/json-patch"):
            raise AssertionError("the cluster store has tests of its own")
        for field in ("uid", "resourceVersion"):
            expected = content.get("metadata", {}).get(field)
            if expected is not None and expected != old["metadata"][field]:
                raise ApiRejection(409, "Conflict", f"{field} differs")
        return await self.put(path, _merged(old, content))


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        merged = {**old, **{key: _merged(old.get(key), value) for key, value in new.items()}}
        return {key: value for key, value in merged.items() if value is not None}
    return new


def _is_collection(path: str) -> bool:
    parts = path.strip("/").split("/")
    rest = parts[2:] if parts[0] == "api" else parts[3:]
    return len(rest) == 1 or (rest[0] == "namespaces" and len(rest) == 3)


def matches(obj: Object, query: Mapping[str, str]) -> bool:
    labels = obj["metadata"].get("labels") or {}
    fields = {f"involvedObject.{key}": text for key, text in (obj.get("involvedObject") or {}).items()}
    fields |= {
        "type": str(obj.get("type")),
        "reason": str(obj.get("reason")),
        "metadata.name": obj["metadata"].get("name", ""),
    }
    return all(
        known.get(k) == v
        for known, selector in ((labels, "labelSelector"), (fields, "fieldSelector"))
        for k, _, v in (part.partition("=") for part in query.get(selector, "").split(",") if part)
    )
