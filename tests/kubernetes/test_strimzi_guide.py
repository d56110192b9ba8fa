"""The recipes of docs/guides/strimzi.md, with their own commands and manifests, on a real API server and a real broker.

Strimzi does not run. The test creates its Secrets with the names and keys that its documentation gives. The API server has
no nodes, so the test also does a kubelet's work: it writes the Secrets to files, and starts the broker.
"""

import asyncio
import base64
import contextlib
import json
import logging
import os
import random
import re
import subprocess
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient
from tests.harness.cli.commands import invoke
from tests.harness.kubernetes.brokers import Processes, controlled
from tests.harness.manual import pages
from tests.harness.net.certificates import Authority
from tests.real.ports import reserve_ports
from tests.real.servers.kubernetes_api import open_api
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_cluster.model import CLUSTER, Cluster
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_operator.clusters.issuer import issue_certificates
from strandline_operator.controller.users.controller import UserController
from strandline_operator.controller.users.user_passwords import Connection
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import broker_settings, pod_template
from strandline_operator.kubernetes.passwords import SecretPasswords
from strandline_operator.kubernetes.settings import OperatorSettings

pytestmark = pytest.mark.kubernetes
PAGE, TOPIC, PASSWORD = "docs/guides/strimzi.md", "order_events", "generated-by-strimzi"
STRIMZIS_SECRETS = ("my-cluster-clients-ca-cert", "orders", "billing")
# The prefixes of the broker settings that the page's listeners determine.
SECURITY_SETTINGS = ("listener_security_protocol_map", "ssl_", "sasl_enabled_mechanisms")


def manifest(name: str) -> Any:
    return yaml.safe_load(pages.listing(PAGE, name))


class Reader:
    """Follows the page in a namespace and a directory."""

    def __init__(self, kubeconfig: str, namespace: str, folder: Path) -> None:
        self.kubeconfig, self.namespace, self.folder = kubeconfig, namespace, folder
        self.ports = {"PASSWORDS": reserve_ports(), "CERTIFICATES": reserve_ports()}
        self.clients_ca = Authority(folder, "clients-ca v0")

    def run(self, line: str) -> str:
        kubectl = f'kubectl() {{ command kubectl --namespace {self.namespace} "$@"; }}\n'
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", kubectl + line],
            cwd=self.folder,
            env=os.environ | {"KUBECONFIG": self.kubeconfig},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{line}\n{done.stderr}"
        return done.stdout

    def secret(self, name: str) -> dict[str, str]:
        data = json.loads(self.run(f"kubectl get secret {name} -o json"))["data"]
        return {key: base64.b64decode(text).decode() for key, text in data.items()}

    def create_strimzis_secrets(self) -> None:
        issued = self.clients_ca.issue("issued", "billing")
        contents = (
            f"--from-file 'ca.crt={self.clients_ca.ca_path}'",
            f"--from-literal password={PASSWORD}",
            f"--from-file user.crt={issued.cert_path} --from-file user.key={issued.key_path}",
        )
        for name, content in zip(STRIMZIS_SECRETS, contents, strict=True):
            self.run(f"kubectl create secret generic {name} {content}")

    def apply(self, file: str) -> None:
        (self.folder / file).write_text(pages.listing(PAGE, file))
        self.run(f"kubectl apply -f {file}")

    def follow_page(self) -> None:
        for command in pages.commands(PAGE):
            output = self.run(command.line)
            assert not command.output or command.matches(output), output
        for file in re.findall(r"`kubectl apply -f (\S+)`", (pages.ROOT / PAGE).read_text()):
            self.apply(file)

    def shrink_to_one_broker(self) -> None:
        specs = {
            "clusters.strandline.io/demo": {"replicas": 1, "config": {"offsets.topic.num.partitions": "1"}},
            "topics.strandline.io/order-events": {"replicas": 1},
        }
        for resource, spec in specs.items():
            self.run(f"kubectl patch {resource} --type merge --patch '{json.dumps({'spec': spec})}'")

    def mount_secrets(self, blueprint: Blueprint) -> dict[str, str]:
        """Write the listeners' Secrets as the broker's pod mounts them, and return the settings that use these files."""
        pod, root = pod_template(blueprint)["spec"], self.folder / "pod"
        paths = {mount["name"]: mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]}
        for volume in pod["volumes"]:
            if volume["name"].startswith(("tls-", "client-ca-")):
                directory = Path(f"{root}{paths[volume['name']]}")
                directory.mkdir(parents=True)
                data = self.secret(volume["secret"]["secretName"])
                for item in volume["secret"]["items"]:
                    (directory / item["path"]).write_text(data[item["key"]])
        return {
            name: value.replace("=/", f"={root}/")
            for name, value in broker_settings(blueprint).items()
            if name.startswith(SECURITY_SETTINGS)
        }

    def client(self, listener: str, settings: dict[str, str]) -> dict[str, Any]:
        return {
            "bootstrap.servers": f"127.0.0.1:{self.ports[listener]}",
            "ssl.ca.location": str(self.folder / "ca.crt"),
            **settings,
        }

    def with_password(self) -> dict[str, Any]:
        login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "orders", "sasl.password": PASSWORD}
        return self.client("PASSWORDS", {"security.protocol": "SASL_SSL", **login})

    def with_certificate(self, certificate: str, key: str) -> dict[str, Any]:
        files = {"ssl.certificate.pem": certificate, "ssl.key.pem": key}
        return self.client("CERTIFICATES", {"security.protocol": "SSL", **files})


