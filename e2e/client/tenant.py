"""Performs Kafka operations as the ServiceAccount of its pod, and prints the list of their results as JSON.

    python tenant.py BOOTSTRAP 'write TOPIC VALUE' 'read TOPIC GROUP' 'configure TOPIC' 'delete TOPIC' list

The result of a failed operation is the name of Kafka's error. The token and the brokers' CA are in `/var/run/kafka`.
"""

import json
import sys
import time
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

TIMEOUT_S = 120.0
SETTINGS: dict[str, Any] = {
    "bootstrap.servers": sys.argv[1],
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": "/var/run/kafka/ca.crt",
    "sasl.mechanisms": "OAUTHBEARER",
    "sasl.oauthbearer.method": "oidc",
    "sasl.oauthbearer.grant.type": "urn:ietf:params:oauth:grant-type:jwt-bearer",
    "sasl.oauthbearer.assertion.file": "/var/run/kafka/token",
    "sasl.oauthbearer.token.endpoint.url": f"https://{sys.argv[1]}/token",
    "https.ca.location": "/var/run/kafka/ca.crt",
}


def write(topic: str, value: str) -> str:
    """Write one record."""
    errors = []
    producer = Producer(SETTINGS)
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(TIMEOUT_S):
        raise TimeoutError(topic)
    if errors[0] is not None:
        raise KafkaException(errors[0])
    return "ok"


def read(topic: str, group: str) -> str:
    """Return the value of the first record."""
    consumer = Consumer(
        SETTINGS | {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    )
    consumer.subscribe([topic])
    deadline = time.monotonic() + TIMEOUT_S
    try:
        while (message := consumer.poll(1.0)) is None:
            if time.monotonic() > deadline:
                raise TimeoutError(topic)
        if message.error():
            raise KafkaException(message.error())
        return (message.value() or b"").decode()
    finally:
        consumer.close()


def configure(topic: str) -> str:
    """Shorten a topic's retention."""
    admin = AdminClient(SETTINGS)
    entry = ConfigEntry("retention.ms", "1000", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("topic", topic, incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_S)
    return "ok"


def delete(topic: str) -> str:
    """Delete a topic."""
    admin = AdminClient(SETTINGS)
    admin.delete_topics([topic])[topic].result(TIMEOUT_S)
    return "ok"


def list_topics() -> str:
    """Return the visible topics."""
    return " ".join(sorted(AdminClient(SETTINGS).list_topics(timeout=TIMEOUT_S).topics))


def perform(name: str, *arguments: str) -> str:
    """Return the result of one operation."""
    operations: dict[str, Any] = {"write": write, "read": read, "configure": configure, "delete": delete}
    try:
        return str(operations.get(name, list_topics)(*arguments))
    except KafkaException as error:
        return str(error.args[0].name())


if __name__ == "__main__":
    print(json.dumps([perform(*operation.split()) for operation in sys.argv[2:]]))
