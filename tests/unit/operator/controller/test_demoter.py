"""The state machine of demotions, over times that are too long for a simulated cluster."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.harness.mutation.source_mutant import mutate

from strandline_cluster.model import CLUSTER, BrokerLease, BrokerPhase, Cluster, ClusterState, new_object
from strandline_cluster.model.slow_peers import SlowCause, SlowPeer
from strandline_cluster.partitions.demotions import demoted_id, last_demotion
from strandline_cluster.reports.reasons import Reason
from strandline_operator.controller.brokers import demotion
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World

STEP_S = 10
DAY_S = 24 * 3600


class Bench:
    def __init__(self, brokers=3):
        self.demoter = demotion.Demoter()
        self.now = 0
        self.cluster = Cluster.from_object(new_object(CLUSTER, "c", {"replicas": brokers}, uid="u"))
        self.state = ClusterState(cluster="c", has_annotations=True)
        self.leases = {
            number: BrokerLease(number, "first", 1, {}, state=BrokerPhase.RUNNING)
            for number in range(brokers)
        }
        self.notices = []
        self.messages = []

    @property
    def demoted(self):
        return demoted_id(self.state, self.leases)

    def change(self, broker_id, **changes):
        self.leases[broker_id] = replace(self.leases[broker_id], **changes)

    def report(self, slow_id, cause=SlowCause.VOLUME):
        """Let all other brokers name this one, or none if it is None."""
        named = () if slow_id is None else (SlowPeer(slow_id, self.leases[slow_id].incarnation, cause),)
        for number in self.leases:
            self.change(number, slow_peers=() if number == slow_id else named)

    def cut_links(self, broker_id, *peer_ids):
        """Let both ends of each link name each other as unreachable, and keep their other reports."""
        for peer_id in peer_ids:
            for witness_id, named_id in ((broker_id, peer_id), (peer_id, broker_id)):
                others = [peer for peer in self.leases[witness_id].slow_peers if peer.broker_id != named_id]
                self.change(
                    witness_id, slow_peers=(*others, SlowPeer(named_id, "first", SlowCause.UNREACHABLE))
                )

    def run(self, seconds, dead_id=None, **observations):
        live = tuple(
            lease.identity for lease in self.leases.values() if lease.held and lease.broker_id != dead_id
        )
        for _ in range(seconds // STEP_S):
            self.now += STEP_S
            world = World(
                "c",
                1000 * self.now,
                self.cluster,
                state=self.state,
                live=live,
                leases=self.leases,
                **observations,
            )
            self.messages = [problem.message for problem in demotion.demotion_problems(world)]
            write = self.demoter.step(world, self.now).write
            if write is not None:
                assert [value or "" for _, value in write.tests] == [self.state.demotion]
                self.state = replace(self.state, demotion=write.operations[0]["value"])
                self.notices += [notice.reason for notice in write.notices]
        return self.demoted


@pytest.fixture
def bench():
    bench = Bench()
    bench.report(2)
    return bench


def count_demotions_under_load(bench, seconds):
    """The fault shows only while the broker has roles."""
    while bench.now < seconds:
        bench.report(2 if bench.demoted is None else None)
        bench.run(2 * STEP_S)
    return last_demotion(bench.state).number


def test_a_fault_that_needs_load_causes_ten_demotions_a_day(bench):
    assert count_demotions_under_load(bench, DAY_S) == 10


def test_a_constant_hold_time_would_cause_more_within_an_hour(bench, monkeypatch):
    monkeypatch.setattr(demotion, "HOLD_FACTOR", 1)
    assert count_demotions_under_load(bench, 3600) > 10


def test_a_second_broker_waits_for_the_first_and_for_the_cool_down(bench):
    assert bench.run(30) == 2
    bench.report(1)
    assert bench.run(60) == 2
    assert bench.run(600) is None
    assert bench.run(10) == 1
    assert last_demotion(bench.state).hold_ms == demotion.FIRST_HOLD_MS, "it is no relapse"
    assert bench.notices == ["BrokerDemoted", "DemotionEnded", "BrokerDemoted"]


def test_a_second_broker_would_not_wait_if_the_first_demotion_were_ignored(bench, monkeypatch):
    assert bench.run(30) == 2
    mutate(monkeypatch, demotion.Demoter, "step", "not last.ended_at_ms", "False")
    bench.report(1)
    assert bench.run(60) == 1


def test_a_dead_broker_does_not_count_as_recovered(bench):
    assert bench.run(30) == 2
    assert bench.run(80, dead_id=2) is None
    assert not last_demotion(bench.state).has_recovered


def test_the_condition_does_not_promise_that_a_dead_broker_returns(bench):
    assert bench.run(60) == 2
    assert bench.run(10, dead_id=2) == 2
    assert "is down" in bench.messages[0]
    assert "drain" not in bench.messages[0]
    bench.run(10, dead_id=2, disconnected=(bench.leases[2].identity,))
    assert "it returns after" in bench.messages[0]


def test_a_restart_ends_the_demotion_without_raising_the_hold_time(bench):
    assert bench.run(30) == 2
    bench.change(2, incarnation="second")
    assert bench.demoted is None
    assert bench.run(60) is None, "the reports name the former process"
    bench.report(2)
    assert bench.run(30) == 2
    assert last_demotion(bench.state).hold_ms == demotion.FIRST_HOLD_MS


@pytest.mark.parametrize(
    "change",
    [
        {"state": BrokerPhase.DRAINING},
        {"writable": False},
        {"incarnation": ""},
        {"slow_peers": ()},
    ],
)
def test_a_demotion_needs_two_healthy_witnesses(bench, change):
    bench.change(0, **change)
    assert bench.run(60) is None


@pytest.mark.parametrize("observation", ["is_store_impaired", "has_late_broker"])
def test_no_demotion_begins_while_leases_are_overdue(bench, observation):
    assert bench.run(60, **{observation: True}) is None
    assert bench.run(30) == 2


def test_an_unreachable_broker_must_confirm_that_it_runs(bench):
    bench.report(2, SlowCause.UNREACHABLE)
    assert bench.run(60) is None
    bench.change(2, slow_peers=tuple(SlowPeer(number, "first", SlowCause.UNREACHABLE) for number in (0, 1)))
    assert bench.run(20) == 2


@pytest.mark.parametrize("text", ["{", "[]", '{"broker": 2}'])
def test_a_malformed_record_is_replaced(bench, text):
    bench.state = replace(bench.state, demotion=text)
    assert bench.demoted is None
    assert bench.run(30) == 2


UPDATE = Problem(Reason.ROLLING_UPDATE, "waiting")


def cut(bench):
    bench.report(2, SlowCause.UNREACHABLE)
    bench.change(2, slow_peers=tuple(SlowPeer(number, "first", SlowCause.UNREACHABLE) for number in (0, 1)))


def test_an_update_ends_a_demotion_only_once_it_has_begun(bench):
    assert bench.run(60, outside=(replace(UPDATE, has_begun=False),)) == 2
    assert bench.run(60, outside=(UPDATE,)) is None


def test_a_cut_broker_is_demoted_during_an_update_until_the_cut_ends(bench):
    cut(bench)
    assert bench.run(60, outside=(UPDATE,)) == 2
    bench.report(None)
    assert bench.run(20, outside=(UPDATE,)) is None
    assert bench.notices == ["BrokerDemoted", "DemotionEnded"]


def test_a_broker_counts_as_unreachable_only_during_the_cut(bench):
    for _ in range(2):
        cut(bench)
        assert bench.run(30) == 2
        assert last_demotion(bench.state).cause is SlowCause.UNREACHABLE
        bench.report(None)
        assert bench.run(10) == 2
        assert last_demotion(bench.state).cause is SlowCause.NETWORK


@pytest.mark.parametrize(("cause", "advice"), [(SlowCause.VOLUME, "IOPS"), (SlowCause.EVENT_LOOP, "CPU")])
def test_the_advice_fits_the_cause(bench, cause, advice):
    bench.report(2, cause)
    bench.run(60)
    assert advice in bench.messages[0]


def test_the_condition_blames_nothing_after_a_cut_has_ended(bench):
    cut(bench)
    bench.run(30)
    bench.report(None)
    assert bench.run(30) == 2
    assert "no longer report" in bench.messages[0]
    assert "network" not in bench.messages[0]


@pytest.mark.parametrize(("leader", "demoted"), [(0, None), (2, 2)])
def test_a_new_process_that_its_peers_cannot_resolve_is_demoted_only_if_it_leads(bench, leader, demoted):
    cut(bench)
    bench.change(
        2, slow_peers=tuple(peer._replace(is_never_reached=True) for peer in bench.leases[2].slow_peers)
    )
    slice_ = SimpleNamespace(groups=[(SimpleNamespace(replicas=(0, 1, 2), leader=leader), 1)])
    assert bench.run(40, unresolved=frozenset({2}), sets=(SimpleNamespace(slices=[slice_]),)) == demoted
    assert bench.run(20) == 2
    bench.report(None)
    assert bench.run(10) is None
    bench.report(2)
    assert bench.run(30) == 2
    assert last_demotion(bench.state).hold_ms == demotion.FIRST_HOLD_MS


@pytest.fixture
def six(monkeypatch):
    """Six brokers that all share partitions."""

    def all_others(world):
        return {broker_id: world.live_by_id.keys() - {broker_id} for broker_id in world.live_by_id}

    monkeypatch.setattr(demotion, "_live_peers", all_others)
    return Bench(6)


@pytest.mark.parametrize("peer_ids", [(1,), (0, 1, 3, 4, 5)])
def test_a_cut_broker_replaces_a_slow_one_for_as_long_as_the_cut_lasts(six, peer_ids):
    six.report(0)
    assert six.run(30) == 0
    six.cut_links(2, *peer_ids)
    assert six.run(900) == 2
    assert six.notices == ["BrokerDemoted", "DemotionEnded", "BrokerDemoted"]


def test_a_slow_broker_does_not_hide_that_a_link_is_still_cut(six):
    six.cut_links(2, 1)
    assert six.run(30) == 2
    six.report(0)
    six.cut_links(2, 1)
    assert six.run(120) == 2


@pytest.mark.usefixtures("six")
@pytest.mark.parametrize("brokers", [3, 6])
@pytest.mark.parametrize("cause", [SlowCause.VOLUME, SlowCause.EVENT_LOOP])
def test_a_cut_link_keeps_its_demotion_while_slowness_follows_the_load(brokers, cause):
    bench = Bench(brokers)
    bench.cut_links(2, 1)
    assert bench.run(30) == 2
    for _ in range(6):
        bench.report(2 if bench.demoted == 1 else 1, cause)
        bench.cut_links(2, 1)
        bench.run(30)
    assert bench.notices == ["BrokerDemoted"]


def test_the_slow_end_of_a_cut_link_is_demoted_although_a_broker_is_down(six):
    six.report(1)
    six.cut_links(2, 1)
    assert six.run(30, dead_id=5) == 1


def test_a_cut_link_to_a_full_broker_does_not_demote_the_healthy_end(six):
    six.change(1, writable=False)
    six.cut_links(2, 1)
    assert six.run(30) == 1


def test_the_common_end_of_several_cut_links_is_demoted(six):
    six.cut_links(0, 1, 2)
    assert six.run(30) == 0


@pytest.mark.parametrize("slow_id", [0, None])
def test_a_cut_link_of_the_demoted_broker_demotes_no_other(six, slow_id):
    six.report(0)
    assert six.run(30) == 0
    six.report(slow_id)
    six.cut_links(0, 2)
    assert six.run(120) == 0


def test_only_a_cut_broker_is_demoted_while_another_has_a_full_disk(six):
    six.change(5, writable=False)
    six.report(2)
    assert six.run(60) is None
    six.cut_links(2, 0, 1, 3, 4)
    assert six.run(30) == 2


def test_no_cut_broker_is_demoted_while_another_could_not_learn_of_new_leaders(six):
    six.cut_links(2, 1)
    assert six.run(60, dead_id=5, disconnected=(six.leases[5].identity,)) is None
    assert six.run(30, dead_id=5) == 2
