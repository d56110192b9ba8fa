"""Restores from replicas of a bucket that received its objects in random order, and were cut off at a random moment.

Three brokers write plain, transactional and compacted topics. Like S3's replication, the replica never deletes an object.
Each restore allows gaps and starts a broker, from which a `read_committed` consumer reads every partition.
"""

import asyncio
import random
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from uuid import UUID

from tests.harness.points.cluster import COMPACTED, SMALL_SEGMENTS, restore, source
from tests.harness.txn.cluster import leader_of
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.batch import iter_batches, iter_records
from strandline_tiered.formats.keys import ManifestName, TopicManifestName, parse_key
from strandline_tiered.formats.manifest_format import decode_manifest
from strandline_tiered.reading.verify import Verifier

TOPICS = ("plain", "orders", "table")
RESTORES_PER_HISTORY = 10


@dataclass
class History:
    """Every object that a cluster has written, and the values that its clients have committed."""

    cluster_id: UUID
    objects: dict = field(default_factory=dict)
    committed: set = field(default_factory=set)


async def write_history(directory, rng):
    async with source(
        directory, log_cleaner_backoff_ms="3000", log_retention_check_interval_ms="1000"
    ) as cluster:
        history = History(cluster.cluster_id)
        await cluster.create("plain", "orders", config=SMALL_SEGMENTS)
        await cluster.create("table", config=COMPACTED)
        pending = {await cluster.producer(f"app-{number}"): [] for number in range(3)}

        async def end(producer, commit):
            await producer.end(commit=commit)
            await producer.completed()
            history.committed.update(pending[producer] if commit else ())
            pending[producer].clear()

        for step in range(60):
            producer, value = rng.choice(list(pending)), b"<%d>" % step
            if pending[producer] and rng.random() < 0.4:
                await end(producer, rng.random() < 0.6)
            else:
                await producer.send("orders", value)
                await producer.send("table", value, key=b"%d" % rng.randrange(8))
                pending[producer].append(value)
            if step % 3 == 0:
                await cluster.write("plain", b"plain" + value)
                history.committed.add(b"plain" + value)
            if step == 30:
                broker_id = (await leader_of(cluster.three, "orders")).config.broker_id
                await cluster.three.stop(broker_id)
                await cluster.three.start(broker_id)
            await asyncio.sleep(0.3)
            history.objects |= cluster.memory.objects
        for producer in [producer for producer, values in pending.items() if values]:
            await end(producer, True)
        await cluster.commit_offset("plain", 18)
        assert (await request_flush(cluster.store, "test", "last", timeout_s=60)).is_complete
        history.objects |= cluster.memory.objects
        return history


def arrived_records(objects, topic):
    """Return the end of a topic's newest manifest, and each offset that any manifest lists in an object that has arrived.

    An offset maps to its value in the newest such object, or to None for a marker or a record that was compacted away.
    """
    end_offset, records = 0, {}
    for key in sorted(objects):
        parsed = parse_key(key)
        if parsed is None or parsed.topic.topic != topic or not isinstance(parsed.name, ManifestName):
            continue
        manifest = decode_manifest(objects[key])
        end_offset = manifest.end_offset
        for entry in manifest.parts:
            log = objects.get(entry.key(parsed.topic.partition(0)), b"")[: entry.log_bytes]
            values = {}
            for position, header in iter_batches(log):
                if not header.is_control:
                    batch = log[position : position + header.size]
                    values |= {record.offset: record.value for record in iter_records(batch)}
            if log:
                records |= {
                    offset: values.get(offset) for offset in range(entry.start_offset, entry.end_offset)
                }
    return end_offset, records


async def check_restore(directory, history, rng, totals):
    keys = rng.sample(sorted(history.objects), rng.randint(0, len(history.objects)))
    arrived, replica = {key: history.objects[key] for key in keys}, MemoryStore()
    replica.objects.update(arrived)
    restored = await restore(directory, replica, history.cluster_id, "Newest", allow_gaps=True)
    status = restored.status
    if status["phase"] == "Stalled":
        # No object is damaged, so the only valid refusal is that nothing identifies the cluster yet.
        assert status["reason"] == "NotFound", status["message"]
        totals[f"refused with {status['reason']} ({status['message'].partition('. ')[0]})"] += 1
        return
    totals["completed"] += 1
    named = defaultdict(set)
    for gap in status.get("missingRanges", ()):
        named[gap["topic"]].update(range(gap["startOffset"], gap["endOffset"]))
        totals["gaps named"] += 1
    assert not (named and status["exactlyOnce"])
    parsed_keys = list(filter(None, map(parse_key, arrived)))
    described = {parsed.topic.topic for parsed in parsed_keys if isinstance(parsed.name, TopicManifestName)}
    for topic in TOPICS:
        end_offset, records = arrived_records(arrived, topic)
        if topic not in described:
            has_objects = any(parsed.topic.topic == topic for parsed in parsed_keys)
            assert not has_objects or any(label.startswith(topic) for label in status["skippedTopics"])
            totals["topics whose topic manifest had not arrived"] += 1
            continue
        assert named[topic] == set(range(end_offset)) - records.keys(), (topic, named[topic], sorted(records))
        expected = [
            (offset, value) for offset, value in sorted(records.items()) if value in history.committed
        ]
        returned = [(seen.offset, seen.value) for seen in restored.records[topic, 0]]
        assert returned == expected, (topic, set(returned) ^ set(expected))
        totals["records returned"] += len(expected)
    copy, findings = MemoryStore(), []
    copy.objects.update({key: data for key, data in replica.objects.items() if key not in arrived})
    await Verifier(copy, findings.append, log_check=BatchCheck).run()
    assert [finding for finding in findings if finding.is_damage] == []


def check_restores(directory: Path, count: int, first_seed: int = 0) -> Counter[str]:
    """Run `count` restores, and return their totals. Raises AssertionError with the seed of the first wrong result."""
    totals, histories = Counter(), []

    async def write(seed):
        histories.append(await write_history(directory, random.Random(seed)))

    for number, seed in enumerate(range(first_seed, first_seed + count)):
        try:
            if number % RESTORES_PER_HISTORY == 0:
                run_on_virtual_time(write(seed))
            run_on_virtual_time(check_restore(directory, histories[-1], random.Random(seed), totals))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    return totals
