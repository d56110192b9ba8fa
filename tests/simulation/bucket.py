"""The simulated bucket that all brokers share, and each host's connection to it.

A request travels to the bucket, executes atomically, and its response travels back. A request executes even if its sender
has died or timed out. The cuts of `network.Links` and the faults of `tests.virtual.faulty_store` apply between a
host and the bucket. A `Trap` waits for a certain kind of request and injects a fault into its sender at that moment.

`Cluster` uses this module in tiering schedules. The bucket checks that no object is overwritten with different content
(design invariant 4). The subscribers of `on_stored` and `on_deleted` check everything else.
"""

import contextvars
import random
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.virtual.faulty_store import FaultyStore, Kind, RandomFaults
from tests.virtual.loop import VirtualLoop, current_process
from tests.virtual.seams import EPOCH_MS
from tests.virtual.versioned_store import VersionedStore

from strandline_tiered.formats.keys import (
    TAIL_SUFFIX,
    ClaimName,
    ManifestName,
    PageName,
    ParsedKey,
    SegmentName,
    parse_cluster_id,
    parse_contest_key,
    parse_inventory_key,
    parse_key,
    parse_pieces_key,
    parse_point_key,
    parse_record_key,
    parse_stamp_key,
    parse_tail_key,
    suspension_key,
)
from strandline_tiered.stores.object_store import (
    Content,
    NoSuchObject,
    ObjectExists,
    ObjectInfo,
    ObjectStoreError,
    as_source,
    check_key,
    folders_by_listing,
    pieces,
)
from strandline_tiered.stores.probe import PROBE_PREFIX
from strandline_tiered.stores.retrying_store import RetryingStore, RetryPolicy

if TYPE_CHECKING:
    from collections.abc import Mapping

    from tests.simulation.journal import Journal
    from tests.virtual.faulty_store import Fault, FaultPlan
    from tests.virtual.network import Links


BUCKET_HOST = "bucket"
SERVICE_S = (0.002, 0.03)
"""The time that the bucket takes for a request, excluding network latency."""
MAX_LATE_S = 8.0
"""The maximum delay with which an abandoned request takes effect."""
RETRIES = RetryPolicy(deadline_s=8.0, attempt_timeout_s=2.0, longest_wait_s=2.0)
"""The retry policy of `open_store`, scaled to the duration of a schedule."""
_CLUSTER_KEY_PARSERS = (
    parse_pieces_key,
    parse_record_key,
    parse_point_key,
    parse_tail_key,
    parse_stamp_key,
    parse_contest_key,
    parse_inventory_key,
)
_KINDS = {SegmentName: "segment", ManifestName: "manifest", ClaimName: "claim", PageName: "page"}

REQUESTS = ("put segment", "put manifest", "put claim", "put page", "list", "get", "delete")
"""The kinds of requests for which there are traps."""
TAIL_REQUESTS = ("put batches", "put tail")
"""The further kinds in schedules with tails."""


@dataclass
class Trap:
    """Triggers on a request of a given kind, after skipping `skip` of them.

    `when` selects the moment: before the request is sent, between its execution and its response, or "late", which executes
    the request after the fault has hit its sender.
    """

    request: str
    skip: int
    when: str
    spring: Callable[[str], None]
    """Injects the fault into the host that sent the request."""


