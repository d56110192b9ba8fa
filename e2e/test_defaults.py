"""A Cluster that has only `tiering` is closed: clients need the Secret of its administrator or of a User."""

import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e import bucketed, documented, java
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT
from e2e.installation import in_client, remove_namespace
from e2e.kube import Kube, is_ready, wait_for
from e2e.secret_clients import SecretClients, allow, resource, user

pytestmark = pytest.mark.e2e

# The names in the documented commands.
NAMESPACE, CLUSTER, TOPIC = "shop", "demo", "hello"
DENIED = "TOPIC_AUTHORIZATION_FAILED"


@pytest.fixture(scope="module")
def clients(operator: Kube, bucket: bucketed.Bucket) -> Iterator[SecretClients]:
    remove_namespace(operator, NAMESPACE)
    operator.kubectl("create", "namespace", NAMESPACE)
    tiering = bucketed.cluster(operator.environment, CLUSTER, bucket, uuid.uuid4().hex)["spec"]["tiering"]
    topics = [resource("Topic", name, clusterRef={"name": CLUSTER}) for name in (TOPIC, "orders")]
    objects = [bucketed.secret(bucket), resource("Cluster", CLUSTER, tiering=tiering), *topics]
    operator.with_objects(objects, "apply", "--namespace", NAMESPACE)
    clients = SecretClients(operator, NAMESPACE)
    clients.start()
    Demo(operator, NAMESPACE).wait_until_ready()
    wait_for(lambda: all(map(is_ready, operator.customs(NAMESPACE, "topics"))), READY_S, "the Topics")
    yield clients
    if not operator.environment.keep:
        remove_namespace(operator, NAMESPACE)


def _strandline(kube: Kube, script: str) -> str:
    command = f"{script} --properties /tmp/admin.properties"
    return kube.kubectl(
        "exec", "--namespace", NAMESPACE, "demo-broker-0", "--container=broker", "--", "sh", "-c", command
    )


def test_a_client_without_credentials_is_rejected(clients: SecretClients) -> None:
    for broker_id in range(3):
        outcomes = clients.run("anonymous", f"demo-broker-{broker_id}.demo-brokers")
        print(f"broker {broker_id}:", *outcomes, sep="\n  ")
        assert set(outcomes) == {"9092 plaintext unreachable", "9093 plaintext rejected", "9093 TLS rejected"}


def test_librdkafka_connects_with_the_secret_of_the_administrator(clients: SecretClients) -> None:
    admin = clients.copy_secret("demo-admin")
    assert clients.run("create", admin, "from-librdkafka") == "ok"
    assert clients.run("write", admin, "from-librdkafka", "tide") == "ok"
    assert clients.run("read", admin, "from-librdkafka", "librdkafka") == "tide"


def test_java_connects_with_the_secret_of_the_administrator(clients: SecretClients, tmp_path: Path) -> None:
    clients.copy_folder(java.build_program(ROOT / "e2e/client/SecretClient.java", tmp_path))
    arguments = (f"{clients.copy_secret('demo-admin')}/client.properties", TOPIC, "from Java")
    assert in_client(clients.kube, NAMESPACE, *java.JAVA, "SecretClient", *arguments).strip() == "from Java"


def test_strandline_connects_with_the_secret_of_the_administrator(clients: SecretClients, kube: Kube) -> None:
    documented.run(kube.environment, "admin-in-pod")
    _strandline(kube, f"echo from strandline | strandline produce {TOPIC}")
    assert "from strandline" in documented.run(kube.environment, "admin-in-pod")
    status = _strandline(kube, "strandline status")
    print(status)
    assert [line.partition(":")[0] for line in status.splitlines() if line.startswith("risk ")] == [
        "risk NoZones"
    ]


def test_a_user_gets_exactly_its_acls(clients: SecretClients, kube: Kube) -> None:
    writer = user("writer", CLUSTER, allow("topic", "orders", "Write"))
    reader = user("reader", CLUSTER, allow("topic", "orders", "Read"), allow("group", "billing", "Read"))
    kube.with_objects([writer, reader], "apply", "--namespace", NAMESPACE)
    wait_for(lambda: all(map(is_ready, kube.customs(NAMESPACE, "users"))), READY_S, "the Users")
    writes, reads = clients.copy_secret("writer"), clients.copy_secret("reader")
    assert clients.run("write", writes, "orders", "order 1") == "ok"
    assert clients.run("read", reads, "orders", "billing") == "order 1"
    assert clients.run("write", writes, TOPIC, "other") == DENIED
    assert clients.run("create", writes, "more") == DENIED
    assert clients.run("read", writes, "orders", "billing") == "GROUP_AUTHORIZATION_FAILED"
    assert clients.run("write", reads, "orders", "order 2") == DENIED
    assert clients.run("read", reads, TOPIC, "billing") == DENIED
    assert clients.run("read", reads, "orders", "other") == "GROUP_AUTHORIZATION_FAILED"
