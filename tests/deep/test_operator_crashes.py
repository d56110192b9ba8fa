"""The operator is killed or paused at each of its writes while a Cluster shrinks and grows, or is suspended.

A run without faults counts the writes. Runs are deterministic, so a run with a fault has the same writes up to that fault.
The count is unknown when pytest collects the tests, so each test takes one of `SHARDS` interleaved parts of the writes.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cache
from itertools import product

import pytest
from tests.harness.operator.clusters.scaling_stage import Stage, down_and_back, down_and_up, staged
from tests.harness.operator.clusters.suspending import suspend, until, wake
from tests.harness.search import FULL, sample

from strandline_cluster.partitions.transitions import is_reassigning

Scenario = Callable[[Stage], Awaitable[None]]

SHARDS = 42
# A write that no run reaches. As `pause_at`, it still starts the second operator, which takes over some of the writes.
NEVER = 1_000_000
# Virtual seconds in which a new or resumed operator makes its first passes.
SETTLE_S = 5.0


@cache
def count_writes(scenario: Scenario, how: str) -> int:
    """Return how often the first operator has written when the scenario ends without a fault."""

    async def counted(stage: Stage) -> int:
        await scenario(stage)
        return stage.writes

    return staged(counted, **{how: NEVER})


def run_with_faults(scenario: Scenario, how: str, shard: int, *, then: Scenario, skipped: int = 0) -> None:
    """Run `scenario` and `then` once for each write of the shard, with the fault `how` at that write of `scenario`.

    The first `skipped` writes get no fault.
    """

    async def with_fault(stage: Stage) -> None:
        await scenario(stage)
        assert stage.writes >= getattr(stage, how), "the operator did not reach the write"
        await then(stage)

    for write in range(skipped + 1 + shard, count_writes(scenario, how) + 1, SHARDS):
        try:
            staged(with_fault, **{how: write})
        except Exception as error:
            error.add_note(f"{how}={write}")
            raise


async def check_next_operator(stage: Stage) -> None:
    """Check that the next operator keeps five brokers. After a kill at the last write, it has not started yet."""
    await until(lambda: len(stage.operators) == 2)
    await asyncio.sleep(SETTLE_S)
    await stage.until_scaled(5)


@pytest.mark.parametrize("shard", sample(range(SHARDS), in_slice=2))
def test_the_next_operator_resumes_after_a_kill_at_any_write(shard: int) -> None:
    run_with_faults(down_and_up, "kill_at", shard, then=check_next_operator)


@pytest.mark.parametrize("shard", sample(range(0, SHARDS, 3), in_slice=1))
def test_a_broker_that_is_wanted_again_ends_first(shard: int) -> None:
    run_with_faults(down_and_back, "kill_at", shard, then=check_next_operator)


@pytest.mark.parametrize("shard", sample(range(1, SHARDS, 3), in_slice=1))
def test_stale_writes_of_another_operator_remove_no_broker(shard: int) -> None:
    """One of two operators stalls in the middle of a pass, and resumes when the brokers have gone and come back."""

    async def resume(stage: Stage) -> None:
        stage.operators[0].resume()
        await asyncio.sleep(SETTLE_S)
        await stage.until_scaled(5)

    run_with_faults(down_and_up, "pause_at", shard, then=resume)


async def start_only(stage: Stage) -> None:
    """Do nothing, so that only the writes that start the Cluster are counted."""


async def suspend_during_scale_down(stage: Stage) -> None:
    await stage.scale(3)
    await until(lambda: any(is_reassigning(state) for part in stage.parts() for state in part.partitions))
    await suspend(stage)
    await wake(stage)
    await until(lambda: len(stage.pods()) == 5)


async def finish_scale_down(stage: Stage) -> None:
    stage.operators[0].resume()
    await stage.until_scaled(3)
    assert stage.places in ([5, 0, 5, 3], [5, 0, 5, 4, 3])


async def scale_down_with_suspension(stage: Stage) -> None:
    await suspend_during_scale_down(stage)
    await finish_scale_down(stage)


@pytest.mark.parametrize(("shard", "how"), list(product(range(SHARDS), ("kill_at", "pause_at"))))
def test_a_scale_down_continues_after_a_suspension(shard: int, how: str) -> None:
    """A paused operator resumes after the wake. Its stale writes must not stop the brokers again."""
    scenario = scale_down_with_suspension if how == "kill_at" else suspend_during_scale_down
    run_with_faults(scenario, how, shard, then=finish_scale_down, skipped=count_writes(start_only, how))


# Every case runs a whole scale-down, which is too slow for the slice.
test_a_scale_down_continues_after_a_suspension.__test__ = FULL
