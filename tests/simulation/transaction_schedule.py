"""Schedules with transactions, drawn from the seeds that start at TRANSACTION_SEEDS.

They add faults of transactional clients and coordinators to the ordinary faults, and every fourth one has a bucket.
Transactions are expensive to simulate, so these schedules are shorter and denser.
"""

import random
from dataclasses import replace
from typing import Any

from tests.simulation.schedule import (
    Draw,
    Schedule,
    TopicPlan,
    TransactionPlan,
    draw,
    draw_step,
)
from tests.simulation.tiering_schedule import TIERING_SEEDS, draw_tiering

TRANSACTION_SEEDS = 3_000_000
MAX_SEATS = 5
DURATION_S = 36.0


def transactional_topics(
    minimum_b: str = "2", segment_bytes: int = 50_000, *, tiering: bool = False
) -> tuple[TopicPlan, ...]:
    """Return the topic that is written, `a`, and its copy, `b`."""
    segments = {"internal.segment.bytes": str(segment_bytes)}
    if tiering:
        segments = {
            "internal.segment.bytes": "1000",
            "remote.storage.enable": "true",
            "local.retention.bytes": "600",
        }
    return (
        TopicPlan("a", 2, {"min.insync.replicas": "2", **segments}),
        TopicPlan("b", 2, {"min.insync.replicas": minimum_b, **segments}),
    )


def _seat(rng: random.Random) -> int:
    return rng.randrange(MAX_SEATS)


def _too_long(rng: random.Random) -> float:
    """Draw a duration that is either short or longer than the transaction timeout."""
    return round(rng.choice((rng.uniform(0.2, 2), rng.uniform(4, 12))), 3)


def _client_dies(rng: random.Random) -> dict[str, Any]:
    return {"seat": _seat(rng), "down": _too_long(rng)}


def _client_stalls(rng: random.Random) -> dict[str, Any]:
    return {"seat": _seat(rng), "lasts": _too_long(rng)}


def _client_replaced(rng: random.Random) -> dict[str, Any]:
    return {"seat": _seat(rng), "lasts": rng.choice((0.0, _too_long(rng)))}


def _coordinator(rng: random.Random) -> dict[str, Any]:
    """Delay a coordinator's messages by up to `extra` seconds, and kill or pause it `after` its next decision."""
    return {
        "seat": _seat(rng),
        "extra": round(rng.uniform(0.2, 2.5), 3),
        "after": rng.choice((0.0, round(rng.uniform(0, 1), 3))),
        "how": rng.choice(("kill", "kill", "pause")),
        "lasts": round(rng.uniform(1, 8), 3),
    }


def _late_markers(rng: random.Random) -> dict[str, Any]:
    return {"seat": _seat(rng), "partition": rng.randrange(2), "lasts": round(rng.uniform(0, 3), 3)}


TRANSACTION_FAULTS: dict[str, tuple[int, Draw]] = {
    "client-dies": (3, _client_dies),
    "client-stalls": (4, _client_stalls),
    "client-replaced": (3, _client_replaced),
    "coordinator": (4, _coordinator),
    "late-markers": (2, _late_markers),
}


def draw_transactions(seed: int) -> Schedule:
    """Return the schedule of a seed, TRANSACTION_SEEDS or higher."""
    rng = random.Random(f"transactions {seed}")
    number = seed - TRANSACTION_SEEDS
    tiering = number % 4 == 3
    ordinary = draw_tiering(TIERING_SEEDS + number) if tiering else draw(number)
    # No records are deleted in this mode, because the source topic is compared with its copy.
    steps = [step for step in ordinary.steps if step.kind not in ("unclean", "delete-records")]
    steps = rng.sample(steps, min(len(steps), rng.randint(3, 7)))
    steps += [draw_step(rng, TRANSACTION_FAULTS) for _ in range(rng.randint(4, 9))]
    pace = DURATION_S / ordinary.duration_s
    steps = sorted((replace(step, at=round(pace * step.at, 3)) for step in steps), key=lambda step: step.at)
    minimum_b = ordinary.topics[1].config["min.insync.replicas"]
    plan = TransactionPlan(
        writers=tuple(rng.choice((1, 2)) for _ in range(3)),
        copiers=tuple(rng.choice((1, 2)) for _ in range(2)),
        timeout_ms=rng.choice((2_000, 4_000, 8_000)),
    )
    return replace(
        ordinary,
        seed=seed,
        topics=transactional_topics(minimum_b, rng.choice((2_000, 50_000)), tiering=tiering),
        steps=tuple(steps),
        operations=0,
        duration_s=DURATION_S,
        transactions=plan,
    )
