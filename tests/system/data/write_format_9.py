"""Writes the archive that freezes format 9: `python -m tests.system.data.write_format_9 FILE`.

The committed archive was written by version 0.5.0. Never replace it, because it stands for the data that users have.
`test_stored_data_format_9.py` describes and checks the contents.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC
from tests.harness.group.group_requests import ConsumerMember, coordinator
from tests.harness.log.journal_bench import without_unsynced_bytes
from tests.harness.restore.cluster_copies import site
from tests.harness.table import tables
from tests.harness.txn.cluster import Producer
from tests.simulation.sickness import sick
from tests.simulation.timed import demotions
from tests.simulation.timed.timed_cluster import run_timed
from tests.system.data.write_format_6 import pack, write_files
from tests.system.data.write_format_7 import save
from tests.system.data.write_format_8 import save_json
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.messages import Request, Step
from strandline_broker.log.journal.layout import PAGE_BYTES
from strandline_broker.server.slowness import probes
from strandline_broker.server.slowness.vitals import Vitals, Work
from strandline_cluster.model import CLUSTER_STATE, LEASE
from strandline_cluster.model.slow_peers import SlowCause, SlowPeer, format_slow_peers
from strandline_cluster.model.table import LastErrors
from strandline_tiered.formats.keys import PointName
from strandline_workers.table.checkpoint import Checkpoint, Position
from strandline_workers.table.column_notes import Column, Content, Notes

RING_PAGES = 32


async def produce_next(cluster, count=1):
    """Append records that name their offsets, and check that they are acknowledged."""
    start = cluster.partition(0).log.end_offset
    assert await cluster.produce(*(b"record %d" % offset for offset in range(start, start + count))) == {0}


async def write_power_cut(work, target):
    """Fill the rings almost to their end, write across that end, and cut the power of all brokers."""
    async with site(work, None, brokers=3, journal_bytes=str(RING_PAGES * PAGE_BYTES)) as cluster:
        await cluster.create({"min.insync.replicas": "3"})
        await until(lambda: all(broker.flusher.journal for broker in cluster.brokers.values()))
        journals = [broker.flusher.journal for broker in cluster.brokers.values()]
        while max(journal.ring.head for journal in journals) < RING_PAGES - 3:
            await produce_next(cluster)
        await asyncio.sleep(25)
        assert not any(journal.has_unsettled_entries for journal in journals)
        assert await cluster.produce(b"journaled first", b"journaled large" * 1000, b"journaled last") == {0}
        assert all(journal.ring.tail < RING_PAGES < journal.ring.head for journal in journals)
        disks = cluster.made.machines.disks
        for broker_id in range(3):
            await cluster.crash(broker_id, seen=False)
            disks[broker_id] = without_unsynced_bytes(disks[broker_id])
        save(target, cluster.made)


async def write_merged(work, target):
    """Upload eight transactions in many small objects, and wait until these are merged and offloaded."""
    bucket = MemoryStore()
    async with site(work, bucket, tiering_restore_point_interval_ms="1000") as cluster:
        await cluster.create({"local.retention.bytes": "1"})
        producer = await Producer(cluster, transactional_id="app").init()
        log = cluster.partition(0).log
        for number in range(8):
            for _ in range(2):
                await producer.send(TOPIC, b"record %d" % log.end_offset)
                log.seal(cluster.made.machines.clock.now_ms())
            await producer.end(commit=number % 2 == 0)
            await producer.completed()
            assert await cluster.flush()
        await asyncio.sleep(20)
        assert log.start_offset >= 23
        await cluster.stop(0)
        save(target, cluster.made)
    write_files(target / "bucket", bucket.objects)


async def write_joined(work, target):
    """Let two groups join at offset 2 of 5. Only the group `committed` commits."""
    async with site(work, None) as cluster:
        await cluster.create()
        await produce_next(cluster, 2)
        client = await cluster.made.connect(await coordinator(cluster))
        await asyncio.sleep(1)
        members = [ConsumerMember("member", group=group) for group in ("g", "committed")]
        for member in members:
            await member.beat(client)
        await asyncio.sleep(10)
        await produce_next(cluster, 3)
        await members[1].commit(client, {0: 4})
        await asyncio.sleep(10)
        await cluster.stop(0)
        save(target, cluster.made)


async def write_demotion(timed, target):
    """Save the ClusterState and the Leases while a broker with a slow volume is demoted, and after its return."""

    def save_objects(name):
        save_json(
            target,
            name,
            {kind: timed.cluster.server.list_objects(kind)[0] for kind in (CLUSTER_STATE, LEASE)},
        )

    with sick("volume-125ms", timed.nodes[demotions.SICK]):
        await demotions.until_demoted(timed)
        save_objects("demoted")
    await timed.until(lambda: timed.cluster.demoted_id is None, 120, "the return")
    save_objects("recovered")


def write_encoded(target):
    """Call the encoders of the remaining values directly."""
    checkpoint = Checkpoint(
        tables.IDENTITY, "t", "id", {0: Position(9)}, 9, 3, 3000, 2, LastErrors(2000, "a cause")
    )
    notes = Notes("a.b", None, ("Order",), ("shop.Order#3",), ("shop.Order",), ("string",))
    column = Column(comment="In cents.")
    comments = [column.comment_with(notes._replace(content=content)) for content in Content]
    peers = [SlowPeer(broker_id, "process", cause) for broker_id, cause in enumerate(SlowCause)]
    point_request = Request(Step.PREPARE, PointName(1, 2), {}, 1000, PointName(1, 1), is_paced=True)
    files = {
        "table-checkpoint.json": checkpoint.to_json().encode(),
        "column-comments.txt": "\n".join(comments).encode(),
        "slow-peers.json": format_slow_peers(peers).encode(),
        "probe-response": probes.encode_response(7, Vitals(0.5, 0.25, Work(1.0, 2.0, 3.0))),
        "point-request": point_request.encode(),
    }
    write_files(target, files)


def main(archive):
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        stored = work / "stored"
        write_encoded(stored / "encoded")
        run_on_virtual_time(write_power_cut(work, stored / "power-cut"))
        run_on_virtual_time(write_merged(work, stored / "merged"))
        run_on_virtual_time(write_joined(work, stored / "joined"))
        run_timed(lambda timed: write_demotion(timed, stored / "objects"))
        pack(stored, archive)


if __name__ == "__main__":
    main(sys.argv[1])
