"""The data directory of a stopped `strandline dev`, for tests of commands that read and write its store."""

import asyncio
import time
from pathlib import Path
from typing import Any

from tests.harness.operator.trace_harness import Trace

from strandline_cluster.model import CLUSTER, TOPIC, Object, new_object
from strandline_cluster.stores.sqlite_store import SqliteStore


class StoredCluster:
    """A cluster `demo` whose controller decides only when a test calls `settle`."""

    def __init__(self, path: Path, brokers: int = 3) -> None:
        path.mkdir(exist_ok=True)
        self.path = path
        self._brokers = brokers
        spec = {
            "replicas": brokers,
            "flush": "Fsync",
            "kafkaAdmin": "All",
            "tiering": {"bucket": "directory"},
        }
        self.use(lambda store: store.create(CLUSTER, new_object(CLUSTER, "demo", spec)))

    def use(self, work: Any) -> Any:
        """Return the result of the coroutine `work(store)`."""

        async def run() -> Any:
            store = SqliteStore(self.path / "cluster.db")
            try:
                return await work(store)
            finally:
                await store.close()

        return asyncio.run(run())

    def settle(self) -> None:
        """Apply the controller's decisions until none is left, as if all brokers ran."""

        async def work(store: SqliteStore) -> None:
            trace = Trace()
            trace.is_bucket_empty = True  # Nothing here runs a restore.
            await trace.store.close()
            trace.store, trace.now_ms = store, time.time_ns() // 1_000_000
            for broker in range(self._brokers):
                await trace.do_broker([str(broker), "running"], {})
            await trace.do_settle(["quietly"], {})

        self.use(work)

    def add_topic(self, name: str, labels: dict[str, str] | None = None, **spec: Any) -> None:
        """Create a Topic and its partitions."""
        topic = new_object(TOPIC, name, {"clusterRef": {"name": "demo"}, **spec}, labels=labels)
        self.use(lambda store: store.create(TOPIC, topic))
        self.settle()

    def delete_topic(self, name: str) -> None:
        """Delete a Topic and let the controller apply its deletion policy."""
        uid = self.get(TOPIC, name)["metadata"]["uid"]
        self.use(lambda store: store.delete_if(TOPIC, name, uid=uid))
        self.settle()

    def get(self, kind: str, name: str) -> Object:
        """Return one object."""
        return self.use(lambda store: store.get(kind, name))

    def objects(self, kind: str) -> list[Object]:
        """Return all objects of a kind."""
        return self.use(lambda store: store.list(kind))[0]

    @property
    def spec(self) -> dict[str, Any]:
        """The Cluster's spec."""
        return self.get(CLUSTER, "demo")["spec"]