@contextlib.asynccontextmanager
async def running_cluster(reader: Reader) -> AsyncIterator[None]:
    """Run the operator's controllers and one broker for the page's Cluster."""
    api = open_api(reader.kubeconfig)
    store, client = KubernetesStore(api, reader.namespace), KubernetesClient(api)
    cluster = Cluster.from_object(await store.get(CLUSTER, "demo"))
    blueprint = Blueprint(cluster, reader.namespace, OperatorSettings(), 1)
    await issue_certificates(
        client, blueprint, {"demo-tls": ["127.0.0.1"]}, lambda _: None, datetime.now(UTC)
    )
    users = UserController(
        store,
        "demo",
        SecretPasswords(client),
        lambda _: Connection("demo-bootstrap:9093", "SASL_SSL"),
        now_ms=lambda: 1_700_000_000_000,
        rng=random.Random(7),
    )
    task = asyncio.create_task(users.run())
    brokers = Processes(reader.folder, reader.namespace, reader.kubeconfig)
    try:
        await asyncio.to_thread(reader.follow_page)
        reader.shrink_to_one_broker()
        listeners = [f"{name}://127.0.0.1:{port}" for name, port in reader.ports.items()]
        async with controlled(store, "demo"):
            await brokers.start(
                0,
                cluster_name="demo",
                listeners=",".join([*listeners, "INTERNAL://127.0.0.1:0"]),
                group_initial_rebalance_delay_ms="0",
                **reader.mount_secrets(blueprint),
            )
            yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await api.close()
        await brokers.stop_all()


def quiet(settings: dict[str, Any]) -> dict[str, Any]:
    return settings | {"logger": logging.getLogger("rdkafka")}


def partition_count(settings: dict[str, Any]) -> int:
    """Return the number of the topic's partitions that a client sees."""
    try:
        topics = AdminClient(quiet(settings)).list_topics(timeout=2).topics
    except KafkaException:
        return 0
    return len(topics[TOPIC].partitions) if TOPIC in topics else 0


def write(settings: dict[str, Any]) -> int | None:
    """Write a record, and return the error code."""
    errors: list[KafkaError | None] = []
    producer = Producer(quiet(settings))
    producer.produce(TOPIC, b"an order", partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(HANG_TIMEOUT_S) == 0
    return errors[0].code() if errors[0] else None


def read(settings: dict[str, Any]) -> bytes | None:
    consumer = Consumer(quiet(settings) | {"group.id": "billing", "auto.offset.reset": "earliest"})
    with contextlib.closing(consumer):
        consumer.subscribe([TOPIC])
        message = consumer.poll(HANG_TIMEOUT_S)
        assert message is not None
        assert message.error() is None
        return message.value()


def check_clients(reader: Reader) -> None:
    """The applications use their old credentials, and have the permissions and quotas of their Users."""
    orders = reader.with_password()
    wait_for(lambda: partition_count(orders) == 6, (reader.folder / "broker-0.log").read_text, 0.3)
    assert write(orders) is None
    assert "ResourceConflict" in reader.run("kubectl get users.strandline.io orders -o json")
    reader.run(f"kubectl delete secret {' '.join(STRIMZIS_SECRETS)}")

    copy = reader.secret("billing-certificate")
    billing = reader.with_certificate(copy["user.crt"], copy["user.key"])
    wait_for(lambda: partition_count(billing) == 6, lambda: "the ACLs of billing", 0.3)
    assert read(billing) == b"an order"
    assert write(billing) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert write(orders) is None

    admin = reader.clients_ca.issue("admin", "kafka-admin")
    files = {"ssl.certificate.location": admin.cert_path, "ssl.key.location": admin.key_path}
    settings = reader.client("CERTIFICATES", {"security.protocol": "SSL", **files})
    properties = reader.folder / "admin.properties"
    properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    quotas = invoke("quotas", "-o", "json", "--properties", str(properties))
    assert quotas.exit_code == 0, quotas.output
    assert '"orders"' in quotas.stdout
    assert "1048576" in quotas.stdout


def test_applications_keep_their_credentials(kubeconfig: str, namespace: str, tmp_path: Path) -> None:
    reader = Reader(kubeconfig, namespace, tmp_path)
    reader.create_strimzis_secrets()
    reader.apply("cluster.yaml")

    async def scenario() -> None:
        async with running_cluster(reader):
            await asyncio.to_thread(check_clients, reader)

    asyncio.run(scenario())


def test_the_converted_manifests_keep_the_fields_of_strimzi() -> None:
    old, new = manifest("KafkaTopic")["spec"], manifest("topic.yaml")["spec"]
    old["config"]["min.cleanable.dirty.ratio"] = str(old["config"]["min.cleanable.dirty.ratio"])
    assert new == old | {"clusterRef": {"name": "demo"}}
    old, new = manifest("KafkaUser")["spec"], manifest("orders.yaml")["spec"]
    del new["authentication"]["password"]
    assert new == old | {"clusterRef": {"name": "demo"}}
