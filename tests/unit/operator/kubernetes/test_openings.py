"""A Cluster that 0.7.0 has left open stalls without any change of its objects, until its spec states the openings.

`golden/written-by-0.7.0.json` has the StatefulSet, ConfigMap, Services and NetworkPolicy that the operator of commit
12eae4a2 has written for each spec. `tests/kubernetes/test_openings.py` runs that operator itself.
"""

import asyncio
import contextlib
import copy
import json
import random
from dataclasses import replace
from pathlib import Path

import pytest
from tests.harness.operator.clusters.bench import ROOT, Bench
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.formats import FORMAT_10, FORMAT_11
from strandline_cluster.model import CLUSTER, LEASE, MIRROR, TABLE, BrokerLease, new_object
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.observed import broker_image, observe
from strandline_operator.kubernetes.openings import opening_problem
from strandline_operator.kubernetes.plan import key_of
from strandline_operator.workers.mirrors import Mirrors
from strandline_operator.workers.tables import Tables

GOLDEN = (Path(__file__).with_name("golden") / "written-by-0.7.0.json").read_text(encoding="utf-8")
CASES = json.loads(GOLDEN)
NEXT = replace(SETTINGS, image="example.org/strandline:2.0.0")
UNSTATED = {"name": "PLAIN", "port": 9092}
OPEN = UNSTATED | {"authentication": {"type": "none"}}
PASSWORDS = {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}}
MONITORED = {"networkPolicy": {"monitoring": [{"namespaceSelector": {}}]}}
NO_ACLS = {"authorization": {"type": "simple", "allowEveryoneIfNoAclFound": True}}
# For each case, the findings in the message, and the fields that state them.
OPENINGS = {
    "smallest": {"port 9092 requires no credentials": {"listeners": [OPEN]}, "the HTTP port": MONITORED},
    "passwords": {"ACLs are not enforced": NO_ACLS, "the HTTP port": MONITORED},
    "mixed": {"listener PLAIN": {"listeners": [OPEN, PASSWORDS]}, "ACLs are not enforced": NO_ACLS},
    "unmonitored": {"the HTTP port": MONITORED},
}


def old_lease(broker_id=0, format_version=FORMAT_10):
    return BrokerLease(broker_id, "", 1, {}, format_version=format_version, cluster="demo")


@contextlib.asynccontextmanager
async def upgraded_operator(case, **edits):
    """Yield a bench whose operator has run for two minutes on the objects of 0.7.0."""
    b = Bench(NEXT)
    cluster = await b.store.create(CLUSTER, new_object(CLUSTER, "demo", CASES[case]["spec"] | edits))
    for path, obj in json.loads(GOLDEN.replace("CLUSTER-UID", cluster["metadata"]["uid"]))[case][
        "objects"
    ].items():
        await b.api.put(path, obj)
    b.api.writes.clear()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(b.controller.run())]
        await b.until(lambda: b.controller.view.state)
        for broker_id in range(2):
            await b.store.create(LEASE, old_lease(broker_id).to_object())
        await b.until(lambda: len(b.controller.view.leases) == 2)
        tasks += [group.create_task(work()) for work in (b.loop.run, b.loop.pods.run)]
        try:
            await settle(b)
            yield b
        finally:
            for task in tasks:
                task.cancel()
    await b.store.close()


async def settle(b):
    for _ in range(12):
        b.now += 10
        await asyncio.sleep(10)


async def edit(b, fields):
    uid = b.controller.view.cluster.uid
    operations = [{"op": "add", "path": f"/spec/{name}", "value": value} for name, value in fields.items()]
    await b.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=operations)
    await settle(b)


@pytest.mark.parametrize("case", OPENINGS)
@pytest.mark.parametrize("upgrade", [{"image": NEXT.image}, {"upgradePolicy": "WithOperator"}])
def test_nothing_changes_until_the_spec_states_every_opening(case, upgrade):
    async def scenario():
        async with upgraded_operator(case) as b:
            await edit(b, upgrade | {"replicas": 3})
            for finding, fields in OPENINGS[case].items():
                assert b.api.writes == []
                assert finding in b.conditions()["AccessNotStated"]
                assert "Stalled" in b.conditions()
                await edit(b, fields)
                assert finding not in b.conditions().get("AccessNotStated", "")
            assert "AccessNotStated" not in b.conditions()
            assert broker_image(b.api.objects[ROOT]["spec"]["template"]["spec"]) == NEXT.image
            assert "CLIENTS" not in b.broker_config()

    run_with_virtual_threads(scenario())


