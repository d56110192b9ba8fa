"""A super user creates and removes ACLs, credentials and quotas with `kafka-acls.sh` and `kafka-configs.sh`."""

from collections.abc import Iterator

import pytest
from tests.foreign.sasl_cluster import PASSWORD, SaslCluster
from tests.foreign.tool_runner import run_in_shared_jvm
from tests.real.kafka.kafka_tools import (
    ACLS,
    CONFIGS,
    TOOLS,
    TOPICS,
)
from tests.real.waiting import wait_for

from strandline_cluster.model.cluster import STANDARD_AUTHORIZER

pytestmark = pytest.mark.foreign

PROTOCOL = "SASL_PLAINTEXT"


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SaslCluster]:
    settings = {"authorizer_class_name": STANDARD_AUTHORIZER, "super_users": "User:alice"}
    with SaslCluster(tmp_path_factory.mktemp("closed"), **settings) as cluster:
        yield cluster


def test_rules_are_made_listed_obeyed_and_removed(closed: SaslCluster) -> None:
    alice, bob = (closed.properties(PROTOCOL, "SCRAM-SHA-512", PASSWORD, user) for user in ("alice", "bob"))

    def admin(main_class: str, *arguments: str) -> str:
        return closed.java(PROTOCOL, main_class, "--command-config", alice, *arguments)

    def write(topic: str, *, ok: bool) -> str:
        arguments = ("--topic", topic, "--command-config", bob)
        return closed.java(PROTOCOL, f"{TOOLS}.ConsoleProducer", *arguments, ok=ok, stdin=b"hello\n")

    for topic in ("orders", "secret"):
        admin(TOPICS, "--create", "--topic", topic)
    bobs = ("--allow-principal", "User:bob")
    admin(ACLS, "--add", *bobs, "--producer", "--topic", "ord", "--resource-pattern-type", "prefixed")
    admin(ACLS, "--add", *bobs, "--consumer", "--topic", "orders", "--group", "readers")
    listed = admin(ACLS, "--list", "--principal", "User:bob")
    assert "resourceType=TOPIC, name=ord, patternType=PREFIXED" in listed
    assert "(principal=User:bob, host=*, operation=WRITE, permissionType=ALLOW)" in listed
    seen = closed.java(PROTOCOL, TOPICS, "--command-config", bob, "--list")
    assert seen.split() == ["orders"]
    write("orders", ok=True)
    reading = ("--topic", "orders", "--group", "readers", "--from-beginning", "--max-messages", "1")
    consumer = f"{TOOLS}.consumer.ConsoleConsumer"
    assert "hello" in closed.java(PROTOCOL, consumer, *reading, "--command-config", bob)
    write("secret", ok=False)
    ends = admin(f"{TOOLS}.GetOffsetShell", "--topic", "secret")
    assert ends.strip() == "secret:0:0"
    admin(
        ACLS,
        "--remove",
        "--force",
        "--topic",
        "orders",
        "--group",
        "readers",
        "--resource-pattern-type",
        "match",
    )
    assert "User:bob" not in admin(ACLS, "--list")


def test_users_and_quotas_are_made_described_and_removed(closed: SaslCluster) -> None:
    alice = closed.properties(PROTOCOL, "SCRAM-SHA-512", PASSWORD)
    carol = closed.properties(PROTOCOL, "SCRAM-SHA-512", "secret", "carol")

    def configs(*arguments: str) -> str:
        entity = ("--entity-type", "users", "--entity-name", "carol")
        return closed.java(PROTOCOL, CONFIGS, "--command-config", alice, *entity, *arguments)

    def list_as_carol() -> bytes:
        server = ("--bootstrap-server", f"localhost:{closed.ports[PROTOCOL]}")
        done = run_in_shared_jvm(TOPICS, [*server, "--command-config", carol, "--list"])
        return done.stdout if done.returncode else b"listed"

    # The broker reloads the credentials after it has responded to a change, as Kafka does.
    configs("--alter", "--add-config", "SCRAM-SHA-512=[password=secret]")
    wait_for(lambda: list_as_carol() == b"listed", closed.tail)
    configs("--alter", "--add-config", "producer_byte_rate=1048576")
    described = configs("--describe")
    assert "producer_byte_rate=1048576" in described
    assert "SCRAM-SHA-512=iterations=4096" in described
    configs("--alter", "--delete-config", "SCRAM-SHA-512")
    wait_for(lambda: b"invalid credentials" in list_as_carol(), closed.tail)
