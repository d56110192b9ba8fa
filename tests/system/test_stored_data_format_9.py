"""Data with the additions of format 9 opens, and keeps its meaning.

`data/write_format_9.py` wrote `data/format-9.tar.xz`. Never write it again: a new format gets an archive of its own.
These directories have a cluster with the topic `t`. The clusters run on virtual time, so their data never expires.

- `power-cut`: all three brokers have lost power. Their segments have 30 records, and only their journals have the three
  that were acknowledged afterwards. The group with the second of these continues at the start of the ring's file.
- `merged`: eight transactions have two records each, and every second one was aborted. The records are only in the
  bucket. A merged object has the offsets 0 to 16, and thus ends within an aborted transaction.
- `joined`: two groups joined at offset 2 of 5. The group `g` has no commit, and `committed` has committed offset 4.

`objects` has the ClusterState and the Leases during and after a demotion. `encoded` has values for which the writer
called only the encoder.
"""

import asyncio
import json
from pathlib import Path
from uuid import UUID

import pytest
from pyiceberg.types import NestedField, StringType
from tests.harness.group.group_requests import committed, coordinator
from tests.harness.log.journal_bench import rings_on, tokens_on
from tests.harness.points.cluster import consume, restore
from tests.harness.restore.stored_clusters import (
    WRITTEN_WITHIN_S,
    assert_no_damage,
    assert_records,
    below,
    bucket_of,
    only_object,
    opened,
)
from tests.real.archives import read_archive
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.messages import Request
from strandline_broker.log.journal import ring_files
from strandline_broker.log.state.checkpoints import RECOVERY_POINTS, read_offset_entries
from strandline_broker.monitoring.group_lag import GroupLags
from strandline_broker.server.slowness import probes
from strandline_broker.server.slowness.vitals import Vitals, Work
from strandline_cluster.model import BrokerLease, ClusterState
from strandline_cluster.model.slow_peers import SlowCause, SlowPeer, parse_slow_peers
from strandline_cluster.model.table import LastErrors
from strandline_cluster.partitions.demotions import demoted_id, last_demotion
from strandline_workers.table.checkpoint import Checkpoint
from strandline_workers.table.column_notes import Column, Content, Notes

ARCHIVE = Path(__file__).with_name("data") / "format-9.tar.xz"
SETTLED_VALUES = [b"record %d" % offset for offset in range(30)]
JOURNALED_VALUES = [b"journaled first", b"journaled large" * 1000, b"journaled last"]
CHECKPOINT_WITH_TOPIC_IDS = (
    b"0\n6\nc 0 8\n@AAAAAAAAAAAAAAAAAAAAAQ 0 0\na 0 5\na 1 6\n@AAAAAAAAAAAAAAAAAAAAAg 0 0\nb 0 7"
    b"\t\t \t \t \t \t\t\t   \t \t\t\t\t\t  \t\t\t \t\t\t\t \t\n"
)
COMMITTED_OFFSETS = (0, 1, 6, 7, 12, 13, 18, 19)


@pytest.fixture(scope="module")
def files():
    return read_archive(ARCHIVE)


def names_with(files, directory, content):
    return [name for name, data in below(files, directory).items() if content in data]


def state_and_leases(files, name):
    objects = json.loads(files[f"objects/{name}.json"])
    leases = {lease.broker_id: lease for lease in map(BrokerLease.from_object, objects["Lease"])}
    return ClusterState.from_object(objects["ClusterState"][0]), leases


@pytest.mark.parametrize("broker_id", range(3))
def test_only_the_ring_has_the_last_records(files, broker_id):
    volume = f"power-cut/volumes/{broker_id}"
    (name,) = names_with(files, volume, b"journaled")
    assert name.startswith("journal-")
    assert b"journaled large" in files[f"{volume}/{name}"][:30], "a group continues at the file's start"
    assert json.loads(files[f"{volume}/meta.json"])["version"] == 2


async def test_every_replica_replays_its_journal(files, tmp_path):
    async with opened(files, tmp_path, "power-cut", brokers=3) as cluster:
        await cluster.in_sync(3)
        assert await cluster.values() == SETTLED_VALUES + JOURNALED_VALUES
        assert set(cluster.log_ends().values()) == {33}
        for disk in cluster.made.machines.disks.values():
            assert (rings_on(disk), tokens_on(disk), disk.exists("journal.damaged")) == ([], [], False)


def test_the_last_records_are_lost_without_the_replay(files, tmp_path, monkeypatch):
    monkeypatch.setattr(ring_files, "apply_entries", lambda *_: True)

    async def test():
        async with opened(files, tmp_path, "power-cut", brokers=3) as cluster:
            assert await cluster.values() == SETTLED_VALUES

    run_on_virtual_time(test())


