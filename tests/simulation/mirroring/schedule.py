"""The schedules of the mode `mirrors`: a source cluster, a target cluster, and copiers between them.

The source has three topics. `t` is tiered, and `c` is compacted; both get transactions. `u` allows unclean elections.
The details of a step name the `side` that it acts on.
"""

import random
from dataclasses import dataclass, replace
from typing import Any

from tests.simulation.schedule import BROKERS, Schedule, Step, TopicPlan

MIRROR_SEEDS = 5_000_000
SOURCE, TARGET = "source", "target"
TIERED, COMPACTED, UNCLEAN = "t", "c", "u"
FIRST_STEP_S, LAST_STEP_S, WRITES_END_S = 1.5, 7.5, 9.0
REPLICAS = 2
LONG_TOMBSTONES_MS = 3_600_000
SETTINGS = {"segment.ms": "7200000", "min.compaction.lag.ms": "5"}
"""Settings of the tiered topic that steps change. The copier copies the first only while the topic sets it."""
READER = "User:reader"
COUNTS = (
    "batches copied", "gaps copied", "aborted records hidden", "records compared", "records read from the bucket",
    "group offsets compared", "statuses checked", "stalled by a changed source", "stalled by retention",
    "stalled by tombstones", "targets restored", "guarded promotions", "blocked promotions", "forced promotions",
    "transactions aborted by a promotion", "records written after a promotion", "late source writes reported",
    "facts compared", "differences in records", "differences in partitions", "differences in settings",
    "differences in groups", "differences in ACLs", "differences in parts that were not compared",
)  # fmt: skip
"""The counts that show what the schedules have exercised."""


@dataclass(frozen=True)
class MirrorSchedule(Schedule):
    """`topics` are those of the source."""

    acls: bool = False
    """Whether both clusters have authorization, and the mirror copies ACLs."""

    def brokers(self, side: str) -> int:
        """Return the size of a cluster. It has a spare broker only if a step moves a replica, which saves CPU time."""
        has_move = any(step.kind == "reassign" and step.details["side"] == side for step in self.steps)
        return BROKERS if has_move else REPLICAS


def source_topics(
    *, retention_ms: int = -1, tombstones_ms: int = LONG_TOMBSTONES_MS
) -> tuple[TopicPlan, ...]:
    """Return the source's topics. The copier gives the target the same retention and segment sizes."""
    tiered = {"internal.segment.bytes": "900", "retention.ms": str(retention_ms), **SETTINGS}
    compacted = {
        "cleanup.policy": "compact",
        "internal.segment.bytes": "600",
        "delete.retention.ms": str(tombstones_ms),
        "min.cleanable.dirty.ratio": "0.01",
        "remote.storage.enable": "false",
    }
    unclean = {"unclean.leader.election.enable": "true", "remote.storage.enable": "false"}
    return TopicPlan(TIERED, 1, tiered), TopicPlan(COMPACTED, 1, compacted), TopicPlan(UNCLEAN, 1, unclean)


def mirror_schedule(seed: int, *steps: Step, flush: str = "Fsync", **topic_options: int) -> MirrorSchedule:
    """Return a schedule with these steps. Unless one of them is `start-copier`, a copier runs from the beginning."""
    if not any(step.kind == "start-copier" for step in steps):
        steps = (Step(0.5, "start-copier", {}), *steps)
    ordered = tuple(sorted(steps, key=lambda step: step.at))
    return MirrorSchedule(seed, source_topics(**topic_options), ordered, flush, duration_s=WRITES_END_S)


def _lasting(rng: random.Random) -> float:
    return round(rng.choice((rng.uniform(0.3, 2), rng.uniform(2, 5))), 3)


def _draw_fault(rng: random.Random) -> tuple[str, dict[str, Any]]:
    side, topic, lasts = rng.choice((SOURCE, TARGET)), rng.choice((TIERED, COMPACTED)), _lasting(rng)
    replicas = rng.sample(range(BROKERS), REPLICAS)
    bucket_fault = rng.choice(("UNAVAILABLE", "STALLED", "LOST_ANSWER"))
    faults: list[tuple[int, str, dict[str, Any]]] = [
        (5, "kill-leader", {"side": side, "topic": topic, "down": lasts}),
        (1, "stop", {"side": side, "node": rng.randrange(REPLICAS), "down": lasts}),
        (3, "reassign", {"side": side, "topic": topic, "partition": 0, "replicas": replicas}),
        (2, "bucket-outage", {"side": side, "fault": bucket_fault, "lasts": lasts}),
        (3, "kill-copier", {"down": lasts}),
        (1, "pause-copier", {"lasts": lasts}),
        (2, "second-copier", {"lasts": 1.5 + lasts}),
        (2, "cut-copier", {"side": side, "lasts": lasts, "responses": rng.random() < 0.5}),
        (2, "elect-unclean", {"alone": round(rng.uniform(2.5, 4), 3), "down": lasts}),
        (2, "delete-oldest", {"share": round(rng.uniform(0.3, 1), 2)}),
        (1, "add-partitions", {"side": SOURCE, "topic": TIERED, "count": 2}),
        (1, "recreate-topic", {}),
    ]
    _, kind, details = rng.choices(faults, [weight for weight, _, _ in faults])[0]
    return kind, details


def _draw_change(rng: random.Random, *, acls: bool) -> dict[str, Any]:
    """Draw a removal or a reset in the source. None deletes a setting, an offset or a principal's ACLs."""
    changes: list[dict[str, Any]] = [
        {"purge": round(rng.uniform(0.2, 1), 2)},
        {"setting": rng.choice(sorted(SETTINGS)), "value": rng.choice((None, None, "3600000"))},
        {"offset": rng.choice((None, None, 0, 5000))},
    ]
    if acls:
        changes += [{"principal": READER, "permission": None}, {"principal": "User:*", "permission": "Deny"}]
    return rng.choice(changes)


def draw_mirrors(seed: int) -> MirrorSchedule:
    """Draw the faults, and sometimes a late first copier, a restore of the target, or an early promotion."""
    rng = random.Random(f"mirrors {seed}")

    def between(earliest: float, latest: float) -> float:
        return round(rng.uniform(earliest, latest), 3)

    steps = [Step(between(FIRST_STEP_S, LAST_STEP_S), *_draw_fault(rng)) for _ in range(rng.randint(3, 5))]
    if rng.random() < 0.3:
        steps.append(Step(between(2, 6), "start-copier", {}))
    ending = rng.random()
    if ending < 0.25:
        steps.append(Step(between(4.5, LAST_STEP_S), "restore-target", {}))
    elif ending < 0.45:
        steps.append(Step(between(3, LAST_STEP_S), "promote", {"force": False}))
    elif ending < 0.7:
        at = between(5, LAST_STEP_S)
        steps.append(Step(at + 1, "promote", {"force": True}))
        if rng.random() < 0.6:
            steps.append(Step(at, "lose-source", {}))
    # A promotion that is requested before the ACLs are copied would wait for a user.
    acls = not any(step.kind == "promote" for step in steps) and rng.random() < 0.6
    kinds = ["change"] * rng.randint(1, 3) + ["change-last"] * rng.randint(0, 3)
    steps += [Step(between(FIRST_STEP_S, LAST_STEP_S), kind, _draw_change(rng, acls=acls)) for kind in kinds]
    schedule = mirror_schedule(
        seed,
        *steps,
        flush=rng.choice(("Fsync", "Replicated")),
        retention_ms=rng.choice((-1, -1, 2_500)),
        tombstones_ms=rng.choice((LONG_TOMBSTONES_MS, 1_500)),
    )
    return replace(schedule, acls=acls)
