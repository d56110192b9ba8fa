"""The smallest Topic on the production cluster survives a lost volume, a rolling update, a typo and new operators.

The tests share the Cluster and the Topic's records.
"""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from e2e import operators
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT
from e2e.installation import CLIENT_POD, in_client, remove_namespace
from e2e.java import JAVA, build_program
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import SYSTEM
from e2e.production import APPLICATION, CLUSTER, HOME, TENANT, WORKING_S, follow_guide, start_application

pytestmark = pytest.mark.e2e

TOPIC, RECORDS, TAKEOVERS = "shop.bare", 1_000, 12
WEEK_MS = 7 * 24 * 3_600_000
GRACE_CONDITION = "RetentionPending"


def _apply_topic(kube: Kube, name: str, **spec: Any) -> None:
    """Apply a Topic of the tenant, and wait until the operator has seen it."""
    topic = {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Topic",
        "metadata": {"name": name, "namespace": TENANT},
        "spec": {"clusterRef": {"name": CLUSTER, "namespace": HOME}, **spec},
    }
    kube.with_objects([topic], "apply")
    wait_for(lambda: is_ready(kube.custom(TENANT, "topics", name)), WORKING_S, f"Topic {name} to be ready")


def _application(kube: Kube, *arguments: str) -> Any:
    return json.loads(in_client(kube, TENANT, *APPLICATION, *arguments))


def _replace_active_operator(kube: Kube) -> None:
    """Delete the active operator's pod, and wait until its successor has reconciled the Cluster."""
    former, _ = operators.active_and_standby(kube)
    kube.kubectl("delete", "pod", former.name, "--namespace", SYSTEM)
    active, _ = operators.active_and_standby(kube)
    assert active.name != former.name
    operators.wait_for_passes(kube, active, HOME, CLUSTER, count=1)


@pytest.fixture(scope="module")
def production(
    operator: Kube, bucket: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Demo]:
    folder = tmp_path_factory.mktemp("everyday")
    programs = build_program(ROOT / "e2e/client/Bystander.java", folder)
    try:
        follow_guide(operator, bucket, folder)
        start_application(operator, programs)
        cluster = Demo(operator, HOME, CLUSTER)
        cluster.wait_until_ready()
        _apply_topic(operator, TOPIC)
        assert _application(operator, "fill", TOPIC, str(RECORDS)) == []
        yield cluster
    finally:
        if not operator.environment.keep:
            for namespace in (TENANT, HOME):
                remove_namespace(operator, namespace)


def test_a_bare_topic_keeps_its_records_when_its_leaders_volume_is_deleted(production: Demo) -> None:
    kube, (leader, _) = production.kube, production.victim(TOPIC)
    claim = ("pvc", f"data-{leader.name}", "--namespace", HOME)
    former_claim = kube.kubectl("get", *claim, "--output=jsonpath={.metadata.uid}")
    kube.kubectl("delete", *claim, "--wait=false")
    kube.kubectl("delete", "pod", leader.name, "--namespace", HOME)
    production.wait_until_ready()
    assert kube.kubectl("get", *claim, "--output=jsonpath={.metadata.uid}") != former_claim
    assert _application(kube, "numbers", TOPIC) == list(range(RECORDS))


def test_the_cluster_stays_ready_through_a_rolling_update(production: Demo) -> None:
    production.wait_until_ready()
    former_pods = {pod.uid for pod in production.brokers()}
    with production.staying_ready():
        production.kube.kubectl("rollout", "restart", "statefulset", f"{CLUSTER}-broker", "--namespace", HOME)
        wait_for(
            lambda: former_pods.isdisjoint(pod.uid for pod in production.brokers()), READY_S, "three new pods"
        )
        production.wait_until_ready()
    assert _application(production.kube, "numbers", TOPIC) == list(range(RECORDS))


def test_a_reverted_retention_typo_deletes_nothing_although_the_operator_restarts(production: Demo) -> None:
    kube = production.kube

    def pending() -> dict[str, Any]:
        return condition(kube.custom(TENANT, "topics", TOPIC), GRACE_CONDITION)

    _apply_topic(kube, TOPIC, config={"retention.ms": "365"})
    message = wait_for(lambda: pending().get("message"), WORKING_S, f"the condition {GRACE_CONDITION}")
    print(f"\n{GRACE_CONDITION}: {message}")
    assert "365 milliseconds" in message

    _replace_active_operator(kube)
    assert pending()["message"] == message, "the deadline has not moved"
    assert _application(kube, "retention", TOPIC) == WEEK_MS

    _apply_topic(kube, TOPIC)
    wait_for(lambda: pending().get("status") != "True", WORKING_S, "the revert to cancel the change")
    assert _application(kube, "retention", TOPIC) == WEEK_MS
    assert _application(kube, "numbers", TOPIC) == list(range(RECORDS))


def test_a_tenants_java_clients_notice_no_takeover_of_the_operator(production: Demo) -> None:
    kube = production.kube
    production.wait_until_ready()
    _apply_topic(kube, "shop.bystander")
    program = (*JAVA, "Bystander", "shop.bystander")

    def rounds() -> int:
        assert client.poll() is None, "the Java clients have ended; their exception is in the captured output"
        return int(in_client(kube, TENANT, "sh", "-c", "cat /data/rounds 2>/dev/null || true") or 0)

    def wait_for_rounds(count: int) -> None:
        goal = rounds() + count
        wait_for(lambda: rounds() >= goal, WORKING_S, "the Java clients to log in, write and read", 1.0)

    def stored_access() -> list[str]:
        objects = kube.customs(HOME, "accessrules")
        return sorted(f"{obj['metadata']['name']} {obj['metadata']['resourceVersion']}" for obj in objects)

    access = stored_access()
    with kube.start_kubectl("exec", "--namespace", TENANT, CLIENT_POD, "--", *program) as client:
        try:
            wait_for_rounds(1)
            for _ in range(TAKEOVERS):
                _replace_active_operator(kube)
                wait_for_rounds(2)
        finally:
            in_client(kube, TENANT, "touch", "/data/stop")
            output = client.communicate(timeout=WORKING_S)[0]
    print(f"\n{TAKEOVERS} takeovers, exit code {client.returncode}: {output}")
    assert client.returncode == 0
    counts = json.loads(output)
    assert counts["read"] == counts["written"] > 0
    assert stored_access() == access
