"""Clients whose settings are the files of a User's Secret in FOLDER, and a client without credentials. Each prints JSON.

write FOLDER TOPIC VALUE    writes one record, and prints "ok" or the name of the error
read FOLDER TOPIC GROUP     prints the first value that the group reads, or the name of the error
create FOLDER TOPIC         creates a topic, and prints "ok" or the name of the error
anonymous HOST              requests metadata without credentials once, and prints the outcome on each port
"""

import json
import socket
import ssl
import struct
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

TIMEOUT_S = 120.0
# Metadata v0 for all topics: the size, the API key, the version, the correlation id, no client id and no topics.
_CORRELATION_ID = 0x5354
_METADATA_REQUEST = struct.pack(">ihhihi", 14, 3, 0, _CORRELATION_ID, -1, 0)


def settings_of(folder: str) -> dict[str, Any]:
    """Return librdkafka's settings from the files of a Secret."""
    names = {"username": "sasl.username", "password": "sasl.password", "ca.crt": "ssl.ca.pem"}
    names |= {name: name for name in ("bootstrap.servers", "security.protocol", "sasl.mechanism")}
    paths = {setting: Path(folder, name) for name, setting in names.items()}
    return {"log_level": 0} | {setting: path.read_text() for setting, path in paths.items() if path.exists()}


def write(folder: str, topic: str, value: str) -> str:
    """Write one record."""
    errors: list[KafkaError | None] = []
    producer = Producer(settings_of(folder))
    producer.produce(topic, value.encode(), on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    (error,) = errors
    return "ok" if error is None else error.name()


def read(folder: str, topic: str, group: str) -> str:
    """Read the first record."""
    consumer = Consumer(settings_of(folder) | {"group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(TIMEOUT_S)
    consumer.close()
    assert message is not None, "neither a record nor an error has arrived"
    error = message.error()
    return (message.value() or b"").decode() if error is None else error.name()


def create(folder: str, topic: str) -> str:
    """Create a topic."""
    admin = AdminClient(settings_of(folder))
    try:
        admin.create_topics([NewTopic(topic, 1)])[topic].result(TIMEOUT_S)
    except KafkaException as error:
        return str(error.args[0].name())
    return "ok"


def _request_metadata(host: str, port: int, *, with_tls: bool) -> str:
    """Return "admitted", "rejected", or "unreachable" if no connection comes about."""
    try:
        connection = socket.create_connection((host, port), timeout=2)
    except OSError:
        return "unreachable"
    try:
        if with_tls:
            context = ssl.create_default_context()
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = context.wrap_socket(connection)
        connection.sendall(_METADATA_REQUEST)
        response = connection.recv(8)
    except TimeoutError:
        return "unreachable"
    except OSError:
        return "rejected"
    finally:
        connection.close()
    return "admitted" if response[4:] == struct.pack(">i", _CORRELATION_ID) else "rejected"


def anonymous(host: str) -> Counter[str]:
    """Count the outcomes on Kafka's usual port and on the default listener's."""
    outcomes: Counter[str] = Counter()
    for port, with_tls in ((9092, False), (9093, False), (9093, True)):
        protocol = "TLS" if with_tls else "plaintext"
        outcomes[f"{port} {protocol} {_request_metadata(host, port, with_tls=with_tls)}"] += 1
    return outcomes


if __name__ == "__main__":
    commands: list[Callable[..., object]] = [write, read, create, anonymous]
    print(json.dumps({command.__name__: command for command in commands}[sys.argv[1]](*sys.argv[2:])))
