"""`strandline tier restore` with other options into a directory that an earlier run has filled."""

import asyncio
import shlex
from uuid import UUID

import pytest
from tests.harness.commands import invoke
from tests.harness.tiered.bucket_support import OFFSETS, OLD, ORDERS, put_offsets, put_partition, put_topic

from strandline_tiered.directory_store import DirectoryStore
from strandline_tiered.keys import TopicKeys
from strandline_tiered.restore import read_cluster

PAYMENTS = TopicKeys(OLD, "payments", UUID(int=6))
DELETED_ORDERS = TopicKeys(OLD, "orders", UUID(int=7))


@pytest.fixture
def restore(tmp_path):
    async def fill():
        store = DirectoryStore(tmp_path / "bucket")
        for keys, deleted_at_ms in ((ORDERS, None), (PAYMENTS, None), (DELETED_ORDERS, 7)):
            await put_partition(store, keys.partition(0), (0, 60))
            await put_topic(store, keys, 1, deleted_at_ms=deleted_at_ms)
        await put_topic(
            store, TopicKeys(OLD, "table", UUID(int=5)), 1, config={"remote.storage.enable": "false"}
        )
        await put_offsets(store, 3, {"readers": {("orders", 0): 10, ("payments", 0): 20, ("table", 0): 5}})
        await put_topic(store, OFFSETS, 50)

    asyncio.run(fill())
    common = ("--bucket", tmp_path / "bucket", "--from", OLD, "--data-dir", tmp_path / "new")
    return lambda options: invoke("tier", "restore", *common, *options.split())


def restored_offsets(bucket):
    (cluster_id,) = {path.name for path in bucket.iterdir() if (path / "topics").exists()} - {str(OLD)}
    topics = asyncio.run(read_cluster(DirectoryStore(bucket), UUID(cluster_id)))
    snapshots = [part.offsets for topic in topics for part in topic.partitions if part.offsets]
    return {
        place.topic: committed.offset
        for snapshot in snapshots
        for place, committed in snapshot.groups.get("readers", {}).items()
    }


def test_restoring_another_topic_keeps_the_offsets_of_earlier_ones(restore, tmp_path):
    for name in ("table", "orders", "payments"):
        assert restore(f"--topic {name}").exit_code == 0
    assert restored_offsets(tmp_path / "bucket") == {"table": 0, "orders": 10, "payments": 20}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (f"--topic orders-{DELETED_ORDERS.topic_id}", "has another topic orders from an earlier restore"),
        (f"--topic orders-{DELETED_ORDERS.topic_id} --dry-run", "has another topic orders"),
        ("--brokers 1", "Topic orders exists with another spec"),
    ],
)
def test_a_conflict_writes_nothing_and_its_advice_works(restore, tmp_path, options, message):
    assert restore("--topic orders").exit_code == 0
    before = sorted((tmp_path / "bucket").rglob("*"))
    result = restore(options)
    assert (result.exit_code, message in result.stderr) == (1, True), result.output
    assert sorted((tmp_path / "bucket").rglob("*")) == before
    assert invoke(*shlex.split(result.stderr.splitlines()[-1])[1:]).exit_code == 0


@pytest.mark.parametrize("options", ["--topic order", "--leave-out order"])
def test_the_advice_for_an_unknown_name_is_to_list_the_topics(restore, options):
    result = restore(options)
    assert (result.exit_code, "strandline tier ls" in result.stderr) == (1, True), result.output
    assert "--leave-out TOPIC" not in result.stderr
