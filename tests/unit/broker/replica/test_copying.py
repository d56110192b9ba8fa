"""The pacing of replica catch-up, on virtual time with modelled producers and disks."""

import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from strandline_broker.net.metrics import Durations
from strandline_broker.replica.copying import (
    FIRST_RATE,
    FLOOR_FACTOR,
    MIN_FETCH_BYTES,
    MIN_RATE,
    UPDATE_INTERVAL_S,
    Copying,
    CopyLimit,
    CopyPace,
    Standing,
    standing,
)
from strandline_broker.replica.throttle import ReplicationThrottle
from strandline_cluster.model import PartitionState, ReplicaRef

MIB = 1 << 20


class Machine:
    """One broker on a disk of so many bytes per second, which producers and copies share as a queue does."""

    def __init__(self, disk: float, *, requests: int = 400, written: float = 0.0, seed: int = 1) -> None:
        self.disk = disk
        self.requests = requests
        """Produce requests per second."""
        self.written = written
        """Bytes per second that producers write."""
        self.usual_s = 0.002
        self.floor = MIN_RATE
        self.pace = CopyPace()
        self.now = 0.0
        self._durations = Durations()
        self._rng = random.Random(seed)

    def run(self, seconds: float, *, copying: bool) -> tuple[float, float]:
        """Return the bytes copied, and the p99 of produce."""
        copied, took = 0.0, []
        for _ in range(int(seconds / UPDATE_INTERVAL_S)):
            rate = min(self.pace.rate, 0.95 * self.disk - self.written) if copying else 0.0
            busy = (self.written + rate) / self.disk
            seen = [self._rng.expovariate((1 - busy) / self.usual_s) for _ in range(self.requests)]
            for duration in seen:
                self._durations.add(duration)
            took += seen
            copied += rate * UPDATE_INTERVAL_S
            self.now += UPDATE_INTERVAL_S
            self.pace.update(self._durations.counts, int(rate * UPDATE_INTERVAL_S), self.floor, self.now)
        return copied, sorted(took)[int(0.99 * len(took))] if took else 0.0


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    ("requests", "disk", "ratio"),
    # Of few requests it takes longer to tell that more are slow.
    [(400, 100 * MIB, 1.5), (5000, 300 * MIB, 1.5), (30, 100 * MIB, 2.0)],
)
def test_producers_hardly_feel_a_copy(requests: int, disk: float, ratio: float, seed: int) -> None:
    machine = Machine(disk, requests=requests, written=disk / 10, seed=seed)
    _, before = machine.run(60, copying=False)
    copied, during = machine.run(120, copying=True)
    assert during < ratio * before
    assert copied / 120 > disk / 20, "and it is not slow without need"


def test_the_copy_rate_ramps_up_on_an_idle_broker() -> None:
    machine = Machine(2000 * MIB, requests=0)
    assert machine.pace.rate == FIRST_RATE
    machine.run(20, copying=True)
    assert machine.pace.rate > 1000 * MIB
    machine.run(60, copying=False)
    assert machine.pace.rate == FIRST_RATE, "the next copy begins anew"


def test_a_slow_disk_is_left_to_producers_but_for_the_floor() -> None:
    machine = Machine(12 * MIB, written=8 * MIB)
    machine.floor = MIN_RATE + MIB
    machine.run(60, copying=False)
    copied, _ = machine.run(60, copying=True)
    assert machine.pace.rate < 2 * machine.floor
    assert copied >= 60 * machine.floor * 0.99, "it never stops, and never falls below the floor"


def test_a_load_that_has_grown_by_itself_becomes_the_measure() -> None:
    machine = Machine(200 * MIB)
    machine.run(60, copying=False)
    machine.run(20, copying=True)
    machine.usual_s *= 5  # not because of the copy
    machine.run(10, copying=True)
    assert machine.pace.rate < FIRST_RATE / 4
    copied, _ = machine.run(600, copying=True)
    assert copied / 600 > 5 * MIN_RATE


def test_without_a_measure_a_copy_begins_slowly() -> None:
    machine = Machine(200 * MIB)
    machine.run(2, copying=True)
    assert machine.pace.rate == MIN_RATE
    assert machine.pace.baseline_s is not None
    machine.run(10, copying=True)
    assert machine.pace.rate > 10 * MIN_RATE


