"""Minimized simulator schedules that once violated an invariant. Each test describes the original bug."""

import dataclasses
from typing import Any

import pytest
from tests.simulation.combined.addresses import Addresses
from tests.simulation.combined.bucket_damage import BucketDamage
from tests.simulation.combined.clocks import Clocks
from tests.simulation.combined.declared_configs import DeclaredConfigs
from tests.simulation.combined.id_series import IdSeries
from tests.simulation.combined.lost_sets import LostSets
from tests.simulation.combined.mode import COMBINED_SEEDS, draw_combined, fixed_schedule
from tests.simulation.combined.moves_back import MovesBack
from tests.simulation.combined.mutants import delete_topic
from tests.simulation.combined.points import Points
from tests.simulation.combined.racks import Racks
from tests.simulation.combined.seals import Seals
from tests.simulation.combined.status import Status
from tests.simulation.combined.tails import Tails
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.combined.upload_pauses import UploadPauses
from tests.simulation.combined.volumes import Volumes
from tests.simulation.mutant import step
from tests.simulation.schedule import Schedule, Step, draw, topics
from tests.simulation.simulation import run_schedule

from strandline_operator.controller.runtime.health_poller import HealthPoller


def check(*steps: Step, **details: Any) -> None:
    schedule = Schedule(0, topics(), steps, duration_s=steps[-1].at + 10, **details)
    verdict = run_schedule(schedule)
    assert verdict.ok, verdict.violations


def original_schedule(number: int) -> Schedule:
    """Return a combined schedule without the steps that were added after its seed had found a fault."""
    later = {"start-workers", "kill-worker", "pause-worker", "reset-share-offset", "create-unclean-topic"}
    later |= {"elect-unclean", "enable-authorization", "deny-workers", "add-tenants"}
    later |= {"share-tenant-topic", "claim-access", "overload", "contend", "impair-store", "long-impairment"}
    later |= {"sicken", "limit-segments"}
    schedule = draw_combined(
        COMBINED_SEEDS + number,
        without=(
            Addresses,
            Racks,
            BucketDamage,
            Clocks,
            DeclaredConfigs,
            IdSeries,
            LostSets,
            MovesBack,
            Points,
            Seals,
            Status,
            Tails,
            UploadPauses,
            Volumes,
        ),
    )
    steps = tuple(step for step in schedule.steps if step.kind not in later)
    return dataclasses.replace(schedule, steps=steps, eager_merges=False)


def test_a_leader_that_waits_for_a_new_epoch_serves_no_readers() -> None:
    """It answered consumers as a follower does, with an old high watermark, in the epoch that it had led."""
    check(Step(8.0, "blackout", {"nodes": [0], "how": "kill", "lasts": 5.0}))


def test_a_leader_that_lost_bytes_to_a_failed_sync_does_not_lead_again_as_if_nothing_had_happened() -> None:
    """With `flush: Replicated` it cut its log at the synced end, was elected again at once, and others cut theirs."""
    steps = [
        Step(at, "failing-sync", {"node": node, "skip": skip, "times": 2})
        for node, at in enumerate((8.0, 17.0, 26.0))
        for skip in (0, 3)
    ]
    check(*steps, flush="Replicated")


def test_a_lease_renewal_wakes_a_controller_that_saw_all_brokers_dead() -> None:
    """It waited for something more than a renewal, for ever, while no partition had a leader."""
    check(Step(8.0, "watch-lag", {"host": "controller-0", "lag": 6.0, "lasts": 7.0}))


def test_a_follower_that_learns_late_of_two_moves_is_not_elected_with_an_empty_log() -> None:
    """It rejoined the ISR with its old log, and then learned of the first move and deleted that log."""
    check(
        step(2.0, "reassign", topic="b", partition=0, replicas=[0, 1]),
        step(6.0, "watch-lag", host="broker-1", lag=3.0, lasts=8.0),
        step(7.0, "reassign", topic="b", partition=0, replicas=[0]),
        step(7.5, "reassign", topic="b", partition=0, replicas=[0, 1]),
        step(9.9, "kill", node=0, down=8.0),
    )


def test_a_deposed_coordinator_may_return_stale_offsets() -> None:
    """Cut off from the store alone, it told what was committed in its epoch: the price of invariant 3."""
    kept = ("slow-link", "store", "kill", "cut-brokers", "power-off", "isolate", "elect-preferred")
    schedule = draw(450)
    steps = tuple(step for step in schedule.steps if step.kind in kept)
    verdict = run_schedule(dataclasses.replace(schedule, steps=steps))
    assert verdict.ok, verdict.violations


