"""The `externalTrafficPolicy` of a listener's Services, which decides whether brokers see client addresses."""

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of

from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.plan import key_of


def apply(observed, *, replicas=1, **fields):
    listener = {"name": "OUT", "port": 9094, "type": "LoadBalancer", **fields}
    cluster = cluster_of({"replicas": replicas, "listeners": [listener]})
    return {key_of(obj): obj for obj in children(blueprint_of(cluster, "shop", SETTINGS, observed, []))}


def policies(objects):
    return [
        obj["spec"].get("externalTrafficPolicy")
        for (_, name), obj in objects.items()
        if name.endswith("-out")
    ]


def test_a_new_load_balancer_preserves_client_addresses():
    assert policies(apply({})) == ["Local", "Local"]


def test_an_existing_load_balancer_keeps_its_policy_until_the_spec_sets_one():
    existing = apply({}, externalTrafficPolicy="Cluster")
    assert policies(apply(existing, replicas=2)) == ["Cluster"] * 3
    assert policies(apply(existing, externalTrafficPolicy="Local")) == ["Local"] * 2


@pytest.mark.parametrize(("fields", "expected"), [({}, None), ({"externalTrafficPolicy": "Local"}, "Local")])
def test_node_ports_behind_a_proxy_change_only_on_request(fields, expected):
    assert policies(apply({}, type="NodePort", advertisedHost="example.org", **fields)) == [expected] * 2
