"""The documented upgrade from an earlier version's chart, CRDs and image, while clients write and read.

The tests replace the CRDs and the operator, so they run before the tests that share an installation.
"""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from e2e import documented, installation, operators, transactions
from e2e.demo import READY_S, Demo
from e2e.environment import CHART, EVERY_SOURCE, INSIDE_LISTENER, Release
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.load import Underway
from e2e.measured import Measured
from e2e.names import SYSTEM
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import BrokerLease

pytestmark = pytest.mark.e2e

# The namespace in the documented commands.
NAMESPACE = "shop"
LEDGER, DELETED = "ledger", "deleted"
STABLE_S = 10.0


@pytest.fixture
def previous(kube: Kube, previous_release: Release, tmp_path: Path) -> Iterator[Demo]:
    """A Cluster `demo` with two Topics, all on the earlier version."""
    installation.reset(kube)
    installation.install_image(kube, previous_release.image, previous_release.chart)
    kube.kubectl("create", "namespace", NAMESPACE)
    listeners = [INSIDE_LISTENER, kube.environment.outside_listener()]
    spec = {"replicas": 3, "listeners": listeners, "networkPolicy": {"monitoring": EVERY_SOURCE}}
    _apply(kube, tmp_path, "Cluster", {"name": "demo"}, spec)
    demo = Demo(kube, NAMESPACE)
    demo.wait_until_ready()
    for name in (LEDGER, DELETED):
        _apply_topic(kube, tmp_path, {"name": name})
    assert _images(demo) == {previous_release.image}
    yield demo
    if not kube.environment.keep:
        installation.clean_up(kube, SYSTEM, NAMESPACE)


def test_the_documented_upgrade_loses_nothing(
    previous: Demo, kube: Kube, measured: Measured, tmp_path: Path
) -> None:
    demo, bootstrap = previous, previous.outside()
    # This transaction stays open through the upgrade, and one of its topics is deleted meanwhile.
    slow = transactions.transactional_producer(bootstrap, "slow")
    slow.begin_transaction()
    pending = {topic: transactions.write(slow, topic, "slow") for topic in (LEDGER, DELETED)}
    kube.kubectl("delete", "topic.strandline.io", DELETED, "--namespace", NAMESPACE)
    # Earlier docs told users to pass this flag, which leaves the new chart's values unset.
    kube.helm(
        "upgrade",
        installation.RELEASE,
        str(CHART),
        "--namespace",
        SYSTEM,
        "--reuse-values",
        "--dry-run=server",
    )

    with Underway(demo) as load, transactions.transacting(bootstrap, LEDGER) as committed:
        began, pods = time.monotonic(), {pod.uid for pod in demo.brokers()}
        documented.run(kube.environment, "upgrade-operator")
        _wait_for_new_operator(kube)
        demo.wait_until_ready()
        assert {pod.uid for pod in demo.brokers()} == pods, "a new operator restarts no broker"
        with demo.staying_ready():
            documented.run(kube.environment, "upgrade-brokers")
        assert _images(demo) == {kube.environment.image}, "`kubectl wait` returned too early"
        demo.wait_until_ready()
        took_s = time.monotonic() - began
        gap_s = load.longest_gap(began, load.recovery(range(load.partitions), time.monotonic()))

    assert _format_versions(kube) == {FORMAT_VERSION}
    transactions.end(slow, commit=True)
    expected = sorted(committed + pending[LEDGER])
    assert transactions.read_committed(bootstrap, LEDGER, len(expected)) == expected
    _apply_topic(kube, tmp_path, {"name": DELETED, "annotations": {"strandline.io/undelete": "true"}})
    assert transactions.read_committed(bootstrap, DELETED, len(pending[DELETED])) == pending[DELETED]
    measured.note("upgrade", gap_s, f"{load.summary}; {len(expected)} records in committed transactions")
    measured.note("upgrade-duration", took_s)


