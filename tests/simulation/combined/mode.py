"""The combined mode: all features in one schedule, under the faults of the other modes.

To add a feature, write a subclass of `Feature` in this package and add it to `FEATURES`. Each feature draws from its own
random generator, so the other features keep their steps.
"""

import contextlib
import random
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import TYPE_CHECKING

from tests.harness.brokers.partition_probes import probed
from tests.harness.mutation.patching import patched
from tests.simulation.combined.access import Access
from tests.simulation.combined.addresses import Addresses
from tests.simulation.combined.balancing import Balancing
from tests.simulation.combined.blocked_deletions import BlockedDeletions
from tests.simulation.combined.bucket_damage import BucketDamage
from tests.simulation.combined.clocks import Clocks
from tests.simulation.combined.cold_pages import ColdPages
from tests.simulation.combined.compaction import CLEANER_SETTINGS, COMPACTED, Compaction, compacted_config
from tests.simulation.combined.compression import Compression
from tests.simulation.combined.contention import Contention
from tests.simulation.combined.dead_letters import DeadLetters
from tests.simulation.combined.declared_configs import DeclaredConfigs
from tests.simulation.combined.default_replicas import DefaultReplicas
from tests.simulation.combined.deletion import DELETABLE, LOCAL_CONFIG, Deletion
from tests.simulation.combined.feature import DURATION_S, Action, Draft, Feature, World
from tests.simulation.combined.flush import Flush
from tests.simulation.combined.groups import Groups
from tests.simulation.combined.id_series import IdSeries
from tests.simulation.combined.idle_topics import IdleTopics
from tests.simulation.combined.impaired_store import ImpairedStore
from tests.simulation.combined.local_limit import LocalLimit
from tests.simulation.combined.losses import Losses
from tests.simulation.combined.lost_sets import LostSets
from tests.simulation.combined.moves import Moves
from tests.simulation.combined.moves_back import MovesBack
from tests.simulation.combined.old_store import OldStore
from tests.simulation.combined.old_volumes import OldVolumes
from tests.simulation.combined.points import Points
from tests.simulation.combined.policies import Policies
from tests.simulation.combined.racks import Racks
from tests.simulation.combined.records import Records
from tests.simulation.combined.renames import Renames
from tests.simulation.combined.restore import Restore
from tests.simulation.combined.retention_grace import RetentionGrace
from tests.simulation.combined.seals import Seals
from tests.simulation.combined.shares import SHARE_SETTINGS, Shares
from tests.simulation.combined.sick_brokers import SickBrokers
from tests.simulation.combined.status import Status
from tests.simulation.combined.suspension import Suspension
from tests.simulation.combined.tails import Tails
from tests.simulation.combined.tenants import Tenants
from tests.simulation.combined.tiering import QUIET_TOPIC, TIERED, Tiering, tiered_config
from tests.simulation.combined.transactional_offsets import TransactionalOffsets
from tests.simulation.combined.troubled_faults import TroublesDuringFaults
from tests.simulation.combined.troubled_topics import TroubledTopics
from tests.simulation.combined.unclean import Unclean
from tests.simulation.combined.upload_pauses import UploadPauses
from tests.simulation.combined.volumes import Volumes
from tests.simulation.schedule import FAULTS, Schedule, Step, TopicPlan, TransactionPlan, allowed, draw_step
from tests.simulation.tiering_schedule import EAGER_MERGES_SHARE, NO_TAILS, tiering_settings

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import Object

COMBINED_SEEDS = 4_000_000
ROLLBACK_SEEDS = 6_000_000
TAIL_SEEDS = 8_000_000
# A volume and the store are never both restored, because the restored Lease could not show the volume's age.
_ROLLBACK_WEIGHTS = {
    ("store",): 10,
    ("store", "directory"): 2,
    ("directory",): 3,
    ("volume",): 3,
    ("recent volume",): 2,
}
# `Records` is last, because its inspection lets time pass. `Shares` may flush the bucket for `Restore`.
FEATURES: tuple[type[Feature], ...] = (
    Compaction,
    Tiering,
    BucketDamage,
    Deletion,
    Renames,
    Moves,
    MovesBack,
    DefaultReplicas,
    Policies,
    UploadPauses,
    RetentionGrace,
    Seals,
    LocalLimit,
    IdSeries,
    TransactionalOffsets,
    Groups,
    Losses,
    Unclean,
    DeadLetters,
    DeclaredConfigs,
    Shares,
    Restore,
    Access,
    Tenants,
    Flush,
    ImpairedStore,
    Status,
    Volumes,
    ColdPages,
    Points,
    BlockedDeletions,
    Tails,
    TroublesDuringFaults,
    TroubledTopics,
    Suspension,
    Balancing,
    Contention,
    SickBrokers,
    Clocks,
    Addresses,
    Racks,
    Compression,
    OldVolumes,
    OldStore,
    LostSets,
    IdleTopics,
    Records,
)
COMBINED_COUNTS = tuple(name for feature in FEATURES for name in feature.counts)
FIXED_TOPICS = (
    TopicPlan(COMPACTED, 1, compacted_config()),
    TopicPlan(TIERED, 1, tiered_config()),
    QUIET_TOPIC,
    TopicPlan(DELETABLE, 2, LOCAL_CONFIG),
)
_MAX_INSPECTIONS = 10


