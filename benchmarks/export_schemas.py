"""The Avro and Protobuf loads of `benchmarks.export`. The loop decodes them with Confluent's deserializers."""

import json
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc
from tests.harness.schemas import schema_records as confluent

Encode = Callable[[dict[str, Any]], bytes]
Decode = Callable[[Sequence[bytes], pa.DataType], pa.Array]
_AVRO_CONTEXT = SerializationContext("avro", MessageField.VALUE)
_PROTOBUF_CONTEXT = SerializationContext("protobuf", MessageField.VALUE)
_STATUSES = ("placed", "paid", "shipped", "returned")
_PROTO = """syntax = "proto3";
message Order { int64 id = 1; Status status = 2; double total = 3; Customer customer = 4; repeated Item items = 5;
    string note = 6; }
message Customer { string name = 1; string country = 2; }
message Item { string sku = 1; int32 quantity = 2; }
enum Status { placed = 0; paid = 1; shipped = 2; returned = 3; }
"""


def _record(name: str, /, **fields: Any) -> dict[str, Any]:
    members = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "fields": members}


_AVRO = _record(
    "Order",
    id="long",
    status={"type": "enum", "name": "Status", "symbols": _STATUSES},
    total="double",
    customer=_record("Customer", name="string", country="string"),
    items={"type": "array", "items": _record("Item", sku="string", quantity="int")},
    note=["null", "string"],
)


def avro_encoder(registry_url: str) -> Encode:
    serialize = confluent.AvroSerializer(
        confluent.SchemaRegistryClient({"url": registry_url}), json.dumps(_AVRO)
    )
    return lambda order: serialize(order, _AVRO_CONTEXT)


def avro_decoder(registry_url: str) -> Decode:
    deserialize = confluent.AvroDeserializer(confluent.SchemaRegistryClient({"url": registry_url}))
    return lambda values, data_type: pa.array(
        [deserialize(value, _AVRO_CONTEXT) for value in values], data_type
    )


def protobuf_encoder(registry_url: str) -> Encode:
    """Register the schema as text, which is how a registry serves it, and write Confluent's wire format."""
    client, order_class = confluent.SchemaRegistryClient({"url": registry_url}), _order_class()
    schema_id = client.register_schema("protobuf-value", confluent.Schema(_PROTO, "PROTOBUF"))
    header = b"\0" + schema_id.to_bytes(4) + b"\0"
    return lambda order: header + order_class(**order).SerializeToString()


def protobuf_decoder(registry_url: str) -> Decode:
    deserialize = confluent.ProtobufDeserializer(_order_class())

    def to_row(value: bytes) -> dict[str, Any]:
        """Read the fields directly, which is several times faster than `MessageToDict`."""
        order = deserialize(value, _PROTOBUF_CONTEXT)
        return {
            "id": order.id,
            "status": _STATUSES[order.status],
            "total": order.total,
            "customer": {"name": order.customer.name, "country": order.customer.country},
            "items": [{"sku": item.sku, "quantity": item.quantity} for item in order.items],
            "note": order.note,
        }

    return lambda values, data_type: pa.array([to_row(value) for value in values], data_type)


def _order_class() -> Any:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "order.proto").write_text(_PROTO)
        if protoc.main(["protoc", f"-I{folder}", f"-o{folder}/set", "order.proto"]):
            raise SystemExit("protoc rejected the schema")
        (file,) = descriptor_pb2.FileDescriptorSet.FromString(Path(folder, "set").read_bytes()).file
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Order"))
