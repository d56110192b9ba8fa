"""The timers that remove a static member after its client has died."""

from dataclasses import replace

from tests.harness.group.consumers import GROUP, SESSION_TIMEOUT_MS, Consumer, Coordinator

from strandline_broker.group.classic.protocol import JOIN
from strandline_broker.group.requests import LeaveRequest, LeavingMember


def test_a_member_expires_although_its_rejoin_took_longer_than_its_session():
    coordinator = Coordinator(a=1)
    coordinator.rebalance(Consumer("", "pod-0"))
    coordinator.auto_commit = False
    coordinator.start_join(Consumer("", "pod-0"))
    coordinator.wait(SESSION_TIMEOUT_MS)
    coordinator.commit_next()
    coordinator.wait(SESSION_TIMEOUT_MS - 1)
    assert not coordinator.group.is_empty
    coordinator.wait(1)
    assert coordinator.group.is_empty


def test_a_rebalance_timeout_of_zero_causes_no_busy_loop():
    coordinator = Coordinator(a=2)
    coordinator.rebalance(Consumer("", "pod-0"), Consumer("", "pod-1"))
    coordinator.send(replace(coordinator.join_of(Consumer("", "pod-0")), rebalance_timeout_ms=0))
    coordinator.start(LeaveRequest(GROUP, (LeavingMember("", "pod-1"),)))
    coordinator.fire((JOIN, GROUP))
    assert min(coordinator.timers.values()) > coordinator.now_ms
