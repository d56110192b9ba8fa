"""When a leader writes ISR changes to the store, and what it assumes while their outcome is unknown."""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from typing import Any, cast
from uuid import UUID

from tests.harness.replica.support import state_of
from tests.harness.replica.tiered_support import Waiter
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.problems import PartitionId
from strandline_broker.replica.isr_keeper import IsrKeeper, decode_attempts
from strandline_broker.replica.partition import Alignment, FlushMode, Partition
from strandline_broker.replica.tier import PartitionTier, Renewal
from strandline_cluster.model import (
    LEASE,
    PARTITION_SET,
    BrokerLease,
    BrokerPhase,
    PartitionSet,
    PartitionState,
    ReplicaRef,
    new_partition_set,
)
from strandline_cluster.stores.patches import patch_partitions
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.view import ClusterView
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.produce import new_result

TOPIC_ID = UUID(int=5)
KEY: PartitionId = (TOPIC_ID, 0)
NOW_MS = 1_700_000_000_000
OWN = ReplicaRef(0, 1)


class Store(SqliteStore):
    """May lose the answer to a write, or the write itself."""

    lose_answer = False
    lose_write = False
    writes = 0

    async def patch_if(self, *arguments: Any, **keywords: Any) -> Any:
        self.writes += 1
        if self.lose_write:
            raise Unavailable("the test lost the write")
        stored = await super().patch_if(*arguments, **keywords)
        if self.lose_answer:
            raise Unavailable("the test lost the answer")
        return stored


class Bench:
    def __init__(self) -> None:
        self.clock = ManualClock(wall_ms=NOW_MS)
        self.store = Store(":memory:")
        self.view = ClusterView(self.store, "test", rng=random.Random(1))
        log = Log.open(SimDisk(), "t-0", LogConfig(), now_ms=NOW_MS, clean=False)
        self.partition = Partition("t", TOPIC_ID.bytes, 0, log, FlushMode.REPLICATED, 0)
        self.alignment = Alignment.NONE
        self.disk = b""
        self.unusable: list[PartitionId] = []
        self.keeper = IsrKeeper(
            store=self.store,
            view=self.view,
            clock=self.clock,
            rng=random.Random(2),
            lag_max_s=lambda: 10.0,
            led=self._led,
            unusable=lambda: self.unusable,
            persist=self._persist,
            run_blocking=_blocking,
        )
        self.partition._on_store_update = self.keeper.wake

    def _led(self, keys: Any = (KEY,)) -> Iterator[tuple[PartitionId, Partition]]:
        if KEY in keys:
            yield KEY, self.partition

    def _persist(self, image: bytes) -> None:
        self.disk = image

    async def begin(self, state: PartitionState) -> None:
        made = new_partition_set(
            cluster="test", topic_id=TOPIC_ID, topic_name="t", slice_index=0,
            config={"min.insync.replicas": "2"}, partitions=(state,),
        )  # fmt: skip
        await self.store.create(PARTITION_SET, made.to_object())
        for broker_id in state.replicas:
            lease = BrokerLease(broker_id, f"i{broker_id}", 1, {}, state=BrokerPhase.RUNNING, cluster="test")
            await self.store.create(LEASE, lease.to_object())
        await self.see()

    async def see(self) -> None:
        """Let the view and the partition learn what the store has now."""
        for kind in (LEASE, PARTITION_SET):
            objects, _ = await self.store.list(kind)
            self.view.replace(kind, objects)
        state = self.view.partition("t", 0)
        assert state is not None
        self.partition.lead(OWN, state, 2, self.clock.monotonic(), alignment=self.alignment)

    async def stored(self) -> PartitionState:
        (obj,), _ = await self.store.list(PARTITION_SET)
        return PartitionSet.from_object(obj).partitions[0]

    def fetched(self, broker_id: int) -> None:
        end = self.partition.log.end_offset
        self.partition.follower_fetched(broker_id, 1, end, 0, self.clock.monotonic())

    @property
    def leadership(self) -> Any:
        assert self.partition.leadership is not None
        return self.partition.leadership


async def _blocking(work: Callable[[], object]) -> object:
    return work()


def scenario(test: Callable[[Bench], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        bench = Bench()
        try:
            async with asyncio.timeout(10):
                await test(bench)
        finally:
            await bench.store.close()

    run_with_virtual_threads(main())


def test_a_caught_up_follower_joins_after_the_attempt_is_on_disk() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2)))
        bench.fetched(2)
        assert await bench.keeper._round()
        assert (await bench.stored()).isr_ids == (0, 1, 2)
        ((key, (attempt,)),) = decode_attempts(bench.disk).items()
        assert (key, attempt.isr_ids) == (KEY, (0, 1, 2))
        assert bench.leadership.counts(2), "until the view confirms it"
        assert await bench.keeper._round()
        assert bench.store.writes == 1, "what was stored is not sent again while the view is behind"
        await bench.see()
        assert bench.leadership.attempts == []
        assert bench.keeper.expansions == 1

    scenario(test)


