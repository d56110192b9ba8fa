"""When leaderships return to the preferred replicas."""

from strandline_cluster.model import BrokerIdentity, BrokerLease, BrokerPhase, ClusterState, Leaving
from strandline_operator.controller.brokers.elections import PAUSE_S, LeaderBalance, expected_brokers

RUNNING = BrokerLease(0, "a", 5, {}, state=BrokerPhase.RUNNING, cluster="demo", uid="u", resource_version="1")


def test_leaderships_return_after_a_stable_period() -> None:
    balance = LeaderBalance()
    zero, one = BrokerIdentity(0, 1, "a"), BrokerIdentity(1, 1, "a")
    balance.observe([zero], {0, 1}, 0.0)
    assert balance.wait_s(100.0, 10.0) is None, "a broker is missing"
    balance.observe([zero, one], {0, 1}, 100.0)
    balance.observe([zero, one], {0, 1}, 105.0)
    assert balance.wait_s(105.0, 10.0) == 5.0
    assert balance.wait_s(110.0, 10.0) == 0.0
    balance.returned(110.0)
    assert balance.wait_s(110.0, 10.0) == PAUSE_S
    balance.observe([zero, one._replace(draining=True)], {0, 1}, 111.0)
    assert balance.wait_s(200.0, 10.0) is None, "a broker is about to stop"
    balance.observe([zero, one._replace(incarnation="b")], {0, 1}, 200.0)
    assert balance.wait_s(205.0, 10.0) == 5.0
    balance.observe(
        [zero, one._replace(incarnation="c")], {0, 1}, 206.0
    )  # a restart that nobody saw otherwise
    assert balance.wait_s(210.0, 10.0) == 6.0
    balance.observe([zero, one._replace(incarnation="c")], {0, 1, 2}, 220.0)
    assert balance.wait_s(300.0, 10.0) is None, "the Cluster grew, and the new broker does not run"


def test_leaderships_do_not_wait_for_brokers_that_leave_or_never_ran() -> None:
    state = ClusterState("demo", leaving={2: Leaving(1)})
    expected = expected_brokers(4, {0, 1, 2}, state)
    assert expected == {0, 1}, "2 leaves, and no machine has room for 3"
    balance = LeaderBalance()
    zero, one, two = (BrokerIdentity(broker_id, 1, "a") for broker_id in range(3))
    balance.observe([zero, one, two._replace(draining=True)], expected, 0.0)
    assert balance.wait_s(0.0, 10.0) == 10.0, "its disk may be full for as long as it likes"
    balance.observe([zero, one], expected, 5.0)
    assert balance.wait_s(10.0, 10.0) == 0.0
    assert expected_brokers(4, {0, 1, 2, 3}, None) == {0, 1, 2, 3}