def test_a_checkpoints_entries_have_the_topic_id_before_them():
    disk = SimDisk()
    disk.write_atomic(RECOVERY_POINTS, CHECKPOINT_WITH_TOPIC_IDS)
    entries = read_offset_entries(disk, RECOVERY_POINTS)
    assert entries.offsets == {("a", 0): 5, ("a", 1): 6, ("b", 0): 7, ("c", 0): 8}
    assert entries.topic_ids == {("a", 0): UUID(int=1), ("a", 1): UUID(int=1), ("b", 0): UUID(int=2)}


def test_only_the_merged_object_has_its_records(files):
    (name,) = names_with(files, "merged", b"record 0")
    assert name.endswith(".seg")
    assert names_with(files, "merged", b"record 16") == [name]


@pytest.mark.parametrize("has_manifest", [True, False])
async def test_a_consumer_skips_the_aborted_transactions_of_a_merged_object(files, tmp_path, has_manifest):
    bucket = bucket_of(files, "merged")
    if not has_manifest:
        await bucket.delete([key for key in bucket.objects if key.endswith(".manifest")])
    async with opened(files, tmp_path, "merged", bucket) as cluster:
        await assert_records(cluster, *COMMITTED_OFFSETS)
        broker = cluster.brokers[0]
        records = await consume(broker, await cluster.made.connect(broker), "t", offset=10)
        assert [record.offset for record in records] == [12, 13, 18, 19]


@pytest.mark.parametrize("target", ["Point", "Newest"])
def test_a_merged_object_is_restored_from_the_bucket_alone(files, tmp_path, target):
    cluster_id = UUID(ClusterState.from_object(only_object(files, "merged", "ClusterState")).cluster_id)

    async def test():
        await asyncio.sleep(WRITTEN_WITHIN_S)
        restored = await restore(tmp_path, bucket_of(files, "merged"), cluster_id, target)
        assert restored.values("t") == [b"record %d" % offset for offset in COMMITTED_OFFSETS]

    run_on_virtual_time(test())


def test_a_deep_verification_finds_no_damage(files):
    run_on_virtual_time(assert_no_damage(bucket_of(files, "merged")))


async def test_lag_counts_from_the_join_offset_unless_the_group_has_committed(files, tmp_path):
    async with opened(files, tmp_path, "joined") as cluster:
        broker = await coordinator(cluster)
        lags = await GroupLags(broker).compute()
        assert {lag.group: lag.lag for lag in lags.shown} == {"g": 3, "committed": 1}
        assert lags.initial_backlogs()["g", "t"] == 2
        assert await committed(await cluster.made.connect(broker)) == {}


def test_a_demotion_applies_to_the_process_that_its_peers_report(files):
    state, leases = state_and_leases(files, "demoted")
    assert demoted_id(state, leases) == 2
    report = (SlowPeer(2, leases[2].incarnation, SlowCause.VOLUME),)
    assert [leases[broker_id].slow_peers for broker_id in range(3)] == [report, report, ()]
    assert {lease.format_version for lease in leases.values()} == {9}


def test_an_ended_demotion_is_remembered(files):
    state, leases = state_and_leases(files, "recovered")
    demotion = last_demotion(state)
    assert demoted_id(state, leases) is None
    assert (demotion.number, demotion.hold_ms, demotion.has_recovered) == (1, 60_000, True)
    assert json.loads(demotion.to_annotation()).items() >= json.loads(state.demotion).items()


def test_every_cause_of_slowness_is_read(files):
    causes = [peer.cause for peer in parse_slow_peers(files["encoded/slow-peers.json"].decode())]
    assert causes == [SlowCause.VOLUME, SlowCause.EVENT_LOOP, SlowCause.NETWORK, SlowCause.UNREACHABLE]


def test_the_new_messages_between_brokers_are_read(files):
    body = memoryview(files["encoded/probe-response"])[8:]  # after the size and the correlation id
    work = Work(cores=1.0, volume_bytes_per_s=2.0, network_bytes_per_s=3.0)
    assert probes._decode_vitals(body) == Vitals(volume_s=0.5, loop_delay_s=0.25, work=work)
    assert Request.decode(memoryview(files["encoded/point-request"])).is_paced


def test_a_tables_checkpoint_keeps_its_errors(files):
    checkpoint = Checkpoint.from_json(files["encoded/table-checkpoint.json"].decode())
    assert (checkpoint.error_rows, checkpoint.partial_rows) == (3, 2)
    assert checkpoint.last_errors == LastErrors(committed_ms=2000, cause="a cause")


def test_every_note_of_a_column_is_read(files):
    comments = files["encoded/column-comments.txt"].decode().splitlines()
    contents = (Content.TEXT, Content.JSON, Content.TIME, Content.UNION)
    for comment, content in zip(comments, contents, strict=True):
        column = Column.of(NestedField(1, "a_b", StringType(), doc=comment))
        assert column.comment == "In cents."
        assert column.notes == Notes(
            name="a.b",
            content=content,
            records=("Order",),
            identities=("shop.Order#3",),
            reused_in=("shop.Order",),
            branches=("string",),
        )
