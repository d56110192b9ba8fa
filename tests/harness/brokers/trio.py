"""Three in-process brokers that replicate one topic; see `in_process`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.harness.brokers.in_process import Cluster, cluster, crash, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, Client, batch, fetch, produce, row, values

from strandline_broker.replica.partition import Partition
from strandline_broker.seams.disk import Disk
from strandline_broker.server.broker import Broker
from strandline_cluster.model import PartitionState
from strandline_cluster.settings.cluster_settings import AUTO_LEADER_REBALANCE
from strandline_cluster.stores.store import ClusterStore
from strandline_protocol.apis import ApiKey
from strandline_tiered.stores.object_store import ObjectStore

TOPIC = "t"


class Trio:
    """The running brokers by id."""

    def __init__(
        self, made: Cluster, token_file: Path, racks: Sequence[str], keys: Mapping[str, str]
    ) -> None:
        self.made = made
        self._racks = racks
        self._keys = keys
        self.brokers: dict[int, Broker] = {}
        self._token_file = token_file

    def prepare(
        self, broker_id: int, *, disk: Disk | None = None, store: ClusterStore | None = None, **keys: str
    ) -> Broker:
        """Return a broker that is not started yet, with the shared settings and the given ones."""
        host = self.made.machines.host(broker_id)
        settings = {
            "listeners": f"PLAINTEXT://{host}:0,INTERNAL://{host}:0",
            "listener_security_protocol_map": "INTERNAL:PLAINTEXT",
            "inter_broker_listener_name": "INTERNAL",
            "inter_broker_token_file": str(self._token_file),
            "lease_duration_ms": str(self.made.machines.lease_duration_ms),
            "lease_renew_ms": "500",
            **({"rack": self._racks[broker_id]} if self._racks else {}),
            **self._keys,
            **keys,
        }
        return self.made.broker(broker_id, disk=disk, store=store, **settings)

    async def start(
        self, broker_id: int, *, disk: Disk | None = None, store: ClusterStore | None = None, **keys: str
    ) -> Broker:
        """Start a broker, or restart it on its existing data."""
        broker = self.prepare(broker_id, disk=disk, store=store, **keys)
        await broker.start()
        self.brokers[broker_id] = broker
        return broker

    async def stop(self, broker_id: int) -> None:
        """Stop a broker gracefully."""
        await self.brokers.pop(broker_id).stop()

    async def crash(self, broker_id: int, *, seen: bool = True) -> None:
        """Kill a broker as `kill -9` does. With `seen`, the controller is notified of the exit, as by a supervisor."""
        await crash(self.brokers.pop(broker_id))
        if seen:
            self.made.controller.process_ended(broker_id)

    def partition(self, broker_id: int, index: int = 0) -> Partition | None:
        """Return a partition of the topic on a broker."""
        broker = self.brokers.get(broker_id)
        return broker.replicas.find(TOPIC, index) if broker is not None else None

    def leader(self, index: int = 0) -> Broker | None:
        """Return the broker that leads a partition in the newest epoch."""
        led = [
            (partition.leader_epoch, broker)
            for broker_id, broker in self.brokers.items()
            if (partition := self.partition(broker_id, index)) is not None and partition.is_leader
        ]
        return max(led, key=lambda entry: entry[0])[1] if led else None

    def isr(self, index: int = 0) -> tuple[int, ...]:
        """Return the leader's ISR in replica order. It is empty if there is no leader."""
        broker = self.leader(index)
        partition = broker.replicas.find(TOPIC, index) if broker is not None else None
        if partition is None or partition.leadership is None:
            return ()
        return partition.leadership.state.isr_ids

    async def in_sync(self, count: int, index: int = 0) -> Broker:
        """Wait until that many replicas are in sync, and return the leader."""
        await until(lambda: len(self.isr(index)) == count)
        broker = self.leader(index)
        assert broker is not None
        return broker

    @contextlib.asynccontextmanager
    async def client(self, broker: Broker) -> AsyncIterator[Client]:
        """Return a connection to a broker. It is closed when the cluster stops."""
        client = await self.made.connect(broker)
        try:
            yield client
        finally:
            await client.close()

    async def write(self, *texts: bytes, acks: int = -1, index: int = 0) -> list[int]:
        """Produce to the leader; return the error codes."""
        await until(lambda: self.leader(index) is not None)
        broker = self.leader(index)
        assert broker is not None
        client = await self.made.connect(broker)
        codes = []
        for text in texts:
            answer = await client.ask(
                ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {index: batch(text)}, acks=acks)
            )
            codes.append(int(row(answer).error_code))
        await client.close()
        return codes

    async def read(self, broker: Broker, index: int = 0) -> list[bytes | None]:
        """Return every value that consumers see at a broker."""
        client = await self.made.connect(broker)
        answer = await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {index: 0}))
        await client.close()
        return [value for _, value in values(row(answer))]

    def log_ends(self, index: int = 0) -> dict[int, int]:
        """Return the log end offset on each running broker."""
        found = {broker_id: self.partition(broker_id, index) for broker_id in self.brokers}
        return {broker_id: p.log.end_offset for broker_id, p in found.items() if p is not None}


