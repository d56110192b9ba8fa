"""A removed or restored directory never replaces the newer logs of other replicas.

See docs/design/cluster.md#a-loss-belongs-to-one-log.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator
from pathlib import Path
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, Trio, ask, patch_spec, states, trio
from tests.harness.log.old_checkpoints import remove_topic_ids
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.log.state.checkpoints import HIGH_WATERMARKS, RECOVERY_POINTS
from strandline_cluster.stores.patches import swap_annotation
from strandline_protocol.apis import ApiKey

DIRECTORY = f"{TOPIC}-0"
VALUES = [b"old", b"new"]


class Scene:
    """A partition with `VALUES`, and a backup of its preferred leader's directory from before the last value."""

    def __init__(self, three: Trio) -> None:
        self.three = three
        self.first, *self.others = states(three)[0].replicas
        self.disk = three.made.disk(self.first)
        self.backup = self.disk.backup(DIRECTORY)

    async def crash_all(self) -> None:
        """Kill all brokers, so that all stay in the ISR."""
        for broker_id in list(self.three.brokers):
            await self.three.crash(broker_id)

    async def start(self, *broker_ids: int) -> None:
        await asyncio.gather(*map(self.three.start, broker_ids))

    def restore_without_evidence(self) -> None:
        """Restore the backup as if no checkpoint had been written since."""
        self.disk.restore(self.backup, DIRECTORY)
        self.disk.remove(RECOVERY_POINTS)
        self.disk.remove(HIGH_WATERMARKS)

    def diverged_files(self, broker_id: int) -> bytes:
        files = self.three.made.disk(broker_id).backup()
        return b"".join(content for path, content in files.items() if "-diverged/" in path)

    async def assert_values(self, values: list[bytes]) -> None:
        await asyncio.sleep(3)
        await self.three.in_sync(3)
        assert await self.three.write(b"later") == [0]
        assert await self.three.read(await self.three.in_sync(3)) == [*values, b"later"]


@contextlib.asynccontextmanager
async def scene_of(
    directory: Path, min_isr: int = 2, *, rebalance: bool = False, **settings: str
) -> AsyncIterator[Scene]:
    async with trio(directory, rebalance=rebalance, **settings) as three:
        await three.made.create_topic(TOPIC, config={"min.insync.replicas": str(min_isr)}, replicas=3)
        await three.in_sync(3)
        await three.write(VALUES[0])
        scene = Scene(three)
        await three.write(VALUES[1])
        await asyncio.sleep(8)  # the checkpoints are written
        yield scene


@pytest.mark.parametrize(("is_removed", "flush"), [(True, "Fsync"), (False, "Fsync"), (True, "Replicated")])
async def test_a_lost_log_does_not_lead_even_if_its_broker_starts_first(tmp_path, is_removed, flush):
    async with scene_of(tmp_path, min_isr=1, flush=flush) as scene:
        own_ref = scene.three.brokers[scene.first].own_ref
        await scene.crash_all()
        scene.disk.restore({} if is_removed else scene.backup, DIRECTORY)
        await scene.start(scene.first)
        await asyncio.sleep(20)
        assert scene.three.leader() is None
        assert scene.three.brokers[scene.first].own_ref == own_ref, "its other logs stay eligible"
        await scene.start(*scene.others)
        await scene.assert_values(VALUES)


@pytest.mark.parametrize("has_topic_ids", [True, False])
def test_a_directory_that_was_moved_aside_does_not_hide_the_loss(tmp_path, has_topic_ids):
    async def scenario():
        async with scene_of(tmp_path, min_isr=1) as scene:
            await scene.crash_all()
            if not has_topic_ids:
                remove_topic_ids(scene.disk)
            scene.disk.rename(DIRECTORY, f"saved-{DIRECTORY}")
            await scene.start(scene.first)
            await asyncio.sleep(20)
            assert scene.three.leader() is None
            await scene.start(*scene.others)
            await scene.assert_values(VALUES)

    run_on_virtual_time(scenario())


async def test_a_partition_that_every_replica_has_lost_waits_for_an_unclean_election(tmp_path):
    async with scene_of(tmp_path) as scene:
        await scene.crash_all()
        for broker_id in range(3):
            scene.three.made.disk(broker_id).restore({}, DIRECTORY)
        await scene.start(0, 1, 2)
        await asyncio.sleep(20)
        assert scene.three.leader() is None
        store = scene.three.made.store
        assert "unclean.leader.election.enable" in str((await store.get("Topic", TOPIC))["status"])
        await patch_spec(store, "Topic", TOPIC, "config", {"unclean.leader.election.enable": "true"})
        await scene.assert_values([])


