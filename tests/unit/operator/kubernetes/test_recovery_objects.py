"""The brokers, permissions and claims of a Cluster that recovers from an older store."""

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import (
    BrokerLease,
    ClusterState,
    FrozenView,
    Hold,
    Leaving,
    Recovery,
    RecoveryPhase,
)
from strandline_operator.clusters.volumes import has_claims
from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import role


@pytest.mark.parametrize(
    ("state", "brokers", "creatable"),
    [
        (
            ClusterState(
                "demo", recovery=Recovery("x", RecoveryPhase.GATHERING), leaving={3: Leaving(1, True)}
            ),
            5,
            {"leases", "partitionsets", "accessrules"},
        ),
        (
            ClusterState("demo", recovery=Recovery("x", RecoveryPhase.HELD, 1, hold=Hold({"replicas": 6}))),
            6,
            {"leases"},
        ),
        (ClusterState("demo", recovery=Recovery("x", RecoveryPhase.DONE, 1)), 3, {"leases"}),
    ],
)
def test_newer_brokers_run_and_may_write_back_only_while_needed(state, brokers, creatable):
    leases = {0: BrokerLease(0, "a", 1, {}, frozen=FrozenView(0, "an old Lease", brokers=(0, 4)))}
    cluster = cluster_of({"replicas": 3, "kafkaAdmin": "None"})
    blueprint = blueprint_of(cluster, "shop", SETTINGS, {}, (), state, leases)
    assert blueprint.replicas == brokers
    assert {
        rule["resources"][0] for rule in role(blueprint)["rules"] if "create" in rule["verbs"]
    } == creatable


@pytest.mark.parametrize(
    ("metadata", "counts"),
    [
        ({"name": "data-demo-broker-11"}, True),
        ({"name": "data-demo-broker-0", "deletionTimestamp": "2026-01-01T00:00:00Z"}, False),
        ({"name": "data-demo-broker-1-broker-0"}, False),
    ],
)
def test_claims_are_recognized_by_name(metadata, counts):
    api = FakeApi()
    api.objects[f"/api/v1/namespaces/shop/persistentvolumeclaims/{metadata['name']}"] = {"metadata": metadata}
    assert run_with_virtual_threads(has_claims(KubernetesClient(api), "shop", "demo")) is counts
