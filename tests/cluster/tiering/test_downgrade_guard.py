"""When `meta.json` gets the version that brokers from before merges reject (docs/design/merges.md)."""

import asyncio
import errno
import json

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import trio
from tests.harness.points.cluster import source
from tests.virtual.memory_store import MemoryStore

from strandline_broker.server import registration
from strandline_broker.server.volume import META_FILE, load
from strandline_cluster.formats import FORMAT_8, FORMAT_9


def meta_versions(three):
    return [json.loads(three.made.disk(broker).read_bytes(META_FILE))["version"] for broker in range(3)]


@pytest.mark.parametrize(("has_bucket", "version"), [(True, 2), (False, 1)])
async def test_only_with_a_bucket_version_2_outlasts_the_journal_and_a_restart(tmp_path, has_bucket, version):
    bucket = MemoryStore() if has_bucket else None
    async with trio(tmp_path, bucket=bucket, journal_bytes="131072") as three:
        await until(lambda: three.brokers[0].flusher.journal)
        await asyncio.sleep(2)
        await three.stop(0)
        identity = load(three.made.disk(0))
        assert (identity.has_journal, identity.has_merges) == (False, has_bucket)
        assert meta_versions(three)[0] == version
        await three.start(0)
        await three.stop(0)
        assert meta_versions(three)[0] == version


async def test_volumes_are_marked_when_the_upgrade_finishes_even_after_a_failed_write(tmp_path, monkeypatch):
    monkeypatch.setattr(registration, "FORMAT_VERSION", FORMAT_8)
    async with trio(tmp_path, bucket=MemoryStore()) as three:
        monkeypatch.setattr(registration, "FORMAT_VERSION", FORMAT_9)
        for broker_id in range(3):
            await three.stop(broker_id)
            await asyncio.sleep(5)
            assert meta_versions(three) == [1, 1, 1], "an unfinished upgrade can be rolled back"
            if broker_id == 2:
                three.made.disk(0).fail_next("rename", errno.EIO, path_part=META_FILE, times=2)
            await three.start(broker_id)
        await asyncio.sleep(25)
        assert meta_versions(three) == [2, 2, 2]


async def test_tails_leave_the_way_back_to_format_9_open(tmp_path, monkeypatch):
    async with source(tmp_path, tiering_tail_interval_ms="1000") as cluster:
        await until(lambda: cluster.state.tail_at_ms)
        assert meta_versions(cluster.three) == [2, 2, 2], "brokers of format 9 reject any later version"
        monkeypatch.setattr(registration, "FORMAT_VERSION", FORMAT_9)
        await cluster.three.stop(0)
        await cluster.three.start(0)
        await asyncio.sleep(10)
        assert "tail" not in (await cluster.status())["message"]
