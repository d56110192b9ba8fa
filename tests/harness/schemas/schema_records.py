"""Orders in Avro, Protobuf and JSON Schema, written and read by Confluent's Python serializers.

Each format has a topic `FORMAT-orders`. Its schema references a Customer, and its second version adds the field `note`.
"""

import base64
import json
import tempfile
import warnings
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc
from tests.harness.schemas.schema_registry import FakeRegistry

with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)  # of the libraries that Confluent's client imports
    from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
    from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
    from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
    from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer

FORMATS = ("avro", "protobuf", "json")
FIRST_ID = 2**63 - 10
"""A double cannot tell the ids of the orders apart."""
ORDERS = [
    {"id": FIRST_ID, "customer": {"name": "Ada"}, "total": 12.5},
    {"id": FIRST_ID + 1, "customer": {"name": "Grace"}, "total": 250.25},
    {"id": FIRST_ID + 2, "customer": {"name": "Zoë"}, "total": 99.75, "note": "<img src=x onerror=alert(1)>"},
    {"id": FIRST_ID + 3, "customer": {"name": "Ada"}, "total": 101.5, "note": "gift"},
]
"""Order N has the key N as a long."""
_CUSTOMER_PROTO = 'syntax = "proto3";\npackage shop;\nmessage Customer { string name = 1; }\n'
_ORDER_PROTO = """syntax = "proto3";
package shop;
import "shop/customer.proto";
message Refund { int64 order_id = 1; }
message Order { int64 id = 1; Customer customer = 2; double total = 3; %s }
"""


class Orders:
    """Confluent's serializers and deserializers for one registry."""

    def __init__(self, registry: FakeRegistry) -> None:
        self._registry = registry
        self._client = SchemaRegistryClient({"url": registry.url})
        self._messages = [self._compile(_ORDER_PROTO % note) for note in ("", "string note = 4;")]

    def write(self, bootstrap: str) -> None:
        producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
        for kind in FORMATS:
            for number, order in enumerate(ORDERS):
                producer.produce(
                    f"{kind}-orders", self._serialize(kind, order), number.to_bytes(8), partition=0
                )
        assert producer.flush(60) == 0

    def _serialize(self, kind: str, order: dict[str, Any]) -> bytes:
        context, is_new = SerializationContext(f"{kind}-orders", MessageField.VALUE), "note" in order
        if kind == "protobuf":
            message = json_format.ParseDict(order, self._messages[is_new]())
            return ProtobufSerializer(type(message), self._client)(message, context)
        if kind == "avro":
            return AvroSerializer(self._client, self._avro(is_new))(order, context)
        return JSONSerializer(self._json(is_new), self._client)(order, context)

    def deserialize(self, kind: str, data: bytes) -> dict[str, Any]:
        context = SerializationContext(f"{kind}-orders", MessageField.VALUE)
        if kind == "protobuf":
            found = json_format.MessageToDict(ProtobufDeserializer(self._messages[1])(data, context))
            return {**found, "id": int(found["id"])}
        if kind == "avro":
            return AvroDeserializer(self._client)(data, context)
        return JSONDeserializer(None, schema_registry_client=self._client)(data, context)

    def _avro(self, is_new: bool) -> Schema:
        customer = {"type": "record", "name": "shop.Customer", "fields": [{"name": "name", "type": "string"}]}
        self._registry.register("avro-customer", customer)
        types = {"id": "long", "customer": "shop.Customer", "total": "double"}
        fields = [{"name": name, "type": kind} for name, kind in types.items()]
        fields += [{"name": "note", "type": ["null", "string"], "default": None}] * is_new
        order = {"type": "record", "name": "shop.Order", "fields": fields}
        return Schema(json.dumps(order), "AVRO", [SchemaReference("shop.Customer", "avro-customer", 1)])

    def _json(self, is_new: bool) -> Schema:
        customer = {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]}
        self._registry.register("json-customer", customer, "JSON")
        fields = {
            "id": {"type": "integer"},
            "customer": {"$ref": "customer.json"},
            "total": {"type": "number"},
        }
        fields |= {"note": {"type": "string"}} if is_new else {}
        order = {"title": "Order", "type": "object", "properties": fields, "additionalProperties": False}
        order["$schema"] = "http://json-schema.org/draft-07/schema#"
        return Schema(json.dumps(order), "JSON", [SchemaReference("customer.json", "json-customer", 1)])

    def _compile(self, order: str) -> Any:
        sources = {"shop/customer.proto": _CUSTOMER_PROTO, "shop/order.proto": order}
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "shop").mkdir()
            for name, text in sources.items():
                Path(folder, name).write_text(text)
            assert protoc.main(["protoc", f"-I{folder}", f"-o{folder}/set", *sources]) == 0
            files = descriptor_pb2.FileDescriptorSet.FromString(Path(folder, "set").read_bytes()).file
        pool = descriptor_pool.DescriptorPool()
        for file in files:
            pool.Add(file)
            sent = base64.b64encode(pool.FindFileByName(file.name).serialized_pb).decode()
            self._registry.proto_texts[sent] = sources[file.name]
        return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
