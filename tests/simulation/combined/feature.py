"""The interface of a feature of the combined mode, and the state that all features of one run share."""

import asyncio
import random
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple
from uuid import UUID

from tests.simulation.admin import Admin
from tests.simulation.combined.history import History
from tests.simulation.schedule import BROKERS, Schedule, Step, TopicPlan, TransactionPlan

from strandline_broker.replica.probe import PartitionProbe
from strandline_cluster.access.acl import Permission

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.harness.share.dead_letters import Letter
    from tests.simulation.client import SimClient
    from tests.simulation.cluster import Cluster
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.share_workers import ShareGroup
    from tests.simulation.journal import TopicPartition
    from tests.simulation.seats import Seats
    from tests.simulation.tiers import Tiers

    from strandline_broker.replica.partition import Partition
    from strandline_broker.share.state import ShareState
    from strandline_cluster.model import Object, PartitionState

DURATION_S = 30.0
FIRST_STEP_S = 3.0
LAST_STEP_S = 26.0
Action = Callable[[dict[str, Any]], Coroutine[Any, Any, None]]


@dataclass
class Draft:
    """A schedule while the features draw it."""

    topics: list[TopicPlan] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    settings: dict[str, str] = field(default_factory=dict)
    constants: dict[str, float] = field(default_factory=dict)
    machines: int = BROKERS
    transactions: TransactionPlan | None = None
    rollbacks: tuple[str, ...] = ()
    """What the schedule restores from a backup."""
    needs_tails: bool = False
    """Whether the schedule must take tails."""

    def add_step(self, rng: random.Random, kind: str, details: dict[str, Any]) -> None:
        """Add a step at a random time."""
        self.steps.append(Step(round(rng.uniform(FIRST_STEP_S, LAST_STEP_S), 3), kind, details))


class LivePartition(NamedTuple):
    """A partition that is not purged: its state in the cluster store, and its open in-sync replicas by host."""

    log: TopicPartition
    name: TopicPartition
    state: PartitionState
    leader: Partition | None
    in_sync: dict[str, Partition]


class World:
    """The cluster and the history of one run."""

    seats: Seats
    """The transactional writers; `Transactions.start` sets it."""
    grant_read: Callable[[list[str]], None]
    """Replaces the additional principals that have an ACL; `Access` sets it."""

    def __init__(
        self, cluster: Cluster, schedule: Schedule, tiers: Tiers, new_client: Callable[[str, int], SimClient]
    ) -> None:
        self.cluster = cluster
        self.journal = cluster.journal
        self.schedule = schedule
        self.tiers = tiers
        self.new_client = new_client
        self.history = History()
        self.admin = Admin(new_client("combined-admin", 0))
        self.is_healed = False
        """Whether the faults have ended."""
        self.side_topics: list[str] = []
        """Topics that steps have created, and that only share groups read."""
        self.topics_without_history: set[str] = set()
        """Topics whose writes are not in `history`. The feature that creates them checks their records."""
        self.share_groups: list[ShareGroup] = []
        self.letter_configs: dict[str, str] = {}
        """The dead-letter settings of the main share group."""
        self.declare_group: Callable[[str, dict[str, str]], None] | None = None
        """If set, a User declares the configs of the main share group, and no client sets them."""
        self.letters: list[Letter] = []
        self.principals: dict[str, str] = {}
        """The principal of each host that is not a super user. It is empty while authorization is off."""
        self._topic_names: dict[UUID, str] = {}

    def topic_name(self, topic_id: UUID) -> str:
        """Return a topic's name, or an empty string if it was purged before the first call."""
        if topic_id not in self._topic_names:
            self._topic_names |= {part.topic_id: part.topic_name for part in self.cluster.partition_sets()}
        return self._topic_names.setdefault(topic_id, "")

    def denied_topics(self, broker_id: int, host: str) -> set[str]:
        """Return the topics that a host must not read, according to the Deny rules that a broker has received."""
        node, principal = self.cluster.node(broker_id), self.principals.get(host)
        parts = node.broker.view.access_rules() if principal and node.ready else None
        rules = (rule for part in parts or () for rule in part.rules if rule.principal == principal)
        return {rule.resource_name for rule in rules if rule.permission is Permission.DENY}

    def stored_start_offsets(self) -> dict[tuple[str, TopicPartition], int]:
        """Return the committed start offsets at the share coordinators, by group and log."""
        return {key: state.start_offset for key, state in self.stored_share_states().items()}

    def stored_share_states(self) -> dict[tuple[str, TopicPartition], ShareState]:
        """Return the committed states at the share coordinators, by group and log."""
        states = {}
        for node in self.cluster.nodes:
            coordinator = node.broker.coordinators._share_coordinator if node.ready else None
            for slot in coordinator.active_slots() if coordinator is not None else ():
                for (group, topic_id, index), stored in slot.machine.committed.items():
                    label = self.journal.label(self.topic_name(topic_id), topic_id.bytes)
                    states[group, (label, index)] = stored.state
        return states

    def live_partitions(
        self, names: Collection[str] | None = None, *, hidden: bool = False
    ) -> Iterator[LivePartition]:
        """Yield the partitions of these topics, by default the schedule's.

        With `hidden`, also yield those that are deleted but not purged.
        """
        if names is None:
            names = {topic.name for topic in self.schedule.topics}
        for slice_ in self.cluster.partition_sets():
            topic_id = slice_.topic_id.bytes
            label = self.journal.label(slice_.topic_name, topic_id)
            if (
                slice_.topic_name not in names
                or label in self.journal.purged
                or (slice_.deleting and not hidden)
            ):
                continue
            for index, state in enumerate(slice_.partitions):
                in_sync = {
                    node.host: replica
                    for node in map(self.cluster.node, sorted(state.isr_ids))
                    if node.broker is not None
                    and node.ready
                    and (replica := node.broker.replicas.find_for_broker(topic_id, index)) is not None
                }
                leaders = (
                    r for r in in_sync.values() if r.is_leader and r.leader_epoch == state.leader_epoch
                )
                yield LivePartition(
                    (label, index), (slice_.topic_name, index), state, next(leaders, None), in_sync
                )


