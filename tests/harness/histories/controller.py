"""Random histories in which the controller's incremental decisions must equal its full decisions.

`Trace` decides in both ways at every step and compares the results. A failure prints its commands in the trace format.
"""

import contextlib
import random

import pytest
from tests.harness.operator.trace_harness import Trace
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.stores.store import StoreError

STEPS = 60
TOPICS = ("big", "late", "orders", "small")


def command(rng: random.Random) -> str:
    """Return a random action of a user, a broker or the clock."""
    topic, broker = rng.choice(TOPICS), rng.randrange(4)
    return rng.choice(
        (
            f"broker {broker} running incarnation={rng.choice('abc')}",
            f"broker {broker} running incarnation={rng.choice('abc')}",
            f"broker {broker} {rng.choice(('draining', 'stopped', 'starting'))}",
            f"cluster replicas={rng.randint(2, 4)} min.insync.replicas={rng.randint(1, 2)}",
            f"topic {topic} partitions={rng.choice((1, 3, 102))} replicas={rng.randint(1, 3)} grace=5s policy=Delete",
            f"topic {topic} replicas={rng.randint(1, 3)} policy=Retain",
            f"topic {topic} partitions=3 replicas=3 retention.ms={rng.randint(1, 3)}000",
            f"topic second name={topic}",
            f"delete-topic {topic}",
            f"isr {topic} {rng.choice(('0,1', '1,2', '0,1,2', '2'))}",
            f"reassign {topic} {rng.choice(('0,1', '3,2', 'cancel'))} 0",
            f"unopened {rng.choice(('', f'{topic}:0'))}",
            f"bytes {topic} size={rng.randint(0, 9)}000",
            f"returning {rng.choice((0, 0, 1, 20))}",
            f"full {broker}",
            f"unsettled {broker}",
            "settled",
            "retire 2 3",
            "advance 3s",
        )
    )


async def play(seed: int) -> None:
    rng = random.Random(seed)
    trace = Trace()
    history = ["cluster replicas=4", *(f"broker {number} running" for number in range(4))]
    try:
        for one in history:
            await trace.run(one)
        for _ in range(STEPS):
            for one in (command(rng), *["step quietly"] * rng.randint(0, 3)):
                history.append(one)
                # A command that is invalid in the current state, such as deleting a missing topic, is rejected.
                with contextlib.suppress(StoreError, LookupError, ValueError):
                    await trace.run(one)
    except AssertionError:
        pytest.fail("\n".join(["not the same after", *history]))
    finally:
        await trace.store.close()


def check_incremental_decisions(seed: int) -> None:
    run_with_virtual_threads(play(seed))
