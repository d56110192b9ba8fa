"""Authorization with third-party clients: an administrator grants permissions to a user and revokes them."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)
from tests.harness.brokers.in_process import cluster, run_on_real_time, running
from tests.harness.brokers.raw_client import TIMEOUT_S
from tests.harness.security.support import entry

from strandline_cluster.model.cluster import STANDARD_AUTHORIZER

PASSWORD = "geheim"
ALICE = "User:alice"


def rule(kind: Any, name: str, operation: Any, *, prefixed: bool = False) -> AclBinding:
    pattern = ResourcePatternType.PREFIXED if prefixed else ResourcePatternType.LITERAL
    return AclBinding(kind, name, pattern, ALICE, "*", operation, AclPermissionType.ALLOW)


ANY = AclBindingFilter(
    ResourceType.ANY,
    None,
    ResourcePatternType.ANY,
    None,
    None,
    AclOperation.ANY,
    AclPermissionType.ANY,
)


def write(settings: dict[str, Any], topic: str) -> int:
    """Produce one record as librdkafka does by default for idempotent producers; return the error code."""
    producer = confluent_kafka.Producer(
        {**settings, "enable.idempotence": True, "message.timeout.ms": 30_000}
    )
    outcomes: list[KafkaError | None] = []
    producer.produce(topic, b"x", on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(TIMEOUT_S)
    (error,) = outcomes
    return 0 if error is None else int(error.code())


def read(settings: dict[str, Any], topic: str, group: str) -> bytes | int:
    """Return the first record that a group gets, or the code of the error that it gets instead."""
    consumer = confluent_kafka.Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            message = consumer.poll(1.0)
            if message is not None:
                error = message.error()
                return int(error.code()) if error is not None else bytes(message.value() or b"")
        raise TimeoutError
    except KafkaException as error:
        return int(error.args[0].code())
    finally:
        consumer.close()


def use(open_to_all: str, with_login: str) -> None:
    """Everything here blocks."""
    admin = AdminClient({"bootstrap.servers": open_to_all})
    alice = {
        "bootstrap.servers": with_login,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "alice",
        "sasl.password": PASSWORD,
    }
    for made in admin.create_topics([NewTopic(name, 1, 1) for name in ("orders", "secret")]).values():
        made.result(TIMEOUT_S)
    looker = AdminClient(alice)
    assert not looker.list_topics(timeout=TIMEOUT_S).topics
    (mine,) = looker.create_acls([rule(ResourceType.TOPIC, "secret", AclOperation.ALL)]).values()
    with pytest.raises(KafkaException) as refused:
        mine.result(TIMEOUT_S)
    assert refused.value.args[0].code() == KafkaError.CLUSTER_AUTHORIZATION_FAILED
    assert read(alice, "orders", "readers") == KafkaError.GROUP_AUTHORIZATION_FAILED

    rules = [
        rule(ResourceType.TOPIC, "ord", AclOperation.WRITE, prefixed=True),
        rule(ResourceType.TOPIC, "orders", AclOperation.READ),
        rule(ResourceType.GROUP, "readers", AclOperation.READ),
    ]
    for created in admin.create_acls(rules).values():
        created.result(TIMEOUT_S)
    assert set(admin.describe_acls(ANY).result(TIMEOUT_S)) == set(rules)
    assert set(looker.list_topics(timeout=TIMEOUT_S).topics) == {"orders"}
    assert write(alice, "orders") == 0
    assert write(alice, "secret") == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert read(alice, "orders", "readers") == b"x"

    (deleted,) = admin.delete_acls([ANY]).values()
    assert set(deleted.result(TIMEOUT_S)) == set(rules)
    assert admin.describe_acls(ANY).result(TIMEOUT_S) == []
    assert read(alice, "orders", "readers") == KafkaError.GROUP_AUTHORIZATION_FAILED


def test_a_user_has_exactly_the_granted_permissions(tmp_path: Path) -> None:
    users = tmp_path / "users.json"
    users.write_text(json.dumps({"users": {"alice": entry(PASSWORD)}}))
    settings = {
        "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "sasl_users_file": str(users),
        "authorizer_class_name": STANDARD_AUTHORIZER,
        "super_users": "User:ANONYMOUS",
        "group_initial_rebalance_delay_ms": "0",
    }

    async def scenario() -> None:
        async with cluster(tmp_path) as made, running(made, **settings) as broker:
            addresses = (broker.server.address(name)[1] for name in ("PLAINTEXT", "SASL_PLAINTEXT"))
            await asyncio.to_thread(use, *(f"127.0.0.1:{port}" for port in addresses))

    run_on_real_time(scenario())
