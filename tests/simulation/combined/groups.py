"""One group whose members use both protocols, so it is converted back and forth. A partition must have one owner."""

import asyncio
import random
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.simulation import messages
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.frames import ChannelClosed
from tests.simulation.schedule import Step

from strandline_broker.group.consumer import migration
from strandline_broker.group.join_offsets import JoinOffsets
from strandline_broker.group.progress import PartitionTracker
from strandline_broker.group.rebalances import RebalanceHistory
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

GROUP = "mixed"
_MEMBERS = 3
_OFFSETS_PER_S = 2
"""Committed offsets grow at this rate, so they stay below the end of busy logs and pass the end of quiet ones."""
_SESSION_MS = 6_000
_REBALANCE_MS = 5_000
GROUP_SETTINGS = {
    "group_consumer_session_timeout_ms": str(_SESSION_MS),
    "group_consumer_heartbeat_interval_ms": "1000",
}
_FENCED = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND)
_OUTDATED = (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION, ErrorCode.STALE_MEMBER_EPOCH)
_UNAVAILABLE = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)


class Commit(NamedTuple):
    """An acknowledged commit of a member that has believed since `owned_since` that it owns the partition."""

    member: str
    owned_since: float
    sent: float
    acknowledged: float


class RequestFailedError(Exception):
    """The member has handled an error code, and starts over with its next heartbeat."""


