"""Writes the archive that freezes format 10: `python -m tests.system.data.write_format_10 FILE`.

Never replace the committed archive, because it stands for the data that users have. `test_stored_data_format_10.py`
describes and checks the contents.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

from tests.harness.brokers.in_process import eventually, until
from tests.harness.group.group_requests import coordinator
from tests.harness.points.cluster import COMPACTED, source
from tests.harness.share.share_client import Ack, ShareMember, alter_offsets, delivered
from tests.harness.txn.cluster import leader_of
from tests.system.data.write_format_6 import pack, write_files
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.messages import Request, Response, Step, TailCost, TailPartStored
from strandline_tiered.formats.keys import TAIL_SUFFIX
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.tails.chain import load_chain, load_tail


async def next_tails(cluster):
    """Wait for a tail whose cut is later than this call."""
    former = cluster.keys(TAIL_SUFFIX)
    await until(lambda: len(cluster.keys(TAIL_SUFFIX) - former) >= 2)


async def write_point(cluster):
    """Take a point at whose cut two transactions are open."""
    await cluster.write("t", b"record 0", b"record 1", b"record 2")
    for key in (b"kept", b"changed", b"deleted"):
        await cluster.write("table", b"first", key=key)
    await cluster.commit_offset("t", 1)
    committing, aborting = await cluster.producer("committing"), await cluster.producer("aborting")
    for index in range(2):
        await committing.send("ledger", b"committed across the point", index)
        await aborting.send("ledger", b"aborted across the point", index)
    point = asyncio.ensure_future(cluster.take_point())
    await asyncio.sleep(2)
    await committing.end()
    await aborting.end(commit=False)
    await point


async def write_transactions(cluster):
    """Let one transaction of each outcome span tails. The last one stays open, and has an offset of the group `g`."""
    producers = [await cluster.producer(name) for name in ("committing", "aborting", "open")]
    for index in range(2):
        for producer, value in zip(
            producers, (b"committed in a tail", b"aborted in a tail", b"open"), strict=True
        ):
            await producer.send("ledger", value, index)
        await next_tails(cluster)
    committing, aborting, still_open = producers
    await committing.end()
    await aborting.end(commit=False)
    await still_open.commit_offset(await coordinator(cluster.three), "g", "t", 6)


async def write_share_state(cluster):
    """Let the share group `queue` accept the offsets 2 and 4."""
    client = await cluster.three.made.connect(await coordinator(cluster.three, "queue"))
    await alter_offsets(client, {("t", 0): 2}, "queue")
    member = ShareMember("m", group="queue")
    await member.join(client)
    leader = await cluster.three.made.connect(await leader_of(cluster.three, "t"))
    await eventually(lambda: member.fetch(leader, max_wait=500), delivered)
    await member.acknowledge(leader, {member.partitions[0]: [Ack(2, 2), Ack(4, 4)]})


async def write_chain(cluster):
    await cluster.write("t", b"record 3")
    await cluster.write("table", b"second", key=b"changed")
    await cluster.write("table", None, key=b"deleted")
    await next_tails(cluster)
    leader_id = (await leader_of(cluster.three, "t")).config.broker_id
    await cluster.three.stop(leader_id)
    await cluster.three.start(leader_id)
    await cluster.write("t", b"record 4", b"record 5")
    await cluster.delete_records("t", 1)
    await cluster.create("late")
    await cluster.write("late", b"after the point")
    await cluster.commit_offset("t", 5)
    await write_share_state(cluster)
    await write_transactions(cluster)
    await next_tails(cluster)


async def encoded_values(cluster):
    """Return the annotation, and the new messages between brokers from their encoders."""
    point = await load_newest_point(cluster.memory, cluster.cluster_id)
    chain = await load_chain(cluster.memory, cluster.cluster_id, point.name)
    tail = await load_tail(cluster.memory, cluster.cluster_id, chain.heads[-1].name)
    request = Request(Step.PREPARE_TAIL, tail.head.name, {}, 1000, point.name, ends=tail.ends)
    response = Response(TailPartStored({}, tail.ends, (5, 6)), TailCost(delay_ms=8))
    return {
        "point-state.json": cluster.three.made.controller.view.state.restore_point.encode(),
        "tail-request": request.encode(),
        "tail-response": response.encode(),
    }


async def write_cluster(work, target):
    async with source(work, interval_s=3600, tiering_tail_interval_ms="10000") as cluster:
        await cluster.create("t")
        await cluster.create("ledger", partitions=2)
        await cluster.create("table", config=COMPACTED)
        await write_point(cluster)
        await write_chain(cluster)
        await cluster.write("t", b"lost")
        write_files(target / "chain" / "bucket", cluster.lose().objects)
        write_files(target / "encoded", await encoded_values(cluster))


def main(archive):
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        run_on_virtual_time(write_cluster(work, work / "stored"))
        pack(work / "stored", archive)


if __name__ == "__main__":
    main(sys.argv[1])