def test_a_sealed_segment_is_uploaded_when_its_last_transaction_ends() -> None:
    """The archiver watched only the high watermark, so the segment waited until the next segment was sealed."""
    stall = step(6.5, "client-stalls", seat=0, lasts=5.0)
    verdict = run_schedule(fixed_schedule(stall, topics=(QUIET_TOPIC,), deadline_ms=8_000))
    assert verdict.ok, verdict.violations


def test_compaction_transactions_tiering_moves_and_undelete_work_together() -> None:
    verdict = run_schedule(
        fixed_schedule(
            step(2.0, "kill", node=1, down=6.0),
            delete_topic(3.0, "undelete", hidden=1.5, stall=0.2),
            delete_topic(8.0, "recreate", hidden=0.3, stall=1.0),
            step(9.0, "move", topic="c", brokers=[2, 0], count=2),
            step(12.0, "move", topic="c", brokers=[1, 2, 0], count=3),
        )
    )
    assert verdict.ok, verdict.violations
    exercised = (
        "markers removed",
        "undeletes",
        "topics recreated smaller",
        "replicas moved",
        "local deletions",
    )
    assert [name for name in exercised if not verdict.counts[name]] == []


def test_a_power_loss_right_after_sealing_a_segment_keeps_its_aborted_transactions() -> None:
    """The producer snapshot survived and the index of aborted transactions did not, so aborted records became visible."""
    verdict = run_schedule(original_schedule(174))
    assert verdict.ok, verdict.violations


def test_a_replica_that_copied_a_compacted_log_knows_every_leader_epoch() -> None:
    """Compaction had removed all batches of an epoch. As the leader, the copy made a follower cut committed records."""
    verdict = run_schedule(original_schedule(200))
    assert verdict.ok, verdict.violations


def test_the_upload_deadline_allows_for_a_retry_after_that_outlasts_the_faults() -> None:
    """The check reported a late upload while the leader was waiting as the bucket had requested."""
    verdict = run_schedule(original_schedule(779))
    assert verdict.ok, verdict.violations


def test_a_trap_does_not_spring_after_the_faults_have_ended() -> None:
    """A delayed bucket request sprang its trap after `heal`, so the simulator paused a broker permanently."""
    verdict = run_schedule(original_schedule(571))
    assert verdict.ok, verdict.violations


def test_a_new_controller_does_not_replace_a_lost_internal_topic_that_no_status_has_recorded() -> None:
    """It created an empty `__transaction_state` before the brokers had reported the loss."""
    schedule = draw_combined(
        COMBINED_SEEDS + 216, without=(Clocks, Addresses, IdSeries, MovesBack, Racks, Tails)
    )
    steps = tuple(entry for entry in schedule.steps if entry.at < 3.1)
    assert steps[-1].kind == "lose-partition-sets"
    verdict = run_schedule(dataclasses.replace(schedule, steps=steps, duration_s=5.0))
    assert verdict.ok, verdict.violations


def test_a_removal_of_replicas_ends_although_the_operator_polled_a_starting_broker() -> None:
    """The simulator read the report of a broker that had no replicas yet. The error ended the poller unnoticed."""
    schedule = fixed_schedule(
        step(1.0, "long-outage", how="brokers-down"),  # only such a schedule has the poller
        step(2.0, "hang-disk", node=1, lasts=6.0),
        step(2.5, "kill", node=1, down=0.1),
        step(2.7, "controller", how="restart", lasts=0.1),  # the new controller takes the broker for live
        step(3.5, "move", topic=QUIET_TOPIC.name, brokers=[0, 1], count=2),
        topics=(QUIET_TOPIC,),
    )
    verdict = run_schedule(schedule)
    assert verdict.ok, verdict.violations


def test_an_error_in_a_poller_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The controller continued without its poller, and the checks saw at most a later consequence."""

    async def fail(poller: HealthPoller) -> None:
        raise RuntimeError("injected")

    monkeypatch.setattr(HealthPoller, "poll", fail)
    schedule = fixed_schedule(step(1.0, "long-outage", how="brokers-down"), topics=(QUIET_TOPIC,))
    verdict = run_schedule(schedule)
    assert [violation.rule for violation in verdict.violations] == ["unhandled error"]