def test_a_lagging_follower_leaves_the_isr() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), (2, 1)))
        bench.fetched(1)
        bench.clock.advance(11)
        bench.fetched(1)
        assert await bench.keeper._round()
        assert (await bench.stored()).isr_ids == (0, 1)
        assert bench.disk == b"", "whoever is named in a shrunken ISR is named in the confirmed one"

    scenario(test)


def test_an_attempt_with_a_lost_response_counts_even_if_its_retry_is_rejected() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2)))
        bench.fetched(2)
        bench.store.lose_answer = True
        assert not await bench.keeper._round()
        bench.store.lose_answer = False
        assert await bench.keeper._round(), "the retry is refused: the first one is there"
        assert bench.store.writes == 2
        assert bench.leadership.counts(2)
        await bench.see()
        assert bench.leadership.state.isr_ids == (0, 1, 2)

    scenario(test)


def test_a_lost_response_is_remembered_across_another_change() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2, 3)))
        bench.fetched(2)
        bench.store.lose_answer = True
        assert not await bench.keeper._round()
        assert (await bench.stored()).isr_ids == (0, 1, 2)
        bench.store.lose_answer, bench.store.lose_write = False, True
        bench.clock.advance(3)
        bench.fetched(3)  # 2 is silent for so long that it does not join, and a second change is tried
        assert not await bench.keeper._round()
        assert bench.leadership.counts(3)
        bench.store.lose_write = False
        bench.clock.advance(3)
        bench.fetched(2)  # and now the first one again
        assert await bench.keeper._round(), "it is refused, since it is there"
        assert bench.store.writes == 3
        assert bench.leadership.counts(2)
        await bench.see()
        assert bench.leadership.state.isr_ids == (0, 1, 2)

    scenario(test)


def test_a_lost_write_is_sent_again() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2)))
        bench.fetched(2)
        bench.store.lose_write = True
        assert not await bench.keeper._round()
        assert bench.leadership.counts(2), "it may still land"
        bench.store.lose_write = False
        assert await bench.keeper._round()
        assert (await bench.stored()).isr_ids == (0, 1, 2)

    scenario(test)


def test_a_failing_disk_or_store_is_not_retried_on_every_fetch() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2)))
        bench.fetched(2)
        bench.store.lose_write = True
        keeping = asyncio.create_task(bench.keeper.run())
        while bench.store.writes == 0:
            await asyncio.sleep(0)
        fetches = 0
        while bench.store.writes < 3:  # so that the waiting gets longer
            bench.fetched(2)
            bench.keeper.wake()
            fetches += 1
            await asyncio.sleep(0.001)
        assert fetches > 20
        keeping.cancel()
        await asyncio.gather(keeping, return_exceptions=True)

    scenario(test)


async def overtake_a_join(bench: Bench, epoch_path: str) -> None:
    """Let broker 2 catch up, and somebody else raise an epoch in the store before the keeper has seen it."""
    await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2)))
    bench.fetched(2)
    (obj,), _ = await bench.store.list(PARTITION_SET)
    await SqliteStore.patch_if(
        bench.store, PARTITION_SET, obj["metadata"]["name"], uid=obj["metadata"]["uid"], tests=[],
        operations=[{"op": "replace", "path": epoch_path, "value": 9}],
    )  # fmt: skip


def test_a_rejected_change_is_dropped() -> None:
    async def test(bench: Bench) -> None:
        await overtake_a_join(bench, "/spec/partitions/0/partitionEpoch")
        assert await bench.keeper._round()
        assert not bench.leadership.counts(2)
        assert (await bench.stored()).isr_ids == (0, 1)

    scenario(test)


def test_a_rejected_change_is_decided_again_when_something_else_changes() -> None:
    async def test(bench: Bench) -> None:
        await overtake_a_join(bench, "/spec/topicEpoch")
        bench.keeper._lag_max_s = lambda: 3600.0
        keeping = asyncio.create_task(bench.keeper.run())
        async with asyncio.timeout(10):
            while not bench.keeper._rejected:
                await bench.stored()
            await bench.see()
            bench.keeper.wake(())
            while (await bench.stored()).isr_ids != (0, 1, 2):
                pass
        keeping.cancel()

    scenario(test)


def test_a_leader_whose_log_failed_steps_down() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1)))
        bench.partition.unfit_epoch = 1
        bench.partition.resign(-1, 1)
        assert await bench.keeper._round()
        state = await bench.stored()
        assert (state.leader, state.leader_epoch, state.isr_ids) == (-1, 2, (0, 1))

    scenario(test)


def test_a_leader_whose_log_stays_failed_leaves_the_isr_while_another_member_lives() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1)))
        bench.partition.unfit_epoch = 1
        bench.partition.resign(-1, 1)
        bench.partition.log.fail("test")
        assert await bench.keeper._round()
        state = await bench.stored()
        assert (state.leader, state.leader_epoch, state.isr_ids) == (-1, 2, (1,))

    scenario(test)


