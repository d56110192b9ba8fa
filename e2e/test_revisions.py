"""One commit adds authentication and widens the NetworkPolicy, and another reverts both.

The test watches the stored objects, because not every test cluster enforces NetworkPolicies.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from e2e.demo import Demo
from e2e.environment import OPEN
from e2e.installation import remove_namespace
from e2e.kube import Kube, wait_for

pytestmark = pytest.mark.e2e

NAMESPACE = "strandline-revisions"
BROKERS = 2
ROLLED_S = 240.0
PORT = 9092
LISTENER = {"name": "APP", "port": PORT, **OPEN}


def _spec(listener: dict[str, Any], namespaces: list[str]) -> dict[str, Any]:
    clients = [
        {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}} for name in namespaces
    ]
    return {
        "replicas": BROKERS,
        "storage": {"size": "1Gi"},
        "listeners": [listener],
        "networkPolicy": {"clients": clients},
    }


NARROW_AND_OPEN = _spec(LISTENER, [NAMESPACE])
WIDE_AND_SECURE = _spec({**LISTENER, "authentication": {"type": "scram-sha-512"}}, [NAMESPACE, "newcomers"])


@pytest.fixture
def namespace(operator: Kube) -> Iterator[None]:
    remove_namespace(operator, NAMESPACE)
    operator.kubectl("create", "namespace", NAMESPACE)
    yield
    remove_namespace(operator, NAMESPACE)


def _apply(kube: Kube, folder: Path, spec: dict[str, Any]) -> None:
    manifest = {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Cluster",
        "metadata": {"name": "shop"},
        "spec": spec,
    }
    file = folder / "cluster.json"
    file.write_text(json.dumps(manifest))
    kube.kubectl("apply", "--namespace", NAMESPACE, "--filename", str(file))


def _objects(kube: Kube, kind: str) -> list[Any]:
    selector = "--selector=strandline.io/cluster=shop"
    items: list[Any] = json.loads(
        kube.kubectl("get", kind, "--namespace", NAMESPACE, selector, "--output=json")
    )["items"]
    return items


def _admits_newcomers(kube: Kube) -> bool:
    (policy,) = _objects(kube, "networkpolicies.networking.k8s.io")
    rules = [rule for rule in policy["spec"]["ingress"] if PORT in [entry["port"] for entry in rule["ports"]]]
    assert NAMESPACE in json.dumps(rules), "the former clients keep their access"
    return "newcomers" in json.dumps(rules)


def _needs_passwords(kube: Kube) -> list[bool]:
    """Return for each broker's pod whether it mounts the users' credentials."""
    pods = _objects(kube, "pods")
    return [any(volume["name"] == "users" for volume in pod["spec"]["volumes"]) for pod in pods]


@pytest.mark.usefixtures("namespace")
def test_new_clients_never_reach_a_port_without_authentication(kube: Kube, tmp_path: Path) -> None:
    cluster = Demo(kube, NAMESPACE, "shop")
    _apply(kube, tmp_path, NARROW_AND_OPEN)
    cluster.wait_until_ready(ROLLED_S)

    def is_widened() -> bool:
        # The policy is read first. A pod that is open afterwards was also open when the policy was read.
        is_wide = _admits_newcomers(kube)
        assert not is_wide or all(_needs_passwords(kube)), "the policy was widened before the last restart"
        return is_wide

    _apply(kube, tmp_path, WIDE_AND_SECURE)
    wait_for(is_widened, ROLLED_S, "the NetworkPolicy to admit the new clients")
    cluster.wait_until_ready(ROLLED_S)

    def is_reverted() -> bool:
        # In this direction the pods are read first, for the same reason.
        secure = _needs_passwords(kube)
        assert all(secure) or not _admits_newcomers(kube), (
            "a broker dropped authentication before the policy changed"
        )
        return secure == [False] * BROKERS

    _apply(kube, tmp_path, NARROW_AND_OPEN)
    wait_for(is_reverted, ROLLED_S, "all brokers to drop authentication")
    cluster.wait_until_ready(ROLLED_S)
    wait_for(lambda: len(_objects(kube, "configmaps")) == 1, ROLLED_S, "the former ConfigMap to be removed")
    assert _objects(kube, "configmaps")[0]["immutable"]