def draw_rollbacks(seed: int) -> Schedule:
    """Return a combined schedule that restores a backup. It omits the final long outage, which no rollback overlaps."""
    (rollbacks,) = random.Random(f"rollbacks {seed}").choices(
        [*_ROLLBACK_WEIGHTS], [*_ROLLBACK_WEIGHTS.values()]
    )
    return draw_combined(seed, without=(Status,), rollbacks=rollbacks)


def draw_tails(seed: int) -> Schedule:
    """Return a combined schedule that takes tails."""
    return draw_combined(seed, needs_tails=True)


def draw_combined(
    seed: int,
    *,
    without: Collection[type[Feature]] = (),
    rollbacks: tuple[str, ...] = (),
    needs_tails: bool = False,
) -> Schedule:
    """Return the schedule of a seed, COMBINED_SEEDS or higher. The features in `without` draw nothing."""
    draft = Draft(rollbacks=rollbacks, needs_tails=needs_tails)
    for feature in FEATURES:
        if feature not in without:
            feature.draw(random.Random(f"{feature.__name__} {seed}"), draft)
    rng = random.Random(f"combined {seed}")
    for _ in range(rng.randint(2, 5)):
        step = draw_step(rng, FAULTS)
        if "node" in step.details:
            step.details["node"] = rng.randrange(draft.machines)
        draft.add_step(rng, step.kind, step.details)
    replicated = rng.random() < 0.15
    steps = allowed(sorted(draft.steps, key=lambda step: step.at), "2", replicated=replicated)
    return Schedule(
        seed,
        tuple(draft.topics),
        tuple(steps),
        flush="Replicated" if replicated else "Fsync",
        settings=draft.settings,
        duration_s=DURATION_S,
        tiering=True,
        eager_merges=rng.random() < EAGER_MERGES_SHARE,
        machines=draft.machines,
        transactions=draft.transactions,
        constants=draft.constants,
        combined=True,
    )


def fixed_schedule(
    *steps: Step,
    topics: tuple[TopicPlan, ...] = FIXED_TOPICS,
    deadline_ms: int = 2_000,
    seed: int = 0,
    settings: dict[str, str] | None = None,
) -> Schedule:
    """Return a short combined schedule with only these steps, for a mutant or a regression test.

    It has no tails unless `settings` turns them on.
    """
    return Schedule(
        seed,
        topics,
        steps,
        settings=CLEANER_SETTINGS
        | SHARE_SETTINGS
        | tiering_settings(deadline_ms)
        | NO_TAILS
        | (settings or {}),
        constants={"OFFLINE_TIMEOUT_S": 0.0},
        duration_s=steps[-1].at + 4,
        tiering=True,
        transactions=TransactionPlan(writers=(1, 2, 2), copiers=(), timeout_ms=8_000),
        combined=True,
    )


class Combined:
    """Calls every feature at each stage of one run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._features = [feature(world) for feature in FEATURES]
        world.cluster.server.on_change = self._store_changed

    @contextlib.contextmanager
    def installed(self) -> Iterator[Combined]:
        """Install the features' probes."""
        with probed(*self._features), contextlib.ExitStack() as stack:
            for feature in self._features:
                stack.enter_context(patched(feature.patches()))
            yield self

    def _store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        for feature in self._features:
            feature.store_changed(kind, old, new)

    def start(self) -> None:
        """Start the clients."""
        for feature in self._features:
            feature.start()

    def actions(self) -> dict[str, Action]:
        """Return the coroutine for each kind of step that the features add."""
        return {kind: action for feature in self._features for kind, action in feature.actions().items()}

    def pending(self) -> list[Finding]:
        """Return what must happen before the cluster counts as recovered."""
        return [finding for feature in self._features for finding in feature.pending()]

    async def finish(self, recover: Callable[[], Awaitable[bool]]) -> None:
        """Wait for the recovery, collect the results and check them. `recover` reports its own failure."""
        self._world.is_healed = True
        for feature in self._features:
            feature.faults_ended()
        for _ in range(_MAX_INSPECTIONS):
            if not await recover():
                break
            for feature in self._features:
                # An earlier inspection may have taken so long that leaderships return to their preferred replicas.
                if any(partition.leader is None for partition in self._world.live_partitions()):
                    await recover()
                await feature.inspect()
            if not any([await feature.reveal() for feature in self._features]):
                for feature in self._features:
                    await feature.stop()
                break
        else:
            self._world.journal.violation("broken simulator", "features keep revealing data")
        for feature in self._features:
            for finding in feature.check():
                self._world.journal.violation(*finding)

    async def run_last_phases(self) -> None:
        """Run the last phases, unless the run has already failed."""
        for feature in self._features:
            if not self._world.journal.violations:
                await feature.run_last_phase()

    def check_afterwards(self) -> None:
        """Run the checks that need an event loop of their own."""
        for feature in self._features:
            for finding in feature.check_afterwards():
                self._world.journal.violation(*finding)
