"""`consume` and `produce` agree with Confluent's Python serializers on generated schemas and values.

Confluent's serializer writes the values, and `consume` must print them. `produce` then writes that output, and Confluent's
deserializer must read the same values from both sets of records.
"""

import base64
import json
from collections.abc import Callable
from decimal import Decimal
from importlib import resources
from typing import Any, NamedTuple

import pytest
from confluent_kafka import Producer
from confluent_kafka.serialization import MessageField, SerializationContext, SerializationError
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc
from tests.harness.cli.commands import invoke, strandline
from tests.harness.schemas import schema_records as confluent
from tests.harness.schemas.random_schemas import Generator, Value
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.harness.search import seeds
from tests.real.dev_cluster import DevCluster

VALUES = 20
CONNECT_OPTION = '[(confluent.field_meta) = {params: [{key: "connect.type", value: "int16"}]}]'


class Case(NamedTuple):
    serialize: Callable[..., bytes]
    deserialize: Callable[..., Any]
    values: list[Value]


def avro(generator, client, registry, folder) -> Case:
    schema, _, draw = generator.avro()
    schema = {"type": schema} if isinstance(schema, str) else schema  # the serializer fails on a bare name
    values = [draw() for _ in range(VALUES)]
    if isinstance(schema, dict) and schema["type"] == "bytes" and "scale" in schema:
        # For a whole schema of this type, the serializer takes the bytes of the unscaled number.
        for index, (_, shown) in enumerate(values):
            number = int(format(shown, "f").replace(".", ""))
            values[index] = Value(
                number.to_bytes(max(number, ~number).bit_length() // 8 + 1, signed=True), shown
            )
    serializer = confluent.AvroSerializer(client, confluent.Schema(json.dumps(schema), "AVRO"))
    # The serializer writes None as a tombstone.
    return Case(
        serializer,
        confluent.AvroDeserializer(client),
        [value for value in values if value.native is not None],
    )


def protobuf(generator, client, registry, folder) -> Case:
    text, names = generator.proto()
    (folder / "shop.proto").write_text(text)
    includes = f"-I{folder}", f"-I{resources.files('grpc_tools') / '_proto'}"
    assert protoc.main(["protoc", *includes, "--include_imports", f"-o{folder}/set", "shop.proto"]) == 0
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString((folder / "set").read_bytes()).file:
        pool.Add(file)
    sent = base64.b64encode(pool.FindFileByName("shop.proto").serialized_pb).decode()
    registry.proto_texts[sent] = text.replace("/*option*/", generator.rng.choice(["", CONNECT_OPTION]))
    kind = message_factory.GetMessageClass(pool.FindMessageTypeByName(generator.rng.choice(names)))
    options = {"always_print_fields_with_no_presence": True, "preserving_proto_field_name": True}
    messages = [generator.fill(kind()) for _ in range(VALUES)]
    values = [Value(message, json_format.MessageToDict(message, **options)) for message in messages]
    return Case(confluent.ProtobufSerializer(kind, client), confluent.ProtobufDeserializer(kind), values)


def json_schema(generator, client, registry, folder) -> Case:
    schema, draw = generator.json_schema()
    text = json.dumps(schema | {"title": "Row", "$schema": "http://json-schema.org/draft-07/schema#"})
    values = [Value(*[draw()] * 2) for _ in range(3 * VALUES)]
    return Case(confluent.JSONSerializer(text, client), confluent.JSONDeserializer(text), values)


def exact(value: Any) -> Any:
    """Return JSON in a form in which numbers are equal only if their digits are, and true is not 1."""
    if isinstance(value, dict):
        return {name: exact(member) for name, member in value.items()}
    if isinstance(value, list):
        return [exact(item) for item in value]
    return ("number", Decimal(str(value))) if type(value) in (int, float, Decimal) else value


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with DevCluster(tmp_path_factory.mktemp("schemas") / "data") as cluster:
        yield cluster.bootstrap


@pytest.mark.parametrize("seed", seeds(60, in_slice=2))
@pytest.mark.parametrize("generate", [avro, protobuf, json_schema])
def test_the_commands_agree_with_confluents_serializers(generate, seed, server, tmp_path):
    topic = f"{generate.__name__}-{seed}"
    context = SerializationContext(topic, MessageField.VALUE)
    strandline("topics", "create", topic, "--partitions", 1, "--server", server)
    with FakeRegistry() as registry, confluent.SchemaRegistryClient({"url": registry.url}) as client:
        case = generate(Generator(seed), client, registry, tmp_path)
        producer = Producer({"bootstrap.servers": server, "enable.idempotence": True})
        accepted, rejected = [], []
        for native, shown in case.values:
            try:
                producer.produce(topic, case.serialize(native, context))
                accepted.append(shown)
            except SerializationError:
                rejected.append(shown)
        assert accepted
        assert producer.flush(60) == 0

        options = (topic, "--json", "--server", server, "--schema-registry", registry.url)
        output = strandline("consume", *options)
        records = [json.loads(line, parse_float=Decimal) for line in output.splitlines()]
        assert exact([record.get("valueError") or record["value"] for record in records]) == exact(accepted)
        strandline("produce", *options, stdin=output)
        for shown in rejected[:2]:
            assert "does not fit" in invoke("produce", *options, stdin=json.dumps({"value": shown})).stderr

        read = []
        for record in map(json.loads, strandline("consume", *options[:4]).splitlines()):
            data = record["value"].encode() if "value" in record else base64.b64decode(record["valueBase64"])
            read.append(case.deserialize(data, context))
        assert read[len(accepted) :] == read[: len(accepted)]
