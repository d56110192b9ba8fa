"""One group whose members use both protocols, so it is converted back and forth. A partition must have one owner."""

import asyncio
import itertools
import random
import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.simulation import messages
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.views import labels_in_views
from tests.simulation.excuses import Excuse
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
    is_topic_recreated: bool
    """Whether several topics had had the partition's name by then."""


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
        self.is_classic = self._must_join = False
        self._id, self._epoch = "", 0
        self._reported: list[dict[str, Any]] = []

    async def run(self, *, stays_classic: bool | None = None) -> None:
        """Take part in the group until the run ends. With `stays_classic`, keep one protocol and never leave."""
        client, rng = self.client, self.client.rng
        while True:
            self.is_classic = rng.random() < 0.4 if stays_classic is None else stays_classic
            self._forget()
            self._id = "" if self.is_classic else f"{client.name}-{rng.getrandbits(32):x}"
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
            self._id = "" if self.is_classic else self._id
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
        if not self.is_classic:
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
        self.owned = {partition: self.owned.get(partition, now) for partition in partitions if partition[0]}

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
        labels = {name: labels_in_views(self._world, name) for name in client.journal.deletable}
        offset = {"committed_offset": position, "committed_metadata": ""}
        topics = [
            {"name": topic, "partitions": [{"partition_index": index, **offset}]} for topic, index in owned
        ]
        response = await self._ask(
            ApiKey.OFFSET_COMMIT,
            7 if self.is_classic else 9,
            member_id=self._id,
            generation_id_or_member_epoch=self._epoch,
            topics=topics,
        )
        for topic in response.topics:
            for row in topic.partitions:
                if topic.name in labels and row.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    client.journal.excuse(Excuse.RETRIABLE_ERROR)
                    continue
                self._check(row.error_code)
                partition, now = (topic.name, row.partition_index), client.loop.time()
                attempts[partition].acknowledged_at = now
                if topic.name in labels:
                    reachable = labels[topic.name] | labels_in_views(self._world, topic.name)
                    attempts[partition].topic_label = reachable.pop() if len(reachable) == 1 else ""
                is_recreated = client.journal.is_recreated(topic.name)
                self._commits[partition].append(
                    Commit(client.name, owned[partition], sent, now, is_recreated)
                )
        client.journal.count("classic commits" if self.is_classic else "consumer protocol commits")

    async def _leave(self) -> None:
        if self.is_classic:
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
        for partition, owners in self._unsettled():
            if not self._may_lack_owner(partition, owners):
                yield "group does not settle", f"{partition[0]}-{partition[1]} is owned by {owners}"

    def _unsettled(self) -> Iterator[tuple[TopicPartition, list[str]]]:
        """Yield each partition that does not have exactly one owner, with its owners."""
        if not self._members:
            return
        deletable = self.journal.deletable
        topics = (topic for topic in self.world.schedule.topics if topic.name not in deletable)
        partitions = [(topic.name, index) for topic in topics for index in range(topic.partitions)]
        partitions += (partition.name for partition in self.world.live_partitions(deletable))
        for partition in partitions:
            owners = [member.client.name for member in self._members if partition in member.owned]
            if len(owners) != 1:
                yield partition, owners

    def _may_lack_owner(self, partition: TopicPartition, owners: list[str]) -> bool:
        """Return whether a member has assigned the partitions, and may have done so while this topic was deleted."""
        is_classic_group = all(member.is_classic for member in self._members)
        return not owners and is_classic_group and partition[0] in self.journal.deletable

    async def inspect(self) -> None:
        """Stop the commits, so that a flush can find the cluster quiescent."""
        for member in self._members:
            member.is_idle = True
        if any(self._may_lack_owner(partition, owners) for partition, owners in self._unsettled()):
            self.journal.excuse(Excuse.STALE_CLASSIC_ASSIGNMENT)

    def check(self) -> Iterator[Finding]:
        """No member may commit for a partition for which another member has committed since it received it."""
        for partition, commits in self._commits.items():
            for late, other in itertools.product(commits, repeat=2):
                is_overtaken = late.owned_since < other.sent and other.acknowledged < late.sent
                if other.member == late.member or not is_overtaken:
                    continue
                # A commit names its topic, so the two members may own partitions of different topics.
                if late.is_topic_recreated:
                    self.journal.excuse(Excuse.RECREATED_TOPIC_OFFSETS)
                    continue
                yield "two owners", f"{partition}: {late} after {other}"
                return
