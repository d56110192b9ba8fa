"""Clients whose settings are the files of a User's Secret in FOLDER, and a client without credentials. Each prints JSON.

    write FOLDER TOPIC VALUE    writes one record, and prints "ok" or the name of the error
    read FOLDER TOPIC GROUP     prints the first value that the group reads, or the name of the error
    create FOLDER TOPIC         creates a topic, and prints "ok" or the name of the error
    load FOLDER TOPIC           writes and reads until /data/stop exists, and prints a summary
    anonymous HOST              requests metadata without credentials once, and prints the outcome on each port
    anonymous HOST --repeat     does so until /data/stop exists, and prints all outcomes

A folder that has only `bootstrap.servers` stands for an open listener.
"""

import json
import socket
import ssl
import struct
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

STOP = Path("/data/stop")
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


def _describe(error: KafkaError) -> str:
    """Return an error's name. librdkafka has one name for a rejected password and a connection that ends during SASL."""
    if error.name() != "_AUTHENTICATION":
        return error.name()
    return "_TRANSPORT during SASL" if "Broker transport failure" in error.str() else error.str()


def load(folder: str, topic: str) -> dict[str, Any]:
    """Write ten numbers a second, and read them back in a group with the topic's name."""
    acknowledged: set[int] = set()
    received: set[int] = set()
    errors: Counter[str] = Counter()

    def on_delivery(error: KafkaError | None, message: Message) -> None:
        if error is None:
            acknowledged.add(int(message.value() or b""))
        else:
            errors[f"delivery: {error.name()}"] += 1

    def poll() -> None:
        producer.poll(0)
        for message in consumer.consume(100, 0.1):
            error = message.error()
            if error is None:
                received.add(int(message.value() or b""))
            else:
                errors.update([_describe(error)])

    settings = settings_of(folder) | {"error_cb": lambda error: errors.update([_describe(error)])}
    settings |= {"reconnect.backoff.max.ms": 1000}
    producer = Producer(settings | {"enable.idempotence": True})
    consumer = Consumer(settings | {"group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    sent = 0
    while not STOP.exists():
        producer.produce(topic, str(sent).encode(), on_delivery=on_delivery)
        sent += 1
        poll()
        if received:
            Path(folder, "working").touch()
    producer.flush(TIMEOUT_S)
    deadline = time.monotonic() + TIMEOUT_S
    while not acknowledged <= received and time.monotonic() < deadline:
        poll()
    consumer.close()
    return {"sent": sent, "acknowledged": len(acknowledged), "received": len(received), "errors": errors}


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


def anonymous(host: str, *options: str) -> Counter[str]:
    """Count the outcomes on the default ports of this version and of 0.7.0."""
    outcomes: Counter[str] = Counter()
    while True:
        for port, with_tls in ((9092, False), (9093, False), (9093, True)):
            protocol = "TLS" if with_tls else "plaintext"
            outcomes[f"{port} {protocol} {_request_metadata(host, port, with_tls=with_tls)}"] += 1
        if "--repeat" not in options or STOP.exists():
            return outcomes
        time.sleep(0.5)


if __name__ == "__main__":
    commands: list[Callable[..., object]] = [write, read, create, load, anonymous]
    print(json.dumps({command.__name__: command for command in commands}[sys.argv[1]](*sys.argv[2:])))
