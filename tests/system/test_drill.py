"""`strandline tier drill` with its real broker, on a stored bucket. `tests.crash.drill_run` adds load and signals.

The bucket has 40 records in `orders`, one in the compacted `table`, the group `readers`, and a restore point. Further
records belong to a transaction that was open at the point, and was committed later.
"""

import json
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.harness.cli.commands import invoke
from tests.harness.restore.damaged_buckets import DAMAGES, edit_record
from tests.real.archives import extract_archive

from strandline_cli.drill import procedure
from strandline_cli.restore import access, copy
from strandline_cluster.access.acl import AclRule, Operation, ResourceType
from strandline_cluster.model import CREATED_BY_KAFKA_ADMIN, AccessRules
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_tiered.formats.cluster_record import Contents
from strandline_tiered.formats.topic_manifest import decode_topic_manifest, encode_topic_manifest
from strandline_tiered.restore import plan, point_restore
from strandline_tiered.restore.cluster_catalog import read_clusters
from strandline_tiered.restore.lineage import predecessor
from strandline_tiered.stores.object_store import NoSuchObject

POINT_TIME = "2026-12-27T00:53:59Z"
ACL = AclRule(ResourceType.TOPIC, "orders", "User:alice", Operation.READ)


@pytest.fixture
def bucket(tmp_path, monkeypatch):
    """The bucket with an ACL, a minute after its point. `orders` belongs to a tenant, and its records have expired."""
    path = tmp_path / "bucket"
    extract_archive(Path(__file__).with_name("data") / "bucket-format-6.tar.xz", path)
    rules = AccessRules("demo", CREATED_BY_KAFKA_ADMIN, (ACL,))
    contents = Contents(authorization=True, access_rules={rules.name: rules.spec_object()})
    edit_record(path, lambda record: replace(record, contents=contents))
    for file in path.glob("*/topics/orders-*/topic/*.topic"):
        manifest = decode_topic_manifest(file.read_bytes())
        file.write_bytes(encode_topic_manifest(replace(manifest, config={"retention.ms": "1"}, owner="shop")))
    now_ns = (parse_time_ms(POINT_TIME) + 60_999) * 1_000_000
    monkeypatch.setattr(procedure, "time", SimpleNamespace(time_ns=lambda: now_ns))
    return path


def objects_in(bucket):
    return {path: path.read_bytes() for path in bucket.rglob("*") if path.is_file()}


def drill(bucket, *options):
    """Return the report and the progress of a drill, which must leave no trace."""
    scratch, before = bucket.with_name("scratch"), objects_in(bucket)
    result = invoke(
        "tier", "drill", "--json", "--scratch", scratch, *options, STRANDLINE_TIERING_BUCKET=str(bucket)
    )
    report = json.loads(result.stdout)
    assert result.exit_code == (0 if report["passed"] else 1)
    assert objects_in(bucket) == before
    assert not list(scratch.iterdir())
    return report, result.stderr


def test_an_intact_bucket_passes_although_the_source_deletes_a_segment_meanwhile(bucket, monkeypatch):
    digest_span, spans = procedure.digest_span, []

    async def miss_first_segment(store, span):
        spans.append(span)
        if len(spans) == 1:
            raise NoSuchObject(span.key)
        return await digest_span(store, span)

    monkeypatch.setattr(procedure, "digest_span", miss_first_segment)
    report, progress = drill(bucket)
    assert (report["passed"], report["problems"]) == (True, [])
    del report["checked"]["bytes"]
    assert report["checked"] == {
        "topics": 2,
        "partitions": 3,
        "records": 41,
        "groups": 1,
        "offsets": 2,
        "acls": 1,
    }
    assert report["loss"] == {"basis": "Point", "since": POINT_TIME, "seconds": 60, "knownOffsets": 2}
    assert list(report["seconds"]) == ["plan", "copy", "checksum", "start", "compare", "remove"]
    assert "will copy 2.1 KiB of 2 topics" in progress
    assert "planning again" in progress
    assert len(spans) == len(set(spans)) + 1, "the second attempt reads only the missing segment"


def test_the_copy_is_temporary_and_never_a_predecessor(bucket, monkeypatch):
    clusters = []

    async def inspect(_drill, _store, restore, _promise):
        clusters.extend(await read_clusters(restore.copy.bucket))

    monkeypatch.setattr(procedure.Drill, "_start_and_compare", inspect)
    report, _ = drill(bucket)
    (cluster,) = clusters
    assert cluster.is_temporary
    assert predecessor([replace(cluster, is_complete=True)], cluster.identity) is None
    assert not report["passed"], "nothing was compared"


@pytest.mark.parametrize("case", DAMAGES)
def test_damage_fails_the_drill_and_is_named(bucket, case):
    cause = DAMAGES[case](bucket, "orders")
    report, _ = drill(bucket)
    (problem,) = report["problems"]
    assert not report["passed"]
    assert cause in problem


def test_bugs_in_the_restore_fail_the_drill(bucket, monkeypatch):
    plan_topics = copy.plan_topics

    def drop_a_topic(found, **options):
        return plan_topics([topic for topic in found if topic.keys.topic != "table"], **options)

    async def ignore_the_cut(_store, latest, *_):
        return latest

    monkeypatch.setattr(copy, "plan_topics", drop_a_topic)
    monkeypatch.setattr(point_restore, "_cut_partition", ignore_the_cut)
    monkeypatch.setattr(plan, "clamped", lambda committed, _: committed._replace(offset=7))
    monkeypatch.setattr(access, "_access_rules", lambda *_: [])
    report, _ = drill(bucket)
    problems = "\n".join(report["problems"])
    assert "topic table did not come back" in problems
    assert "orders-0 differs at offsets" in problems
    assert "group readers has offset 7 instead of 20 for orders-1" in problems
    assert f"an ACL did not come back: {ACL}" in problems


def test_a_drill_of_topics_without_a_backup_fails(bucket):
    (topic,) = bucket.glob("*/topics/table-*")
    shutil.rmtree(topic / "0")
    for file in topic.glob("topic/*.topic"):
        manifest = decode_topic_manifest(file.read_bytes())
        file.write_bytes(encode_topic_manifest(replace(manifest, config={"remote.storage.enable": "false"})))
    report, _ = drill(bucket, "--topic", "table", "--recovery-target", "newest")
    assert "no selected topic is backed up" in report["problems"][0]


def test_a_misspelled_topic_fails(bucket):
    report, _ = drill(bucket, "--topic", "order")
    assert "there is no topic order in the bucket" in report["problems"][0]


def test_a_copy_that_would_fill_the_disk_does_not_begin(bucket, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1000))
    report, _ = drill(bucket)
    assert "Name a larger directory or a bucket with --scratch" in report["problems"][0]
    assert "copy" not in report["seconds"]


@pytest.mark.parametrize(
    ("source", "scratch", "message"),
    [
        ("bucket", "bucket/drills", "to which a drill never writes"),
        ("bucket", "ftp://drills", "--scratch 'ftp://drills' is not s3://"),
    ],
)
def test_an_unusable_scratch_location_is_rejected(tmp_path, source, scratch, message):
    result = invoke("tier", "drill", "--bucket", source, "--scratch", scratch, folder=tmp_path)
    assert result.exit_code == 2
    assert message in result.stderr
