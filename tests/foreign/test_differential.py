"""Sends the same seeded requests to Apache Kafka and to Strandline, and compares the responses and the stored records.

DIFFERENTIAL_SEED=n selects other requests.
"""

import asyncio
import itertools
import os
import random
import struct
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from tests.foreign.cluster import run, show
from tests.foreign.differential.batches import DAY_MS, all_batches
from tests.foreign.differential.permitted import PERMITTED, Difference
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, Client, fetch, produce, row
from tests.real.kafka.java_programs import program_command
from tests.real.systems import HOST, Kafka, Strandline

from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import ErrorCode
from strandline_protocol.primitives import encode_string

pytestmark = pytest.mark.foreign

SEED = int(os.environ.get("DIFFERENTIAL_SEED", "1"))
TOPICS = {
    "default": {},
    "compacted": {"cleanup.policy": "compact", "min.compaction.lag.ms": str(DAY_MS)},
    "converted": {"compression.type": "zstd"},
    "append-time": {"message.timestamp.type": "LogAppendTime"},
    "limited": {"message.timestamp.before.max.ms": str(DAY_MS), "max.decompressed.message.bytes": "150"},
}
NUMBERS = (
    "-3",
    "-2",
    "-1",
    "0",
    "1",
    "+4",
    " 14 ",
    "0.5",
    "1048576",
    "2147483639",
    "2147483647",
    "2147483648",
    str(1 << 63),
)
WORDS = ("", "7d", "true", "FALSE", "lz4", "compact, delete", "LogAppendTime", "*", "0:1", "nonsense")
NOT_READY = (
    "UNKNOWN_TOPIC_OR_PARTITION",
    "NOT_LEADER_OR_FOLLOWER",
    "NOT_COORDINATOR",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "COORDINATOR_NOT_AVAILABLE",
)


def error_of(response: Any) -> str:
    return ErrorCode(response.error_code).name


class Brokers:
    """A connection to Kafka and one to Strandline, and the differences between their responses by API."""

    def __init__(self, kafka: Client, ours: Client) -> None:
        self.clients = (kafka, ours)
        self.differences: dict[str, list[Difference]] = defaultdict(list)
        self.compared = 0

    async def ask(
        self, key: ApiKey, version: int, body: dict[str, Any], part: Callable[[Any], Any]
    ) -> list[Any]:
        """Return the part of each response that has the error code. Wait for a new partition or coordinator."""
        parts = []
        for client in self.clients:
            async with asyncio.timeout(60):
                while error_of(response := part(await client.ask(key, version, body))) in NOT_READY:
                    await asyncio.sleep(0.1)
            parts.append(response)
        return parts

    def compare(self, api: str, case: str, responses: list[Any], fields: Callable[[Any], Any]) -> None:
        kafka, ours = ((error_of(response), fields(response)) for response in responses)
        self.compared += 1
        if kafka != ours:
            message = getattr(responses[1], "error_message", "") or ""
            self.differences[api].append(Difference(case, kafka, ours, message))

    async def create(self, name: str, config: dict[str, str], *, validate_only: bool = False) -> list[Any]:
        configs = [{"name": key, "value": value} for key, value in config.items()]
        topic = {
            "name": name,
            "num_partitions": 1,
            "replication_factor": 1,
            "assignments": [],
            "configs": configs,
        }
        body = {"topics": [topic], "timeout": 30_000, "validate_only": validate_only}
        return await self.ask(ApiKey.CREATE_TOPICS, 7, body, lambda response: response.topics[0])

    async def produce(self, topic: str, batch: bytearray) -> list[Any]:
        return await self.ask(
            ApiKey.PRODUCE, PRODUCE_V, produce(topic, {0: bytes(batch)}, timeout_ms=30_000), row
        )


def first_partition(response: Any) -> Any:
    return response.topics[0].partitions[0]


async def compare_produce(brokers: Brokers, topic: str, rng: random.Random, now_ms: int) -> None:
    """Send every batch to `all-TOPIC`. Send those that both accept to TOPIC too, whose records must then be equal."""
    for name in (topic, f"all-{topic}"):
        await brokers.create(name, {"retention.ms": "-1", **TOPICS[topic]})
    for name, batch in all_batches(rng, now_ms):
        case = f"{topic}: {name}"
        responses = await brokers.produce(f"all-{topic}", batch)
        brokers.compare(
            "Produce", case, responses, lambda part: [error.batch_index for error in part.record_errors]
        )
        # With this flag, Kafka keeps the header's time even if no record has it, so its lookups would differ.
        is_header_believed = name.startswith("append time flag") and "header now" not in name
        if not any(response.error_code for response in responses) and not is_header_believed:
            brokers.compare(
                "Produce",
                case,
                await brokers.produce(topic, batch),
                lambda part: (part.base_offset, part.log_start_offset),
            )


async def compare_fetch(brokers: Brokers, rng: random.Random) -> None:
    def fields(part: Any) -> object:
        batches = [(header.base_offset, header.crc) for _, header in iter_batches(part.records or b"")]
        return (
            None
            if part.error_code
            else (part.high_watermark, part.last_stable_offset, part.log_start_offset, batches)
        )

    limits = (-1, 0, 1, 200, 3000, 1 << 20)
    for max_bytes, partition_max_bytes in itertools.product(limits, limits):
        for offset in (-1, 0, rng.randrange(300), rng.randrange(300), 1 << 40):
            body = fetch("default", {0: offset}) | {
                "max_bytes": max_bytes,
                "isolation_level": rng.randrange(2),
            }
            body["topics"][0]["partitions"][0]["partition_max_bytes"] = partition_max_bytes
            responses = await brokers.ask(ApiKey.FETCH, FETCH_V, body, row)
            brokers.compare(
                "Fetch", f"limits {max_bytes} and {partition_max_bytes} at {offset}", responses, fields
            )