def test_stalled_producers_are_not_mistaken_for_an_idle_broker() -> None:
    machine = Machine(200 * MIB)
    machine.run(30, copying=False)
    machine.run(5, copying=True)
    rate, machine.requests = machine.pace.rate, 0
    machine.run(1, copying=True)
    assert machine.pace.rate == rate


# -- limits ------------------------------------------------------------------------------------------------------------


def fake_partition(**changes: Any) -> Any:
    """Return something hashable that counts as a partition does."""
    log = SimpleNamespace(size_bytes=1000 * MIB, start_offset=0, end_offset=1000)
    usual = {
        "topic": "t",
        "index": 0,
        "log": log,
        "is_leader": True,
        "leadership": None,
        "bytes_in": 0,
        "replicated_in": 0,
        "leader_high_watermark": -1,
    }
    partition = type("FakePartition", (), {})()
    partition.__dict__.update(usual | changes)
    return partition


def limits(
    standing_of: Callable[[Any, int], Standing] = lambda partition, broker: Standing.LAGGING, named: str = ""
) -> tuple[Copying, ReplicationThrottle]:
    throttle = ReplicationThrottle(1, {"t": named}.__getitem__)
    copying = Copying(CopyLimit(throttle, standing_of), CopyLimit(throttle, standing_of))
    copying.update(Durations().counts, 0.0)
    return copying, throttle


def test_only_lagging_replicas_are_paced() -> None:
    by_broker = {1: Standing.LAGGING, 2: Standing.IN_SYNC, 3: Standing.AWAITED}
    copying, _ = limits(lambda _, broker: by_broker[broker])
    limit, partition = copying.leader, fake_partition()
    assert limit.wait_s(partition, 2, 0.0) == 0
    assert limit.rate_of(partition) is None
    limit.count_bytes(partition, 2, 1 << 40, 0.0)
    assert limit.wait_s(partition, 1, 0.0) == 0
    limit.count_bytes(partition, 2, 1 << 40, 0.0)
    assert limit.copied_bytes == 0
    assert limit.wait_s(partition, 1, 0.0) == 0, "what goes to those in sync takes nothing away"
    limit.count_bytes(partition, 1, int(FIRST_RATE), 0.0)
    assert limit.wait_s(partition, 1, 0.0) == pytest.approx(0.98, abs=0.001)
    assert limit.wait_s(partition, 2, 0.0) == limit.wait_s(partition, 3, 0.0) == 0
    assert copying.rate_of(partition) == FIRST_RATE
    assert (limit.copied_bytes, limit.held_back) == (FIRST_RATE, 1)


def test_a_copy_comes_in_small_pieces() -> None:
    """What is synced together waits for all of it."""
    by_broker = {1: Standing.LAGGING, 2: Standing.IN_SYNC, 3: Standing.AWAITED}
    copying, throttle = limits(lambda _, broker: by_broker[broker], named="5:1")
    limit, partition, named = copying.leader, fake_partition(), fake_partition(index=5)
    throttle.set_rate(1e12, 0.0)
    for one in (partition, named):
        limit.wait_s(one, 1, 0.0)
    limit.set_rate(100 * MIB, 0.0)
    assert MIN_FETCH_BYTES < limit.max_fetch_bytes(partition, 1, MIB) < MIB
    limit.set_rate(1.0, 0.0)
    assert limit.max_fetch_bytes(partition, 1, MIB) == MIN_FETCH_BYTES
    assert limit.max_fetch_bytes(partition, 1, 100) == 100
    assert limit.max_fetch_bytes(named, 1, MIB) == MIB
    assert limit.max_fetch_bytes(partition, 2, MIB) == limit.max_fetch_bytes(partition, 3, MIB) == MIB


def test_a_throttle_that_names_the_replica_holds_instead() -> None:
    copying, throttle = limits(named="0:1")
    partition = fake_partition()
    throttle.set_rate(1e12, 0.0)
    for _ in range(100):
        assert copying.follower.wait_s(partition, 1, 0.0) == 0
        copying.follower.count_bytes(partition, 1, int(FIRST_RATE), 0.0)
    throttle.set_rate(10.0, 0.0)
    copying.follower.count_bytes(partition, 1, 20, 0.0)
    assert copying.follower.wait_s(partition, 1, 0.0) == 1.0
    assert copying.follower.rate_of(partition) == 10
    throttle.set_rate(None, 0.0)
    assert copying.follower.wait_s(partition, 1, 0.0) == 0, "nothing of that counts for the automatic limit"