def test_a_suspended_cluster_stalls_too():
    async def scenario():
        async with upgraded_operator("smallest", suspended=True) as b:
            assert {"AccessNotStated", "Stalled"} <= b.conditions().keys()
            await edit(b, {"suspended": False})
            assert b.api.writes == []

    run_with_virtual_threads(scenario())


def test_a_closed_cluster_does_not_stall_and_keeps_its_pods():
    async def scenario():
        async with upgraded_operator("closed") as b:
            assert "AccessNotStated" not in b.conditions()
            assert b.api.writes
            assert (
                b.api.objects[ROOT]["spec"]["template"]
                == CASES["closed"]["objects"][ROOT]["spec"]["template"]
            )

    run_with_virtual_threads(scenario())


@pytest.mark.parametrize(
    ("controller_class", "kind", "spec"),
    [
        (Mirrors, MIRROR, {"source": {"secretName": "old"}, "topics": [{"prefix": ""}]}),
        (Tables, TABLE, {"topic": "orders", "table": "shop.orders", "catalog": {"secretName": "old"}}),
    ],
)
@pytest.mark.parametrize("edits", [{}, {"listeners": [OPEN]}], ids=["no open listener", "only the HTTP port"])
def test_workers_wait_too(controller_class, kind, spec, edits):
    async def scenario():
        async with upgraded_operator("smallest", **edits) as b:
            await b.api.put("/api/v1/namespaces/shop/secrets/old", {"metadata": {"name": "old"}})
            await b.store.create(kind, new_object(kind, "move", spec | {"clusterRef": {"name": "demo"}}))
            workers = controller_class(KubernetesClient(b.api), lambda _: b.store, NEXT, random.Random(1))
            before = copy.deepcopy(b.api.objects)
            await workers.reconcile(Key(kind, "shop", "move"))
            assert b.api.objects == before
            conditions = (await b.store.get(kind, "move"))["status"]["conditions"]
            assert ("Stalled", "AccessNotStated") in {
                (entry["type"], entry["reason"]) for entry in conditions
            }

            await edit(b, {"listeners": [OPEN], **MONITORED})
            await workers.reconcile(Key(kind, "shop", "move"))
            assert any("/deployments/" in path for path in b.api.objects)

    run_with_virtual_threads(scenario())


def problem_of(spec, objects, leases):
    observed = observe("demo", "shop", {key_of(obj): obj for obj in objects}, ())
    return opening_problem(cluster_of(spec), observed, leases, NEXT)


def current_objects(spec):
    return children(blueprint_of(cluster_of(spec), "shop", NEXT, {}, ()))


@pytest.mark.parametrize("case", ["smallest", "passwords", "mixed"])
@pytest.mark.parametrize("leases", [[], [old_lease(format_version=FORMAT_11)]], ids=["none", "upgraded"])
def test_the_template_is_evidence_without_an_old_lease(case, leases):
    assert problem_of(CASES[case]["spec"], CASES[case]["objects"].values(), leases)


SPECS = [
    {},
    {"listeners": [OPEN]},
    {"listeners": [OPEN], **MONITORED},
    {"listeners": [PASSWORDS]},
    {"listeners": [OPEN, PASSWORDS], **NO_ACLS, **MONITORED},
]


@pytest.mark.parametrize("applied", SPECS)
def test_no_edit_stalls_a_cluster_of_a_later_version(applied):
    objects = current_objects(applied)
    for spec in (*SPECS, {"listeners": [UNSTATED]}, {"listeners": [UNSTATED, PASSWORDS]}):
        for leases in ([], [old_lease(format_version=FORMAT_11)]):
            assert problem_of(spec, objects, leases) is None


@pytest.mark.parametrize("spec", SPECS)
def test_the_leases_of_a_deleted_cluster_do_not_stall_a_new_one(spec):
    objects = current_objects(spec)
    without_policy = [obj for obj in objects if obj["kind"] != "NetworkPolicy"]
    for existing in ([], without_policy, objects):
        assert problem_of(spec, existing, [old_lease()]) is None
