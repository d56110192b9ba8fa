"""Calm schedules have maintenance and load, but no fault. They show that no safeguard hurts a healthy cluster.

Brokers and controllers keep their default timeouts. The steps run in order, so a step's time is its earliest start.
"""

import random
from dataclasses import dataclass
from typing import Any

from tests.simulation.rack_fetcher import FOLLOWER_READS
from tests.simulation.schedule import BROKERS, Schedule, Step, topics

from strandline_cluster.model.lease import ADDRESS_WAIT_S

CALM_SEEDS = 7_000_000
DNS_TTL_S = 30.0
MACHINES = BROKERS + 1
CANARY = "canary"
FIRST_STEP_S = ADDRESS_WAIT_S + 10.0
"""By then, the exceptions for a starting cluster have ended, and followers serve consumers."""
_OVERLOADS_S = {"cpu": (0.3, 1.5, 3.0), "volumes": (0.1, 0.4, 1.0), "network": (0.3, 1.0, 2.5)}
"""For each resource, the choices for its longest delay."""


@dataclass(frozen=True)
class CalmSchedule(Schedule):
    """A schedule whose steps `maintenance.py` executes."""

    pins_peers: bool = False
    """Whether brokers connect to the addresses in the Leases, as they do with TLS."""


def calm_schedule(
    *steps: tuple[str, dict[str, Any]], seed: int = 0, pins_peers: bool = False, has_tails: bool = False
) -> CalmSchedule:
    """Return a schedule with these steps, each as its kind and its details."""
    return CalmSchedule(
        seed,
        topics(),
        tuple(Step(FIRST_STEP_S, kind, details) for kind, details in steps),
        producers=1,
        interval_s=4.0,
        consumers=0,
        members=1,
        settings=dict(FOLLOWER_READS),
        tiering=has_tails,  # A bucket brings tails by default.
        machines=MACHINES,
        pins_peers=pins_peers,
    )


def draw_calm(seed: int) -> CalmSchedule:
    """Return the schedule of a seed, CALM_SEEDS or higher."""
    rng = random.Random(f"calm {seed}")
    resource = rng.choice(list(_OVERLOADS_S))
    overload = {"resource": resource, "delay": rng.choice(_OVERLOADS_S[resource]), "lasts": 40.0}
    steps = [("overload", overload), *(_draw_move(rng) for _ in range(rng.randint(1, 3)))]
    if rng.random() < 0.4:
        steps.append(("update", {"down": _draw_downtime_s(rng)}))
    else:
        node_ids = rng.choices(range(BROKERS), k=rng.randint(1, 2))
        steps += [("restart", {"node": node_id, "down": _draw_downtime_s(rng)}) for node_id in node_ids]
    if rng.random() < 0.5:
        steps.append(("restart-controller", {"down": _draw_downtime_s(rng)}))
    steps += [("resize", {}) for _ in range(rng.choice((0, 0, 1, 2)))]
    rng.shuffle(steps)
    has_tails = random.Random(f"calm tails {seed}").random() < 0.5
    return calm_schedule(*steps, seed=seed, pins_peers=rng.random() < 0.5, has_tails=has_tails)


def _draw_move(rng: random.Random) -> tuple[str, dict[str, Any]]:
    topic, index = rng.choice([("a", 0), *((CANARY, index) for index in range(BROKERS))])
    return "move", {"topic": topic, "partition": index, "brokers": rng.sample(range(MACHINES), MACHINES)}


def _draw_downtime_s(rng: random.Random) -> float:
    return round(rng.choice((rng.uniform(0.5, 3), rng.uniform(3, 20))), 3)