class Bucket:
    """All objects. `on_stored` and `on_deleted` are called as soon as an object is stored or deleted."""

    def __init__(self, loop: VirtualLoop, links: Links, rng: random.Random, journal: Journal) -> None:
        self.loop = loop
        self.links = links
        self.journal = journal
        self.objects: dict[str, bytes] = {}
        """The objects as they were written. The checks read these."""
        self.emptied = VersionedStore()
        """A store without current objects, whose history has every write and deletion of this bucket."""
        self.damaged: dict[str, bytes | None] = {}
        """What brokers get instead of some objects: other bytes, or None for an object that has vanished."""
        self.before_read: Callable[[], None] = lambda: None
        self.corrupting: list[str] = []
        """The next put of each of these kinds of requests stores a flipped bit, and reports success."""
        self.on_stored: Callable[[ParsedKey, bytes], None] | None = None
        self.on_deleted: Callable[[ParsedKey], None] | None = None
        self.on_cluster_object: Callable[[str, bytes | None], None] = lambda key, data: None
        """Called when an object outside the topics is stored, and with None when it is deleted."""
        self.checks_checksums = True
        self.traps: list[Trap] = []
        self.context = contextvars.Context()
        self._rng = rng
        self._written: dict[str, bytes] = {}
        self._hosts: dict[str, _HostBucket] = {}

    def client(self, host: str, rng: random.Random) -> RetryingStore:
        """Return a retrying store client for a process on `host`. `rng` provides its jitter."""
        return RetryingStore(self._of(host), RETRIES, rng=rng)

    def _of(self, host: str) -> _HostBucket:
        found = self._hosts.get(host)
        if found is None:
            way = _Way(self, host, random.Random(self._rng.random()))
            found = self._hosts[host] = _HostBucket(way, random.Random(self._rng.random()), self.loop)
        return found

    def set_faults(self, hosts: Sequence[str], rates: Mapping[str, float], requests: str = "") -> None:
        """Set the probability of each fault, keyed by the name of its `Kind`, for these hosts. No rates means no faults.

        `requests` limits the faults to the request kinds with that prefix.
        """
        for host in hosts:
            self._of(host).set_faults({Kind[name]: rate for name, rate in rates.items()}, requests)

    def is_throttled(self, prefix: str) -> bool:
        """Whether the Retry-After of a request for a key with this prefix is still running. `heal` does not end it."""
        now = self.loop.time()
        retries = (retry for host in self._hosts.values() for retry in host.retry_at.items())
        return any(now < at and key.startswith(prefix) for key, at in retries)

    def heal(self) -> None:
        """Remove all faults."""
        self.traps.clear()
        self.corrupting.clear()
        for host in self._hosts.values():
            host.set_faults({}, "")

    # -- operations --

    def put(self, key: str, data: bytes, *, if_absent: bool) -> None:
        """Store an object. Raises ObjectExists."""
        if if_absent and key in self.objects:
            raise ObjectExists(key)
        if self._written.setdefault(key, data) != data:
            self.journal.violation("overwritten", f"{short(key)} with other content")
        self.objects[key] = data
        self._keep_version(key, data)
        self.damaged.pop(key, None)
        if data and (kind := kind_of("put", key)) in self.corrupting:
            self.corrupting.remove(kind)
            self.journal.count("uploads corrupted")
            self.flip_bit(key)
        self._tell(key, lambda parsed: self.on_stored and self.on_stored(parsed, data))

    def _keep_version(self, key: str, data: bytes | None) -> None:
        self.emptied.history.record(key, data, EPOCH_MS + int(self.loop.time() * 1000))

    def flip_bit(self, key: str) -> None:
        """Damage an object."""
        data = bytearray(self.objects[key])
        data[self._rng.randrange(len(data))] ^= 1 << self._rng.randrange(8)
        self._damage(key, bytes(data))

    def hide(self, key: str) -> None:
        """Let an object vanish."""
        self._damage(key, None)

    def _damage(self, key: str, data: bytes | None) -> None:
        self.damaged[key] = data
        if (parsed := parse_key(key)) is not None:
            self.journal.causes.damaged_objects.add(parsed.topic.topic)

    def find(self, key: str) -> bytes:
        """Return an object. Raises NoSuchObject."""
        self.before_read()
        data = self.damaged.get(key, self.objects.get(key))
        if data is None:
            raise NoSuchObject(key)
        return data

    def list_objects(self, prefix: str, after: str) -> list[ObjectInfo]:
        """See `ObjectStore.list`. All keys are ASCII."""
        keys = sorted(key for key in self.objects if key > after and key.startswith(prefix))
        self.before_read()
        return [
            ObjectInfo(key, len(self.objects[key])) for key in keys if self.damaged.get(key, b"") is not None
        ]

    def delete(self, keys: Sequence[str]) -> None:
        """Delete the objects that exist."""
        for key in keys:
            self._keep_version(key, None)
            self.damaged.pop(key, None)
            if self.objects.pop(key, None) is not None:
                self._tell(key, self._note_deletion)

    def _note_deletion(self, parsed: ParsedKey) -> None:
        if parsed.partition is not None and isinstance(parsed.name, SegmentName | PageName):
            self.journal.causes.deleted_objects.add((parsed.topic.topic, parsed.partition))
        if self.on_deleted is not None:
            self.on_deleted(parsed)

    def _tell(self, key: str, tell: Callable[[ParsedKey], object]) -> None:
        if key.startswith(f"{PROBE_PREFIX}/"):
            return  # brokers probe the bucket's capabilities at startup
        cluster_id = parse_cluster_id(key.partition("/")[0])
        if cluster_id is not None and key == suspension_key(cluster_id):
            return
        parsed = parse_key(key)
        if parsed is not None:
            tell(parsed)
        elif not any(parse(key) for parse in _CLUSTER_KEY_PARSERS):
            self.journal.violation("unknown key", key)
        else:
            self.on_cluster_object(key, self.objects.get(key))

    def trap_for(self, operation: str, key: str) -> Trap | None:
        """Return the trap that a request triggers."""
        if not self.traps:
            return None
        kind = kind_of(operation, key)
        for trap in self.traps:
            if trap.request == kind:
                if trap.skip == 0:
                    self.traps.remove(trap)
                    return trap
                trap.skip -= 1
        return None


