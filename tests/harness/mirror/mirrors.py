"""Two clusters of one broker each, and copiers between them, on virtual time."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace

from tests.harness.brokers import in_process, raw_client
from tests.harness.brokers.machines import SimulatedMachines
from tests.harness.brokers.trio import trio
from tests.virtual.store import MemoryStore
from tests.virtual.store_server import StoreServer

from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.configs import alter_settings, describe_settings
from strandline_client.kafka.requests.groups import Committed, commit_offsets, fetch_offsets
from strandline_client.kafka.requests.offsets import EARLIEST, LATEST, list_offset
from strandline_client.kafka.requests.topics import create_topic
from strandline_protocol import batch
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror.clusters import connect
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.plan import Plan, make_plan
from strandline_workers.mirror.spec import MirrorSpec, Selector
from strandline_workers.mirror.status import MirrorStatus

PORT = 9092
SHOP = (Selector("shop.", is_prefix=True),)
SPEC = MirrorSpec(SHOP, SHOP)
_INTERNAL = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}


class _Machines(SimulatedMachines):
    """A cluster with its own hosts and ids on a shared network."""

    def __init__(self, loop, name, network=None):
        super().__init__(loop)
        self.name = name
        self.network = network or self.network
        self.store = MemoryStore(StoreServer(random.Random(name), now_ms=self.clock.now_ms, time=loop.time))

    def host(self, broker_id):
        return self.name


class Site:
    """One cluster, with a client whose requests are retried while they fail temporarily."""

    def __init__(self, made, hosts):
        self.made, machines = made, made.machines
        self.name = hosts[0]
        self.endpoint = Endpoint(",".join(f"{host}:{PORT}" for host in hosts))
        seams = machines.network.of("test"), machines.clock, random.Random(0)
        self.client = connect(Side.TARGET, lambda: self.endpoint, *seams)
        self.broker = None

    async def start(self, **keys):
        self.broker = self.made.broker(listeners=f"PLAINTEXT://{self.name}:{PORT}", **keys)
        await self.broker.start()

    async def crash(self):
        await in_process.crash(self.broker)
        self.broker = None
        self.made.controller.process_ended(0)

    async def retry(self, call):
        async with asyncio.timeout(raw_client.TIMEOUT_S):
            while True:
                try:
                    await self.client.refresh(None, bool)
                    return await call(self.client)
                except RequestError as error:
                    if "unavailable" not in problem_of(error).message:
                        raise
                await asyncio.sleep(0.2)

    async def leader_of(self, name, partitions=1):
        """Wait until a topic has leaders, and return the broker that leads its first partition."""
        await in_process.leads(self.broker, name, partitions)
        return self.broker

    async def ask(self, key, version, body, broker=None):
        client = await self.made.connect(broker or self.broker)
        try:
            return await client.ask(key, version, body)
        finally:
            await client.close()

    async def create(self, name, partitions=1, settings=None):
        await self.retry(lambda client: create_topic(client, name, partitions, settings or {}))
        await self.leader_of(name, partitions)

    async def delete(self, name):
        response = await self.ask(ApiKey.DELETE_TOPICS, 5, {"topic_names": [name], "timeout": 20_000})
        assert response.responses[0].error_code == ErrorCode.NONE

    async def settings(self, name):
        found = (await self.retry(lambda client: describe_settings(client, [name])))[name]
        return {key: setting.value for key, setting in found.items()}

    async def alter(self, name, settings):
        await self.retry(lambda client: alter_settings(client, name, settings))

    async def produce(self, name, *values, partition=0, key=None):
        """Write one batch, and return the error code."""
        now_ms = self.made.machines.clock.now_ms()
        records = batch.build_batch(
            [batch.Record(timestamp=now_ms, key=key, value=value) for value in values]
        )
        return await self.produce_batch(name, records, partition)

    async def produce_batch(self, name, records, partition=0, transactional_id=None):
        body = raw_client.produce(name, {partition: records}) | {"transactional_id": transactional_id}
        return raw_client.row(await self.ask(ApiKey.PRODUCE, raw_client.PRODUCE_V, body)).error_code

    async def begin(self, name, *values, transactional_id="txn"):
        """Write a batch in a new transaction, and return a coroutine function that commits or aborts it."""
        ids = {"transactional_id": transactional_id}
        await self.ask(ApiKey.FIND_COORDINATOR, 3, {"key": transactional_id, "key_type": 1})
        found = await in_process.eventually(
            lambda: self.ask(ApiKey.INIT_PRODUCER_ID, 2, ids | {"transaction_timeout": 600_000}),
            lambda response: not response.error_code,
        )
        producer = {"producer_id": found.producer_id, "producer_epoch": found.producer_epoch}
        added = {f"v3_and_below_{field}": value for field, value in (ids | producer).items()}
        await self.ask(
            ApiKey.ADD_PARTITIONS_TO_TXN,
            3,
            added | {"v3_and_below_topics": [{"name": name, "partitions": [0]}]},
        )
        now_ms = self.made.machines.clock.now_ms()
        records = [batch.Record(timestamp=now_ms, value=value) for value in values]
        data = batch.build_batch(records, base_sequence=0, transactional=True, **producer)
        assert await self.produce_batch(name, data, 0, transactional_id) == ErrorCode.NONE

        async def end(*, commit):
            assert not (await self.ask(ApiKey.END_TXN, 3, ids | producer | {"committed": commit})).error_code

        return end

    async def offset(self, name, which=LATEST, partition=0, *, committed=False):
        return await self.retry(
            lambda client: list_offset(client, (name, partition), which, committed=committed)
        )

    async def read(self, name, partition=0):
        """Return all records, including aborted ones and markers."""
        start = await self.offset(name, EARLIEST, partition)
        row = raw_client.row(
            await self.ask(ApiKey.FETCH, raw_client.FETCH_V, raw_client.fetch(name, {partition: start}))
        )
        data = row.records or b""
        batches = [data[at : at + header.size] for at, header in batch.iter_batches(data)]
        return [record for entry in batches for record in batch.iter_records(entry) if record.offset >= start]

    async def delete_records(self, name, offset):
        topics = [{"name": name, "partitions": [{"partition_index": 0, "offset": offset}]}]
        response = await self.ask(ApiKey.DELETE_RECORDS, 2, {"topics": topics, "timeout": 5000})
        assert response.topics[0].partitions[0].error_code == ErrorCode.NONE

    async def commit(self, group, name, offset, metadata=""):
        offsets = {(name, 0): Committed(offset, metadata)}
        await self.retry(lambda client: commit_offsets(client, group, offsets))

    async def committed(self, group):
        found = await self.retry(lambda client: fetch_offsets(client, group))
        return {key: entry.offset for key, entry in found.items()}


class ReplicatedSite(Site):
    """Three brokers, for topics with one partition."""

    def __init__(self, three):
        super().__init__(three.made, [three.made.machines.host(broker_id) for broker_id in three.brokers])
        self._three = three

    async def leader_of(self, name, partitions=1):
        async def leaders():
            replicas = {broker: broker.replicas.find(name, 0) for broker in self._three.brokers.values()}
            return [broker for broker, replica in replicas.items() if replica and replica.is_leader]

        return (await in_process.eventually(leaders, bool))[0]

    async def restart_each_broker(self):
        """Move every leader and every coordinator at least once. The brokers then listen at `endpoint`."""
        for broker_id in sorted(self._three.brokers):
            host = self.made.machines.host(broker_id)
            await self._three.stop(broker_id)
            self.broker = await self._three.start(
                broker_id, listeners=f"PLAINTEXT://{host}:{PORT},INTERNAL://{host}:0"
            )
            await asyncio.sleep(2)


@contextlib.asynccontextmanager
async def replicated_site(directory) -> AsyncIterator[ReplicatedSite]:
    async with trio(directory) as three:
        made = ReplicatedSite(three)
        await made.restart_each_broker()
        with contextlib.closing(made.client.connections):
            yield made


def site_of(made, *brokers):
    """Return what `Pair` needs of a cluster that another harness runs."""
    servers = ("{}:{}".format(*broker.server.address("PLAINTEXT")) for broker in brokers)
    return SimpleNamespace(made=made, endpoint=Endpoint(",".join(servers)))


class Pair:
    """A source, a target, and at most one running copier."""

    def __init__(self, source, target):
        self.source, self.target = source, target
        self.network, self.clock = source.made.machines.network, source.made.machines.clock
        self.copier = self._task = None

    def new_copier(self, spec=SPEC, source=None, target=None):
        source, target = source or self.source, target or self.target
        return Copier(
            spec,
            lambda: source.endpoint,
            lambda: target.endpoint,
            network=self.network.of("copier"),
            clock=self.clock,
            rng=random.Random(0),
        )

    async def start(self, spec=SPEC, source=None, target=None):
        """Replace the running copier with a new one."""
        await self.run(self.new_copier(spec, source, target))

    async def run(self, copier):
        await self.kill()
        self.copier = copier
        self._task = asyncio.create_task(self.copier.run())

    async def kill(self):
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    async def inspect(self, spec=SPEC) -> MirrorStatus:
        with contextlib.closing(self.new_copier(spec)) as copier:
            return await copier.inspect()

    async def plan(self, spec=SPEC) -> Plan:
        with contextlib.closing(self.new_copier(spec)) as copier:
            return await make_plan(copier)

    async def until(self, condition: Callable[[MirrorStatus], object]) -> MirrorStatus:
        """Return the first status that satisfies the condition."""
        for _ in range(600):
            await asyncio.sleep(0.1)
            if self._task.done():
                self._task.result()
            if self.copier.ready and condition(status := self.copier.status()):
                return status
        raise AssertionError(self.copier.status())

    async def copied(self, *ends) -> MirrorStatus:
        """Wait until the partitions of all topics have these ends in the target."""
        return await self.until(
            lambda status: (
                tuple(entry.copied for topic in status.topics for entry in topic.partitions) == ends
            )
        )

    async def problem(self, reason) -> str:
        """Wait for a problem, and return its message."""
        status = await self.until(
            lambda status: reason in [problem.reason for problem in status.all_problems()]
        )
        return next(problem.message for problem in status.all_problems() if problem.reason == reason)


@contextlib.asynccontextmanager
async def site(directory, name, network=None, config=None, bucket=None, **keys) -> AsyncIterator[Site]:
    """Yield a running cluster."""
    machines = _Machines(asyncio.get_running_loop(), name, network)
    made = Site(in_process.Cluster(machines, directory / name), [name])
    made.made.bucket = bucket
    await made.made.start_controller(1, _INTERNAL | (config or {}))
    await made.start(**keys)
    try:
        yield made
    finally:
        made.client.connections.close()
        await made.made.disconnect()
        if made.broker is not None:
            await made.crash()
        await made.made.stop_controller()
        await made.made.store.close()


@contextlib.asynccontextmanager
async def pair(directory, source_config=None, **source_keys) -> AsyncIterator[Pair]:
    """Yield two running clusters."""
    async with (
        site(directory, "source", None, source_config, **source_keys) as source,
        site(directory, "target", source.made.machines.network) as target,
    ):
        both = Pair(source, target)
        try:
            yield both
        finally:
            await both.kill()
