"""A follower that catches up keeps to its rate limit and delays no other traffic, with and without KIP-73 throttles."""

import asyncio
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.trio import TOPIC, Trio, limit, trio

from strandline_broker.server.broker import Broker
from strandline_broker.server.replication import Throttles

RATE = 400_000
BATCH_BYTES = 50_000
BATCHES = 24


def throttles(three: Trio, broker_id: int) -> Throttles:
    return three.brokers[broker_id].replication.throttles


@pytest.mark.parametrize("direction", ["leader", "follower"])
async def test_a_throttled_catch_up_takes_its_time(tmp_path: Path, direction: str) -> None:
    async with trio(tmp_path, replica_fetch_max_bytes="60000") as three:
        names = {f"{direction}.replication.throttled.replicas": "*", "min.insync.replicas": "2"}
        await three.made.create_topic(TOPIC, config=names, replicas=3)
        leader = (await three.in_sync(3)).config.broker_id
        late = next(broker_id for broker_id in three.brokers if broker_id != leader)
        await three.crash(late)
        await three.in_sync(2)
        assert await three.write(*(b"x" * BATCH_BYTES for _ in range(BATCHES))) == [0] * BATCHES

        await limit(three, direction, RATE)
        began = now()
        await three.start(late)
        await until(lambda: throttles(three, late).follower.rate == throttles(three, leader).follower.rate)
        # Who is in sync does not wait, although the share is used up.
        slowest = 0.0
        while (behind := three.log_ends()[late]) < BATCHES:
            assert len(three.isr()) == 2, f"in sync at {behind}"
            writing = now()
            assert await three.write(b"y") == [0]
            slowest = max(slowest, now() - writing)
        took = now() - began

        # One second's worth is free, and the last read may overdraw.
        assert took > (BATCHES * BATCH_BYTES - 60_000) / RATE - 1.0
        assert slowest < took / 2
        throttle = getattr(throttles(three, leader if direction == "leader" else late), direction)
        assert throttle.held_back > 0
        assert throttle.passed_bytes >= BATCHES * BATCH_BYTES
        await three.in_sync(3)


async def test_unlisted_replicas_are_not_throttled(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        names = {"follower.replication.throttled.replicas": "1:0,1:1,1:2", "min.insync.replicas": "2"}
        await three.made.create_topic(TOPIC, config=names, replicas=3)
        leader = (await three.in_sync(3)).config.broker_id
        late = next(broker_id for broker_id in three.brokers if broker_id != leader)
        await three.crash(late)
        assert await three.write(*(b"x" * BATCH_BYTES for _ in range(4))) == [0] * 4
        await limit(three, "follower", 1)
        await three.start(late)
        await three.in_sync(3)
        assert throttles(three, late).follower.passed_bytes == 0


@pytest.fixture
def fixed_pace(monkeypatch: pytest.MonkeyPatch) -> list[Broker]:
    """Return a list for the brokers whose pace stays at `RATE`."""
    brokers: list[Broker] = []
    pace_copying = Broker._pace_copying

    async def keep_rate(broker: Broker) -> None:
        if broker in brokers:
            pace = broker.replication.copying.pace
            pace.rate = float(RATE)
            pace._window_start = None  # so the update begins a window, and evaluates none
        await pace_copying(broker)

    monkeypatch.setattr(Broker, "_pace_copying", keep_rate)
    return brokers


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_without_a_throttle_the_pace_of_either_broker_holds(
    tmp_path: Path, role: str, fixed_pace: list[Broker]
) -> None:
    async with trio(tmp_path, replica_fetch_max_bytes="60000") as three:
        await three.made.create_topic(TOPIC, config={"min.insync.replicas": "2"}, replicas=3)
        leader = await three.in_sync(3)
        late = next(broker_id for broker_id, broker in three.brokers.items() if broker is not leader)
        await three.crash(late)
        await three.in_sync(2)
        assert await three.write(*(b"x" * BATCH_BYTES for _ in range(BATCHES))) == [0] * BATCHES

        again = three.prepare(late)
        if role == "leader":
            fixed_pace.append(leader)
            await until(lambda: leader.replication.copying.leader.rate == RATE)
            await again.start()
        else:
            starting = asyncio.ensure_future(again.start())
            await until(lambda: hasattr(again, "replication"))
            fixed_pace.append(again)
            again.replication.copying.follower.set_rate(RATE, again.clock.monotonic())
            await starting
        began = now()
        three.brokers[late] = again
        limited = leader if role == "leader" else again
        await until(
            lambda: limited.replication.copying.rate_of(three.partition(limited.config.broker_id)) == RATE
        )
        # Who is in sync does not wait.
        writing = now()
        assert await three.write(b"y") == [0]
        assert now() - writing < 1.0
        assert len(three.isr()) == 2
        await three.in_sync(3)
        assert now() - began > BATCHES * BATCH_BYTES / RATE / 2
        assert getattr(limited.replication.copying, role).held_back > 0
