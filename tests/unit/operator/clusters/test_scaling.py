"""A Cluster scales from five brokers to three and back. The deep tier also kills the operator at every write."""

import ast
import asyncio
from itertools import pairwise
from pathlib import Path

from tests.harness.open_cluster import opened
from tests.harness.operator.clusters.scaling_stage import (
    STEP_S,
    Stage,
    down_and_up,
    running_pod,
    staged,
)
from tests.harness.operator.kubernetes.builders import blueprint_of_spec

from strandline_cluster.model import (
    CLUSTER,
    ClusterState,
    Leaving,
    new_object,
)
from strandline_operator.clusters import resources
from strandline_operator.clusters.resource_problems import removals
from strandline_operator.controller.brokers.rebalances import MAX_MOVE_INTERVAL_MS, SPREAD_MS
from strandline_operator.kubernetes.plan import REMOVABLE


def test_a_cluster_shrinks_and_grows_and_reports_its_progress() -> None:
    async def scenario(stage: Stage) -> tuple[list[int], list[str]]:
        await down_and_up(stage)
        return stage.places, list(stage.said)

    places, said = staged(scenario)
    assert places in ([5, 3, 5], [5, 4, 3, 5]), "an ending pod brings no place back"
    assert any("emptying brokers 3 and 4" in text for text in said)
    assert any("spreading partitions" in text for text in said)
    assert not any("PodsNotRunning" in text or "Stalled" in text for text in said)


def test_moves_begin_one_after_the_other_with_time_between_them() -> None:
    async def scenario(stage: Stage) -> list[float]:
        before = {
            (part.topic_name, part.first_partition + n): state.replicas
            for part in stage.parts()
            for n, state in enumerate(part.partitions)
        }
        await stage.scale(3)
        began: dict[tuple[str, int], float] = {}
        while not stage.is_scaled(3):
            for part in stage.parts():
                for number, state in enumerate(part.partitions, part.first_partition):
                    if state.replicas != before[part.topic_name, number]:
                        began.setdefault((part.topic_name, number), stage.loop.time())
            await asyncio.sleep(STEP_S)
        return sorted(began.values())

    began = staged(scenario)
    assert len(began) > 3
    rest_s = min(MAX_MOVE_INTERVAL_MS, SPREAD_MS // len(began)) / 1000
    # `startTime` has whole seconds, so the first rest may be that much shorter.
    assert all(later - earlier > rest_s - 3 * STEP_S for earlier, later in pairwise(began[1:])), str(began)
    assert began[-1] - began[0] < SPREAD_MS / 1000


def test_the_status_names_the_pods_that_scaling_waits_for() -> None:
    entry = Leaving(1, removing=True)
    state = ClusterState("demo", leaving={2: Leaving(1), 3: entry, 4: entry})
    pods = [running_pod(broker_id) for broker_id in range(5)]
    (problem,) = removals(blueprint_of_spec({"replicas": 2}), state, pods, now_ms=0)
    assert problem.message == (
        "waiting for the pods of removed brokers to terminate: demo-broker-3, demo-broker-4"
    )
    assert not problem.effect.is_unready
    (problem,) = removals(blueprint_of_spec({"replicas": 5}), state, pods[:4], now_ms=0)
    assert problem.message.endswith(
        "demo-broker-3; they will be recreated, because spec.replicas was raised again"
    )
    assert not list(removals(blueprint_of_spec({"replicas": 2}), state, pods[:3], now_ms=0))


def test_a_cluster_that_is_applied_again_with_fewer_brokers_loses_nothing() -> None:
    """It was deleted with `deletionPolicy: Retain`: volumes, PartitionSets and Leases are there, and nothing runs."""

    async def scenario(stage: Stage) -> list[int]:
        old = await stage.store.get(CLUSTER, "demo")
        await stage.store.delete_if(CLUSTER, "demo", uid=old["metadata"]["uid"])
        for broker_id in stage.pods():
            await stage.put_lease(broker_id, incarnation="")
        for path in list(stage.api.objects):
            await stage.api.remove(path)
        stage.places.clear()
        spec = {**old["spec"], "replicas": 3}
        await stage.store.create(CLUSTER, new_object(CLUSTER, "demo", opened(spec)))
        await stage.until_scaled(3)
        return stage.places

    places = staged(scenario)
    assert max(places) == 5, "they have partitions, and run until these are elsewhere"
    assert places[-1] == 3


def test_no_other_code_removes_pods_volumes_or_stateful_sets() -> None:
    """Whoever adds a call here says why no record goes with it."""
    known = {
        "deletion._delete_all_of_kind": "the whole Cluster is erased (deletionPolicy: Delete), the one exception",
        "handlers.delete": "the same",
        "issuer.issue_certificates": "applies only a ConfigMap",
        "resources._apply_stateful_set": "as many places as `broker_count` says",
        "resources._execute": "kinds of `plan.REMOVABLE`",
        "rolling._restart": "a pod whose place stays, so that it comes back",
        "volumes._reconcile_unbound": "a claim that never got a volume",
        "workers._execute": "the objects of a Mirror or a Table, whose pod has no state",
    }
    found = set()
    operator = Path(resources.__file__).parents[1]
    packages = ("clusters", "kopf_app", "monitoring", "process", "workers")
    for path in (path for package in packages for path in (operator / package).glob("*.py")):
        for function in ast.walk(ast.parse(path.read_text())):
            if isinstance(function, ast.AsyncFunctionDef | ast.FunctionDef):
                calls = {
                    call.func.attr
                    for call in ast.walk(function)
                    if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute)
                }
                if calls & {"delete", "evict", "delete_if", "apply"}:
                    found.add(f"{path.stem}.{function.name}")
    assert found == set(known)
    assert not {"StatefulSet", "Pod", "PersistentVolumeClaim"} & set(REMOVABLE)


def test_a_new_operator_completes_the_scaling_of_one_that_was_killed() -> None:
    async def scenario(stage: Stage) -> int:
        await down_and_up(stage)
        return len(stage.operators)

    assert staged(scenario, kill_at=57) == 2