def test_past_traffic_of_in_sync_replicas_delays_a_throttled_copy_only_briefly() -> None:
    by_broker = {1: Standing.LAGGING, 2: Standing.IN_SYNC}
    copying, throttle = limits(lambda _, broker: by_broker[broker], named="*")
    limit, partition = copying.leader, fake_partition()
    throttle.set_rate(MIB, 0.0)
    for second in range(100):
        limit.count_bytes(partition, 2, 10 * MIB, second)
    assert limit.wait_s(partition, 1, 100.0) > 0
    assert limit.wait_s(partition, 1, 111.0) == 0
    limit.count_bytes(partition, 1, 60 * MIB, 111.0)
    limit.count_bytes(partition, 2, 1, 111.0)
    assert limit.wait_s(partition, 1, 160.0) > 0, "a copy repays its own bytes in full"


def test_a_copy_is_faster_than_what_producers_write_to_it() -> None:
    """Here producers are slowed down all the time, so that only the floor is left."""
    durations, copying = Durations(), limits()[0]
    # Broker 0 leads it, and two others copy it.
    led = fake_partition(
        leadership=SimpleNamespace(
            state=PartitionState(replicas=(0, 1, 2), isr=(ReplicaRef(0, 0),), leader=0)
        )
    )
    followed = fake_partition(is_leader=False, leader_high_watermark=5000)
    followed.index = 1
    for second in range(1, 60):
        calm = second < 10
        for _ in range(200):
            durations.add(0.002 if calm else 2.0 ** (second % 10))
        if not calm:
            for limit, partition in ((copying.leader, led), (copying.follower, followed)):
                limit.wait_s(partition, 1, second)
                limit.count_bytes(partition, 1, 100 * MIB, second)
            led.bytes_in += 7 * MIB
            followed.leader_high_watermark += 30  # of 1 MiB each, as what was copied
            followed.replicated_in += 100 * MIB
            followed.log.end_offset += 100
        copying.update(durations.counts, float(second))
        if second > 40:
            assert copying.pace.rate >= MIN_RATE + FLOOR_FACTOR * (2 * 7 + 30) * MIB * 0.99
    for second in range(60, 70):
        copying.update(durations.counts, float(second))
    assert copying.rate_of(led) is copying.rate_of(followed) is None, "nobody asks for more any longer"


def test_the_standing_of_a_replica() -> None:
    state = PartitionState(replicas=(1, 2, 3), isr=(ReplicaRef(1, 0),), leader=1)
    assert standing(state, 1, 1) is Standing.IN_SYNC
    assert standing(state, 1, 2) is Standing.LAGGING
    assert standing(state, 2, 2) is Standing.AWAITED


def copy_with_slow_rounds(round_s, batch_bytes, batches_per_round):
    """Return the lag of a follower after each second, and its largest fetch. It starts 20 s behind."""
    copying, counts = limits()[0], Durations().counts
    lag = round(20 / round_s) * batches_per_round
    log = SimpleNamespace(size_bytes=batch_bytes, start_offset=0, end_offset=1)
    partition = fake_partition(is_leader=False, leader_high_watermark=1 + lag, log=log)
    lags, largest = [], 0
    for round_number in range(1, round(90 / round_s)):
        now = round_number * round_s
        partition.leader_high_watermark += batches_per_round
        if copying.follower.wait_s(partition, 1, now) == 0:
            max_bytes = copying.follower.max_fetch_bytes(partition, 1, MIB)
            largest = max(largest, max_bytes)
            count = min(partition.leader_high_watermark - log.end_offset, max(1, max_bytes // batch_bytes))
            log.end_offset += count
            log.size_bytes += count * batch_bytes
            partition.replicated_in += count * batch_bytes
            copying.follower.count_bytes(partition, 1, count * batch_bytes, now)
        while len(lags) < int(now):
            copying.update(counts, len(lags) + 1)
            lags.append(partition.leader_high_watermark - log.end_offset)
    return lags, largest


@pytest.mark.parametrize(
    ("round_s", "batch_bytes", "batches_per_round"),
    [(0.125, 16 << 10, 32), (0.25, MIB, 1), (0.5, 16 << 10, 64), (2.0, 16 << 10, 64)],
)
def test_a_copy_catches_up_however_long_a_round_takes(round_s, batch_bytes, batches_per_round):
    lags, largest = copy_with_slow_rounds(round_s, batch_bytes, batches_per_round)
    assert lags[-1] == 0
    assert largest <= 4 * batches_per_round * batch_bytes
