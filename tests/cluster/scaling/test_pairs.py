"""A change during a fault costs neither a zone nor a write, and finishes once the fault ends.

tests/deep/test_pairs.py runs every pair of these events in both orders.
"""

from uuid import UUID

import pytest
from tests.harness.operator.clusters.fake_kubernetes import NAME, NAMESPACE
from tests.harness.operator.clusters.pairs import CHANGES, FAULTS, run_pair
from tests.harness.operator.clusters.production_stage import ProductionStage, on_production
from tests.virtual.loop import VirtualLoop
from tests.virtual.virtual_run import run_with_processes

from strandline_cluster.bucket.restore_status import ANNOTATION_RESTORE, RestorePhase, RestoreStatus
from strandline_cluster.model import (
    CLUSTER,
    PARTITION_SET,
    REBALANCE,
    TOPIC,
    PartitionState,
    new_partition_set,
)
from strandline_cluster.stores.patches import annotate_state


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("fault", FAULTS)
def test_a_change_during_a_fault_breaks_no_rule(fault, change):
    run_pair(fault, change)


def test_a_suspension_waits_while_it_would_destroy_a_volume():
    claim_path = f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/data-{NAME}-broker-0"
    claim = {
        "metadata": {"name": f"data-{NAME}-broker-0", "deletionTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"volumeName": "volume-0"},
    }

    async def scenario(stage):
        await stage.kubernetes.put(claim_path, claim)
        await stage.until(lambda: "VolumesDeleted" in stage.conditions())
        await stage.patch_spec(CLUSTER, NAME, suspended=True)
        await stage.wait(10)
        stage.restart_operator()
        await stage.wait(20)
        assert len(stage.brokers.runs) == 3
        assert "deleted volume claims" in stage.conditions()["Suspending"]

        await stage.kubernetes.remove(claim_path)
        await stage.until(lambda: "Suspended" in stage.conditions(), limit_s=60)

    on_production(scenario, fields={"tiering": None}, address_wait_s=0)


def test_a_scale_down_at_the_end_of_a_restore_moves_the_restored_replicas():
    """The restore has placed replicas on five brokers, and `spec.replicas` falls before any broker starts."""

    async def main(loop):
        stage = ProductionStage(loop, address_wait_s=0)
        await stage.create(3, {}, {"bootstrap": {"fromBucket": "Required"}})
        stage.start_operator()
        await stage.until(lambda: stage.state is not None)
        partitions = tuple(PartitionState(replicas=(number,), isr=(), recovering=True) for number in range(5))
        restored = new_partition_set(
            cluster=NAME,
            topic_id=UUID(int=7),
            topic_name="orders",
            slice_index=0,
            config={},
            partitions=partitions,
        )
        await stage.store.create(PARTITION_SET, restored.to_object())
        await stage.apply(TOPIC, "orders", {"partitions": 5, "replicas": 1})
        await annotate_state(
            stage.store, NAME, ANNOTATION_RESTORE, RestoreStatus.of(RestorePhase.COMPLETED).text
        )
        await stage.until(lambda: len(stage.brokers.runs) >= 3)
        await stage.until(stage.is_finished, limit_s=200)

    run_with_processes(main, VirtualLoop(limit_s=3_600.0))


def test_a_rebalance_says_that_it_waits_for_the_wake():
    def status(stage):
        return stage.objects(REBALANCE)["manual"].get("status", {})

    async def scenario(stage):
        await stage.patch_spec(CLUSTER, NAME, suspended=True)
        await stage.until(lambda: "Suspended" in stage.conditions())
        await stage.apply(REBALANCE, "manual", {"mode": "Run"})
        await stage.wait(3)
        assert status(stage).get("message") == f"waits until Cluster {NAME} is awake"

        await stage.patch_spec(CLUSTER, NAME, suspended=False)
        await stage.until(lambda: status(stage).get("phase") == "Done", limit_s=120)
        assert "waits" not in status(stage)["message"]

    on_production(scenario, fields={"tiering": None}, address_wait_s=0)