class _HostBucket(FaultyStore):
    """One host's connection to the bucket, which survives restarts of its broker."""

    def __init__(self, way: _Way, rng: random.Random, loop: VirtualLoop) -> None:
        super().__init__(way)
        self._rng = rng
        self._loop = loop
        self.retry_at: dict[str, float] = {}
        """When the last Retry-After for each key ends."""

    def _note_retry_after(self, key: str, delay_s: float) -> None:
        self.retry_at[key] = self._loop.time() + delay_s

    def set_faults(self, rates: Mapping[Kind, float], requests: str) -> None:
        random_faults = RandomFaults(self._rng, rates, longest_delay_s=MAX_LATE_S)
        self.plan = _FaultsOf(random_faults, requests, self._note_retry_after) if rates else None

    async def close(self) -> None:
        """Do not cancel requests in flight, because they take effect even if their sender is gone."""


class _FaultsOf:
    """Faults for requests of some kinds only; see `FaultPlan`."""

    def __init__(self, plan: FaultPlan, requests: str, on_slow_down: Callable[[str, float], None]) -> None:
        self._plan = plan
        self._requests = requests
        self._on_slow_down = on_slow_down

    def draw(self, operation: str, key: str) -> Fault | None:
        """See `FaultPlan.draw`."""
        befalls = kind_of(operation, key).startswith(self._requests)
        fault = self._plan.draw(operation, key) if befalls else None
        if fault is not None and fault.kind is Kind.SLOW_DOWN:
            self._on_slow_down(key, fault.delay_s)
        return fault


