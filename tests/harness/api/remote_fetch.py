"""A broker with a tiered partition and a consumer connection, for tests of consumer Fetch requests."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any, cast

from tests.harness.api.replica_fetch import ManualLoop
from tests.harness.replica.managers import table_of
from tests.harness.replica.support import lead_alone
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.fetch_sessions import FetchSessionCache
from strandline_broker.api.follower_reads import FollowerService
from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.state.transactions import AbortedTransaction
from strandline_broker.net.connection import Pending
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey, decode_request_header
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.file_range import FileRange
from strandline_protocol.produce import ProduceResult, new_result

NOW_MS = 1_700_000_000_000
VERSION = 12
MAX_WAIT_MS = 500
LOCAL_START = 3


class Loop(ManualLoop):
    """An event loop with virtual timers and real tasks."""

    def create_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return asyncio.get_running_loop().create_task(work)


class Remote:
    """A fake bucket that holds the offsets below 5. The test decides when a read completes."""

    log_start = 0
    end_offset = 5

    def __init__(self) -> None:
        self.asked: list[tuple[int, int]] = []
        self.aborted: list[AbortedTransaction] = []
        self._answers: list[asyncio.Future[bytes]] = []

    async def read(self, offset: int, max_bytes: int) -> bytes:
        self.asked.append((offset, max_bytes))
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._answers.append(answer)
        return await answer

    async def read_with_aborts(self, offset: int, max_bytes: int) -> tuple[bytes, list[AbortedTransaction]]:
        return await self.read(offset, max_bytes), await self.aborted_transactions(offset)

    async def aborted_transactions(self, offset: int) -> list[AbortedTransaction]:
        return self.aborted

    async def answer(self, data: bytes | Exception, number: int = -1) -> None:
        if isinstance(data, Exception):
            self._answers[number].set_exception(data)
        else:
            self._answers[number].set_result(data)
        await settle()


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


class Waiter:
    acks = 1
    waits_below_min_isr = False

    def partition_done(self, row: ProduceResult) -> None:
        """Accept the result of an append."""


class Broker:
    """A broker whose partition 0 has offsets [3, 5) locally and the rest in the bucket. Partition 1 is not tiered."""

    def __init__(self) -> None:
        self.clock = ManualClock(wall_ms=NOW_MS)
        self.loop = Loop(self.clock)
        self.remote = Remote()
        disk = SimDisk()
        self.partitions = {index: self._open(disk, index) for index in (0, 1)}
        tier = self.tiered.start_tiering()
        tier.require_leading().remote = cast("Any", self.remote)
        tier.authorize(LOCAL_START, "key")
        self.tiered.log.advance_start(LOCAL_START)
        self.replicas = table_of(*self.partitions.values())
        state = SimpleNamespace(isr_ids=(0,))
        view = cast("Any", SimpleNamespace(leases={}, fresh_since=None, partition=lambda *_: state))
        self.handler = FetchHandler(
            self.replicas,
            view,
            FetchSessionCache(random.Random(1)),
            self.clock,
            cast("Any", self.loop),
            cast("Any", SimpleNamespace(connection_lost=lambda connection: None)),
            cast("Any", None),
            cast("Any", SimpleNamespace(is_on=False)),
            cast("Any", SimpleNamespace(on_fetch=False)),
            max_bytes=1 << 20,
            max_parked=10,
            follower_service=FollowerService(0, self.replicas, view, lambda _: (), cast("Any", self.loop)),
        )

    def _open(self, disk: SimDisk, index: int) -> Partition:
        log = Log.open(disk, f"t-{index}", LogConfig(), now_ms=NOW_MS, clean=False)
        partition = Partition("t", bytes(16), index, log, FlushMode.REPLICATED, 0)
        lead_alone(partition, 1)
        for number in range(5):
            batch = build_batch([Record(value=b"%d" % number, timestamp=NOW_MS)])
            partition.stage(cast("Any", Waiter()), new_result(0), memoryview(bytearray(batch)), NOW_MS)
            partition.write_staged()
        return partition

    @property
    def tiered(self) -> Partition:
        return self.partitions[0]


class Connection:
    listener = SimpleNamespace(internal=False, name="C")
    principal = "User:ANONYMOUS"
    client_software = None

    def note_read(self, topic_id: bytes, byte_count: int) -> None:
        pass

    def has_spare_memory(self, _byte_count: int) -> bool:
        return True


class Consumer:
    """One consumer connection. `rows` holds the rows of the last response, or None while the fetch is pending."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        self.connection = cast("Any", Connection())
        self.waiting: Pending | None = None
        self.rows: dict[int, Any] | None = None
        self.session_id = 0

    def fetch(
        self,
        offsets: dict[int, int],
        *,
        min_bytes: int = 1,
        max_bytes: int = 1 << 20,
        committed: bool = False,
        session: tuple[int, int] = (0, -1),
        forgotten: tuple[int, ...] = (),
    ) -> None:
        body = {
            "replica_id": -1, "max_wait": MAX_WAIT_MS, "min_bytes": min_bytes, "max_bytes": max_bytes,
            "isolation_level": int(committed), "session_id": session[0], "session_epoch": session[1],
            "forgotten_topics_data": [{"topic": "t", "partitions": forgotten}] if forgotten else [], "rack_id": "",
            "topics": [{"topic": "t", "partitions": [
                {"partition": index, "fetch_offset": offset, "partition_max_bytes": 1 << 16}
                for index, offset in offsets.items()
            ]}],
        }  # fmt: skip
        frame = memoryview(bytearray(cold.encode_request(ApiKey.FETCH, VERSION, 1, "test", body)))[4:]
        self.rows = None
        answer = self.broker.handler.handle(self.connection, decode_request_header(frame), frame)
        if isinstance(answer, Pending):
            self.waiting = answer
        else:
            self._take(answer)

    def turn(self, seconds: float = 0.0) -> dict[int, Any] | None:
        self.broker.loop.turn(seconds)
        if self.waiting is not None and self.waiting.done:
            waiting, self.waiting = self.waiting, None
            self._take(waiting.response)
        return self.rows

    def _take(self, response: Any) -> None:
        parts = response if isinstance(response, list | tuple) else [response]
        data = b"".join(part.read() if isinstance(part, FileRange) else bytes(part) for part in parts)
        _, body = cold.decode_response(ApiKey.FETCH, VERSION, memoryview(data)[4:])
        self.session_id = body.session_id
        self.rows = {row.partition_index: row for topic in body.responses for row in topic.partitions}


def scenario(test: Callable[[Broker, Consumer], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        broker = Broker()
        async with asyncio.timeout(10):
            await test(broker, Consumer(broker))
        await broker.handler.close()

    run_with_virtual_threads(main())
