"""The documented install and uninstall on a cluster that assigns user ids and has other kinds named Cluster and User.

The test replaces the CRDs and the operator, so it runs before the tests that share an installation.
"""

import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from e2e import documented, installation, operators
from e2e.demo import READY_S, Demo
from e2e.kube import Kube, is_ready, wait_for
from e2e.names import SYSTEM
from strandline_cluster.model import API_VERSION

pytestmark = pytest.mark.e2e

# The namespace in the documented commands.
NAMESPACE = "shop"
ASSIGNED_ID = 1000680000
OTHER_GROUP = "other.example.org"
OTHER_KINDS = f"clusters.{OTHER_GROUP},users.{OTHER_GROUP}"


@pytest.fixture
def openshift(kube: Kube) -> Iterator[None]:
    """The policies and CRDs of `openshift.yaml`, and volumes that the assigned group may write to."""
    objects = list(yaml.safe_load_all(Path(__file__).with_name("openshift.yaml").read_text(encoding="utf-8")))
    served = kube.kubectl("api-resources", "--api-group=admissionregistration.k8s.io").split()
    if "mutatingadmissionpolicies" not in served:
        pytest.skip("the API server has no MutatingAdmissionPolicy; the make targets enable it")
    for obj in objects[:2]:
        obj["apiVersion"] = served[
            served.index("mutatingadmissionpolicies") + 1
        ]  # v1beta1 before Kubernetes 1.36
    installation.reset(kube)
    # Kubernetes applies fsGroup to other kinds of storage.
    if "brokers.volumePermissions=true" in kube.environment.helm_arguments:
        objects += [_prepared_volume(kube, broker_id) for broker_id in range(3)]
    kube.with_objects(objects, "apply")
    kube.kubectl("wait", "--for=condition=Established", "crd", *OTHER_KINDS.split(","))
    yield
    if not kube.environment.keep:
        installation.clean_up(kube, SYSTEM, NAMESPACE)
        kube.with_objects(objects, "delete", "--ignore-not-found")


def _prepared_volume(kube: Kube, broker_id: int) -> dict[str, Any]:
    path = f"/tmp/hostpath_pv/{uuid.uuid4()}"
    assert kube.environment.hooks is not None
    kube.environment.hooks("make-volume", path, str(ASSIGNED_ID))
    spec = {
        "capacity": {"storage": "1Ti"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "standard",
        "persistentVolumeReclaimPolicy": "Delete",
        "hostPath": {"path": path},
        "claimRef": {"namespace": NAMESPACE, "name": f"data-demo-broker-{broker_id}"},
    }
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": Path(path).name},
        "spec": spec,
    }


def _in_broker(kube: Kube, broker_id: int, script: str) -> str:
    return kube.kubectl(
        "exec", "--namespace", NAMESPACE, f"demo-broker-{broker_id}", "--", "sh", "-c", script
    )


def _check_that_deletion_removes_credentials(kube: Kube) -> None:
    """OpenShift does not let the operator make a Cluster the owner of an existing Secret."""
    listener = {"name": "USERS", "port": 9092, "authentication": {"type": "scram-sha-512"}}
    spec = {"replicas": 1, "deletionPolicy": "Delete", "listeners": [listener]}
    cluster = {"apiVersion": API_VERSION, "kind": "Cluster", "metadata": {"name": "brief"}, "spec": spec}
    secret = ("secret", "brief-scram-credentials", "--namespace", NAMESPACE)
    kube.with_objects([cluster], "apply", "--namespace", NAMESPACE)
    wait_for(lambda: kube.kubectl("get", *secret, "--ignore-not-found"), READY_S, "the credentials Secret")
    kube.kubectl("patch", *secret, "--patch", '{"stringData": {"alice": "keys"}}')
    kube.with_objects([cluster], "delete", "--namespace", NAMESPACE, "--wait")
    data = ("--ignore-not-found", "--output=jsonpath={.data}")
    wait_for(lambda: "alice" not in kube.kubectl("get", *secret, *data), READY_S, "the credentials to go")


def test_the_documented_install_and_uninstall_work_and_spare_other_kinds(openshift: None, kube: Kube) -> None:
    documented.run(kube.environment, "install-openshift")
    documented.run(kube.environment, "create")
    others = [
        {
            "apiVersion": f"{OTHER_GROUP}/v1",
            "kind": kind,
            "metadata": {"name": "demo", "namespace": NAMESPACE},
        }
        for kind in ("Cluster", "User")
    ]
    kube.with_objects(others, "apply")
    expected = [f"cluster.{OTHER_GROUP}/demo", f"user.{OTHER_GROUP}/demo"]
    ambiguous = ",".join(kind.partition(".")[0] for kind in OTHER_KINDS.split(","))
    assert kube.kubectl("get", ambiguous, "--namespace", NAMESPACE, "--output=name").split() == expected
    for user in (0, 10001):
        spec = {"securityContext": {"runAsUser": user}, "containers": [{"name": "c", "image": "none"}]}
        pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "p", "namespace": SYSTEM},
            "spec": spec,
        }
        with pytest.raises(AssertionError, match="ids must be in the range"):
            kube.with_objects([pod], "create", "--dry-run=server")

    Demo(kube, NAMESPACE).wait_until_ready()
    wait_for(lambda: is_ready(kube.custom(NAMESPACE, "topics", "hello")), READY_S, "the Topic")
    assert _in_broker(kube, 0, "id -u; id -G").split() == [str(ASSIGNED_ID), "0", str(ASSIGNED_ID)]
    documented.run(kube.environment, "admin-in-pod")
    _in_broker(kube, 0, "echo a record | strandline produce hello --properties /tmp/admin.properties")
    assert documented.run(kube.environment, "admin-in-pod").strip() == "a record"
    log = [line for pod in operators.active_and_standby(kube) for line in operators.log(kube, pod)]
    assert not [line for line in log if " ERROR " in line or "forbidden" in line]

    _check_that_deletion_removes_credentials(kube)

    documented.run(kube.environment, "uninstall")
    assert kube.kubectl("get", OTHER_KINDS, "--namespace", NAMESPACE, "--output=name").split() == expected
    assert "strandline.io" not in kube.kubectl("get", "customresourcedefinitions", "--output=name")
    assert kube.kubectl("get", "pods,pvc,services,secrets", "--namespace", NAMESPACE, "--output=name") == ""
