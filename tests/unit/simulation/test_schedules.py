"""The schedules that seeds draw. No cluster runs here."""

import hashlib
import random

import pytest
from tests.simulation.combined import mode as combined_mode
from tests.simulation.combined.feature import Draft, Feature
from tests.simulation.combined.mode import COMBINED_SEEDS, draw_combined
from tests.simulation.modes import MODES, SEEDS_PER_SERIES, schedule_of
from tests.simulation.scaling_schedule import MACHINES, SCALING_SEEDS, draw_scaling
from tests.simulation.schedule import BROKERS, DURATION_S, FAULTS, FAULTS_LEAST, OPERATIONS, draw
from tests.simulation.tiering_schedule import (
    ALL_FAULTS,
    TIER_FAULTS,
    TIER_OPERATIONS,
    TIERING_SEEDS,
    draw_tiering,
)
from tests.simulation.transaction_schedule import TRANSACTION_FAULTS


def test_schedules_are_drawn_from_their_seeds_alone() -> None:
    assert draw(7) == draw(7)
    assert draw(7) != draw(8)
    assert schedule_of(7) == draw(7)
    assert schedule_of(TIERING_SEEDS) == draw_tiering(TIERING_SEEDS)
    assert draw_tiering(TIERING_SEEDS) != draw_tiering(TIERING_SEEDS + 1)


@pytest.mark.parametrize("name", MODES)
def test_another_series_has_new_schedules_of_the_same_mode(name: str) -> None:
    mode = MODES[name]
    seed = 20270106 * SEEDS_PER_SERIES + mode.first_seed
    assert schedule_of(seed) == mode.draw(seed)
    assert schedule_of(seed).steps != schedule_of(mode.first_seed).steps


@pytest.mark.parametrize(
    ("mode", "digest"),
    [
        ("replication", "b477128d37a07a57"),
        ("tiering", "ef990ca0af78c659"),
        ("scaling", "a9214e502650267c"),
        ("transactions", "8b0cc50c9a3463a1"),
    ],
)
def test_seeds_keep_their_schedules(mode: str, digest: str) -> None:
    """Regression tests and recorded results refer to schedules by their seeds."""
    first = MODES[mode].first_seed
    drawn = [
        (s.topics, s.steps, s.flush, s.interval_s, s.settings, s.machines, s.transactions, s.duration_s)
        for s in map(schedule_of, range(first, first + 50))
    ]
    assert hashlib.sha256(repr(drawn).encode()).hexdigest()[:16] == digest


def test_schedules_scale_in_both_directions() -> None:
    for seed in range(SCALING_SEEDS, SCALING_SEEDS + 100):
        schedule = draw_scaling(seed)
        assert schedule == schedule_of(seed)
        assert schedule.tiering == bool(seed % 2)
        counts = [step.details["brokers"] for step in schedule.steps if step.kind == "scale"]
        assert len(counts) >= 2
        assert 3 <= counts[-1] <= MACHINES == schedule.machines


def test_schedules_are_full_of_faults() -> None:
    kinds: set[str] = set()
    for seed in range(200):
        schedule = draw(seed)
        faults = [step for step in schedule.steps if step.kind in FAULTS]
        kinds.update(step.kind for step in schedule.steps)
        assert len(faults) >= FAULTS_LEAST
        assert all(0 < step.at < DURATION_S for step in schedule.steps)
        assert all(step.details.get("node", 0) < BROKERS for step in schedule.steps)
    assert kinds == set(FAULTS) | set(OPERATIONS)


def test_schedules_that_tier_are_full_of_faults() -> None:
    kinds: set[str] = set()
    for seed in range(TIERING_SEEDS, TIERING_SEEDS + 200):
        schedule = draw_tiering(seed)
        assert schedule.tiering
        kinds.update(step.kind for step in schedule.steps)
        assert sum(step.kind in ALL_FAULTS for step in schedule.steps) >= FAULTS_LEAST
        assert all(0 < step.at < DURATION_S for step in schedule.steps)
    assert kinds == ALL_FAULTS | set(OPERATIONS) | set(TIER_FAULTS) | set(TIER_OPERATIONS)


def test_combined_schedules_draw_the_faults_of_all_modes() -> None:
    kinds: set[str] = set()
    for seed in range(COMBINED_SEEDS, COMBINED_SEEDS + 200):
        schedule = schedule_of(seed)
        assert schedule == draw_combined(seed)
        assert all(0 < step.at < schedule.duration_s for step in schedule.steps)
        assert all(step.details.get("node", 0) < schedule.machines for step in schedule.steps)
        assert sum(step.kind == "wipe" for step in schedule.steps) <= 1
        kinds.update(step.kind for step in schedule.steps)
    operations = {"delete-topic", "delete-oldest", "move", "scale", "elect-preferred"}
    features = {"change-policy", "flush", "pause-member", "set-acls", "start-members", "long-outage"}
    features |= {"damage-object", "corrupt-upload", "misread-segment", "lose-cluster"}
    features |= {"flip-batches", "flip-file", "hang-disk", "evict-pages", "suspend", "overload", "contend"}
    shares = {"start-workers", "kill-worker", "pause-worker", "reset-share-offset"}
    shares |= {"create-unclean-topic", "elect-unclean", "enable-authorization", "deny-workers"}
    shares |= {"add-dead-letters", "block-dead-letters", "declare-group-configs", "mistype-group-config"}
    features |= {"watch-losses", "pause-uploads", "request-seals", "delete-during-points"}
    features |= {"rename-topic", "apply-bare-topic", "mistype-retention", "lose-partition-sets"}
    features |= {"impair-store", "long-impairment", "limit-segments", "take-ids", "sicken"}
    features |= {"wrong-clock", "read-in-rack", "commit-offsets-in-transactions", "troubled-topics"}
    features |= {"troubles-during-faults", "read-once", "move-back"}
    tenants = {"add-tenants", "share-tenant-topic", "claim-access", "rename-user"}
    assert kinds == {*FAULTS, *TIER_FAULTS, *TRANSACTION_FAULTS, *operations, *features, *shares, *tenants}


def test_a_new_feature_leaves_the_other_steps_of_a_seed_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    class Extra(Feature):
        @staticmethod
        def draw(rng: random.Random, draft: Draft) -> None:
            draft.add_step(rng, "extra", {})

    before = draw_combined(COMBINED_SEEDS).steps
    monkeypatch.setattr(combined_mode, "FEATURES", (Extra, *combined_mode.FEATURES))
    after = draw_combined(COMBINED_SEEDS).steps
    assert len(after) == len(before) + 1
    assert tuple(step for step in after if step.kind != "extra") == before
