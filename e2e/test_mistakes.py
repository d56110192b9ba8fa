"""Common mistakes can be undone with `kubectl apply` of the previous manifest, without touching any pod.

Each mistake is made on a running Cluster. A condition must name the cause, and the other brokers must keep serving.
"""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from e2e.demo import Demo
from e2e.environment import CHART, INSIDE_LISTENER, OPEN
from e2e.installation import RELEASE, remove_namespace
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import SYSTEM

pytestmark = pytest.mark.e2e

NAMESPACE = "strandline-mistakes"
SEEN_S = 90.0
HEALED_S = 240.0
SPEC: dict[str, Any] = {"replicas": 3, "listeners": [INSIDE_LISTENER], "storage": {"size": "1Gi"}}
TOPIC: dict[str, Any] = {"clusterRef": {"name": "shop"}, "partitions": 3, "replicas": 3}


@dataclass(frozen=True, slots=True)
class Shop:
    """A Cluster `shop` with a Topic `orders`, and the directory for manifests."""

    kube: Kube
    folder: Path
    cluster: Demo

    def apply(self, kind: str, name: str, spec: dict[str, Any]) -> None:
        """Apply a manifest with `kubectl apply`. Raises AssertionError with the API server's error."""
        manifest = {
            "apiVersion": "strandline.io/v1alpha1",
            "kind": kind,
            "metadata": {"name": name},
            "spec": spec,
        }
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps(manifest))
        self.kube.kubectl("apply", "--namespace", NAMESPACE, "--filename", str(file))

    def pods(self) -> set[str]:
        """Return the UIDs of the brokers' pods."""
        return {pod.uid for pod in self.cluster.brokers()}

    def says(self, text: str, kind: str = "") -> str:
        """Wait until a condition of the Cluster (of this type) contains the text, and return the condition's text."""

        def look() -> str:
            conditions = (self.cluster.cluster().get("status") or {}).get("conditions") or ()
            found = (one for one in conditions if one["type"] == (kind or one["type"]))
            return next((f"{one['type']}: {one['message']}" for one in found if text in one["message"]), "")

        return wait_for(look, SEEN_S, f"a condition of the Cluster that says {text!r}")

    def heal(self) -> float:
        """Apply the previous manifests, and return the seconds until the Cluster is healthy."""
        began = time.monotonic()
        self.apply("Cluster", "shop", SPEC)
        self.apply("Topic", "orders", TOPIC)
        self.cluster.wait_until_ready(HEALED_S)
        wait_for(lambda: is_ready(self.kube.custom(NAMESPACE, "topics", "orders")), HEALED_S, "the Topic")
        return time.monotonic() - began


