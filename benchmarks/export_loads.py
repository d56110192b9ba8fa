"""The loads of `benchmarks.export`, and the program that reads one: `python -m benchmarks.export_loads --help`."""

import argparse
import json
import os
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
from confluent_kafka import Consumer, KafkaException, Message, TopicPartition

import strandline
from benchmarks import export_schemas

Encode = Callable[[dict[str, Any]], bytes]
Decode = Callable[[Sequence[bytes], pa.DataType], pa.Array]
_POLL_RECORDS = 10_000
_STALL_S = 60.0


class Load(NamedTuple):
    """One format of the values. Its name is also the topic's. The functions take the URL of a registry."""

    make_encoder: Callable[[str], Encode]
    make_decoder: Callable[[str], Decode]
    """Returns what a user's loop does to turn values into an Arrow array."""
    read_options: Callable[[str], Mapping[str, str]]
    """Returns the arguments of `strandline.read`, which are also options of `strandline export`."""


def order(number: int, rng: random.Random) -> dict[str, Any]:
    """Return a nested record of about 250 bytes as JSON."""
    return {
        "id": number,
        "status": rng.choice(("placed", "paid", "shipped", "returned")),
        "total": round(rng.uniform(5, 500), 2),
        "customer": {"name": f"customer-{rng.randrange(10**6)}", "country": rng.choice(("DE", "FR", "US"))},
        "items": [{"sku": f"sku-{rng.randrange(10**5)}", "quantity": rng.randint(1, 9)} for _ in range(3)],
        "note": rng.randbytes(12).hex(),
    }


def _encode_json(record: dict[str, Any]) -> bytes:
    return json.dumps(record, separators=(",", ":")).encode()


def _decode_json(values: Sequence[bytes], data_type: pa.DataType) -> pa.Array:
    return pa.array([json.loads(value) for value in values], data_type)


def _registry_options(registry_url: str) -> Mapping[str, str]:
    return {"schema_registry": registry_url}


LOADS = {
    "raw": Load(lambda _: _encode_json, lambda _: pa.array, lambda _: {}),
    "json": Load(lambda _: _encode_json, lambda _: _decode_json, lambda _: {"values": "json"}),
    "avro": Load(export_schemas.avro_encoder, export_schemas.avro_decoder, _registry_options),
    "protobuf": Load(export_schemas.protobuf_encoder, export_schemas.protobuf_decoder, _registry_options),
}


def read_with_loop(server: str, topic: str, records: strandline.Records, decode: Decode) -> pa.Table:
    """Build the table of `records` with confluent-kafka. Only their ranges and their schema are used."""
    ends = {entry.partition: entry.end for entry in records.ranges}
    # The default backoff of a second would make the loop wait, and its client's threads would use CPU meanwhile.
    settings = {"bootstrap.servers": server, "group.id": "benchmark", "fetch.queue.backoff.ms": 10}
    batches = []
    with closing(Consumer(settings)) as consumer:
        for partition, end in ends.items():
            consumer.assign([TopicPartition(topic, partition, 0)])
            for start in range(0, end, _POLL_RECORDS):
                messages = consumer.consume(min(_POLL_RECORDS, end - start), _STALL_S)
                batches.append(_to_batch(messages, records.schema, decode))
    return pa.Table.from_batches(batches)


def _to_batch(messages: Sequence[Message], schema: pa.Schema, decode: Decode) -> pa.RecordBatch:
    for message in messages:
        if message.error():
            raise KafkaException(message.error())
    columns = [
        pa.array([message.partition() for message in messages], pa.int32()),
        pa.array([message.offset() for message in messages], pa.int64()),
        pa.array([message.timestamp()[1] * 1000 for message in messages], schema.field("timestamp").type),
        pa.array([message.key() for message in messages], pa.binary()),
        decode([message.value() for message in messages], schema.field("value").type),
        pa.array([message.headers() or [] for message in messages], schema.field("headers").type),
        pa.nulls(len(messages), pa.string()),
        pa.nulls(len(messages), pa.binary()),
    ]
    return pa.record_batch(columns, schema=schema)


def _cpu_s() -> float:
    """Return the CPU time of this process and of its children that have exited."""
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def main() -> None:
    """Read a load, print the CPU seconds that this took, and save the table."""
    parser = argparse.ArgumentParser(description=main.__doc__)
    parser.add_argument("reader", choices=("read", "loop"))
    parser.add_argument("load", choices=LOADS)
    parser.add_argument("server")
    parser.add_argument("registry")
    parser.add_argument("end_offset", type=int)
    parser.add_argument("file", type=Path)
    options = parser.parse_args()
    load = LOADS[options.load]

    def open_records(end_offset: int) -> strandline.Records:
        read_options: Any = load.read_options(options.registry)
        return strandline.read(options.load, server=options.server, end=end_offset, **read_options)

    if options.reader == "read":
        pa.table(open_records(1))  # imports the implementation
        before_s = _cpu_s()
        table = pa.table(open_records(options.end_offset))
    else:
        records, decode = open_records(options.end_offset), load.make_decoder(options.registry)
        before_s = _cpu_s()
        table = read_with_loop(options.server, options.load, records, decode)
    print(_cpu_s() - before_s)
    with pa.ipc.new_file(str(options.file), table.schema) as writer:
        writer.write_table(table.sort_by([("partition", "ascending"), ("offset", "ascending")]))


if __name__ == "__main__":
    main()