async def test_a_lost_internal_partition_continues_when_that_loss_is_accepted(tmp_path):
    async with trio(tmp_path) as three:
        store, topic = three.made.store, "__transaction_state"
        await ask(three, ApiKey.FIND_COORDINATOR, 2, {"key": "id", "key_type": 1})
        await asyncio.sleep(3)
        for _ in range(2):  # the first acceptance does not cover the second loss
            for broker_id in range(3):
                await three.crash(broker_id)
                three.made.disk(broker_id).restore({})
            await asyncio.gather(*map(three.start, range(3)))
            await asyncio.sleep(20)
            assert three.made.controller.view.partition(topic, 0).leader == -1
            cluster = await store.get("Cluster", "test")
            action = re.search(r"(strandline.io/accept)=([\w,-]+)", str(cluster["status"]))
            await swap_annotation(store, "Cluster", cluster, *action.groups())
            await until(lambda: len(three.made.controller.view.partition(topic, 0).isr) == 3)


async def test_an_unproven_leader_yields_to_a_longer_log(tmp_path):
    async with scene_of(tmp_path) as scene:
        await scene.three.made.stop_controller()
        for broker_id in range(3):
            await scene.three.crash(broker_id, seen=False)
        scene.restore_without_evidence()
        for broker_id in scene.others:  # no follower knows that the last value is committed
            scene.three.made.disk(broker_id).remove(HIGH_WATERMARKS)
        await scene.start(0, 1, 2)
        await scene.three.made.start_controller()
        await scene.assert_values(VALUES)


async def test_a_restarted_replica_of_an_idle_partition_leads_again_after_one_election(tmp_path):
    async with scene_of(tmp_path, rebalance=True) as scene:
        await scene.three.stop(scene.first)
        await scene.three.write(b"missed")
        await scene.three.stop(scene.others[0])  # the next epoch stays without records
        await scene.start(scene.first, scene.others[0])
        await scene.three.in_sync(3)
        epoch = states(scene.three)[0].leader_epoch
        await asyncio.sleep(30)
        (state,) = states(scene.three)
        assert (state.leader, state.leader_epoch) == (scene.first, epoch + 1)


@pytest.mark.parametrize("min_isr", [1, 2])
async def test_followers_keep_the_committed_records_that_their_leader_lacks(tmp_path, min_isr):
    async with scene_of(tmp_path, min_isr) as scene:
        await scene.crash_all()
        scene.restore_without_evidence()
        await scene.start(scene.first)
        await scene.three.in_sync(1)
        await scene.start(*scene.others)
        # Only with a minimum of two are the followers still eligible, so that one of them takes over.
        await scene.assert_values(VALUES if min_isr == 2 else VALUES[:1])
        for broker_id in scene.others:
            losses = [incident.what for incident in scene.three.brokers[broker_id].problems.incidents]
            assert (VALUES[1] in scene.diverged_files(broker_id)) == (min_isr == 1)
            assert any("-diverged" in loss for loss in losses) == (min_isr == 1)


async def test_an_overruled_leader_sets_its_log_aside_and_copies_the_partition_again(tmp_path):
    async with scene_of(tmp_path) as scene:
        key = (UUID(bytes=scene.three.partition(scene.first).topic_id), 0)
        await scene.three.brokers[scene.first].replica_manager.overrule(truncate=(), set_aside=[key])
        await until(lambda: states(scene.three)[0].leader in scene.others)
        await scene.assert_values(VALUES)
        assert VALUES[1] in scene.diverged_files(scene.first)


async def test_a_restored_volume_does_not_repeat_producer_ids(tmp_path):
    async with trio(tmp_path) as three:
        backup, ids = three.made.disk(0).backup(), set()
        for _ in range(3):
            ids |= {await three.brokers[0].allocate_producer_id() for _ in range(2)}
            await three.crash(0)
            three.made.disk(0).restore(backup)
            await three.start(0)
        assert len(ids) == 6
        assert 2**52 <= min(ids) <= max(ids) < 2**53
