"""The scripts that a user would write instead of a command: `python peers.py NAME ARGUMENT...`.

They check less than the commands do, and have no limits on hostile data. Each imports only what it needs, because its
start counts too.
"""

import io
import json
import sys
from collections.abc import Callable, Iterator
from typing import Any


def _latest_schema(registry: str, shape: str) -> Any:
    import http.client

    connection = http.client.HTTPConnection(registry.removeprefix("http://"))
    connection.request("GET", f"/subjects/{shape}-value/versions/latest")
    return json.load(connection.getresponse())


def _protobuf_class(text: str) -> Any:
    import tempfile
    from pathlib import Path

    from google.protobuf import descriptor_pb2, message_factory
    from grpc_tools import protoc

    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "order.proto").write_text(text)
        protoc.main(["protoc", f"-I{folder}", f"-o{folder}/set", "order.proto"])
        files = descriptor_pb2.FileDescriptorSet.FromString(Path(folder, "set").read_bytes()).file
    return message_factory.GetMessages(files)["Order"]


def _converters(shape: str, text: str) -> tuple[Callable[[bytes], Any], Callable[[Any], bytes]]:
    """Return the functions that decode and encode the data after the schema id."""
    if shape == "avro":
        import fastavro

        schema = fastavro.parse_schema(json.loads(text))

        def write_avro(value: Any) -> bytes:
            stream = io.BytesIO()
            fastavro.schemaless_writer(stream, schema, value)
            return stream.getvalue()

        return lambda data: fastavro.schemaless_reader(io.BytesIO(data), schema), write_avro
    if shape == "protobuf":
        from google.protobuf.json_format import MessageToDict, ParseDict

        order = _protobuf_class(text)
        return (
            lambda data: MessageToDict(order.FromString(data[1:]), always_print_fields_with_no_presence=True),
            lambda value: b"\0" + ParseDict(value, order()).SerializeToString(),
        )
    import jsonschema

    validator = jsonschema.Draft7Validator(json.loads(text))

    def write_json(value: Any) -> bytes:
        validator.validate(value)
        return json.dumps(value).encode()

    return json.loads, write_json


def _read_values(server: str, topic: str, count: int) -> Iterator[list[bytes]]:
    from confluent_kafka import OFFSET_BEGINNING, Consumer, Message, TopicPartition

    settings = {"group.id": "peer", "fetch.queue.backoff.ms": 10, "check.crcs": True}
    consumer = Consumer({"bootstrap.servers": server, **settings})
    partitions = consumer.list_topics(topic).topics[topic].partitions
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in partitions])
    for remaining in range(count, 0, -1000):
        yield list(map(Message.value, consumer.consume(min(remaining, 1000), 60)))


def cat(server: str, topic: str, count: str) -> None:
    """Print the values of a topic, with no Python code for a record. No program on confluent-kafka can do less."""
    for values in _read_values(server, topic, int(count)):
        sys.stdout.buffer.write(b"\n".join([*values, b""]))


def consume(server: str, topic: str, registry: str, shape: str, count: str) -> None:
    """Print the values of a topic with a schema as JSON."""
    import orjson

    decode, _ = _converters(shape, _latest_schema(registry, shape)["schema"])
    for values in _read_values(server, topic, int(count)):
        sys.stdout.buffer.write(b"".join([orjson.dumps(decode(value[5:])) + b"\n" for value in values]))


def send(server: str, topic: str) -> None:
    """Write the lines of standard input, with a delivery report for each and no other work."""
    from confluent_kafka import Producer

    settings = {"enable.idempotence": True, "queue.buffering.max.messages": 0}
    producer = Producer({"bootstrap.servers": server, **settings})
    for line in sys.stdin.buffer:
        producer.produce(topic, line, None, -1, lambda _error, _message: None)
    producer.flush()


def send_csv(server: str, topic: str) -> None:
    """Write the CSV rows of standard input as JSON, with a delivery report for each. The rows are not checked first."""
    import csv

    import orjson
    from confluent_kafka import Producer

    settings = {"enable.idempotence": True, "queue.buffering.max.messages": 0}
    producer = Producer({"bootstrap.servers": server, **settings})
    for row in csv.DictReader(sys.stdin):
        producer.produce(topic, orjson.dumps(row), row["id"], -1, lambda _error, _message: None)
    producer.flush()


def produce(server: str, topic: str, registry: str, shape: str) -> None:
    """Write the JSON lines of standard input with a schema."""
    import orjson
    from confluent_kafka import Producer

    version = _latest_schema(registry, shape)
    _, encode = _converters(shape, version["schema"])
    header = b"\0" + version["id"].to_bytes(4)
    producer = Producer(
        {"bootstrap.servers": server, "enable.idempotence": True, "queue.buffering.max.messages": 0}
    )
    for line in sys.stdin.buffer:
        producer.produce(topic, header + encode(orjson.loads(line)))
    producer.flush()


def describe(server: str, *topics: str) -> None:
    """Print the replicas, offsets and settings of topics, with one request of each kind."""
    from confluent_kafka import TopicPartition
    from confluent_kafka.admin import AdminClient, ConfigResource, OffsetSpec

    admin = AdminClient({"bootstrap.servers": server})
    metadata = admin.list_topics().topics
    partitions = [TopicPartition(name, number) for name in topics for number in metadata[name].partitions]
    starts = admin.list_offsets(dict.fromkeys(partitions, OffsetSpec.earliest()))
    ends = admin.list_offsets(dict.fromkeys(partitions, OffsetSpec.latest()))
    for resource, future in admin.describe_configs(
        [ConfigResource("topic", name) for name in topics]
    ).items():
        print("topic", resource.name, [entry for entry in future.result().values() if not entry.is_default])
    for partition in partitions:
        replicas = metadata[partition.topic].partitions[partition.partition].replicas
        print(
            partition.partition, replicas, starts[partition].result().offset, ends[partition].result().offset
        )


def duckdb(query: str) -> None:
    """Run a query, and print its rows."""
    import duckdb

    for row in duckdb.execute(query).fetchall():
        print(*row, file=sys.stderr if query.startswith("copy") else sys.stdout)


if __name__ == "__main__":
    jobs = {job.__name__: job for job in (cat, consume, send, send_csv, produce, describe, duckdb)}
    jobs[sys.argv[1]](*sys.argv[2:])
