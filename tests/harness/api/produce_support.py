"""A broker that leads two partitions of topic `t`, and a client that produces to them."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from tests.harness.log.support import NOW_MS
from tests.harness.replica.managers import table_of
from tests.harness.replica.support import lead_alone
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.api.handlers.produce import ProduceHandler
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.net.connection import Pending
from strandline_broker.replica.disk_pressure import Pressure
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey, decode_request_header

VERSION = 9


class Connection:
    listener = SimpleNamespace(internal=False, name="C")
    turns = SimpleNamespace(turn_s=0.05)

    def __init__(self) -> None:
        self.closed = ""

    def close(self, reason: str, kind: object = None) -> None:
        self.closed = reason

    def note_write(self, topic_id: bytes, byte_count: int) -> None:
        pass

    def resume(self) -> None:
        pass

    async def run_in_turn(self, work) -> None:
        work()


class Bench:
    """A broker that leads both partitions of the compacted topic `t`, and one client."""

    def __init__(self, config: LogConfig | None = None, gate: Any = None, access: Any = None) -> None:
        self.clock = ManualClock(wall_ms=NOW_MS)
        disk = SimDisk()
        config = config or LogConfig(cleanup_policy=frozenset({"compact"}))
        self.partitions = {}
        for index in (0, 1):
            log = Log.open(disk, f"t-{index}", config, now_ms=NOW_MS, clean=False)
            self.partitions[index] = Partition("t", bytes(16), index, log, FlushMode.REPLICATED, 0)
            lead_alone(self.partitions[index], 1)
        free = SimpleNamespace(level=Pressure.FREE, is_rejecting=False)
        self.handler = ProduceHandler(
            table_of(*self.partitions.values()),
            cast("Any", None),
            self.clock,
            30_000,
            cast("Any", free),
            cast("Any", SimpleNamespace(hold=lambda *request: False)),
            cast("Any", access or SimpleNamespace(is_on=False, denial=lambda *_: None)),
            cast("Any", SimpleNamespace(on_produce=False)),
            gate,
        )
        self.connection = Connection()

    def send(
        self, *batches: bytes, acks: int = -1, version: int = VERSION, transactional_id: str | None = None
    ) -> Pending | None:
        """Produce one batch to each partition, starting with partition 0."""
        rows = [{"index": index, "records": bytes(batch)} for index, batch in enumerate(batches)]
        body = {
            "transactional_id": transactional_id,
            "acks": acks,
            "timeout": 30_000,
            "topic_data": [{"name": "t", "partition_data": rows}],
        }
        frame = memoryview(bytearray(cold.encode_request(ApiKey.PRODUCE, version, 1, "c", body)))[4:]
        pending = self.handler.handle(cast("Any", self.connection), decode_request_header(frame), frame)
        self.handler.end_of_burst()
        frame[:] = bytes(len(frame))  # the next request would overwrite the buffer too
        return pending

    async def answer(self, pending: Pending | None) -> list[Any]:
        """Return the partition rows of the response."""
        assert pending is not None
        while not pending.done:
            await asyncio.sleep(0.001)
        assert isinstance(pending.response, bytes)
        _, body = cold.decode_response(ApiKey.PRODUCE, VERSION, memoryview(pending.response)[4:])
        return list(body.responses[0].partition_responses)
