"""The members of a share group. They keep a share session with each leader, as Kafka's consumer does."""

import asyncio
import itertools
import zlib
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterator
from typing import TYPE_CHECKING, Any

from tests.checks.committed_reads import id_of
from tests.harness.share import share_client
from tests.harness.share.share_client import (
    ACCEPT,
    BATCH_OPTIMIZED,
    GAP,
    RECORD_LIMIT,
    REJECT,
    RELEASE,
    RENEW,
    Ack,
    ShareMember,
    TopicIdPartition,
)
from tests.simulation import messages
from tests.simulation.admin import Admin
from tests.simulation.combined.bucket_damage import KEPT
from tests.simulation.combined.history import Outcome
from tests.simulation.combined.share_history import LOCK_S, Delivery, Session, ShareHistory
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, crc_ok, iter_batches, iter_records
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.combined.feature import World

HEARTBEAT_S = 2.5
_TIMEOUT_S = 4.0
_HEALED_TIMEOUT_S = 15.0
"""After the faults, a share request that takes this long is a violation."""
_POISON_ONE_IN = 16
_COUNTS = {ACCEPT: "accepted", RELEASE: "released", REJECT: "rejected", RENEW: "renewed"}
COORDINATOR_ERRORS = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
)
_FENCED = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND)
_DENIED = (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
_SESSION_LOST = (ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH)
_FETCH_ERRORS = (
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.INCONSISTENT_TOPIC_ID,
    ErrorCode.REPLICA_NOT_AVAILABLE,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.OFFSET_NOT_AVAILABLE,
    ErrorCode.UNKNOWN_SERVER_ERROR,
)
"""Kafka's consumer passes any other error of a partition to the application as an exception."""
_ACK_ERRORS = (
    *_FETCH_ERRORS,
    *COORDINATOR_ERRORS,
    ErrorCode.REQUEST_TIMED_OUT,
)

Held = dict[TopicIdPartition, list[Delivery]]


class ShareGroup:
    """A share group's history and workers. Its workers leave, and stay out, while `suspensions` is above zero."""

    def __init__(self, world: World, name: str, topics: list[str], *, read_committed: bool) -> None:
        self.world = world
        self.name = name
        self.topics = topics
        self.history = ShareHistory(world.journal.excuse, read_committed=read_committed)
        self.configs: dict[str, str] = {}
        """Further group configs, which `start` applies."""
        self.declare: Callable[[str, dict[str, str]], None] | None = None
        """Applies the configs through a User. If it is None, a client sets them."""
        self.workers: list[Worker] = []
        self.suspensions = 0
        self.acquired: dict[tuple[str, int, TopicIdPartition, int], Delivery] = {}
        """The last acquisition by member, broker, partition and offset."""
        self._lives = itertools.count()

    def start(self, worker_count: int) -> None:
        """Configure the group, and then start its workers."""
        self.world.share_groups.append(self)
        client = self.world.new_client(f"{self.name}-admin", 0)
        client.process.spawn(self._start(client, worker_count))

    async def _start(self, client: SimClient, worker_count: int) -> None:
        # The checks rely on the defaults, `earliest` and `read_committed`. The group sets a config in any case.
        config = {"share.renew.acknowledge.enable": "true"}
        if not self.history.read_committed:
            config["share.isolation.level"] = "read_uncommitted"
        if self.declare is not None:
            self.declare(self.name, config | self.configs)
        while not self._is_configured():
            if self.declare is None:
                await Admin(client).configure_group(self.name, config | self.configs)
            await asyncio.sleep(0.3)
        for number in range(worker_count):
            self.start_worker(number)

    def _is_configured(self) -> bool:
        """Whether all brokers know the settings. Otherwise a leader may correctly apply the defaults."""
        return all(
            node.ready and self.name in node.broker.view.group_configs().by_group
            for node in self.world.cluster.nodes
            if node.in_use
        )

    def start_worker(self, number: int) -> None:
        """Start a worker, or replace one that was killed. Worker 0 subscribes to all topics."""
        client = self.world.new_client(f"{self.name}-{number}", next(self._lives))
        client.stopping = self.world.is_healed
        worker = Worker(client, self, reads_all=number == 0)
        self.workers[number : number + 1] = [worker]
        worker.client.process.spawn(worker.run())


class Connection:
    """Sends the requests of `share_client` to one broker. A worker has one share session on each connection."""

    def __init__(self, client: SimClient, broker: int) -> None:
        self.client = client
        self.broker = broker
        self.session = Session()
        self.partitions: set[TopicIdPartition] = set()
        """The partitions of the share session."""

    async def ask(self, key: ApiKey, version: int, body: dict[str, Any]) -> Any:
        """Send one request and return the decoded response. Raises ChannelClosed."""
        client, sent_at = self.client, self.client.loop.time()
        timeout_s = _HEALED_TIMEOUT_S if client.stopping else _TIMEOUT_S
        try:
            data = await client.ask(
                self.broker, lambda cid, name: cold.encode_request(key, version, cid, name, body), timeout_s
            )
        except ChannelClosed:
            if timeout_s == _HEALED_TIMEOUT_S and client.loop.time() >= sent_at + timeout_s:
                client.journal.violation("share request hangs", f"{key.name} to broker {self.broker}: {body}")
            raise
        return cold.decode_response(key, version, data)[1]


async def find_coordinator(client: SimClient, group: str) -> Connection:
    """Return a connection to a group's coordinator. Raises ChannelClosed."""
    await client.refresh()
    found = await client.ask_any(lambda cid, name: messages.find_coordinator(cid, name, group), 2.0)
    error, broker = messages.read_coordinator(found)
    if error:
        raise ChannelClosed(f"{group} has no coordinator: {ErrorCode(error).name}")
    return Connection(client, broker)


class Worker:
    """A share consumer. It leaves now and then, and returns with other topics and settings."""

    def __init__(self, client: SimClient, group: ShareGroup, *, reads_all: bool) -> None:
        self.client = client
        self.is_member = False
        self._group = group
        self._world = group.world
        self._reads_all = reads_all
        self._coordinator: Connection | None = None
        self._connections: dict[int, Connection] = {}
        self._heartbeat_at = 0.0
        self._last_broker = -1
        # The records whose acknowledgements go with the next request to `_last_broker`.
        self._held: Held = {}
        self._is_draining = False

    async def run(self) -> None:
        """Take part in the group until the run ends."""
        client, rng = self.client, self.client.rng
        while True:
            while self._group.suspensions:
                await asyncio.sleep(0.25)
            self._draw_member()
            leave_at = client.loop.time() + rng.uniform(8, 40)
            self.is_member = True
            while not self._group.suspensions and (client.stopping or client.loop.time() < leave_at):
                await self._attempt(self._heartbeat())
                await self._attempt(self._poll())
                await asyncio.sleep(self._pause_s())
            for connection in list(self._connections.values()):
                await self._attempt(self._close(connection))
            await self._attempt(self._leave())
            self.is_member = False

    async def wait_for_records(self, timeout_s: float) -> None:
        """Wait for the worker to hold records, so that a fault hits their locks."""
        deadline = self.client.loop.time() + timeout_s
        while not self._held and self.client.loop.time() < deadline:
            await asyncio.sleep(0.04)

    def _pause_s(self) -> float:
        """Draw the time until the next poll. Long pauses keep a schedule cheap."""
        if self._stays:
            return 0.02
        is_hurried = self.client.stopping or not self._member.partitions
        return self.client.rng.uniform(0.3, 0.9) if is_hurried else self.client.rng.uniform(0.5, 2.5)

    def _draw_member(self) -> None:
        rng, topics = self.client.rng, self._group.topics
        if not self._reads_all and rng.random() < 0.7:
            # With equal subscriptions, few partitions would have more than one member.
            topics = rng.sample(topics, min(2, len(topics)))
        member_id = f"{self.client.name}-{rng.getrandbits(32):x}"
        version = rng.choice((1, 2, 2, 2))
        self._member = ShareMember(member_id, group=self._group.name, topics=topics, version=version)
        self._mode = rng.choice((BATCH_OPTIMIZED, RECORD_LIMIT)) if version > 1 else BATCH_OPTIMIZED
        self._heartbeat_at = 0.0

    async def _attempt(self, requests: Coroutine[Any, Any, None]) -> None:
        try:
            await requests
        except ChannelClosed:
            await self.client.refresh()

    def _expect(self, error: int, allowed: tuple[ErrorCode, ...], what: str) -> None:
        if error in _DENIED and self._world.principals:
            self.client.journal.count("share requests denied")
            self.client.journal.excuse(Excuse.REQUEST_DENIED)
        elif error in allowed:
            self.client.journal.excuse(Excuse.RETRIABLE_ERROR)
        elif error:
            text = f"{self.client.name}: {ErrorCode(error).name} for {what}"
            self.client.journal.violation("share request rejected", text)

    def _may_be_damaged(self, partition: TopicIdPartition) -> bool:
        """Whether an upload has misread a batch of this partition, after which its leader rejects that batch."""
        has_misread = self.client.journal.counts["segments misread"] > 0
        return has_misread and self._world.topic_name(partition[0]) == KEPT

    # -- membership --

    async def _heartbeat(self) -> None:
        client, member = self.client, self._member
        if client.loop.time() < self._heartbeat_at:
            return
        # A failure leaves `_coordinator` unset.
        coordinator, self._coordinator = self._coordinator, None
        coordinator = coordinator or await find_coordinator(client, member.group)
        error = (await member.heartbeat(coordinator)).error_code
        self._expect(error, (*COORDINATOR_ERRORS, *_FENCED), "a heartbeat")
        if error not in COORDINATOR_ERRORS:
            self._coordinator = coordinator
        if error in _FENCED:
            client.journal.count("share members fenced")
            member.epoch, member.partitions = 0, []
        elif not error and member.partitions:
            self._heartbeat_at = client.loop.time() + HEARTBEAT_S

    async def _leave(self) -> None:
        if self._coordinator is not None:
            await self._member.leave(self._coordinator)

    # -- sessions --

    @property
    def _stays(self) -> bool:
        """Whether the next fetch goes to the same leader at once. After the faults, a worker hurries to the log end."""
        return bool(self._held) or self._is_draining

    def _next_broker(self) -> tuple[int, set[TopicIdPartition]]:
        """Return the next leader in turn and its assigned partitions."""
        led: dict[int, set[TopicIdPartition]] = defaultdict(set)
        for topic_id, index in self._member.partitions:
            leader = self.client.leader((self._world.topic_name(topic_id), index))
            led[leader.broker if leader is not None else -1].add((topic_id, index))
        if not self._stays:
            turns = sorted(led, key=lambda broker: (broker <= self._last_broker, broker))
            self._last_broker = turns[0] if turns else -1
        return self._last_broker, led[self._last_broker]

    async def _poll(self) -> None:
        client, rng = self.client, self.client.rng
        broker, wanted = self._next_broker()
        self._is_draining = False
        if broker < 0:
            if wanted:
                await client.refresh()
            return
        connection = self._connections.setdefault(broker, Connection(client, broker))
        added, forgotten = wanted - connection.partitions, connection.partitions - wanted
        connection.partitions = wanted
        max_records = 500 if client.stopping else rng.choice((3, 10, 500))
        denied_before = self._world.denied_topics(broker, client.name)
        response = await self._send(
            connection,
            self._decide(),
            lambda acks: self._member.fetch(
                connection,
                sorted(added),
                acks=acks,
                forget=sorted(forgotten),
                max_wait=300,
                max_bytes=rng.choice((600, 1 << 20, 1 << 20)),
                max_records=max_records,
                batch_size=rng.choice((2, max_records)),
                share_acquire_mode=self._mode,
            ),
        )
        if response.error_code:
            return
        rows = share_client.rows(response)
        for partition, row in rows.items():
            if row.error_code == ErrorCode.CORRUPT_MESSAGE and self._may_be_damaged(partition):
                client.journal.excuse(Excuse.MISREAD_SEGMENT)  # the batch awaits its repair
            else:
                self._expect(row.error_code, _FETCH_ERRORS, f"a fetch of {partition}")
            if row.acquired_records:
                self._held[partition] = list(self._receive(connection, partition, row))
        self._check_fetch(max_records, denied_before & self._world.denied_topics(broker, client.name))
        if any(row.error_code for row in rows.values()):
            await client.refresh()
        if self._held:
            self._is_draining = client.stopping
            await self._process(connection)

    async def _process(self, connection: Connection) -> None:
        """Work on the held records, sometimes for longer than their locks last."""
        client, rng = self.client, self.client.rng
        chance = 1.0 if client.stopping else rng.random()
        if chance < 0.15 and self._member.version > 1:
            await asyncio.sleep(0.6 * LOCK_S)
            renewals = {key: [(one, RENEW) for one in held if one.id] for key, held in self._held.items()}
            send = rng.choice(
                (self._member.acknowledge, lambda to, acks: self._member.fetch(to, (), acks=acks))
            )
            if any(renewals.values()):
                await self._send(connection, renewals, lambda acks: send(connection, acks))
            await asyncio.sleep(0.6 * LOCK_S)
        elif chance < 0.22:
            await asyncio.sleep(LOCK_S + rng.uniform(-0.1, 0.5))
        if self._held and not client.stopping and rng.random() < 0.4:
            await self._send(
                connection, self._decide(), lambda acks: self._member.acknowledge(connection, acks)
            )

    async def _close(self, connection: Connection) -> None:
        """Close a session. Without a last acknowledgement, the leader must release the held records."""
        decisions = (
            self._decide()
            if connection.broker == self._last_broker and self.client.rng.random() < 0.5
            else {}
        )
        await self._send(connection, decisions, lambda acks: self._member.close_session(connection, acks))
        self._drop(connection)

    def _drop(self, connection: Connection) -> None:
        self._connections.pop(connection.broker, None)
        if connection.broker == self._last_broker:
            self._held = {}

    # -- acknowledgements --

    def _is_reloaded(self, delivery: Delivery) -> bool:
        """Whether the partition has had a new leader epoch since this delivery."""
        partitions = self._world.live_partitions([delivery.log[0].partition("#")[0]], hidden=True)
        return any(
            live.log == delivery.log and live.state.leader_epoch > delivery.leader_epoch
            for live in partitions
        )

    def _decide(self) -> dict[TopicIdPartition, list[tuple[Delivery, int]]]:
        """Give up the held records, and return an acknowledgement type for each."""
        held, self._held = self._held, {}
        rng = self.client.rng

        def decide(delivery: Delivery) -> int:
            if not delivery.id:
                return GAP
            if zlib.crc32(delivery.id) % _POISON_ONE_IN == 0:
                return RELEASE
            return rng.choices((ACCEPT, REJECT, RELEASE), (16, 2, 0 if self.client.stopping else 2))[0]

        return {partition: [(one, decide(one)) for one in found] for partition, found in held.items()}

    async def _send(
        self,
        connection: Connection,
        decisions: dict[TopicIdPartition, list[tuple[Delivery, int]]],
        request: Any,
    ) -> Any:
        """Send a request of a session with acknowledgements, and record their results. Raises ChannelClosed."""
        client, sent_at = self.client, self.client.loop.time()
        decisions = {partition: found for partition, found in decisions.items() if found}
        for delivery, kind in (pair for found in decisions.values() for pair in found):
            if kind != RENEW:
                delivery.ack_type, delivery.ack_sent_at, delivery.is_ack_rejected = kind, sent_at, False
        try:
            response = await request({partition: _batches(found) for partition, found in decisions.items()})
        except ChannelClosed:
            self._drop(connection)
            raise
        if response.error_code:
            self._expect(response.error_code, _SESSION_LOST, "a share session")
            self._drop(connection)
            client.disconnect(connection.broker)  # a denied request does not end the session
            for delivery, _ in (pair for found in decisions.values() for pair in found):
                delivery.is_ack_rejected = True
            return response
        connection.session.open_at = sent_at
        rows = share_client.rows(response)
        for partition, found in decisions.items():
            error = getattr(rows[partition], "acknowledge_error_code", rows[partition].error_code)
            if error == ErrorCode.INVALID_REQUEST and self._is_reloaded(found[0][0]):
                error = ErrorCode.INVALID_RECORD_STATE  # the offsets are beyond all that were acquired since
            if error == ErrorCode.INVALID_RECORD_STATE:
                client.journal.excuse(Excuse.LATE_ACKNOWLEDGEMENT)
            else:
                self._expect(error, _ACK_ERRORS, f"an acknowledgement in {partition}")
            client.journal.event(
                f"{client.name} acknowledges {found[0][0].log} {_batches(found)}: {ErrorCode(error).name}"
            )
            client.journal.count("late share acknowledgements", error == ErrorCode.INVALID_RECORD_STATE)
            for delivery, _ in found:
                delivery.is_ack_rejected = error == ErrorCode.INVALID_RECORD_STATE or error in _DENIED
            for delivery, kind in () if error else found:
                delivery.confirm(kind, sent_at, client.loop.time())
                if kind != GAP:
                    client.journal.count(f"share records {_COUNTS[kind]}")
        return response

    # -- records --

    def _receive(self, connection: Connection, partition: TopicIdPartition, row: Any) -> Iterator[Delivery]:
        """Match the acquired offsets of a response with the leader's acquisitions, and check their records."""
        journal, records, data_offsets = self.client.journal, {}, set()
        data = memoryview(bytes(row.records or b""))
        for start, header in iter_batches(data):
            batch = data[start : start + header.size]
            if not crc_ok(batch):
                journal.violation("corrupt record", f"{partition} offset {header.base_offset}")
            elif not header.is_control:
                records |= {record.offset: record for record in iter_records(batch)}
                data_offsets.update(range(header.base_offset, header.next_offset))
        for found in row.acquired_records:
            for offset in range(found.first_offset, found.last_offset + 1):
                delivery = self._group.acquired[self._member.member_id, connection.broker, partition, offset]
                delivery.session, delivery.requested_at = connection.session, connection.session.open_at
                if offset not in data_offsets:
                    journal.violation("marker delivered", f"{delivery} is in no data batch of the response")
                if delivery.count != found.delivery_count:
                    journal.violation(
                        "wrong delivery count", f"{delivery} arrives with {found.delivery_count}"
                    )
                if offset in records:
                    delivery.id = id_of(records[offset])
                    self._check_record(delivery, records[offset])
                yield delivery

    def _check_record(self, delivery: Delivery, record: Record) -> None:
        journal, write = self.client.journal, self._world.history.writes.get(delivery.id)
        journal.count("share records delivered")
        partition = (delivery.log[0].partition("#")[0], delivery.log[1])
        if write is None or (write.partition, write.key, write.value) != (
            partition,
            record.key,
            record.value,
        ):
            journal.violation("never sent", f"{delivery} has {record}")
        elif write.transaction.outcome is Outcome.ABORTED and self._group.history.read_committed:
            journal.violation("aborted record", f"{delivery}: its transaction is open or aborted")

    def _check_fetch(self, max_records: int, denied: set[str]) -> None:
        journal = self.client.journal
        received = [one for found in self._held.values() for one in found if one.id]
        if self._mode == RECORD_LIMIT and received:
            journal.count("share fetches with a record limit")
            if len(received) > max_records:
                journal.violation(
                    "record limit exceeded", f"{len(received)} instead of {max_records}: {received}"
                )
        for delivery in received:
            if delivery.log[0].partition("#")[0] in denied:
                journal.violation("access granted", str(delivery))


def _batches(decisions: list[tuple[Delivery, int]]) -> list[Ack]:
    """Return one acknowledgement batch for each run of consecutive offsets."""
    runs: list[tuple[int, list[int]]] = []
    for delivery, kind in decisions:
        if not runs or delivery.offset != runs[-1][0] + len(runs[-1][1]):
            runs.append((delivery.offset, []))
        runs[-1][1].append(kind)
    return [
        Ack(first, first + len(kinds) - 1, kinds if len(set(kinds)) > 1 else kinds[0])
        for first, kinds in runs
    ]