@pytest.fixture(scope="module")
def shop(operator: Kube, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    remove_namespace(operator, NAMESPACE)
    operator.kubectl("create", "namespace", NAMESPACE)
    made = Shop(operator, tmp_path_factory.mktemp("manifests"), Demo(operator, NAMESPACE, "shop"))
    made.heal()
    yield made
    remove_namespace(operator, NAMESPACE)


def _healed(what: str, said: str, seconds: float) -> None:
    print(f"\n{what}\n  said:   {said}\n  healed: {seconds:.0f} s after the old manifest was applied")


def _tls(secret: str) -> dict[str, Any]:
    return {
        **SPEC,
        "listeners": [
            INSIDE_LISTENER,
            {"name": "SECURE", "port": 9093, "tls": {"secretName": secret}, **OPEN},
        ],
    }


def test_a_missing_secret_restarts_no_broker(shop: Shop) -> None:
    before = shop.pods()
    shop.apply("Cluster", "shop", _tls("missing"))
    said = shop.says("there is no Secret missing (listener SECURE)", "SecretNotFound")
    time.sleep(10.0)  # long enough for a restart
    assert shop.pods() == before
    seconds = shop.heal()
    assert shop.pods() == before
    _healed("a listener with a TLS Secret that does not exist", said, seconds)


@pytest.mark.parametrize(
    ("what", "change", "text"),
    [
        ("a TLS Secret without tls.key", _tls("half"), "non-existent secret key: tls.key"),
        ("an image that does not exist", {**SPEC, "image": "localhost/no-such-image:lab"}, "Image"),
        ("an image without a broker in it", {**SPEC, "image": "CLIENT"}, "is not running"),
    ],
)
def test_a_rollout_that_breaks_startup_stops_at_the_first_broker(
    shop: Shop, what: str, change: dict[str, Any], text: str
) -> None:
    shop.kube.kubectl("--namespace", NAMESPACE, "delete", "secret", "half", "--ignore-not-found")
    shop.kube.kubectl(
        "--namespace", NAMESPACE, "create", "secret", "generic", "half", "--from-literal=tls.crt=x"
    )
    before = shop.pods()
    if change.get("image") == "CLIENT":
        change = {**change, "image": shop.kube.environment.client_image}
    shop.apply("Cluster", "shop", change)
    said = shop.says(text, "PodsNotRunning")
    assert len(before & shop.pods()) == 2, "the others go on"
    seconds = shop.heal()
    assert len(before & shop.pods()) == 2, "they still do"
    _healed(what, said, seconds)


def test_resources_that_no_node_has(shop: Shop) -> None:
    """The resources are a chart value, so the change reaches every Cluster. Here they do not wait for each other."""
    before = shop.pods()
    upgrade = ("upgrade", RELEASE, str(CHART), "--namespace", SYSTEM, "--reuse-values", "--wait", "--set")
    shop.kube.helm(*upgrade, "brokers.resources.requests.memory=900Ti,brokers.clustersAtOnce=9")
    try:
        said = shop.says("Insufficient memory", "PodsNotRunning")
        assert len(before & shop.pods()) == 2
    finally:
        shop.kube.helm(*upgrade, "brokers.resources.requests.memory=256Mi")
    _healed("brokers.resources that no node has (healed by helm upgrade)", said, shop.heal())
    assert len(before & shop.pods()) == 2


def test_an_exceeded_resource_quota_is_reported_and_blocks_nothing_else(shop: Shop) -> None:
    before = shop.pods()
    services = shop.kube.kubectl("get", "services", "--namespace", NAMESPACE, "--output", "name").split()
    quota = f"--hard=services={len(services)}"
    shop.kube.kubectl("create", "quota", "few", "--namespace", NAMESPACE, quota)
    try:
        outside = {"name": "OUTSIDE", "port": 9094, "type": "NodePort", **OPEN}
        shop.apply("Cluster", "shop", {**SPEC, "listeners": [INSIDE_LISTENER, outside]})
        said = shop.says("exceeded quota", "RequestRefused")
        assert "raise the ResourceQuota" in said
        wait_for(lambda: before != shop.pods(), SEEN_S, "brokers to get their listener all the same")
        seconds = shop.heal()
    finally:
        shop.kube.kubectl("delete", "quota", "few", "--namespace", NAMESPACE)
    _healed("more Services than the quota allows", said, seconds)


@pytest.mark.parametrize(
    "config",
    [
        {"retention.ms": "7d"},
        {"retention.ms": "12h"},
        {"retention.ms": "3.6e6"},
        {"retention.ms": 604800000},
        {"retention.sm": "1"},
        {"retentionMs": "1"},
    ],
    ids=str,
)
@pytest.mark.parametrize("kind", ["Cluster", "Topic"])
def test_invalid_settings_leave_the_pods_unchanged(shop: Shop, kind: str, config: dict[str, Any]) -> None:
    """An invalid setting is rejected, normalized or reported in a condition. It is never ignored silently."""
    name, spec = ("shop", SPEC) if kind == "Cluster" else ("orders", TOPIC)
    before = shop.pods()
    try:
        shop.apply(kind, name, {**spec, "config": config})
        said = wait_for(lambda: _verdict(shop, kind, name), SEEN_S, "a verdict")
    except AssertionError as refusal:
        said = str(refusal).split(": ", 1)[-1].strip()
        assert "retention" in said
    seconds = shop.heal()
    assert shop.pods() == before
    _healed(f"{kind} with config {config}", said, seconds)


def _verdict(shop: Shop, kind: str, name: str) -> str:
    found = shop.kube.custom(NAMESPACE, f"{kind.lower()}s", name) or {}
    if (found.get("status") or {}).get("observedGeneration") != found["metadata"]["generation"]:
        return ""
    refused = condition(found, "InvalidConfig")
    return str(refused["message"]) if refused else "accepted" if is_ready(found) else ""


def test_an_invalid_object_name_points_to_spec_topic_name(shop: Shop) -> None:
    with pytest.raises(AssertionError, match="RFC 1123"):
        shop.apply("Topic", "user_events", TOPIC)
    explained = shop.kube.kubectl("explain", "topics.strandline.io")
    assert "spec.topicName" in explained
    shop.apply("Topic", "user-events", {**TOPIC, "topicName": "user_events"})
    wait_for(lambda: is_ready(shop.kube.custom(NAMESPACE, "topics", "user-events")), SEEN_S, "the Topic")


def test_a_storage_class_that_does_not_exist(operator: Kube, shop: Shop) -> None:
    """A Cluster's storage class is immutable, so the fix is to delete the Cluster and apply it again."""
    spec = {"replicas": 1, "rack": {"topologyKey": "kubernetes.io/hostname"}}
    wrong = Shop(operator, shop.folder, Demo(operator, NAMESPACE, "classless"))
    wrong.apply("Cluster", "classless", {**spec, "storage": {"size": "1Gi", "className": "fsat"}})
    said = wrong.says("there is no StorageClass fsat")
    operator.kubectl(
        "delete", "clusters.strandline.io", "classless", "--namespace", NAMESPACE, "--timeout=60s"
    )
    began = time.monotonic()
    wrong.apply("Cluster", "classless", {**spec, "storage": {"size": "1Gi"}})
    wrong.cluster.wait_until_ready(HEALED_S)
    _healed("a storage class that does not exist", said, time.monotonic() - began)


def test_a_storage_class_whose_driver_is_missing(operator: Kube, shop: Shop) -> None:
    """The scheduler waits for the volume without reporting anything, as on EKS without the EBS add-on."""
    name = "driverless"
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": f"strandline-e2e-{name}"},
        "provisioner": "missing.csi.example.org",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    working_class = operator.kubectl(
        "get", "pvc", "data-shop-broker-0", "--namespace", NAMESPACE, "--output=jsonpath={.spec.storageClassName}"
    )  # fmt: skip
    wrong = Shop(operator, shop.folder, Demo(operator, NAMESPACE, name))

    def apply(class_name: str) -> None:
        spec = {"replicas": 1, "rack": {"topologyKey": "kubernetes.io/hostname"}}
        wrong.apply("Cluster", name, {**spec, "storage": {"size": "1Gi", "className": class_name}})

    operator.with_objects([storage_class], "apply")
    try:
        apply(f"strandline-e2e-{name}")
        time.sleep(60.0)  # a volume may take this long without being reported
        said = wrong.says(f"kubectl describe pvc data-{name}-broker-0")
        operator.kubectl("delete", "clusters.strandline.io", name, "--namespace", NAMESPACE, "--timeout=60s")
        began = time.monotonic()
        apply(working_class)
        wrong.cluster.wait_until_ready(HEALED_S)
        _healed("a storage class whose driver is missing", said, time.monotonic() - began)
    finally:
        operator.with_objects([storage_class], "delete")


def test_a_paused_cluster_stays_as_it_is(shop: Shop) -> None:
    annotate = ("annotate", "clusters.strandline.io", "shop", "--namespace", NAMESPACE, "--overwrite")
    before = shop.pods()
    shop.kube.kubectl(*annotate, "strandline.io/paused=true")
    shop.says("are not updated", "Paused")
    shop.apply("Cluster", "shop", {**SPEC, "flush": "Replicated"})
    time.sleep(10.0)
    assert shop.pods() == before
    shop.heal()
    shop.kube.kubectl(*annotate, "strandline.io/paused-")
    wait_for(lambda: not condition(shop.cluster.cluster(), "Paused"), SEEN_S, "the Cluster to go on")


def test_a_namespace_can_be_deleted_with_all_that_is_in_it(operator: Kube, shop: Shop) -> None:
    """This test runs last, because it deletes the namespace that the others use."""
    began = time.monotonic()
    remove_namespace(operator, NAMESPACE, by_force=False)
    print(f"\nthe namespace was gone after {time.monotonic() - began:.0f} s")