@contextlib.asynccontextmanager
async def trio(
    directory: Path,
    racks: Sequence[str] = (),
    *,
    brokers: int = 3,
    rebalance: bool = False,
    bucket: ObjectStore | None = None,
    **keys: str,
) -> AsyncIterator[Trio]:
    """Yield a controller and its running brokers, optionally in racks. Brokers that still run on exit are killed.

    `rebalance` enables automatic preferred leader elections, which would disturb most tests. `bucket` is the object store
    to which all brokers upload sealed segments.
    """
    token = directory / "token"
    token.write_text("0123456789abcdef" * 4)
    config = {} if rebalance else {AUTO_LEADER_REBALANCE: "false"}
    async with cluster(directory, brokers=brokers, config=config) as made:
        made.bucket = bucket
        three = Trio(made, token, racks, keys)
        try:
            await asyncio.gather(*(three.start(broker_id) for broker_id in range(brokers)))
            yield three
        finally:
            for broker_id in list(three.brokers):
                await three.crash(broker_id, seen=False)


async def ask(three: Trio, key: ApiKey, version: int, body: Mapping[str, Any]) -> Any:
    """Send one request to any running broker."""
    client = await three.made.connect(next(iter(three.brokers.values())))
    try:
        return await client.ask(key, version, body)
    finally:
        await client.close()


def states(three: Trio) -> list[PartitionState]:
    """Return the partitions as the controller sees them."""
    topic = three.made.controller.view.topic_by_name(TOPIC)
    return [state for _, state in topic.partitions()] if topic is not None else []


async def patch_spec(store: ClusterStore, kind: str, name: str, key: str, value: object) -> None:
    obj = await store.get(kind, name)
    operations = [{"op": "add", "path": f"/spec/{key}", "value": value}]
    await store.patch_if(kind, name, uid=obj["metadata"]["uid"], tests=[], operations=operations)


_BROKER_CONFIG = 4
_SET = 0


async def limit(three: Trio, direction: str, rate: int) -> None:
    """Set the throttle rate as `kafka-configs` does, and wait until every running broker has applied it."""
    name = f"{direction}.replication.throttled.rate"
    config = {"name": name, "config_operation": _SET, "value": str(rate)}
    resource = {"resource_type": _BROKER_CONFIG, "resource_name": "", "configs": [config]}
    client = await three.made.connect(next(iter(three.brokers.values())))
    answer = await client.ask(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": [resource], "validate_only": False}
    )
    await client.close()
    assert answer.responses[0].error_code == 0

    def rates() -> set[float | None]:
        return {getattr(broker.replication.throttles, direction).rate for broker in three.brokers.values()}

    await until(lambda: rates() == {rate})
