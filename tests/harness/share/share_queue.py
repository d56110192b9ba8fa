"""Share consumers at a partition leader, without a group coordinator. They belong to group `g` and read topic `t`."""

import asyncio
import contextlib

from tests.harness.brokers.in_process import cluster, eventually, leads, running, until
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce
from tests.harness.brokers.trio import TOPIC
from tests.harness.share.share_client import ACCEPT, Ack, ShareMember, ack_errors, configure_group, delivered
from tests.harness.share.share_state import MemoryShareState

from strandline_broker.share.state import UNSET, SharePartitionKey
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

GROUP = "g"


class Worker:
    """A member with its own connection."""

    def __init__(self, member_id, client, partitions, version=2):
        self.member = ShareMember(member_id, version=version)
        self.member.partitions = partitions
        self.client = client

    async def fetch(self, *acks, **fields):
        """Fetch, with acknowledgements for the first partition."""
        first = self.member.partitions[0]
        return await self.member.fetch(self.client, acks={first: acks} if acks else None, **fields)

    async def park(self, *acks, **fields):
        """Start a long poll, and return its task once it waits."""
        task = asyncio.create_task(self.fetch(*acks, **{"max_wait": 8000, **fields}))
        await asyncio.sleep(0.1)
        assert not task.done(), task.result()
        return task

    async def acknowledge(self, *acks):
        """Acknowledge records of the first partition, and return the error code."""
        (code,) = ack_errors(await self.member.acknowledge(self.client, {self.member.partitions[0]: acks}))
        return code

    async def drain(self, **fields):
        """Accept records until none arrives for two seconds, and return them. Like a client, report missing offsets."""
        found = []
        while True:
            response = await self.fetch(max_wait=2000, **fields)
            ranges = [r for t in response.responses for row in t.partitions for r in row.acquired_records]
            if not ranges:
                return found
            found += delivered(response)
            acks = [Ack(r.first_offset, r.last_offset, ACCEPT) for r in ranges]
            assert await self.acknowledge(*acks) is ErrorCode.NONE


class Queue:
    """The share partitions of the topic on one broker. `store` is the broker's, or a `MemoryShareState`."""

    def __init__(self, made, broker):
        self.made, self.broker, self.store = made, broker, broker.share_state
        topic = broker.view.topic_by_name(TOPIC)
        self.partitions = [(topic.topic_id, index) for index, _ in topic.partitions()]
        self.keys = [SharePartitionKey(GROUP, *partition) for partition in self.partitions]
        self._state_epoch = 0

    async def initialize(self, start_offset=UNSET):
        """Create or reset the stored state, as the group coordinator does."""

        async def attempt(key):
            with contextlib.suppress(KafkaError):
                return await self.store.initialize(key, self._state_epoch, start_offset) is None

        self._state_epoch += 1
        for key in self.keys:
            await eventually(lambda key=key: attempt(key), bool)

    async def start_offset(self):
        return (await self.store.summarize(self.keys[0])).start_offset

    async def worker(self, member_id="a", version=2, source=None):
        client = await self.made.connect(self.broker, source=source)
        return Worker(member_id, client, self.partitions, version)

    async def configure(self, **config):
        """Set group configs, with `_` in place of `.` and without the prefix `share.`."""
        named = {"share." + name.replace("_", "."): value for name, value in config.items()}
        await configure_group(await self.made.connect(self.broker), named)
        await until(lambda: named.items() <= self.broker.view.state.group_configs.get(GROUP, {}).items())

    async def produce(self, *sizes, index=0, value=b"x"):
        """Append one batch of each size."""
        client = await self.made.connect(self.broker)
        for size in sizes:
            await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {index: batch(*[value] * size)}))
        await client.close()


@contextlib.asynccontextmanager
async def queue(directory, *, partitions=1, start_offset=0, **settings):
    """Yield a `Queue` on a single broker whose share state is in a `MemoryShareState`."""
    async with cluster(directory) as made, running(made, **settings) as broker:
        await made.create_topic(TOPIC, partitions)
        await leads(broker, TOPIC, partitions)
        one = Queue(made, broker)
        one.store = broker.open_share_delivery().env.store = MemoryShareState()
        await one.initialize(start_offset)
        yield one