class Member:
    """A consumer that commits for its partitions. It leaves now and then, and returns with either protocol."""

    def __init__(self, client: SimClient, world: World, commits: dict[TopicPartition, list[Commit]]) -> None:
        self.client = client
        self._world = world
        self.owned: dict[TopicPartition, float] = {}
        self.is_idle = False
        self._topics = [topic.name for topic in world.schedule.topics]
        self._commits = commits
        self._coordinator = -1
        self._is_classic = self._must_join = False
        self._id, self._epoch = "", 0
        self._reported: list[dict[str, Any]] = []

    async def run(self, *, stays_classic: bool | None = None) -> None:
        """Take part in the group until the run ends. With `stays_classic`, keep one protocol and never leave."""
        client, rng = self.client, self.client.rng
        while True:
            self._is_classic = rng.random() < 0.4 if stays_classic is None else stays_classic
            self._forget()
            self._id = "" if self._is_classic else f"{client.name}-{rng.getrandbits(32):x}"
            leave_at = client.loop.time() + rng.uniform(5, 25)
            while client.stopping or stays_classic is not None or client.loop.time() < leave_at:
                await self._attempt(self._poll())
                await asyncio.sleep(rng.uniform(0.6, 1.4))
            self.owned = {}
            await self._attempt(self._leave())

    async def _attempt(self, requests: Any) -> None:
        try:
            await requests
        except ChannelClosed:
            self._coordinator = -1
        except RequestFailedError:
            pass

    def _forget(self) -> None:
        self.owned, self._reported, self._epoch, self._must_join = {}, [], 0, True

    def _check(self, error: int) -> None:
        if not error:
            return
        if error in _FENCED:
            self.client.journal.count("group members fenced")
            self._forget()
            self._id = "" if self._is_classic else self._id
        elif error in _OUTDATED:
            self._must_join = True
        elif error in _UNAVAILABLE:
            self._coordinator = -1
        else:
            self.client.journal.violation("group refused", f"{self.client.name}: {ErrorCode(error).name}")
        raise RequestFailedError

    async def _ask(self, key: ApiKey, version: int, **fields: Any) -> Any:
        client = self.client
        if self._coordinator < 0:
            await client.refresh()
            found = await client.ask_any(lambda cid, name: messages.find_coordinator(cid, name, GROUP), 2.0)
            error, self._coordinator = messages.read_coordinator(found)
            self._check(error)
        body = {"group_id": GROUP, **fields}
        timeout_s = 7.0 if key in (ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP) else 3.0
        data = await client.ask(
            self._coordinator, lambda cid, name: cold.encode_request(key, version, cid, name, body), timeout_s
        )
        return cold.decode_response(key, version, data)[1]

    async def _poll(self) -> None:
        if not self._is_classic:
            await self._heartbeat()
        elif self._must_join:
            await self._join()
        else:
            response = await self._ask(
                ApiKey.HEARTBEAT, 4, member_id=self._id, generation_id=self._epoch, group_instance_id=None
            )
            if response.error_code is ErrorCode.REBALANCE_IN_PROGRESS:
                await self._commit()
            self._check(response.error_code)
        if self.client.rng.random() < 0.4:
            await self._commit()

    async def _heartbeat(self) -> None:
        response = await self._ask(
            ApiKey.CONSUMER_GROUP_HEARTBEAT,
            1,
            member_id=self._id,
            member_epoch=self._epoch,
            rebalance_timeout=_REBALANCE_MS,
            subscribed_topic_names=self._topics,
            topic_partitions=self._reported,
        )
        self._check(response.error_code)
        self._epoch = response.member_epoch
        topics = response.assignment.topic_partitions
        assigned = [
            (self._world.topic_name(one.topic_id), index) for one in topics for index in one.partitions
        ]
        if self.owned.keys() - assigned:
            await asyncio.sleep(self.client.rng.uniform(0, 1.5))  # it finishes its work before it revokes
            await self._commit()
        self._own(assigned)
        self._reported = [{"topic_id": one.topic_id, "partitions": one.partitions} for one in topics]

    def _own(self, partitions: Iterable[TopicPartition]) -> None:
        now = self.client.loop.time()
        # A commit names its topic, so it cannot tell a deleted topic from its successor.
        kept = (one for one in partitions if one[0] and one[0] not in self.client.journal.deletable)
        self.owned = {partition: self.owned.get(partition, now) for partition in kept}

    async def _join(self) -> None:
        self.owned = {}
        subscription = (
            struct.pack(">hi", 0, len(self._topics)) + b"".join(map(_string, self._topics)) + b"\xff" * 4
        )
        joined = await self._ask(
            ApiKey.JOIN_GROUP,
            3,
            member_id=self._id,
            session_timeout=_SESSION_MS,
            rebalance_timeout=_REBALANCE_MS,
            protocol_type="consumer",
            protocols=[{"name": "roundrobin", "metadata": subscription}],
        )
        self._check(joined.error_code)
        self._id, self._epoch = joined.member_id, joined.generation_id
        partitions = sorted(one for one in self.client.leaders if one[0] in self._topics)
        shares = [
            {"member_id": member.member_id, "assignment": _encode(partitions[rank :: len(joined.members)])}
            for rank, member in enumerate(joined.members)
        ]
        synced = await self._ask(
            ApiKey.SYNC_GROUP, 2, member_id=self._id, generation_id=self._epoch, assignments=shares
        )
        self._check(synced.error_code)
        self._must_join = False
        self._own(_decode(synced.assignment))

    async def _commit(self) -> None:
        if not self.owned or self.is_idle:
            return
        client, owned, sent = self.client, self.owned, self.client.loop.time()
        position = int(sent * _OFFSETS_PER_S)
        attempts = {
            partition: self._world.history.add_commit(GROUP, partition, position, sent) for partition in owned
        }
        offset = {"committed_offset": position, "committed_metadata": ""}
        topics = [
            {"name": topic, "partitions": [{"partition_index": index, **offset}]} for topic, index in owned
        ]
        response = await self._ask(
            ApiKey.OFFSET_COMMIT,
            7 if self._is_classic else 9,
            member_id=self._id,
            generation_id_or_member_epoch=self._epoch,
            topics=topics,
        )
        for topic in response.topics:
            for row in topic.partitions:
                self._check(row.error_code)
                partition = topic.name, row.partition_index
                attempts[partition].acknowledged_at = client.loop.time()
                self._commits[partition].append(
                    Commit(client.name, owned[partition], sent, client.loop.time())
                )
        client.journal.count("classic commits" if self._is_classic else "consumer protocol commits")

    async def _leave(self) -> None:
        if self._is_classic:
            await self._ask(ApiKey.LEAVE_GROUP, 2, member_id=self._id)
        else:
            await self._ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, member_id=self._id, member_epoch=-1)


