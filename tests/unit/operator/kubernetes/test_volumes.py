from typing import Any

import pytest
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import Object
from strandline_operator.clusters.volumes import (
    deletion_problems,
    grow_volumes,
    growth,
    names_of,
    read_claims,
)
from strandline_operator.kubernetes.client import KubernetesClient

LABELS = {"strandline.io/cluster": "demo"}
CLASSES: dict[str, Object | None] = {
    "fast": {"metadata": {"name": "fast"}, "allowVolumeExpansion": True},
    "local": {"metadata": {"name": "local"}},
    "gone": None,
}


def claim(broker_id: int, size: str, storage_class: str | None = "fast", **status: Any) -> Object:
    return {
        "metadata": {"name": f"data-demo-broker-{broker_id}", "uid": f"u{broker_id}"},
        "spec": {"storageClassName": storage_class, "resources": {"requests": {"storage": size}}},
        "status": status,
    }


def grown(*claims: Object, size: str = "20Gi") -> tuple[str, str, str]:
    found = growth(blueprint_of_spec({"storage": {"size": size}}), claims, CLASSES)
    return names_of(found.enlarge), names_of(found.fixed), names_of(found.pending)


def test_volumes_of_the_wanted_size_are_left_alone_in_any_spelling() -> None:
    assert grown(claim(0, "20Gi"), claim(1, "20480Mi"), claim(2, "30Gi")) == ("", "", "")


def test_smaller_claims_grow_where_the_class_lets_them() -> None:
    assert grown(claim(0, "10Gi"), claim(1, "20Gi")) == ("data-demo-broker-0", "", "")
    assert grown(claim(0, "10Gi", "local")) == ("", "data-demo-broker-0", "")
    assert grown(claim(0, "10Gi", "gone")) == ("", "data-demo-broker-0", "")
    assert grown(claim(0, "10Gi", None)) == ("", "data-demo-broker-0", "")


def test_a_volume_that_is_not_as_large_yet_is_pending() -> None:
    assert grown(claim(0, "20Gi", capacity={"storage": "10Gi"})) == ("", "", "data-demo-broker-0")
    assert grown(claim(0, "20Gi", capacity={"storage": "20Gi"})) == ("", "", "")


def test_claims_of_others_and_claims_that_go_are_not_touched() -> None:
    other = claim(0, "1Gi")
    other["metadata"]["name"] = "data-demo-two-broker-0"
    going = claim(1, "1Gi")
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert grown(other, going) == ("", "", "")


def test_claims_of_removed_brokers_stay_as_they_are() -> None:
    """Nothing would complete their growth: no pod has them."""
    assert grown(claim(2, "10Gi"), claim(3, "10Gi")) == ("data-demo-broker-2", "", "")


def test_many_are_counted() -> None:
    assert names_of([claim(i, "1Gi") for i in range(5)]) == (
        "data-demo-broker-0, data-demo-broker-1, data-demo-broker-2 and 2 more"
    )


def reconciled(stored, **metadata):
    """Return the claim after a pass, or None if it was deleted, and the messages of stalling problems by reason."""
    api, path = FakeApi(), "/api/v1/namespaces/shop/persistentvolumeclaims/data-demo-broker-0"
    api.objects["/apis/storage.k8s.io/v1/storageclasses/fast"] = CLASSES["fast"]
    stored["metadata"] |= metadata
    run_with_virtual_threads(api.put(path, stored))
    blueprint = blueprint_of_spec({"storage": {"size": "20Gi", "className": "fast"}})
    client = KubernetesClient(api)
    claims = run_with_virtual_threads(read_claims(client, blueprint))
    problems = run_with_virtual_threads(grow_volumes(client, blueprint, claims, lambda _: None))
    problems += tuple(deletion_problems(claims))
    stalling = {problem.reason: problem.message for problem in problems if problem.effect.is_stalled}
    return api.objects.get(path), stalling


def test_a_claim_without_labels_grows_too():
    expanded, _ = reconciled(claim(0, "10Gi"))
    assert expanded["spec"]["resources"]["requests"]["storage"] == "20Gi"


def test_a_static_volume_that_is_larger_than_its_claim_need_not_grow():
    assert grown(claim(0, "10Gi", "local", capacity={"storage": "1Ti"})) == ("", "", "")


@pytest.mark.parametrize(
    ("spec", "labels"),
    [
        ({"dataSource": {"kind": "VolumeSnapshot", "name": "nightly"}}, LABELS),
        ({"dataSourceRef": {"kind": "VolumeSnapshot", "name": "nightly"}}, LABELS),
        ({"selector": {"matchLabels": {"restore": "nightly"}}}, LABELS),
        ({}, {}),
    ],
)
def test_a_claim_that_is_being_restored_into_another_class_stays(spec, labels):
    restored = claim(0, "20Gi", "local", phase="Pending")
    restored["spec"] |= spec
    remaining, _ = reconciled(restored, labels=labels)
    assert remaining is not None


def test_a_failed_expansion_is_reported_with_the_drivers_error():
    error = {"type": "ControllerResizeError", "status": "True", "message": "disk quota exceeded"}
    _, stalling = reconciled(
        claim(0, "20Gi", capacity={"storage": "10Gi"}, conditions=[error]), labels=LABELS
    )
    assert "disk quota exceeded" in stalling["VolumesCannotGrow"]


def test_a_deleted_claim_that_is_still_in_use_is_reported():
    deleted = claim(0, "20Gi", phase="Bound")
    _, stalling = reconciled(deleted, labels=LABELS, deletionTimestamp="2026-01-01T00:00:00Z")
    assert "data-demo-broker-0" in stalling["VolumesDeleted"]
