"""A bucket with the tails of format 10 is restored completely.

`data/write_format_10.py` wrote `data/format-10.tar.xz`. Never write it again: a new format gets an archive of its own.
`chain` has the bucket of three brokers, with a restore point and its tails. No segment was uploaded after the point.

| topic | at the point | in the tails |
|---|---|---|
| `t` | three records | three more in two leader epochs; the log start rises to 1 |
| `ledger` | two open transactions | their commit and abort; three more that span tails, of which the last stays open |
| `table` | three keys | one key changes, and one gets a tombstone |
| `late` | does not exist | one record |

The group `g` has committed offset 1 at the point, 5 in a tail, and 6 in the open transaction. In a tail, the share group
`queue` has accepted the offsets 2 and 4. `encoded` has the points' annotation, and the new messages between brokers.
"""

import asyncio
from pathlib import Path
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import eventually, until
from tests.harness.points.cluster import restore
from tests.harness.restore.stored_clusters import WRITTEN_WITHIN_S, assert_no_damage, below, bucket_of
from tests.harness.share.share_client import ShareMember, delivered
from tests.real.archives import read_archive
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.messages import Request, Response, Step, TailCost, TailPartStored
from strandline_cluster.bucket.flush import parse_annotation
from strandline_cluster.bucket.restore_points import PointState
from strandline_tiered.formats.restore_point import load_newest_point, load_parts
from strandline_tiered.tails.chain import load_chain, load_tail

ARCHIVE = Path(__file__).with_name("data") / "format-10.tar.xz"
FIRST_VALUES = [(b"kept", b"first"), (b"changed", b"first"), (b"deleted", b"first")]


@pytest.fixture(scope="module")
def files():
    return read_archive(ARCHIVE)


@pytest.fixture(scope="module")
def cluster_id(files):
    (text,) = {key.partition("/")[0] for key in below(files, "chain/bucket") if "/tails/" in key}
    return UUID(text)


async def restore_later(directory, bucket, cluster_id, target, **options):
    await asyncio.sleep(WRITTEN_WITHIN_S)
    return await restore(directory, bucket, cluster_id, target, **options)


def assert_all_records(restored):
    records = [(seen.offset, seen.value) for seen in restored.records["t", 0]]
    assert records == [(offset, b"record %d" % offset) for offset in range(1, 6)]
    for index in range(2):
        assert restored.values("ledger", index) == [b"committed across the point", b"committed in a tail"]
    table = [(seen.key, seen.value) for seen in restored.records["table", 0]]
    assert table == [*FIRST_VALUES, (b"changed", b"second"), (b"deleted", None)]
    assert restored.values("late") == [b"after the point"]


def test_only_tails_have_the_later_records(files):
    for value in (b"record 3", b"second", b"committed in a tail", b"after the point"):
        assert {Path(name).suffix for name, data in files.items() if value in data} == {".batches"}


def test_the_chain_is_whole_and_transactions_are_open_at_both_of_its_ends(files, cluster_id):
    async def test():
        bucket = bucket_of(files, "chain")
        point = await load_newest_point(bucket, cluster_id)
        cuts = (await load_parts(bucket, cluster_id, point)).cuts
        chain = await load_chain(bucket, cluster_id, point.name)
        tail = await load_tail(bucket, cluster_id, chain.heads[-1].name)
        assert not chain.problem
        assert {key: end.offset for key, end in point.ends.items()} == {
            key: cut.end_offset for key, cut in cuts.items()
        }
        assert [len(cut.open_transactions) for cut in cuts.values() if cut.open_transactions] == [2, 2]
        assert [len(end.open_transactions) for end in tail.ends.values() if end.open_transactions] == [1, 1]

    run_on_virtual_time(test())


def test_a_restore_to_the_point_continues_to_the_last_tail(files, cluster_id, tmp_path):
    async def check_share_group(broker, client):
        await until(broker.share_coordinator.active_slots)
        member = ShareMember("m", group="queue")
        await member.join(client)
        records = delivered(await eventually(lambda: member.fetch(client, max_wait=500), delivered))
        assert [record.offset for record in records] == [3, 5]

    async def test():
        bucket = bucket_of(files, "chain")
        restored = await restore_later(tmp_path, bucket, cluster_id, "Point", inspect=check_share_group)
        assert_all_records(restored)
        assert restored.offsets == {("t", 0): 5}
        assert restored.status["point"]["tails"] == sum(name.endswith(".tail") for name in files)
        assert not restored.status["point"]["uncoveredCount"]

    run_on_virtual_time(test())


def test_a_restore_of_all_uploads_includes_the_tails(files, cluster_id, tmp_path):
    async def test():
        assert_all_records(await restore_later(tmp_path, bucket_of(files, "chain"), cluster_id, "Newest"))

    run_on_virtual_time(test())


def test_without_the_tails_a_restore_returns_to_the_point(files, cluster_id, tmp_path):
    async def test():
        bucket = bucket_of(files, "chain")
        await bucket.delete([key for key in bucket.objects if "/tails/" in key])
        restored = await restore_later(tmp_path, bucket, cluster_id, "Point")
        assert restored.values("t")[-1] == b"record 2"
        assert restored.values("ledger") == []
        assert [(seen.key, seen.value) for seen in restored.records["table", 0]] == FIRST_VALUES
        assert restored.offsets == {("t", 0): 1}

    run_on_virtual_time(test())


def test_a_deep_verification_finds_no_damage(files):
    run_on_virtual_time(assert_no_damage(bucket_of(files, "chain")))


def test_the_annotation_announces_a_tail(files):
    text = files["encoded/point-state.json"].decode()
    state = parse_annotation(PointState(), text, malformed=PointState())
    assert state.tail_interval_ms == 10_000
    assert state.restorable_at_ms == state.tail_at_ms > state.taken_at_ms


def test_the_new_messages_between_brokers_are_read(files):
    request = Request.decode(memoryview(files["encoded/tail-request"]))
    response = Response.decode(Step.COLLECT, memoryview(files["encoded/tail-response"]))
    assert (request.step, len(request.ends)) == (Step.PREPARE_TAIL, 5)
    assert response == Response(TailPartStored({}, request.ends, (5, 6)), TailCost(delay_ms=8))