def test_the_new_operator_works_with_the_earlier_brokers_and_crds(
    previous: Demo, kube: Kube, tmp_path: Path
) -> None:
    demo, pods = previous, {pod.uid for pod in previous.brokers()}
    # The earlier CRDs must lack a field, even if this version has added none.
    field = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/serviceAccount"
    removal = json.dumps([{"op": "add", "path": field, "value": {}}, {"op": "remove", "path": field}])
    kube.kubectl("patch", "crd", "tables.strandline.io", "--type=json", "--patch", removal)
    repository, tag = kube.environment.repository_and_tag
    kube.helm(
        "upgrade", installation.RELEASE, str(CHART), "--namespace", SYSTEM, "--reset-then-reuse-values", "--wait",
        "--set-string", f"image.repository={repository},image.tag={tag}",
    )  # fmt: skip
    _wait_for_new_operator(kube)
    demo.wait_until_ready()
    assert {pod.uid for pod in demo.brokers()} == pods, "a new operator restarts no broker"

    # The earlier CRDs stay installed, because Helm does not upgrade them.
    outdated = wait_for(lambda: condition(demo.cluster(), "CrdsOutdated"), READY_S, "the check of the CRDs")
    assert "Table.spec.serviceAccount" in outdated["message"]
    assert os.environ["E2E_PREVIOUS_IMAGE"] in condition(demo.cluster(), "ImageDiffers")["message"]
    assert condition(demo.cluster(), "Stalled")["status"] == "False"

    def bare() -> Any:
        return kube.custom(NAMESPACE, "topics", "bare")

    reference = {"clusterRef": {"name": "demo"}}
    _apply(kube, tmp_path, "Topic", {"name": "bare"}, reference)
    wait_for(lambda: is_ready(bare()), READY_S, "the new Topic to be ready")
    _apply(
        kube,
        tmp_path,
        "Topic",
        {"name": "bare"},
        reference | {"partitions": 3, "config": {"retention.ms": "1d"}},
    )
    wait_for(lambda: is_ready(bare()) and len(demo.leaderships("bare")) == 3, READY_S, "the changed Topic")

    with Underway(demo) as load:
        leader, partitions = demo.victim(load.topic)
        kube.kubectl("delete", "pod", leader.name, "--namespace", NAMESPACE)
        load.recovery(partitions, time.monotonic())
        demo.wait_until_ready()
    (stored,) = kube.customs(NAMESPACE, "partitionsets", "strandline.io/topic=bare")
    assert [len(partition["isr"]) for partition in stored["spec"]["partitions"]] == [3, 3, 3]

    # The API server drops the fields that its CRDs lack, which must not make the operator repeat a write.
    def versions() -> list[str]:
        return [obj["metadata"]["resourceVersion"] for obj in (bare(), demo.cluster())]

    def is_stable() -> bool:
        before = versions()
        time.sleep(STABLE_S)
        return versions() == before

    wait_for(is_stable, READY_S, "the operator to stop writing")
    assert _images(demo) == {os.environ["E2E_PREVIOUS_IMAGE"]}

    _apply(kube, tmp_path, "Cluster", {"name": "fresh"}, {"replicas": 1})
    fresh = Demo(kube, NAMESPACE, "fresh")
    fresh.wait_until_ready()
    assert _images(fresh) == {kube.environment.image}
    assert condition(fresh.cluster(), "CrdsOutdated")["message"] == outdated["message"]
    active, _ = operators.active_and_standby(kube)
    assert [line for line in operators.log(kube, active) if "ERROR" in line] == []


def _wait_for_new_operator(kube: Kube) -> None:
    """Wait until the new operator has reconciled the Cluster's Kubernetes objects twice."""
    active, _ = operators.active_and_standby(kube)
    operators.wait_for_passes(kube, active, NAMESPACE, "demo", count=2)


def _apply(kube: Kube, folder: Path, kind: str, metadata: dict[str, Any], spec: dict[str, Any]) -> None:
    file = folder / "manifest.json"
    file.write_text(
        json.dumps({"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
    )
    kube.kubectl("apply", "--namespace", NAMESPACE, "--filename", str(file))


def _apply_topic(kube: Kube, folder: Path, metadata: dict[str, Any]) -> None:
    spec = {
        "clusterRef": {"name": "demo"},
        "partitions": transactions.PARTITIONS,
        "replicas": 3,
        "deletionPolicy": "Delete",
    }
    _apply(kube, folder, "Topic", metadata, spec)
    name = metadata["name"]
    wait_for(lambda: is_ready(kube.custom(NAMESPACE, "topics", name)), READY_S, f"Topic {name} to be ready")


def _images(demo: Demo) -> set[str]:
    return {pod.image for pod in demo.brokers()}


def _format_versions(kube: Kube) -> set[int]:
    leases = json.loads(kube.kubectl("get", "leases", "--namespace", NAMESPACE, "--output", "json"))["items"]
    return {BrokerLease.from_object(lease).format_version for lease in leases}
