"""Buckets that released versions wrote are restored by `spec.bootstrap`, although they do not record the Cluster's name.

Each `data/bucket-<commit>.tar.xz` is the bucket of `strandline dev` of that commit, with librdkafka as the client. It has
40 records in the two partitions of `orders`, the compacted topic `table`, and the group `readers`. `bucket-format-6` also
has a restore point. One transaction was open at the point, and was committed and uploaded later. Never write them again.
The buckets in all other archives are restored here too.
"""

import asyncio
import json
import re
import tarfile
from collections import Counter
from pathlib import Path
from uuid import UUID

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.crash.transactions import read_all
from tests.harness.cli.commands import strandline
from tests.harness.group.group_requests import committed
from tests.harness.manual.pages import run_shell
from tests.harness.points.cluster import restore
from tests.harness.restore.stored_clusters import WRITTEN_WITHIN_S
from tests.real.archives import extract_archive, read_archive
from tests.real.dev_cluster import DevCluster
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

DATA = Path(__file__).with_name("data")
MANIFEST = """
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata: {name: events}
spec: {replicas: 1, bootstrap: {fromBucket: Required}}
"""


@pytest.mark.parametrize("commit", ["b037290", "633f285"])
def test_the_only_cluster_of_an_old_bucket_is_restored(tmp_path, commit):
    extract_archive(DATA / f"bucket-{commit}.tar.xz", tmp_path / "bucket")
    (tmp_path / "git").mkdir()
    (tmp_path / "git" / "cluster.yaml").write_text(MANIFEST)
    options = ("--bucket", str(tmp_path / "bucket"), "--manifests", str(tmp_path / "git"))
    with DevCluster(tmp_path / ".strandline", options=options) as cluster:
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "readers"})
        offsets = consumer.committed([TopicPartition("orders", 0), TopicPartition("orders", 1)], timeout=60)
        consumer.close()
        records = [
            (one.partition(), one.offset(), one.value()) for one in read_all(cluster.bootstrap, "orders", 2)
        ]
        status = json.loads(run_shell(tmp_path, "strandline describe cluster -o json").stdout)["status"][
            "restore"
        ]
    assert sorted(records) == sorted((number % 2, number // 2, b"order %d" % number) for number in range(40))
    assert [one.offset for one in offsets] == [7, 20]
    assert (status["topics"], status["exactlyOnce"], status["emptyTopics"]) == (2, False, ["table"])
    assert any("an older release wrote the source" in warning for warning in status["warnings"])


@pytest.mark.parametrize("target", ["Point", "Newest"])
@pytest.mark.parametrize("version", ["b037290", "633f285", "863d7dfb", "format-6"])
def test_an_old_bucket_is_restored_with_either_target(tmp_path, version, target):
    bucket = MemoryStore()
    with tarfile.open(DATA / f"bucket-{version}.tar.xz") as archive:
        files = (member for member in archive if member.isfile())
        bucket.objects.update(
            {file.name.removeprefix("./"): archive.extractfile(file).read() for file in files}
        )
    (cluster_id,) = {UUID(key.partition("/")[0]) for key in bucket.objects if "/topics/" in key}

    async def check_offsets(_, client):
        assert await committed(client, group="readers") == {("orders", 0): 7, ("orders", 1): 20}

    async def test():
        restored = await restore(tmp_path, bucket, cluster_id, target, inspect=check_offsets)
        late = [b"late"] if (version, target) == ("format-6", "Newest") else []
        for index in range(2):
            assert restored.values("orders", index) == [b"order %d" % n for n in range(index, 40, 2)] + late
        assert ("point" in restored.status) == ((version, target) == ("format-6", "Point"))
        if version in ("863d7dfb", "format-6"):
            assert restored.values("table") == [b"value"]

    run_on_virtual_time(test())


def test_the_command_restores_the_stored_point(tmp_path):
    extract_archive(DATA / "bucket-format-6.tar.xz", tmp_path / "bucket")
    (source,) = (tmp_path / "bucket").iterdir()
    options = ("--bucket", tmp_path / "bucket", "--from", source.name, "--data-dir", tmp_path / "new")
    assert "transactions may be split" in strandline(
        "tier", "restore", *options, "--recovery-target", "Newest", "--dry-run"
    )
    output = strandline("tier", "restore", *options, "--deep")
    assert "the time of its last restore point" in output
    assert "2 uploaded records from after the point" in output


# For the buckets in the other archives, the number of committed records in each topic that has any.
FORMAT_6 = {"held": 4, "orders-before": 18, "recent": 2, "shop.promoted": 4, "shop.stalled": 1, "table": 5}
RECORD_COUNTS = {
    ("format-1", "bucket/"): {"orders": 2000},
    ("format-2", "bucket/"): {"payments": 74},
    ("format-5", "bucket/"): {"jobs": 6},
    ("format-6", "dev/bucket/"): FORMAT_6 | {"orders": 29},
    ("format-6", "repaired/"): {"t": 20},
    ("format-6", "restored/"): FORMAT_6 | {"orders": 28},
    ("format-6", "source/"): {},
    ("format-7", "original/bucket/"): {"t": 3},
    ("format-7", "temporary/bucket/"): {"t": 2},
    ("format-8", "contested/bucket/"): {"t": 1},
    ("format-8", "original/bucket/"): {"dlq.t": 1, "payments": 1, "t": 4},
    ("format-9", "merged/bucket/"): {"t": 8},
    ("format-10", "chain/bucket/"): {"late": 1, "ledger": 4, "t": 5, "table": 5},
    ("format-11", "chain/bucket/"): {"lonely": 1, "replaced": 1, "sink": 2, "t": 2},
    ("dev-12eae4a2", "bucket/"): {"orders": 40, "table": 3},
    ("dev-5e1f9ebd", "bucket/"): {"orders": 40, "table": 3},
}


def cluster_ids_by_folder(files):
    matches = (re.match(r"(.*?)([0-9a-f-]{36})/(?:topics|cluster|points)/", name) for name in files)
    return {match[1]: UUID(match[2]) for match in matches if match}


def test_no_stored_bucket_is_left_out():
    archives = (path for path in DATA.glob("*.tar.xz") if not path.name.startswith("bucket-"))
    stored = {
        (path.name.removesuffix(".tar.xz"), folder)
        for path in archives
        for folder in cluster_ids_by_folder(read_archive(path))
    }
    assert stored == RECORD_COUNTS.keys()


@pytest.mark.parametrize(("archive", "folder"), RECORD_COUNTS)
def test_the_bucket_of_an_archive_is_restored(tmp_path, archive, folder):
    files, bucket = read_archive(DATA / f"{archive}.tar.xz"), MemoryStore()
    bucket.objects.update(
        {name.removeprefix(folder): files[name] for name in files if name.startswith(folder)}
    )

    async def test():
        await asyncio.sleep(WRITTEN_WITHIN_S)
        restored = await restore(tmp_path, bucket, cluster_ids_by_folder(files)[folder], "Newest")
        assert restored.status["phase"] == "Completed", restored.status
        counts = Counter(topic for (topic, _), records in restored.records.items() for _ in records)
        assert counts == RECORD_COUNTS[archive, folder]

    run_on_virtual_time(test())
