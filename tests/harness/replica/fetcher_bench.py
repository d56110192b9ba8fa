"""A replica fetcher with a scripted leader."""

import asyncio
import random
from typing import Any

from tests.harness.wire.fetch_rows import encode_fetch_response
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.net.peers import PeerError
from strandline_broker.replica.fetcher import FETCH_VERSION, FetchSettings, LeaderFetcher
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_cluster.model import ReplicaRef
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode
from strandline_protocol.fetch import FetchRequest, decode_fetch

NOW_MS = 1_700_000_000_000
TOPIC_ID = bytes(15) + b"t"
HEADER_BYTES = 4 + 4 + 1
Row = tuple[Any, ...]


def records(base_offset: int, epoch: int, *values: bytes) -> bytes:
    batch = bytearray(build_batch([Record(value=value, timestamp=NOW_MS) for value in values]))
    batch[0:8] = base_offset.to_bytes(8, "big")
    batch[12:16] = epoch.to_bytes(4, "big")
    return bytes(batch)


class Leader:
    """A leader whose responses the test scripts. `requests` holds the follower's requests."""

    def __init__(self) -> None:
        self.requests: list[FetchRequest] = []
        self.connections = 0
        self.closed = 0
        self.session_id = 77
        self._asked = asyncio.Condition()
        self._answers: asyncio.Queue[list[Row] | int | PeerError] = asyncio.Queue()

    async def connect(self, leader_id: int) -> Leader:
        assert leader_id == 1
        self.connections += 1
        return self

    async def request(self, api_key: ApiKey, version: int, body: bytes) -> memoryview:
        assert (api_key, version) == (ApiKey.FETCH, FETCH_VERSION)
        async with self._asked:
            self.requests.append(decode_fetch(memoryview(body), 0, version))
            self._asked.notify_all()
        answer = await self._answers.get()
        if isinstance(answer, PeerError):
            raise answer
        if isinstance(answer, int):
            parts = encode_fetch_response(version, 1, answer, 0, [])
        else:
            parts = encode_fetch_response(
                version, 1, 0, self.session_id, [(TOPIC_ID, answer)] if answer else []
            )
        return memoryview(bytearray(b"".join(bytes(part) for part in parts))[HEADER_BYTES:])  # type: ignore[arg-type]

    def close(self) -> None:
        self.closed += 1

    def answer(self, *rows: Row) -> None:
        self._answers.put_nowait(list(rows))

    def refuse(self, code: ErrorCode) -> None:
        self._answers.put_nowait(int(code))

    def breaks(self) -> None:
        self._answers.put_nowait(PeerError("broken by the test"))

    async def asked(self, count: int) -> FetchRequest:
        """Wait for request number `count` and return it."""
        async with asyncio.timeout(5), self._asked:
            await self._asked.wait_for(lambda: len(self.requests) >= count)
        return self.requests[count - 1]


class Bench:
    def __init__(self, flush: FlushMode = FlushMode.REPLICATED) -> None:
        self.leader = Leader()
        self.disk = SimDisk()
        self.log = Log.open(self.disk, "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
        self.partition = Partition("t", TOPIC_ID, 0, self.log, flush, 0)
        self.sync_requests = 0
        self.log.request_sync = self._request_sync
        self.fetcher = LeaderFetcher(
            1,
            ReplicaRef(2, 99),
            connect=self.leader.connect,
            settings=FetchSettings(backoff_s=0.02),
            limit=None,
            clock=ManualClock(wall_ms=NOW_MS),
            loop=asyncio.get_running_loop(),
            rng=random.Random(1),
        )

    def _request_sync(self, log: Log) -> None:
        assert log is self.log
        self.sync_requests += 1

    def sync(self) -> None:
        """Sync the logs, as the flusher does."""
        work = self.log.begin_sync()
        assert work is not None
        work.run()
        assert self.log.finish_sync(work)
        self.partition.synced()

    def follow(self, epoch: int) -> None:
        self.partition.resign(1, epoch)
        self.fetcher.follow(self.partition, epoch)

    def row(self, data: bytes = b"", *, code: ErrorCode = ErrorCode.NONE, high_watermark: int = 0, log_start: int = 0,
            diverging: tuple[int, int] | None = None) -> Row:  # fmt: skip
        return (
            0,
            int(code),
            high_watermark,
            high_watermark,
            log_start,
            None,
            -1,
            data,
            diverging,
            None,
            None,
        )


def entry(request: FetchRequest) -> tuple[int, int, int]:
    """Return (epoch, offset, last epoch) of the only partition of a request."""
    ((_, ((_, epoch, offset, last_epoch, _, _),)),) = request.topics
    return epoch, offset, last_epoch
