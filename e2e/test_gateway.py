"""The operator's TLSRoutes lead a client to every broker through one port of haproxy, while the Cluster grows."""

import asyncio
import base64
import contextlib
import json
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from aiokafka import AIOKafkaProducer  # type: ignore[import-untyped]
from tests.harness.kubernetes.foreign_crds import gateway_api_crds
from tests.harness.net.certificates import Authority
from tests.real.servers.sni_gateway import HAPROXY, gateway, wildcard_dns

from e2e import installation
from e2e.demo import READY_S, Demo
from e2e.environment import CHART, ROOT
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import SYSTEM

pytestmark = [pytest.mark.e2e, pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed")]

NAMESPACE = "strandline-gateway"
DOMAIN = "kafka.example.org"


@pytest.fixture
def routed(operator: Kube) -> Iterator[Demo]:
    """An empty namespace, and an operator that may manage TLSRoutes."""
    if operator.environment.port_mapping is not None:
        pytest.skip("this machine cannot reach the addresses of Services")
    operator.helm(
        "upgrade", installation.RELEASE, str(CHART), "--namespace", SYSTEM, "--reset-then-reuse-values", "--wait",
        "--set", "brokers.tlsRoutes=true",
    )  # fmt: skip
    operator.kubectl("create", "namespace", NAMESPACE)
    yield Demo(operator, NAMESPACE, "routed")
    if not operator.environment.keep:
        installation.remove_namespace(operator, NAMESPACE)


def test_one_port_reaches_every_broker(routed: Demo, kube: Kube, tmp_path: Path) -> None:
    crds = [f"--filename={path}" for path in gateway_api_crds()]
    kube.kubectl("delete", "--ignore-not-found", *crds)
    cluster, topic, user, *_ = yaml.safe_load_all((ROOT / "manifests/examples/gateway.yaml").read_text())
    user["spec"]["authorization"]["acls"].append(
        {"resource": {"type": "topic", "name": "wide"}, "operations": ["Write"]}
    )
    with socket.create_server(("127.0.0.1", 0)) as listener:
        cluster["spec"]["listeners"][0]["advertisedPort"] = listener.getsockname()[1]
        kube.with_objects([cluster, topic, user], "apply", "--namespace", NAMESPACE)
        _wait_for_routes(routed, "install the CRDs")
        (status,) = routed.cluster()["status"]["listeners"]
        assert status["dnsNames"] == [
            f"{host}.{DOMAIN}" for host in ("bootstrap", "broker-0", "broker-1", "broker-2")
        ]
        authority = Authority(tmp_path, hosts=(f"*.{DOMAIN}",))
        _issue(kube, authority, "first")
        kube.kubectl("apply", "--server-side", *crds)
        _wait_for_routes(routed, "waiting for the gateway")
        with _serving(routed, listener, tmp_path):
            assert asyncio.run(_produce(kube, "shipments", 3)) == {0, 1, 2}

        pods = [broker.uid for broker in routed.brokers()]
        _issue(kube, authority, "renewed")
        routed.patch({"replicas": 4})
        _wait_for_routes(routed, "routed-broker-3-gateway")
        with _serving(routed, listener, tmp_path):
            wide = topic | {"metadata": {"name": "wide"}, "spec": topic["spec"] | {"partitions": 12}}
            kube.with_objects([wide], "apply", "--namespace", NAMESPACE)
            assert asyncio.run(_produce(kube, "wide", 12)) == {0, 1, 2, 3}
            names = lambda: {_common_name(listener, authority, n) for n in range(4)}  # noqa: E731
            wait_for(lambda: names() == {"renewed"}, READY_S, "the renewed certificate", interval_s=2)
        assert [broker.uid for broker in routed.brokers()][:3] == pods, "no broker was restarted"

    routed.patch({"replicas": 3})
    wait_for(
        lambda: len(_items(kube, "tlsroutes")) == 4, READY_S, "the route of broker 3 to go", interval_s=2
    )


def _wait_for_routes(routed: Demo, text: str) -> None:
    wait_for(lambda: text in condition(routed.cluster(), "RoutesNotReady").get("message", ""), READY_S, text)


def _items(kube: Kube, plural: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(
        kube.kubectl("get", plural, "--namespace", NAMESPACE, "--output=json")
    )["items"]
    return found


def _issue(kube: Kube, authority: Authority, common_name: str) -> None:
    """Write the listener's Secret with the type and the keys that cert-manager uses."""
    issued = authority.issue("issued", common_name)
    files = {"tls.crt": Path(issued.cert_path), "tls.key": Path(issued.key_path), "ca.crt": authority.ca_path}
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "kubernetes.io/tls",
        "metadata": {"name": "routed-tls", "namespace": NAMESPACE},
        "stringData": {key: path.read_text() for key, path in files.items()},
    }
    kube.with_objects([secret], "apply")


@contextlib.contextmanager
def _serving(routed: Demo, listener: socket.socket, directory: Path) -> Iterator[None]:
    """Act as a gateway controller: accept the routes, and configure haproxy from them and from their Services."""
    kube, routes = routed.kube, _items(routed.kube, "tlsroutes")
    accepted = {"type": "Accepted", "status": "True", "reason": "Accepted", "message": ""}
    for route in routes:
        parent = {
            "parentRef": route["spec"]["parentRefs"][0],
            "controllerName": "example.org/haproxy",
            "conditions": [accepted | {"lastTransitionTime": route["metadata"]["creationTimestamp"]}],
        }
        kube.kubectl(
            "patch", "tlsroutes", route["metadata"]["name"], "--namespace", NAMESPACE, "--subresource=status",
            "--type=merge", "--patch", json.dumps({"status": {"parents": [parent]}}),
        )  # fmt: skip
    backends = {
        (service["metadata"]["name"], port["port"]): [f"{service['spec']['clusterIP']}:{port['port']}"]
        for service in _items(kube, "services")
        for port in service["spec"]["ports"]
    }
    routed.wait_until_ready()
    with gateway(listener, routes, backends, directory), wildcard_dns(DOMAIN):
        yield


async def _produce(kube: Kube, topic: str, partitions: int) -> set[int]:
    """Write to every partition with only what the User's Secret has. Return the brokers that accept the login."""
    for plural, name in (("users", "carrier"), ("topics", topic)):
        wait_for(lambda: is_ready(kube.custom(NAMESPACE, plural, name)), READY_S, name)  # noqa: B023 - called at once
    # The User is older than the certificate, so its Secret gets the CA up to a minute later.
    wait_for(lambda: "ca.crt" in _user_secret(kube), READY_S, "the CA in the User's Secret", interval_s=1)
    secret = _user_secret(kube)
    async with AIOKafkaProducer(
        bootstrap_servers=secret["bootstrap.servers"],
        security_protocol="SASL_SSL",
        sasl_mechanism="SCRAM-SHA-512",
        sasl_plain_username="carrier",
        sasl_plain_password=secret["password"],
        ssl_context=ssl.create_default_context(cadata=secret["ca.crt"]),
        enable_idempotence=True,
    ) as producer:
        for index in range(partitions):
            await producer.send_and_wait(topic, b"a", partition=index)
        brokers = [broker.nodeId for broker in producer.client.cluster.brokers()]
        return {broker_id for broker_id in brokers if await producer.client.ready(broker_id)}


def _user_secret(kube: Kube) -> dict[str, str]:
    data = kube.core.read_namespaced_secret("carrier", NAMESPACE, _request_timeout=15).data
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def _common_name(listener: socket.socket, authority: Authority, broker_id: int) -> str:
    context = ssl.create_default_context(cafile=authority.ca_path)
    connection = socket.create_connection(listener.getsockname(), timeout=30)
    with context.wrap_socket(connection, server_hostname=f"broker-{broker_id}.{DOMAIN}") as encrypted:
        certificate: Any = encrypted.getpeercert()
    return str(dict(entry[0] for entry in certificate["subject"])["commonName"])
