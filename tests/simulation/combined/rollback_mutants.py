"""Mutants that show that the checks of rollback schedules can fail, for a missed alarm and for a false one."""

from tests.simulation import alarms
from tests.simulation.combined import lost_sets, old_store
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.mutant import step
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.rollback import evidence
from strandline_broker.rollback.guard import StoreGuard
from strandline_operator.controller.rollback import hold, lost_topics


def restore_store(at: float, method: str, *, again_in: str = "") -> Step:
    """Return a step that restores the store under running brokers, and syncs Git a few seconds later."""
    processes = {"brokers": "run", "delays": [0] * BROKERS, "restart_controller": True}
    return step(at, "restore-store", age=3.0, method=method, sync_after=5.0, again_in=again_in, **processes)


ROLLBACK_MUTANTS = {
    "older-store-applied": CombinedMutant(
        "brokers follow an older store",
        lambda: [(StoreGuard, "_freeze", lambda *_: None)],
        (restore_store(3.0, "etcd-bump"),),
        rule=old_store.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "recovery-not-held": CombinedMutant(
        "old Topics apply right after the write-back",
        lambda: [(hold, "is_accepted", lambda *_: True)],
        (restore_store(3.0, "etcd"),),
        rule=old_store.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "lost-partitions-not-counted": CombinedMutant(
        "the Cluster does not count lost partitions as offline",
        lambda: [(lost_topics, "add_to_totals", lambda *_: None)],
        (step(3.0, "lose-partition-sets", topics=[QUIET_TOPIC.name], restart_controller=True),),
        rule=lost_sets.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "election-taken-for-rollback": CombinedMutant(
        "any change of a PartitionSet counts as evidence of an older store",
        lambda: [
            (
                evidence,
                "against_slice",
                lambda known, stored: "it differs" if known and known != stored else "",
            )
        ],
        (step(4.0, "kill", node=0, down=1.0),),
        rule=alarms.RULE,
        topics=(QUIET_TOPIC,),
    ),
}