async def compare_list_offsets(brokers: Brokers, rng: random.Random, now_ms: int) -> None:
    times = (
        *range(-4, 2),
        now_ms - DAY_MS,
        now_ms + DAY_MS,
        *(now_ms + rng.randrange(61_000) for _ in range(40)),
    )
    for topic, time_ms in itertools.product(("default", "compacted", "converted"), times):
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": time_ms}]}]
        body = {"replica_id": -1, "isolation_level": rng.randrange(2), "topics": topics}
        responses = await brokers.ask(ApiKey.LIST_OFFSETS, 8, body, first_partition)
        brokers.compare(
            "ListOffsets", f"{topic} at {time_ms}", responses, lambda part: (part.offset, part.timestamp)
        )


async def compare_commits(brokers: Brokers, rng: random.Random) -> None:
    await brokers.ask(ApiKey.FIND_COORDINATOR, 0, {"key": "readers"}, lambda response: response)
    query = {"group_id": "readers", "topics": [{"name": "default", "partition_indexes": [0]}]}
    await brokers.ask(ApiKey.OFFSET_FETCH, 5, query, lambda response: response)
    texts = (
        None,
        b"",
        b"caf\xe9",
        "caf\u00e9".encode(),
        b"\0",
        b"x" * 4096,
        b"x" * 4097,
        "\u00e9".encode() * 4096,
        "\U0001f600".encode() * 2049,
    )
    for metadata, offset, partition in itertools.product(texts, (-2, -1, 0, rng.getrandbits(63)), (0, 1)):
        # Version 2 is encoded here, because the codec sends only valid text.
        body = encode_string("readers") + struct.pack(">ihqi", -1, 0, -1, 1) + encode_string("default")
        body += struct.pack(">iiqh", 1, partition, offset, -1 if metadata is None else len(metadata)) + (
            metadata or b""
        )
        case = f"offset {offset} of partition {partition} with {metadata!r:.20}"
        kafka, ours = [await client.exchange(ApiKey.OFFSET_COMMIT, 2, body) for client in brokers.clients]
        if kafka != ours:
            brokers.differences["OffsetCommit"].append(Difference(case, (kafka,), (ours,), ""))
        responses = await brokers.ask(ApiKey.OFFSET_FETCH, 5, query, first_partition)
        brokers.compare("OffsetFetch", case, responses, lambda part: (part.committed_offset, part.metadata))


async def compare_settings(brokers: Brokers) -> None:
    """Try each of Kafka's topic settings unset and with every value, and compare the value that takes effect."""
    kafka_defaults, _ = await brokers.create("settings", {}, validate_only=True)
    assert kafka_defaults.configs
    for setting, value in itertools.product(kafka_defaults.configs, (None, *NUMBERS, *WORDS)):
        responses = await brokers.create(
            "settings", {} if value is None else {setting.name: value}, validate_only=True
        )
        brokers.compare(
            "CreateTopics",
            f"{setting.name}={value}",
            responses,
            lambda topic, name=setting.name: [
                config.value for config in topic.configs or () if config.name == name
            ],
        )


async def compare_responses(kafka_port: int, our_port: int) -> Brokers:
    brokers = Brokers(
        *[Client(*await asyncio.open_connection(HOST, port)) for port in (kafka_port, our_port)]
    )
    rng, now_ms = random.Random(SEED), int(1000 * time.time())
    try:
        for topic in TOPICS:
            await compare_produce(brokers, topic, rng, now_ms)
        await compare_fetch(brokers, rng)
        await compare_list_offsets(brokers, rng, now_ms)
        await compare_commits(brokers, rng)
        await compare_settings(brokers)
    finally:
        for client in brokers.clients:
            await client.close()
    return brokers


def findings(differences: dict[str, list[Difference]]) -> Iterator[str]:
    for api, rules in PERMITTED.items():
        for difference in differences[api]:
            if not any(permits(difference) for permits in rules.values()):
                yield f"{api}: {difference!r:.400}"
        for sentence, permits in rules.items():
            if not any(map(permits, differences[api])):
                yield f"{api}: this difference no longer occurs: {sentence}"


def test_responses_and_records_are_those_of_kafka(tmp_path: Path) -> None:
    java_consumer = program_command("PrintRecords")
    config = {"offsets.topic.num.partitions": "1"}
    for name in ("kafka", "ours"):
        (tmp_path / name).mkdir()
    kafka, ours = (
        Kafka(tmp_path / "kafka", config=config),
        Strandline(tmp_path / "ours", "Replicated", config=config),
    )
    with ExitStack() as stack:
        for broker in (kafka, ours):
            stack.callback(broker.stop)
            broker.prepare()
            broker.start()
        brokers = asyncio.run(compare_responses(kafka.port, ours.port))
        kafka_records = run([*java_consumer, kafka.bootstrap, *TOPICS]).splitlines()
        # The consumer must be able to read everything that Strandline has accepted.
        our_records = run(
            [*java_consumer, ours.bootstrap, *TOPICS, *(f"all-{topic}" for topic in TOPICS)]
        ).splitlines()
    show(f"compared {brokers.compared} responses and {len(kafka_records)} records")
    if report := "\n".join(findings(brokers.differences)):
        pytest.fail(report, pytrace=False)
    assert len(kafka_records) > 1000
    assert [line for line in our_records if not line.startswith(b"all-")] == kafka_records
