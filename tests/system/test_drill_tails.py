"""`strandline tier drill` and `tier restore` on a bucket with tails.

`orders` has two partitions. The point has 4 committed records, and the tails have 7 more, besides an aborted transaction
and an open one. The compacted topic `table` was created after the point, and has 2 records.
"""

import asyncio
import json
from types import SimpleNamespace
from uuid import UUID

import pytest
from tests.harness.cli.commands import invoke
from tests.harness.tiered.bucket_support import OLD, ORDERS
from tests.harness.tiered.built_tails import BuiltSource

from strandline_cli.drill import procedure
from strandline_cli.restore.tails import at_tail, segments
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import ClusterRecord, Contents, encode_record
from strandline_tiered.formats.keys import RecordName, TopicKeys
from strandline_tiered.stores.directory_store import DirectoryStore


async def fill(source):
    first, second = await source.create(ORDERS, 2)
    first.append(3)
    first.append(producer=1)
    await source.commit("g", first, 2)
    pending = source.cut_point()
    first.append(2, producer=1)
    first.append(2, producer=2)
    first.end_transaction(1, commit=True)
    await source.tail(previous=pending.point.name)
    await source.store_point(pending)
    first.end_transaction(2, commit=False)
    first.append(2, producer=2)
    first.end_transaction(2, commit=True)
    second.epoch = 5
    second.append(3)
    second.append(producer=3)
    (table,) = await source.create(TopicKeys(OLD, "table", UUID(int=5)), config={"cleanup.policy": "compact"})
    table.append(2)
    await source.commit("g", first, 6)
    await source.tail()
    record = ClusterRecord(OLD, "", "old", source.now_ms, Contents())
    await source.store.put(RecordName(1, 1).key(OLD), (encode_record(record),))


@pytest.fixture
def source(tmp_path, monkeypatch):
    """The source, whose last tail is 7 s old."""
    built = BuiltSource(DirectoryStore(tmp_path / "bucket"))
    asyncio.run(fill(built))
    monkeypatch.setattr(procedure, "time", SimpleNamespace(time_ns=lambda: (built.now_ms + 7000) * 1_000_000))
    return built


@pytest.fixture
def drill(source, tmp_path):
    def run(*options):
        arguments = ("tier", "drill", "--json", "--scratch", tmp_path / "scratch", *options)
        return json.loads(invoke(*arguments, STRANDLINE_TIERING_BUCKET=str(tmp_path / "bucket")).stdout)

    return run


@pytest.mark.parametrize("options", [(), ("--recovery-target", "newest")])
def test_the_drill_compares_the_records_and_offsets_of_the_tails(source, drill, options):
    report = drill(*options)
    assert (report["passed"], report["problems"]) == (True, [])
    assert (report["checked"]["records"], report["checked"]["offsets"]) == (13, 1)
    assert report["loss"] == {
        "basis": "Tail",
        "since": format_time(source.now_ms),
        "seconds": 7,
        "knownOffsets": 0,
    }


def test_the_drill_notices_a_restore_that_exposes_aborted_records_or_keeps_old_offsets(drill, monkeypatch):
    monkeypatch.setattr(segments, "is_commit_marker", lambda _: True)
    monkeypatch.setattr(at_tail.ChainRestore, "_internal_partitions", lambda *_: [])
    records, offsets = drill()["problems"]
    assert records.startswith("orders-0 differs at offsets 4 to 12: its 6 committed records are not the 4 of")
    assert offsets == "group g has offset 2 instead of 6 for orders-0"


def test_a_damaged_chain_fails_the_drill(source, drill, tmp_path):
    path = max((tmp_path / "bucket").glob("*/tails/*.batches"))
    path.write_bytes(path.read_bytes()[::-1])
    report = drill()
    (problem,) = report["problems"]
    assert (path.name in problem, report["loss"]["seconds"], report["checked"]["records"]) == (True, 17, 6)


def test_the_drill_plans_again_if_the_source_replaces_its_tails(source, drill, monkeypatch):
    digest_tails, names = procedure.digest_tails, []

    async def replace_tails_once(drilled, heads, spans):
        if not names:
            names.extend([info.key async for info in source.store.list(f"{OLD}/tails/")])
            source.logs[ORDERS.topic_id, 1].end_transaction(3, commit=True)
            await source.point()
            await source.store.delete(names)
        return await digest_tails(drilled, heads, spans)

    monkeypatch.setattr(procedure, "digest_tails", replace_tails_once)
    report = drill()
    assert (report["problems"], report["loss"]["basis"], report["checked"]["records"]) == ([], "Point", 14)


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_tier_restore_names_the_time_of_the_tail(source, tmp_path, options):
    where = ("--bucket", tmp_path / "bucket", "--from", OLD, "--data-dir", tmp_path / "new")
    result = invoke("tier", "restore", *where, "--recovery-target", "point", *options)
    assert f"The cluster returns to {format_time(source.now_ms)}, the time of its last tail" in result.stdout
    assert len(list((tmp_path / "bucket").glob("*/topics"))) == (1 if options else 2)
