"""Runs the clusters in an archive of stored data on virtual time.

`files` is the result of `read_archive`. Each cluster has a directory in it, with `store/`, `volumes/` and `bucket/`.
"""

import asyncio
import contextlib
import json

from tests.harness.brokers.trio import ask
from tests.harness.points.cluster import consume
from tests.harness.restore.cluster_copies import site
from tests.virtual.memory_store import MemoryStore
from tests.virtual.sim_disk import SimDisk
from tests.virtual.store_server import Snapshot

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_client.kafka.endpoint import Endpoint
from strandline_cluster.model import KINDS, LEASE, BrokerLease
from strandline_cluster.stores.sqlite_store import connect
from strandline_protocol.apis import ApiKey
from strandline_tiered.reading.verify import Verifier

WRITTEN_WITHIN_S = 300
"""The virtual clock starts again in each test, and must first pass the times in the archive."""


def below(files, directory):
    prefix = f"{directory}/"
    return {name.removeprefix(prefix): data for name, data in files.items() if name.startswith(prefix)}


def only_object(files, directory, kind):
    (body,) = below(files, f"{directory}/store/{kind}").values()
    return json.loads(body)


def stored_leases(data_dir):
    with contextlib.closing(connect(str(data_dir / "cluster.db"))) as database:
        rows = database.execute("SELECT body FROM objects WHERE kind = ?", (LEASE,))
        return [BrokerLease.from_object(json.loads(body)) for (body,) in rows]


def bucket_of(files, directory):
    bucket = MemoryStore()
    bucket.objects.update(below(files, f"{directory}/bucket"))
    return bucket


def disk_of(files, directory, broker_id=0):
    disk = SimDisk()
    disk.restore(below(files, f"{directory}/volumes/{broker_id}"))
    return disk


@contextlib.asynccontextmanager
async def opened(files, work, directory, bucket=None, brokers=1):
    """Run the cluster of a directory."""
    objects = {kind: below(files, f"{directory}/store/{kind}") for kind in KINDS}
    snapshot = Snapshot(int(files[f"{directory}/store-version"]), objects)
    disks = {broker_id: disk_of(files, directory, broker_id) for broker_id in range(brokers)}
    await asyncio.sleep(WRITTEN_WITHIN_S)
    async with site(work, bucket, brokers=brokers, backup=(snapshot, disks)) as cluster:
        yield cluster


async def assert_records(cluster, *offsets):
    leader = await cluster.in_sync(len(cluster.brokers))
    records = await consume(leader, await cluster.made.connect(leader), "t")
    assert [(seen.offset, seen.value) for seen in records] == [
        (offset, b"record %d" % offset) for offset in offsets
    ]


async def endpoint_of(cluster):
    broker = (await ask(cluster, ApiKey.METADATA, 1, {"topics": []})).brokers[0]
    return Endpoint(f"{broker.host}:{broker.port}")


async def assert_no_damage(bucket):
    findings = []
    totals = await Verifier(bucket, findings.append, log_check=BatchCheck).run()
    assert totals.bytes_read
    assert [finding for finding in findings if finding.is_damage] == []


def assert_fields_are_read(lines, model, *expected_fields):
    """Check that `model` keeps every field of these values of an annotation, and that the expected ones are set."""
    texts = lines.decode().splitlines()
    for field in expected_fields:
        assert any(json.loads(text).get(field) for text in texts), field
    for text in texts:
        assert json.loads(model.parse(text).to_annotation()).items() >= json.loads(text).items()