def test_stepping_down_needs_no_record_on_a_disk_that_fails() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), replicas=(0, 1, 2)))
        bench.fetched(2)
        bench.store.lose_write = True
        assert not await bench.keeper._round()
        assert bench.disk, "an attempt to grow is on disk"
        bench.store.lose_write = False

        def fail(image: bytes) -> None:
            raise OSError("the test broke the disk")

        bench.keeper._persist = fail
        bench.partition.unfit_epoch = 1
        bench.partition.resign(-1, 1)
        bench.partition.log.fail("test")
        assert await bench.keeper._round()
        assert (await bench.stored()).leader == -1

    scenario(test)


def test_an_unopened_partition_is_given_up_only_if_another_member_can_lead() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), replicas=(0, 1)))
        bench.partition.resign(-1, 1)
        bench.unusable = [KEY]
        assert await bench.keeper._round()
        assert bench.store.writes == 0, "it would be elected again, for ever"

    scenario(test)

    async def with_another(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1)))
        bench.partition.resign(-1, 1)
        bench.unusable = [KEY]
        assert await bench.keeper._round()
        assert (await bench.stored()).isr_ids == (1,)

    scenario(with_another)


# -- recoveries --


def test_the_recovering_flag_is_cleared_only_after_recovery() -> None:
    async def test(bench: Bench) -> None:
        bench.alignment = Alignment.LOG
        await bench.begin(state_of((0, 1), (1, 1), recovering=True))
        bench.fetched(1)
        assert await bench.keeper._round()
        assert (await bench.stored()).recovering
        bench.partition.finish_alignment()
        assert bench.keeper._wake.is_set()
        assert await bench.keeper._round()
        stored = await bench.stored()
        assert (stored.recovering, stored.isr_ids, stored.partition_epoch) == (False, (0, 1), 1)
        await bench.see()
        assert bench.leadership.attempts == []
        assert await bench.keeper._round()
        assert await bench.stored() == stored

    scenario(test)


def test_the_flag_stays_while_an_isr_member_lacks_recovered_records() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), recovering=True))
        assert await bench.keeper._round()
        assert (await bench.stored()).recovering, "broker 1 has not been heard of"
        bench.fetched(1)
        assert bench.keeper._wake.is_set()
        assert await bench.keeper._round()
        assert not (await bench.stored()).recovering

    scenario(test)


def test_the_flag_stays_while_an_elr_member_lacks_recovered_records() -> None:
    async def test(bench: Bench) -> None:
        bench.alignment = Alignment.OFFSETS
        await bench.begin(state_of((0, 1), (1, 1), recovering=True))
        bench.fetched(1)
        batch = bytearray(build_batch([Record(value=b"an offset out of the snapshot")]))
        bench.partition.stage(cast("Any", Waiter()), new_result(0), memoryview(batch), NOW_MS)
        bench.partition.write_staged()
        bench.partition.finish_alignment()
        bench.clock.advance(11.0)
        assert await bench.keeper._round()
        await bench.see()
        stored = await bench.stored()
        assert (stored.isr_ids, [ref.broker_id for ref in stored.elr]) == ((0,), [1])
        assert await bench.keeper._round()
        assert (await bench.stored()).recovering, "broker 1 would lead cleanly, without the offset"
        bench.keeper._wake.clear()
        bench.fetched(1)
        assert await bench.keeper._round()
        await bench.see()
        assert (await bench.stored()).isr_ids == (0, 1)
        assert bench.partition.high_watermark == 1
        assert bench.keeper._wake.is_set()
        assert await bench.keeper._round()
        assert not (await bench.stored()).recovering

    scenario(test)


def test_a_recovery_write_of_unknown_outcome_is_repeated() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1), recovering=True))
        bench.fetched(1)
        bench.store.lose_write = True
        assert not await bench.keeper._round()
        bench.store.lose_write = False
        assert await bench.keeper._round()
        assert not (await bench.stored()).recovering

    scenario(test)


def renewal_of(tier: PartitionTier) -> Renewal | None:
    return tier.require_leading().renewal


def test_a_leader_requests_a_new_epoch_unless_another_broker_leads() -> None:
    async def test(bench: Bench) -> None:
        await bench.begin(state_of((0, 1), (1, 1)))
        tier = bench.partition.start_tiering()
        tier.require_leading().renewal = Renewal(6, recovering=True)
        assert await bench.keeper._round()
        stored = await bench.stored()
        assert (stored.leader, stored.leader_epoch, stored.recovering) == (0, 7, True)
        assert await bench.keeper._round()
        assert await bench.stored() == stored, "once"
        await bench.see()
        assert bench.partition.leader_epoch == 7
        assert renewal_of(tier) is None
        # An election of which this broker does not know yet comes first.
        tier.require_leading().renewal = Renewal(7, recovering=True)
        (obj,), _ = await bench.store.list(PARTITION_SET)
        made = PartitionSet.from_object(obj)
        other = replace(stored, leader=1, leader_epoch=8, partition_epoch=stored.partition_epoch + 1)
        patch = patch_partitions(made, {0: other})
        await bench.store.patch_if(
            PARTITION_SET, made.name, uid=made.uid, tests=patch.tests, operations=patch.operations
        )
        assert await bench.keeper._round()
        assert await bench.stored() == other
        assert bench.leadership.attempts == []

    scenario(test)