class _Way:
    """See `ObjectStore`. Carries one host's requests to the bucket and the responses back."""

    def __init__(self, bucket: Bucket, host: str, rng: random.Random) -> None:
        self._bucket = bucket
        self._host = host
        self._rng = rng

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        check_key(key)
        data = b"".join(pieces(as_source(content)))
        await self._ask("put", key, lambda: self._bucket.put(key, data, if_absent=if_absent), writes=True)
        return self._bucket.checks_checksums

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        return await self._ask("get", key, lambda: self._bucket.find(key)[start:end])

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return await self._ask("head", key, lambda: ObjectInfo(key, len(self._bucket.find(key))))

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        for info in await self._ask("list", prefix, lambda: self._bucket.list_objects(prefix, after)):
            yield info

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await folders_by_listing(self)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`."""
        check_key(key)
        await self._ask(
            "copy",
            key,
            lambda: self._bucket.put(key, self._bucket.find(source.key), if_absent=False),
            writes=True,
        )

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        doomed = list(keys)
        first = doomed[0] if doomed else ""
        await self._ask("delete", first, lambda: self._bucket.delete(doomed), writes=True)

    async def close(self) -> None:
        """See `ObjectStore.close`."""

    async def _ask[T](self, operation: str, key: str, work: Callable[[], T], *, writes: bool = False) -> T:
        bucket, loop, links = self._bucket, self._bucket.loop, self._bucket.links
        process = current_process()
        answer = loop.create_future()
        trap = bucket.trap_for(operation, key) if process is not None else None
        if trap is not None and trap.when == "before":
            trap.spring(self._host)
            # A sender that the trap killed stops here, and one that it paused continues later.
            await (loop.create_future() if process is not None and not process.alive else _turn(loop))

        def reply(outcome: T | ObjectStoreError) -> None:
            if not answer.done():
                answer.set_result(outcome)

        def arrive(*, late: bool = False) -> None:
            waits = not late and process is not None and process.alive and not answer.done()
            bucket.journal.count(f"bucket {kind_of(operation, key)}")
            if writes:
                self._note(operation, key, waits=waits)
            outcome: T | ObjectStoreError
            try:
                outcome = work()
            except ObjectStoreError as error:
                outcome = error
            if trap is not None and trap.when == "after":
                trap.spring(self._host)
            if not late and not links.is_cut(BUCKET_HOST, self._host):
                loop.call_later(
                    links.delay_s(BUCKET_HOST, self._host), reply, outcome, context=bucket.context
                )

        late = trap is not None and trap.when == "late"
        if late or links.is_cut(self._host, BUCKET_HOST):
            # The request is lost or delayed, and its sender gets no response.
            if writes and (late or self._rng.random() < 0.5):
                after_s = self._rng.uniform(0.1, MAX_LATE_S)
                loop.call_later(after_s, lambda: arrive(late=True), context=bucket.context)
            if late and trap is not None:
                trap.spring(self._host)
        else:
            low, high = SERVICE_S
            delay_s = links.delay_s(self._host, BUCKET_HOST) + self._rng.uniform(low, high)
            loop.call_later(delay_s, arrive, context=bucket.context)
        outcome = await answer
        if isinstance(outcome, ObjectStoreError):
            raise outcome
        done: T = outcome
        return done

    def _note(self, operation: str, key: str, *, waits: bool) -> None:
        journal = self._bucket.journal
        if not waits:
            journal.count(f"late {operation}s")
        journal.event(f"{self._host} {operation}s {short(key)}{'' if waits else ', late'}")


async def _turn(loop: VirtualLoop) -> None:
    """Yield to the event loop."""
    turn = loop.create_future()
    loop.call_soon(turn.set_result, None)
    await turn


def kind_of(operation: str, key: str) -> str:
    """Return the kind of a request. Only the kinds in REQUESTS and TAIL_REQUESTS are relevant."""
    if operation != "put":
        return operation
    if parse_tail_key(key) is not None:
        return "put tail" if key.endswith(TAIL_SUFFIX) else "put batches"
    if parse_pieces_key(key) is not None:
        return "put batches"
    parsed = parse_key(key)
    return f"put {_KINDS.get(type(parsed.name), 'other') if parsed is not None else 'other'}"


def short(key: str) -> str:
    """Return the short form of a key for events."""
    parsed = parse_key(key)
    if parsed is None:
        return key
    return f"{parsed.topic.topic}-{parsed.partition} {parsed.name}"
