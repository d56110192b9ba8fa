"""Schedules that add and remove brokers, drawn from the seeds that start at SCALING_SEEDS.

They add scaling steps to the ordinary schedules, and every second one has a bucket.
"""

import random
from dataclasses import replace

from tests.simulation.schedule import FIRST_FAULT_S, LAST_FAULT_S, Schedule, Step, draw
from tests.simulation.tiering_schedule import TIERING_SEEDS, draw_tiering

SCALING_SEEDS = 2_000_000
MACHINES = 5


def draw_scaling(seed: int) -> Schedule:
    """Return the schedule of a seed, SCALING_SEEDS or higher."""
    rng = random.Random(f"scaling {seed}")
    number = seed - SCALING_SEEDS
    schedule = draw_tiering(TIERING_SEEDS + number) if number % 2 else draw(number)
    steps = [
        replace(step, details={**step.details, "node": rng.randrange(MACHINES)})
        if "node" in step.details and step.kind != "wipe" and rng.random() < 0.4
        else step
        for step in schedule.steps
    ]
    times = sorted(rng.uniform(FIRST_FAULT_S, LAST_FAULT_S) for _ in range(rng.randint(2, 4)))
    # Two brokers are too few for the topics, so the cluster must not change until the count rises again.
    counts = [rng.choice((2, 3, 4, 5, 5)) for _ in times[1:]] + [rng.randint(3, MACHINES)]
    steps += [
        Step(round(at, 3), "scale", {"brokers": count}) for at, count in zip(times, counts, strict=True)
    ]
    steps.sort(key=lambda step: step.at)
    return replace(schedule, seed=seed, steps=tuple(steps), machines=MACHINES)
