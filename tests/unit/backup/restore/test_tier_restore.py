"""`strandline tier restore` into a data directory of `strandline dev`: its results, its errors, and resuming it."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
from click.testing import CliRunner, Result
from tests.harness.operator.restorable_bucket import fill_bucket, stored_objects
from tests.harness.tiered.bucket_support import (
    OFFSETS,
    OLD,
    ORDERS,
    put_partition,
)

from strandline_backup.restore.procedure import Restore
from strandline_cli.main import main
from strandline_cli.store.layout import CLUSTER_NAME, DataDir
from strandline_cluster.model import (
    ANNOTATION_RESTORED_FROM,
    CLUSTER_STATE,
    PARTITION_SET,
    TOPIC,
    ClusterState,
    Object,
    PartitionSet,
    Topic,
    new_object,
)
from strandline_cluster.partitions.internal_topics import partition_for
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_tiered.formats.keys import ManifestName, OffsetsName, TopicKeys
from strandline_tiered.formats.offsets_snapshot import TopicPartition
from strandline_tiered.reading.inspection import read_manifest, read_offsets
from strandline_tiered.stores.directory_store import DirectoryStore


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    return fill_bucket(tmp_path)


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "new"


def restore(bucket: Path, data_dir: Path, *arguments: str, source: object = OLD) -> Result:
    options = ["--bucket", str(bucket), "--dir", str(data_dir), "--from", str(source), *arguments]
    return CliRunner().invoke(main, ["tier", "restore", *options])


def create(data_dir: Path, kind: str, obj: Object) -> None:
    data_dir.mkdir(exist_ok=True)

    async def work() -> None:
        store = SqliteStore(data_dir / "cluster.db")
        try:
            await store.create(kind, obj)
        finally:
            await store.close()

    asyncio.run(work())


def state_of(data_dir: Path) -> ClusterState:
    (state,) = map(ClusterState.from_object, stored_objects(data_dir, CLUSTER_STATE))
    return state


def cluster_id(data_dir: Path) -> UUID:
    return UUID(state_of(data_dir).cluster_id)


def test_a_dry_run_shows_everything_and_writes_nothing(bucket: Path, data_dir: Path) -> None:
    before = sorted(bucket.rglob("*"))
    result = restore(bucket, data_dir, "--dry-run")
    assert result.exit_code == 0, result.output
    lines = result.output.splitlines()
    assert lines[0] == f"would restore cluster {OLD} into the cluster in {data_dir}"
    assert lines[1].startswith("Records written after 2023-11-14T22:30:00Z are missing")
    assert lines[3].split() == ["TOPIC", "PARTITION", "START", "END", "HIGH-WATERMARK", "GAP", "BYTES"]
    assert lines[4].split()[:6] == ["orders", "0", "0", "60", "71", "11"]
    assert lines[5].split()[:6] == ["orders", "1", "0", "0", "-", "unknown"]
    assert lines[8].split() == ["readers", "2", "1", "1"]
    assert "table: restored empty, remote.storage.enable is false" in lines
    assert f"gone-{UUID(int=6)}: not restored, it is deleted" in lines
    assert any(line.startswith("Exactly-once does not hold") for line in lines)
    assert not data_dir.exists()
    assert sorted(bucket.rglob("*")) == before


def test_the_store_and_the_bucket_have_everything_afterwards(bucket: Path, data_dir: Path) -> None:
    result = restore(bucket, data_dir, "--json")
    assert result.exit_code == 0, result.output
    found = json.loads(result.stdout)
    new = cluster_id(data_dir)
    assert (found["from"], found["clusterId"], found["dryRun"]) == (str(OLD), str(new), False)
    assert found["groups"] == [{"group": "readers", "offsets": 2, "movedBack": 1, "leftOut": 1}]
    orders = next(topic for topic in found["topics"] if topic["topic"] == "orders")
    assert orders["topicId"] == str(ORDERS.topic_id)
    assert [(one["startOffset"], one["endOffset"], one["gap"]) for one in orders["partitions"]] == [
        (0, 60, 11),
        (0, 0, 0),
    ]
    sets = {
        one.topic_name: one for one in map(PartitionSet.from_object, stored_objects(data_dir, PARTITION_SET))
    }
    assert set(sets) == {"orders", "__consumer_offsets"}
    assert [state.leader_epoch for state in sets["orders"].partitions] == [6, 1]
    assert all(state.recovering and state.leader == -1 for one in sets.values() for state in one.partitions)
    assert sorted(topic.topic_name for topic in map(Topic.from_object, stored_objects(data_dir, TOPIC))) == [
        "orders",
        "table",
    ]
    keys = TopicKeys(new, "orders", ORDERS.topic_id).partition(0)
    place = TopicKeys(new, "__consumer_offsets", OFFSETS.topic_id).partition(partition_for("readers", 50))

    async def read() -> None:
        store = DirectoryStore(bucket)
        manifest = await read_manifest(store, keys, ManifestName(6, 1))
        assert (manifest.end_offset, manifest.entry_count) == (60, 2)
        snapshot = await read_offsets(store, place, OffsetsName(5, 1))
        assert snapshot.groups["readers"][TopicPartition("orders", 0)].offset == 60

    asyncio.run(read())
    verified = CliRunner().invoke(
        main, ["tier", "verify", "--bucket", str(bucket), "--cluster", str(new), "--deep"]
    )
    assert verified.exit_code == 0, verified.output


@pytest.mark.parametrize("given", [None, 3, 1 << 40])
def test_no_producer_gets_an_id_that_one_of_the_lost_cluster_has(
    bucket: Path, data_dir: Path, given: int | None
) -> None:
    began_s = int(time.time())
    if given is not None:
        known = ClusterState(cluster=CLUSTER_NAME, cluster_id=str(uuid4()), next_producer_id_block=given)
        create(data_dir, CLUSTER_STATE, known.to_object())
    assert restore(bucket, data_dir).exit_code == 0
    block = state_of(data_dir).next_producer_id_block
    assert block >= max(began_s, given or 0)
    assert restore(bucket, data_dir).exit_code == 0
    assert state_of(data_dir).next_producer_id_block >= block


def test_running_it_again_keeps_the_segments_and_the_objects(bucket: Path, data_dir: Path) -> None:
    first = json.loads(restore(bucket, data_dir, "--json").stdout)
    files = {file: file.read_bytes() for file in bucket.rglob("*") if file.is_file()}
    stored = stored_objects(data_dir, PARTITION_SET), stored_objects(data_dir, TOPIC)
    second = json.loads(restore(bucket, data_dir, "--json").stdout)
    assert second["clusterId"] == first["clusterId"]
    assert second["progress"]["objects_kept"] == first["progress"]["objects"] == 2
    again = {file: file.read_bytes() for file in bucket.rglob("*") if file.is_file()}
    assert len(again) == len(files)
    assert all(again[file] == files[file] for file in again.keys() & files.keys()), "a key has one content"
    assert (stored_objects(data_dir, PARTITION_SET), stored_objects(data_dir, TOPIC)) == stored


def test_a_damaged_bucket_is_rejected_before_anything_is_made(bucket: Path, data_dir: Path) -> None:
    file = next(bucket.glob(f"{OLD}/topics/orders-*/0/manifests/*.manifest"))
    whole = file.read_bytes()
    file.write_bytes(whole[:-1])
    result = restore(bucket, data_dir)
    assert result.exit_code == 1
    assert str(file.relative_to(bucket)) in result.output
    assert "--leave-out TOPIC" in result.output
    assert (stored_objects(data_dir, PARTITION_SET), stored_objects(data_dir, CLUSTER_STATE)) == ([], [])
    assert restore(bucket, data_dir, "--leave-out", "orders").exit_code == 0


def test_a_missing_segment_is_reported_and_the_restore_can_resume(bucket: Path, data_dir: Path) -> None:
    file = next(bucket.glob(f"{OLD}/topics/orders-*/0/00000000000000000020-*.seg"))
    whole = file.read_bytes()
    file.unlink()
    result = restore(bucket, data_dir)
    assert (result.exit_code, "orders has lost the object" in result.output) == (1, True), result.output
    assert stored_objects(data_dir, TOPIC) == []
    before = cluster_id(data_dir)
    file.write_bytes(whole)
    assert restore(bucket, data_dir).exit_code == 0
    assert cluster_id(data_dir) == before


def test_a_gap_is_reported_and_a_later_run_closes_it(bucket: Path, data_dir: Path) -> None:
    file = min(bucket.glob(f"{OLD}/topics/orders-*/0/*.seg"))
    whole = file.read_bytes()
    file.unlink()
    refused(bucket, data_dir, "--allow-gaps", "--dry-run")
    refused(bucket, data_dir, "--allow-gaps")
    result = restore(bucket, data_dir, "--allow-gaps")
    assert result.exit_code == 0, result.output
    assert " to 19 are missing; consumers skip them" in result.output
    file.write_bytes(whole)
    report = json.loads(restore(bucket, data_dir, "--allow-gaps", "--json").stdout)
    assert report["missingRanges"] == []
    assert min(bucket.glob(f"{report['clusterId']}/topics/orders-*/0/*.seg")).read_bytes() == whole
    assert len(list(bucket.glob(f"{report['clusterId']}/topics/orders-*/0/*.seg"))) == 2


def refused(bucket: Path, data_dir: Path, message: str, *arguments: str, source: object = OLD) -> None:
    result = restore(bucket, data_dir, *arguments, source=source)
    assert (result.exit_code, message in result.output) == (1, True), result.output


def test_the_topics_of_an_earlier_clusters_restore_are_replaced(bucket: Path, tmp_path: Path) -> None:
    def specs(directory: Path) -> dict[str, Any]:
        return {obj["metadata"]["name"]: obj["spec"] for obj in stored_objects(directory, TOPIC)}

    used, empty = tmp_path / "used", tmp_path / "empty"
    spec = {"clusterRef": {"name": CLUSTER_NAME}, "partitions": 9, "config": {"retention.ms": "5"}}
    for name in ("orders", "gone"):
        create(used, TOPIC, new_object(TOPIC, name, spec, annotations={ANNOTATION_RESTORED_FROM: str(OLD)}))
    before = specs(used)
    assert restore(bucket, used, "--dry-run").exit_code == 0
    assert specs(used) == before
    for directory in (used, empty):
        result = restore(bucket, directory)
        assert result.exit_code == 0, result.output
    assert specs(used) == specs(empty)


def test_a_repeated_run_keeps_the_topics_of_a_cluster_that_has_started_meanwhile(
    bucket: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data_dir, copy_objects = tmp_path / "data", Restore.copy_objects
    assert restore(bucket, data_dir).exit_code == 0

    async def copy_while_the_cluster_starts(procedure: Restore, **options: bool) -> None:
        await copy_objects(procedure, **options)
        store = procedure._target.store
        (part, *_), _ = await store.list(PARTITION_SET)
        state = part["spec"]["partitions"][0]
        changes = [
            (PARTITION_SET, part, "/spec/partitions/0/isr", state["replicas"]),
            (TOPIC, await store.get(TOPIC, "orders"), "/spec/partitions", 9),
        ]
        for kind, obj, path, value in changes:
            name, uid = obj["metadata"]["name"], obj["metadata"]["uid"]
            change = {"op": "add", "path": path, "value": value}
            await store.patch_if(kind, name, uid=uid, tests=[], operations=[change])

    monkeypatch.setattr(Restore, "copy_objects", copy_while_the_cluster_starts)
    refused(bucket, data_dir, "the cluster has run")
    topics = {obj["metadata"]["name"]: obj["spec"] for obj in stored_objects(data_dir, TOPIC)}
    assert topics["orders"]["partitions"] == 9


def test_a_cluster_that_is_not_empty_is_rejected(bucket: Path, tmp_path: Path) -> None:
    topic = new_object(TOPIC, "mine", {"clusterRef": {"name": CLUSTER_NAME}})
    create(tmp_path / "a", TOPIC, topic)
    refused(bucket, tmp_path / "a", "is not empty: it has 1 topic (mine)")
    restored = tmp_path / "b"
    assert restore(bucket, restored).exit_code == 0
    obj = next(
        obj
        for obj in stored_objects(restored, PARTITION_SET)
        if obj["spec"]["topicName"] == "__consumer_offsets"
    )
    clean: dict[str, Any] = new_object(
        PARTITION_SET, obj["metadata"]["name"], obj["spec"], labels=obj["metadata"]["labels"]
    )
    create(tmp_path / "c", PARTITION_SET, clean)
    refused(bucket, tmp_path / "c", "the cluster has run")
    obj["metadata"] = {key: obj["metadata"][key] for key in ("name", "labels", "annotations")}
    obj["spec"]["partitions"][7]["leader"] = 0
    create(tmp_path / "d", PARTITION_SET, obj)
    refused(bucket, tmp_path / "d", "the cluster has run")


def test_another_source_or_the_cluster_itself_is_rejected(bucket: Path, tmp_path: Path) -> None:
    assert restore(bucket, tmp_path / "a", "--topic", "orders").exit_code == 0
    refused(bucket, tmp_path / "a", "is not empty", source=uuid4())
    itself = ClusterState(cluster=CLUSTER_NAME, cluster_id=str(OLD)).to_object()
    create(tmp_path / "b", CLUSTER_STATE, itself)
    refused(bucket, tmp_path / "b", "itself: start it instead")
    never = uuid4()
    refused(bucket, tmp_path / "c", f"cluster {never} is not in the bucket", source=never)
    refused(bucket, tmp_path / "c", str(OLD), source=never)
    assert restore(bucket, tmp_path / "c").exit_code == 0


def test_the_data_of_a_cluster_that_kept_only_its_state_is_not_replaced(bucket: Path, data_dir: Path) -> None:
    keys = ORDERS._replace(cluster_id=UUID(int=77))
    asyncio.run(put_partition(DirectoryStore(bucket), keys.partition(0), (0, 5), claims=(1,)))
    create(
        data_dir,
        CLUSTER_STATE,
        ClusterState(cluster=CLUSTER_NAME, cluster_id=str(keys.cluster_id)).to_object(),
    )
    before = sorted(bucket.rglob("*"))
    refused(bucket, data_dir, "the bucket has its data")
    assert sorted(bucket.rglob("*")) == before


def test_volumes_and_running_clusters_are_rejected(bucket: Path, tmp_path: Path) -> None:
    volume = tmp_path / "a" / "broker-1" / "data"
    volume.mkdir(parents=True)
    (volume / "meta.json").write_text("{}")
    refused(bucket, tmp_path / "a", "has the volume of a broker")
    layout = DataDir(tmp_path / "b")
    layout.acquire()
    try:
        refused(bucket, tmp_path / "b", "is in use by another `strandline dev`")
    finally:
        layout.release()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("restore",), "--from"),
        (("restore", "--from", str(OLD), "--namespace", "shop"), "needs --cluster-name and --bucket"),
        (("restore", "--from", str(OLD), "--cluster-name", "demo"), "needs --cluster-name and --bucket"),
        (("restore", "--from", "dev"), "is not a valid UUID"),
    ],
)
def test_usage_errors_are_reported(arguments: tuple[str, ...], message: str) -> None:
    result = CliRunner().invoke(main, ["tier", *arguments])
    assert (result.exit_code, message in result.output) == (2, True), result.output
