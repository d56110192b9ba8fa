"""When the controller counts a broker as down."""

from dataclasses import replace
from typing import Any

import pytest

from strandline_cluster.model import BrokerLease, BrokerPhase
from strandline_operator.controller.brokers.liveness import LivenessTracker

RUNNING = BrokerLease(0, "a", 5, {}, state=BrokerPhase.RUNNING, cluster="demo", uid="u", resource_version="1")


def ids(tracker: LivenessTracker, now: float) -> list[int]:
    """The brokers that live when a list of the Leases at `now` says what is known already."""
    tracker.list_started(now)
    tracker.list_succeeded(now)
    return [broker.broker_id for broker in tracker.live()]


def test_a_broker_is_down_when_its_lease_did_not_change_for_its_duration() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.observe([RUNNING], 9.0)  # seen again, not changed
    assert ids(tracker, 9.9) == [0]
    assert tracker.list_due_s(9.9) == pytest.approx(0.1)
    assert ids(tracker, 10.0) == []
    assert tracker.list_due_s(10.0) is None
    tracker.observe([replace(RUNNING, resource_version="2")], 12.0)
    assert ids(tracker, 21.9) == [0]


def test_no_broker_is_dead_without_a_list_requested_after_its_deadline() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.list_started(9.8)
    tracker.list_succeeded(10.3)
    assert tracker.live(), "the list may have been made before the time was over"
    assert tracker.list_due_s(10.3) == 0.0
    tracker.list_started(10.3)
    assert tracker.live()
    tracker.list_failed()
    assert tracker.live(), "a store that does not answer says nothing about brokers"
    assert ids(tracker, 10.4) == []


def test_a_list_that_shows_a_renewal_saves_a_broker_whose_watch_is_late() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.list_started(10.0)
    tracker.observe([replace(RUNNING, resource_version="2")], 10.1)
    tracker.list_succeeded(10.1)
    assert tracker.live()
    assert ids(tracker, 20.0) == [0]
    assert ids(tracker, 20.1) == []


def test_the_store_is_probed_when_no_lease_changes() -> None:
    tracker = LivenessTracker()
    other = replace(RUNNING, broker_id=1)
    tracker.observe([RUNNING, other], 0.0)
    assert tracker.list_due_s(1.0) == 2.5
    tracker.observe([RUNNING, replace(other, resource_version="2")], 3.0)
    assert tracker.list_due_s(3.0) == 3.5
    assert ids(tracker, 6.5) == [0, 1]
    assert tracker.list_due_s(6.5) == 3.5


def test_a_store_stall_does_not_count_against_brokers() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.list_started(3.5)
    tracker.list_succeeded(9.5)  # nothing is new: the broker could not renew either
    assert ids(tracker, 10.0) == [0]
    assert ids(tracker, 19.4) == [0]
    assert ids(tracker, 19.5) == []


def test_the_first_renewal_after_a_store_stall_extends_all_deadlines() -> None:
    tracker = LivenessTracker()
    other = replace(RUNNING, broker_id=1)
    tracker.observe([RUNNING, other], 0.0)
    tracker.list_started(3.5)
    tracker.observe([RUNNING, replace(other, resource_version="2")], 12.0)
    tracker.list_succeeded(12.0)
    assert ids(tracker, 21.9) == [0, 1]
    assert ids(tracker, 22.0) == []


def test_a_store_that_is_always_slow_hides_no_dead_broker() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    now = 0.0
    while tracker.live():
        tracker.list_started(now)
        now += 2.0
        tracker.list_succeeded(now)
        assert now < 30.0
    assert now > 10.0


def test_timestamps_in_a_lease_are_ignored() -> None:
    tracker = LivenessTracker()
    tracker.observe([replace(RUNNING, renew_time="1999-01-01T00:00:00.000000Z")], 0.0)
    assert ids(tracker, 5.0) == [0]


def test_a_reported_exit_does_not_affect_the_next_incarnation() -> None:
    tracker = LivenessTracker()
    tracker.process_ended(0, "a")  # before its Lease was seen
    tracker.observe([RUNNING], 0.0)
    assert ids(tracker, 0.0) == []
    successor = replace(RUNNING, incarnation="b", resource_version="2")
    tracker.observe([successor], 1.0)
    tracker.process_ended(0, "a")  # the kubelet tells late
    assert ids(tracker, 1.0) == [0]
    tracker.process_ended(0, "b")
    assert ids(tracker, 1.0) == []


def test_a_full_lease_duration_passes_after_a_deadline_reset() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.reset_deadlines(9.0)
    assert ids(tracker, 18.9) == [0]
    assert ids(tracker, 19.0) == []
    tracker.reset_deadlines(20.0)
    assert ids(tracker, 20.0) == [], "a verdict stands until the Lease changes"


def test_unobserved_time_does_not_count_against_brokers() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.discount_gap(4.0, 9.0)
    assert ids(tracker, 13.9) == [0]
    assert ids(tracker, 14.0) == []
    tracker.observe([replace(RUNNING, resource_version="2")], 20.0)
    tracker.discount_gap(59.0, 80.0)
    assert ids(tracker, 88.9) == [0]
    assert ids(tracker, 89.0) == []


def test_a_repeatedly_stalled_controller_still_detects_dead_brokers() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    now = 0.0
    while ids(tracker, now):
        now += 1.5
        tracker.discount_gap(1.5, now)
        assert now <= 21.0
    assert now > 19.0
    tracker.observe([replace(RUNNING, resource_version="2")], now)
    assert ids(tracker, now + 9.0) == [0]
    tracker.discount_gap(1.5, now + 9.0)
    assert ids(tracker, now + 11.0) == [0], "a renewal begins anew"


def test_an_ended_process_is_down_at_once_until_another_incarnation_shows() -> None:
    tracker = LivenessTracker()
    tracker.observe([RUNNING], 0.0)
    tracker.process_ended(0)
    assert ids(tracker, 0.1) == []
    tracker.observe([replace(RUNNING, resource_version="2")], 0.2)  # a renewal that was on its way
    assert ids(tracker, 0.2) == []
    tracker.observe([replace(RUNNING, incarnation="b", resource_version="3")], 0.3)
    assert ids(tracker, 0.3) == [0]


def test_a_former_incarnation_is_down_before_it_is_even_seen() -> None:
    tracker = LivenessTracker()
    tracker.process_ended(0, "a")
    tracker.observe([RUNNING], 0.0)
    assert ids(tracker, 0.0) == []
    tracker.observe([replace(RUNNING, incarnation="b", resource_version="2")], 0.1)
    assert ids(tracker, 0.1) == [0]


@pytest.mark.parametrize(
    ("change", "live"),
    [
        ({"state": BrokerPhase.STARTING}, []),
        ({"incarnation": ""}, []),
        ({"state": BrokerPhase.DRAINING}, [0]),
    ],
)
def test_which_lease_states_count_as_live(change: dict[str, Any], live: list[int]) -> None:
    tracker = LivenessTracker()
    tracker.observe([replace(RUNNING, **change)], 0.0)
    assert ids(tracker, 0.0) == live
