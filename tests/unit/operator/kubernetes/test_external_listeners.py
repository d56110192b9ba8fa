"""The Services, routes and status of listeners for clients outside the Kubernetes cluster."""

import dataclasses

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec, cluster_of, named

from strandline_operator.kubernetes.addresses import listener_statuses
from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.plan import key_of

OUT = {"name": "OUT", "port": 9094, "tls": {"secretName": "tls"}}
BALANCER = {**OUT, "type": "LoadBalancer"}
SERVICE_FIELDS = {
    "serviceAnnotations": {
        "internal": "true",
        "name": "all",
        "argocd.argoproj.io/sync-options": "Prune=true",
    },
    "bootstrapServiceAnnotations": {"name": "kafka.a.org"},
    "brokerServiceAnnotations": {"name": "b%d.a.org"},
    "loadBalancerClass": "a.org/lb",
    "loadBalancerSourceRanges": ["10.0.0.0/8"],
    "bootstrapHost": "kafka.a.org",
}


def test_every_load_balancer_gets_the_annotations_the_class_and_the_ranges():
    objects = children(blueprint_of_spec({"replicas": 2, "listeners": [BALANCER | SERVICE_FIELDS]}))
    hosts = {
        "demo-bootstrap-out": "kafka.a.org",
        "demo-broker-0-out": "b0.a.org",
        "demo-broker-1-out": "b1.a.org",
    }
    for name, host in hosts.items():
        service = named(objects, "Service", name)
        expected = {"internal": "true", "name": host, "argocd.argoproj.io/sync-options": "Prune=false"}
        assert expected.items() <= service["metadata"]["annotations"].items()
        assert service["spec"]["loadBalancerClass"] == "a.org/lb"
        assert service["spec"]["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    assert "internal" not in named(objects, "Service", "demo-bootstrap")["metadata"]["annotations"]


def test_service_fields_and_the_permission_for_routes_do_not_restart_brokers_of_an_older_operator():
    def apply(listener, settings, observed):
        blueprint = blueprint_of(cluster_of({"listeners": [listener]}), "shop", settings, observed, [])
        return {key_of(obj): obj for obj in children(blueprint)}

    def pod_spec(objects):
        return objects["StatefulSet", "demo-broker"]["spec"]["template"]["spec"]

    old = apply(BALANCER, SETTINGS, {})
    pod_spec(old)["hostname"] = "written-by-the-older-operator"
    newer = dataclasses.replace(SETTINGS, image="example.org/strandline:2", tls_routes=True)
    assert pod_spec(apply(BALANCER | SERVICE_FIELDS, newer, old)) == pod_spec(old)
    assert pod_spec(apply(BALANCER | {"port": 9095}, newer, old)) != pod_spec(old)


def balancer(**ingress):
    return {"status": {"loadBalancer": {"ingress": [ingress]}}}


INTERNAL = ["demo-bootstrap" + rest for rest in ("", ".shop", ".shop.svc", ".shop.svc.cluster.local")]


@pytest.mark.parametrize(
    ("listener", "names", "addresses"),
    [
        (OUT, [*INTERNAL, "*.demo-brokers.shop.svc.cluster.local"], None),
        (BALANCER, ["lb.cloud"], ["10.0.0.7"]),
        (
            BALANCER | {"bootstrapHost": "a.org", "advertisedHost": "b%d.a.org"},
            ["a.org", "b0.a.org", "b1.a.org"],
            None,
        ),
        ({"name": "OUT", "port": 9094, "type": "LoadBalancer"}, None, None),
    ],
)
def test_the_status_has_the_names_for_a_certificate_before_a_pod_exists(listener, names, addresses):
    services = {
        "demo-bootstrap-out": balancer(hostname="lb.cloud"),
        "demo-broker-1-out": balancer(ip="10.0.0.7"),
    }
    (status,) = listener_statuses(blueprint_of_spec({"replicas": 2, "listeners": [listener]}), services, [])
    assert (status.get("dnsNames"), status.get("ipAddresses")) == (names, addresses)


def test_the_certificate_of_node_ports_covers_every_node_with_a_broker():
    def pod(number):
        placement = f'{{"advertised": {{"OUT": {{"host": "10.0.0.{number}", "port": 30000}}}}}}'
        return {"metadata": {"name": str(number), "annotations": {"strandline.io/placement": placement}}}

    blueprint = blueprint_of_spec({"replicas": 5, "listeners": [OUT | {"type": "NodePort"}]})
    (status,) = listener_statuses(blueprint, {}, map(pod, range(5)))
    assert status["ipAddresses"] == [f"10.0.0.{number}" for number in range(5)]
