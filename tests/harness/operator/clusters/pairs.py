"""Ordinary events in a production Cluster, and the scenario in which two of them overlap."""

import itertools
from typing import NamedTuple

from tests.harness.operator.clusters.fake_brokers import OLD_IMAGE
from tests.harness.operator.clusters.fake_kubernetes import NAME
from tests.harness.operator.clusters.production_stage import (
    ProductionStage,
    on_production,
)
from tests.harness.operator.kubernetes.builders import SETTINGS

from strandline_cluster.model import CLUSTER, REBALANCE, TOPIC, Object
from strandline_operator.controller.world import ANNOTATION_UNDELETE

FAULTS = ("dead", "crashing", "demoted", "pending", "no_operator", "hung_dns")
CHANGES = ("drain", "update", "scale_up", "scale_down", "factor")
RARER_CHANGES = (
    "suspension",
    "wake",
    "partitions",
    "deletion",
    "rebalance",
    "new_operator",
    "upgrade",
    "revert",
)
PAIRS = tuple(itertools.permutations((*FAULTS, *CHANGES), 2))
RARER_PAIRS = tuple(
    pair for pair in itertools.permutations((*FAULTS, *CHANGES, *RARER_CHANGES), 2) if pair not in PAIRS
)
_FINAL_PHASES = ("Done", "Cancelled")
_DELETED_TOPIC = {"partitions": 4, "replicas": 3}
# These conditions tell the user why a drain waits.
_DRAIN_CONDITIONS = {"EvictionsBlocked", "PodsNotRunning", "BrokerDemoted", "PartitionsUnderReplicated"}


class Variant(NamedTuple):
    """The brokers that the events affect, and their timing."""

    dead_id: int = 0
    crashing_id: int = 2
    slow_id: int = 2
    drained_id: int = 1
    gap_s: float = 14.0
    """The time between the two events. By default, the operator knows of a dead broker whose pod still looks ready."""
    overlap_s: float = 36.0
    """How long the faults last after the second event. Partitions spread without a missing broker after 30 s."""
    address_wait_s: int = 5


async def _begin(stage: ProductionStage, event: str, variant: Variant) -> None:
    match event:
        case "dead":
            stage.power_off(f"node-{variant.dead_id}")
        case "crashing":
            stage.brokers.crashing_ids.add(variant.crashing_id)
        case "demoted":
            stage.brokers.slow_ids.add(variant.slow_id)
        case "pending":
            await stage.kubernetes.remove_free_nodes()
            await stage.scale_by(1)
        case "drain":
            await stage.drain(f"node-{variant.drained_id}")
        case "update":
            await stage.change_setting()
        case "scale_up":
            await stage.scale_by(1)
        case "scale_down":
            await stage.scale_by(-1)
        case "factor":
            await stage.patch_spec(TOPIC, "shrinking", replicas=3)
            await stage.patch_spec(TOPIC, "growing", replicas=3)
        case "no_operator":
            stage.stop_operator()
        case "hung_dns":
            stage.hang_dns()
        case _:
            await _begin_rarer_change(stage, event)


async def _begin_rarer_change(stage: ProductionStage, event: str) -> None:
    match event:
        case "suspension":
            await stage.patch_spec(CLUSTER, NAME, suspended=True)
        case "wake":
            await stage.patch_spec(CLUSTER, NAME, suspended=False)
        case "partitions":
            await stage.patch_spec(TOPIC, "orders", partitions=12)
        case "deletion":
            await stage.delete(TOPIC, "deleted")
        case "rebalance":
            await stage.apply(REBALANCE, "manual", {"mode": "Run"})
        case "new_operator":
            if stage.operator is not None:
                stage.change_operator(image="example.org/strandline:1.2.4")
        case "upgrade":
            await stage.patch_spec(CLUSTER, NAME, image=SETTINGS.image)
        case "revert":
            await stage.patch_spec(CLUSTER, NAME, image=OLD_IMAGE)


async def _end_faults(stage: ProductionStage) -> None:
    stage.brokers.dead_nodes.clear()
    stage.brokers.crashing_ids.clear()
    stage.brokers.slow_ids.clear()
    stage.repair_dns()
    await stage.kubernetes.add_missing_nodes()
    if stage.operator is None:
        stage.start_operator()


async def _undo_changes(stage: ProductionStage, events: set[str]) -> None:
    if "suspension" in events:
        await stage.patch_spec(CLUSTER, NAME, suspended=False)
    if "deletion" in events:
        await stage.until(lambda: "deleted" not in stage.objects(TOPIC))
        await stage.apply(TOPIC, "deleted", _DELETED_TOPIC, {ANNOTATION_UNDELETE: "true"})


def _is_finished(stage: ProductionStage) -> bool:
    """Return whether the Cluster has finished, and so have its Topics and Rebalances."""
    return (
        stage.is_finished()
        and all(map(_is_topic_finished, stage.objects(TOPIC).values()))
        and all(
            obj.get("status", {}).get("phase") in _FINAL_PHASES for obj in stage.objects(REBALANCE).values()
        )
    )


def _is_topic_finished(topic: Object) -> bool:
    status = topic.get("status", {})
    true_types = {entry["type"] for entry in status.get("conditions", ()) if entry["status"] == "True"}
    return true_types == {"Ready"} and status["partitions"] == topic["spec"]["partitions"]


def _assert_waits_are_named(stage: ProductionStage) -> None:
    conditions = stage.conditions()
    if stage.has_outdated_pod():
        assert conditions.keys() & {"RollingUpdate", "Suspending"}, conditions
    if not all(drain.done() for drain in stage.drains):
        assert conditions.keys() & _DRAIN_CONDITIONS, conditions


def run_pair(first: str, second: str, variant: Variant = Variant()) -> None:  # noqa: B008 - it is immutable
    """Let two events overlap, end the faults, and wait until everything has finished. Raises Violation."""

    async def scenario(stage: ProductionStage) -> None:
        if "wake" in events:
            await stage.patch_spec(CLUSTER, NAME, suspended=True)
            await stage.until(lambda: "Suspended" in stage.conditions())
        await _begin(stage, first, variant)
        if first == "demoted" and "wake" not in events:
            await stage.until(lambda: "BrokerDemoted" in stage.conditions())
        await stage.wait(variant.gap_s)
        await _begin(stage, second, variant)
        await stage.wait(variant.overlap_s)
        if stage.operator is not None:
            _assert_waits_are_named(stage)
        await _end_faults(stage)
        await _undo_changes(stage, events)
        await stage.until(lambda: _is_finished(stage))

    events = {first, second}
    topics = {}
    if "factor" in events:
        topics["shrinking"] = {"partitions": 4, "replicas": 4}
        topics["growing"] = {"partitions": 4, "replicas": 2, "config": {"min.insync.replicas": "1"}}
    if "deletion" in events:
        topics["deleted"] = _DELETED_TOPIC | {"deletionPolicy": "Delete"}
    fields: Object = {}
    if "upgrade" in events:
        fields |= {"image": OLD_IMAGE}
    if events & {"suspension", "wake"}:
        fields["tiering"] = None  # The fake brokers cannot flush.
    brokers = 4 if events & {"factor", "scale_down"} else 3
    on_production(
        scenario, brokers=brokers, topics=topics, address_wait_s=variant.address_wait_s, fields=fields
    )