def _string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def _encode(partitions: list[TopicPartition]) -> bytes:
    entries = b"".join(_string(topic) + struct.pack(">ii", 1, index) for topic, index in partitions)
    return struct.pack(">hi", 0, len(partitions)) + entries + b"\xff" * 4


def _decode(assignment: bytes) -> Iterator[TopicPartition]:
    if assignment:
        reader = messages.Reader(
            bytes(2) + assignment
        )  # the reader skips four bytes, and the version has two
        for _ in range(reader.number(4)):
            topic = reader.string()
            yield from ((topic, index) for index in reader.numbers())


class Groups(Feature):
    """The members subscribe to all topics that earlier features have drawn."""

    # Downgrades and fenced members are counted too, but a few schedules may have none.
    counts = (
        "classic commits",
        "consumer protocol commits",
        "group upgrades",
        "join offset writes",
        "progress readings",
        "rebalance triggers",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._members: list[Member] = []
        self._commits: dict[TopicPartition, list[Commit]] = defaultdict(list)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Start the members early, and pause some for about their session timeout."""
        draft.settings |= GROUP_SETTINGS
        draft.steps.append(Step(1.0, "start-members", {}))
        for _ in range(rng.randint(0, 2)):
            details = {"member": rng.randrange(_MEMBERS), "lasts": round(rng.uniform(3, 10), 3)}
            draft.add_step(rng, "pause-member", details)

    def patches(self) -> list[Patch]:
        """Count the conversions, and the coordinator's measurements."""

        def counted(owner: Any, name: str, label: str) -> Patch:
            original = getattr(owner, name)

            def probe(*arguments: Any, **keywords: Any) -> Any:
                self.journal.count(label)
                return original(*arguments, **keywords)

            return owner, name, probe

        return [
            counted(migration, "upgrade", "group upgrades"),
            counted(migration, "downgrade", "group downgrades"),
            counted(JoinOffsets, "write", "join offset writes"),
            counted(JoinOffsets, "replay", "join offset replays"),
            counted(PartitionTracker, "add", "progress readings"),
            counted(RebalanceHistory, "add", "rebalance triggers"),
        ]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"start-members": self._start_members, "pause-member": self._pause_member}

    async def _start_members(self, details: dict[str, Any]) -> None:
        """With `upgrade_after`, one classic member is alone for that many seconds, and the others use the new protocol."""
        upgrade_after_s = details.get("upgrade_after")
        for number in range(_MEMBERS):
            member = Member(self.world.new_client(f"member-{number}", 0), self.world, self._commits)
            self._members.append(member)
            member.client.process.spawn(member.run(stays_classic=number == 0 if upgrade_after_s else None))
            if upgrade_after_s and number == 0:
                await asyncio.sleep(upgrade_after_s)

    async def _pause_member(self, details: dict[str, Any]) -> None:
        if self._members:  # a shrunk schedule may lack the step that starts them
            process = self._members[details["member"]].client.process
            process.pause()
            await asyncio.sleep(details["lasts"])
            process.resume()

    def faults_ended(self) -> None:
        """Let the members stay, and end their pauses."""
        for member in self._members:
            member.client.stopping = True
            member.client.process.resume()

    def pending(self) -> Iterator[Finding]:
        """Every partition must get exactly one owner."""
        for topic in self.world.schedule.topics if self._members else ():
            for index in range(0 if topic.name in self.journal.deletable else topic.partitions):
                owners = [
                    member.client.name for member in self._members if (topic.name, index) in member.owned
                ]
                if len(owners) != 1:
                    yield "group does not settle", f"{topic.name}-{index} is owned by {owners}"

    async def inspect(self) -> None:
        """Stop the commits, so that a flush can find the cluster quiescent."""
        for member in self._members:
            member.is_idle = True

    def check(self) -> Iterator[Finding]:
        """No member may commit for a partition for which another member has committed since it received it."""
        for partition, commits in self._commits.items():
            for late in commits:
                for other in commits:
                    if (
                        other.member != late.member
                        and late.owned_since < other.sent
                        and other.acknowledged < late.sent
                    ):
                        yield "two owners", f"{partition}: {late} after {other}"
                        return