class Feature(PartitionProbe):
    """One feature of the product in the combined mode. The methods are listed in the order in which a run calls them.

    A feature is also a probe of every partition.
    """

    counts: ClassVar[tuple[str, ...]] = ()
    """The counts that show that a run exercised the feature. A test requires each of them to be above zero."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.journal = world.journal

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Add topics, broker settings and steps to a schedule."""

    def patches(self) -> list[Patch]:
        """Return the patches to install for the duration of the run. They must not touch a hot module."""
        return []

    def start(self) -> None:
        """Start the feature's clients."""

    def actions(self) -> dict[str, Action]:
        """Return the coroutine for each kind of step that the feature adds."""
        return {}

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Observe a write to the cluster store."""

    def faults_ended(self) -> None:
        """Start the final phase of the run."""

    def pending(self) -> Iterable[Finding]:
        """Return what must still happen. It becomes a violation if the cluster does not recover in time."""
        return ()

    async def inspect(self) -> None:
        """Collect results from the recovered cluster."""

    async def reveal(self) -> bool:
        """Make data visible that `inspect` could not see. Return True to repeat the recovery and the inspection."""
        return False

    async def stop(self) -> None:
        """Stop the feature's clients. This is called only if the cluster has recovered."""

    def check(self) -> Iterable[Finding]:
        """Compare the results with the history."""
        return ()

    async def run_last_phase(self) -> None:
        """Use the recovered cluster after all other checks. The cluster need not recover again."""

    def check_afterwards(self) -> Iterable[Finding]:
        """Check what needs another cluster. The run's event loop has ended, and its probes are removed."""
        return ()


class LastingFeature(Feature):
    """A feature whose steps continue after the faults have ended. The cluster has recovered only when they are done."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._tasks: list[asyncio.Task[None]] = []

    def lasting(self, action: Action) -> Action:
        """Return a step that runs `action` in a task of its own."""

        async def begin(details: dict[str, Any]) -> None:
            cluster = self.world.cluster
            self._tasks.append(cluster.loop.create_task(action(details), context=cluster.context))

        return begin

    def pending(self) -> Iterator[Finding]:
        """Wait for the steps, and raise their exceptions."""
        for task in self._tasks:
            if task.done():
                task.result()
            else:
                yield "stuck", f"{task.get_coro().__qualname__} has not ended"
