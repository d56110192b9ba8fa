"""What counts as lasting overload, when it causes a Rebalance, and which sizes a plan balances."""

from dataclasses import replace
from uuid import UUID

import pytest
from tests.harness.cluster.support import partition_set

from strandline_cluster.model import (
    CLUSTER,
    LABEL_CREATED_BY,
    REBALANCE,
    BrokerIdentity,
    BrokerLease,
    Cluster,
    PartitionState,
    Rebalance,
    ReplicaRef,
    new_object,
)
from strandline_cluster.model.rebalance import CAUSE_OVERLOAD, LABEL_CAUSE
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.brokers import balancing
from strandline_operator.controller.brokers.load_history import (
    LoadHistory,
    LoadReport,
    Measurements,
    parse_load_report,
)
from strandline_operator.controller.brokers.rebalances import Rebalances, Scaling, make_plan
from strandline_operator.controller.status.topic_sizes import TopicBytes
from strandline_operator.controller.world import World, group_sets

GIB = 1 << 30
TOPIC_ID = UUID(int=1)
NOW_MS = 1_800_000_000_000


def report(*led, other=0.0, size=0, room=None):
    loads = {(TOPIC_ID, number): load for number, load in enumerate(led)}
    return LoadReport(sum(led) + other, loads, {}, len(led), size, {}, room)


SKEWED = {0: report(0.4, 0.4), 1: report(other=0.2), 2: report(other=0.2)}
EVEN = {0: report(0.2, 0.2), 1: report(other=0.4), 2: report(other=0.4)}


class Minutes:
    """A history with the default window, and a round every minute."""

    def __init__(self):
        self.history, self.minute = LoadHistory(), 0

    def run(self, count, reports, layout="a"):
        for _ in range(count):
            self.history.add(reports, layout, 60 * self.minute, 900)
            self.minute += 1
        return self.history.measurements


def test_a_new_controller_waits_for_a_whole_window():
    minutes = Minutes()
    assert minutes.run(15, SKEWED).overloaded == set()
    assert minutes.run(1, SKEWED).overloaded == {0}


@pytest.mark.parametrize(
    ("first", "others", "overloaded"),
    [
        pytest.param(report(0.2, 0.25), report(), set(), id="below half a broker"),
        pytest.param(report(0.4, 0.4), report(other=0.6), set(), id="near the average"),
        pytest.param(report(0.9, other=0.05), report(), set(), id="a hot partition alone"),
        pytest.param(report(0.7, 0.25), report(), {0}, id="a hot partition with a neighbour"),
        pytest.param(report(size=60, room=40), report(size=20, room=80), {0}, id="a full volume"),
        pytest.param(report(size=40, room=60), report(size=1, room=99), set(), id="a half-empty volume"),
        pytest.param(report(size=60), report(size=1), set(), id="a volume of unknown size"),
    ],
)
def test_what_counts_as_overload(first, others, overloaded):
    assert Minutes().run(20, {0: first, 1: others, 2: others}).overloaded == overloaded


def test_a_spike_is_not_overload_and_a_dip_does_not_hide_it():
    minutes = Minutes()
    minutes.run(20, EVEN)
    assert minutes.run(10, SKEWED).overloaded == set()
    assert minutes.run(1, EVEN).overloaded == set()
    assert minutes.run(4, SKEWED).overloaded == {0}


def test_the_load_of_copying_is_ignored_and_the_window_starts_again():
    minutes = Minutes()
    before = minutes.run(20, EVEN)
    assert minutes.run(5, SKEWED, layout=None) == before
    assert minutes.run(1, SKEWED, layout="b") == before, "this report covers the end of the copying"
    assert minutes.run(14, SKEWED, layout="b").overloaded == set()
    assert minutes.run(1, SKEWED, layout="b").overloaded == {0}


def test_while_a_broker_reports_no_load_nothing_is_overloaded_and_the_averages_expire():
    minutes = Minutes()
    minutes.run(20, SKEWED)
    found = minutes.run(1, None)
    assert (found.overloaded, len(found.partitions)) == (set(), 2)
    assert minutes.run(15, None) == Measurements()


def test_a_hot_partition_stays_reported_across_a_scale_up_until_it_cools():
    minutes, hot = Minutes(), {0: report(0.9)}
    assert minutes.run(15, hot).hot == set()
    assert minutes.run(1, hot).hot == {(TOPIC_ID, 0)}
    assert minutes.run(3, hot, layout="b").hot == {(TOPIC_ID, 0)}
    assert minutes.run(3, {0: report(0.1)}, layout="b").hot == set()


@pytest.mark.parametrize(
    "change",
    [
        {"load": 1.5},
        {"load": float("nan")},
        {"load": "1"},
        {"sizeBytes": -1},
        {"busiest": [{}]},
        {"largest": 3},
    ],
)
def test_a_malformed_report_is_rejected(change):
    body = {"load": 0.5, "replicas": 0, "sizeBytes": 0, "busiest": [], "largest": []}
    assert parse_load_report({}) is None
    assert parse_load_report({"load": body}).load == 0.5
    with pytest.raises(ValueError, match=r"is not a|malformed"):
        parse_load_report({"load": body | change})


def stored(kind, name, spec, status=None, **options):
    obj = new_object(kind, name, spec, **options)
    obj["metadata"] |= {
        "uid": name,
        "resourceVersion": "1",
        "generation": 1,
        "creationTimestamp": format_time(0),
    }
    return obj | {"status": status or {}}


def rebalance(*, ended_minutes_ago=None, for_overload=False, mode="Run"):
    labels = {LABEL_CREATED_BY: "operator"} | ({LABEL_CAUSE: CAUSE_OVERLOAD} if for_overload else {})
    ended = (
        {}
        if ended_minutes_ago is None
        else {"completionTime": format_time(NOW_MS - 60_000 * ended_minutes_ago)}
    )
    spec = {"clusterRef": {"name": "demo"}, "mode": mode}
    return Rebalance.from_object(stored(REBALANCE, "demo-1", spec, ended, labels=labels))


def world(*rebalances, mode="Continuous", live=3, started=3, draining=None, **fields):
    return World(
        "demo",
        NOW_MS,
        cluster=Cluster.from_object(stored(CLUSTER, "demo", {"replicas": 3, "rebalance": mode})),
        live=tuple(BrokerIdentity(b, 1, "a", None, draining=b == draining) for b in range(live)),
        leases={b: BrokerLease(b, "a", 1, {}) for b in range(started)},
        rebalances=rebalances,
        **{"measurements": Measurements(overloaded=frozenset({0})), **fields},
    )


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (world(), True),
        (world(mode="Automatic"), False),
        (world(live=2), False),
        pytest.param(world(draining=2), False, id="a broker cannot write"),
        pytest.param(world(live=2, started=2), True, id="a new broker waits for a node"),
        (world(rebalance()), False),
        (world(rebalance(mode="DryRun")), True),
        (world(rebalance(ended_minutes_ago=14)), False),
        (world(rebalance(ended_minutes_ago=15)), True),
        (world(rebalance(ended_minutes_ago=59, for_overload=True)), False),
        (world(rebalance(ended_minutes_ago=60, for_overload=True)), True),
    ],
)
def test_overload_causes_at_most_one_rebalance_per_hour(given, expected):
    assert balancing.needs_relief(given) is expected


@pytest.mark.parametrize(("mode", "intent"), [("Continuous", frozenset()), ("Automatic", None)])
def test_scaling_or_another_mode_cancels_a_rebalance_for_overload(mode, intent):
    decision = Scaling()
    Rebalances(world(rebalance(for_overload=True), mode=mode), intent, decision).decide()
    (write,) = decision.statuses
    assert {"op": "add", "path": "/status/phase", "value": "Cancelled"} in write.patch.operations
    assert [action.name for action in decision.actions] == ([] if intent is None else ["demo-2"])


def test_a_new_controller_does_not_plan_for_overload_by_counts():
    decision = Scaling()
    Rebalances(world(rebalance(for_overload=True), measurements=Measurements()), None, decision).decide()
    (write,) = decision.statuses
    assert {"op": "add", "path": "/status/phase", "value": "Cancelled"} in write.patch.operations
    assert decision.unplanned is None


def test_the_operator_skips_a_name_that_a_user_has_taken():
    decision, preview = Scaling(), stored(REBALANCE, "demo-1", {"clusterRef": {"name": "demo"}})
    Rebalances(world(Rebalance.from_object(preview)), None, decision).decide()
    assert [action.name for action in decision.actions] == ["demo-2"]


def planned(given, request):
    (write,), _ = make_plan(given, request, {})
    return {
        operation["path"].removeprefix("/status/"): operation["value"] for operation in write.patch.operations
    }


def topic_on(brokers):
    slice_ = partition_set(*(PartitionState((b,), (ReplicaRef(b, 1),), leader=b) for b in brokers))
    return slice_.topic_id, group_sets([slice_], {})


def test_a_plan_balances_what_replicas_occupy_and_copies_only_what_the_bucket_lacks():
    topic_id, sets = topic_on([0, 0, 0, 1, 1, 1, 2, 2, 2])
    largest = {(topic_id, number): 30 * GIB for number in range(3)}
    given = world(
        sets=sets,
        tiers={topic_id: TopicBytes(size=900 * GIB, unprotected=9 * GIB, stored=891 * GIB)},
        measurements=Measurements(largest=largest, typical_bytes=dict.fromkeys(range(3), GIB)),
    )
    moves = planned(given, rebalance())["plan"]
    assert sorted(move["to"] for move in moves if move["partition"] < 3) == [[1], [2]]
    assert {move["bytes"] for move in moves} == {GIB}
    assert planned(replace(given, cluster=world(mode="Automatic").cluster), rebalance())["plan"] == []


def test_a_rebalance_for_overload_has_at_most_twenty_moves():
    given = world(sets=topic_on([0] * 60)[1])
    assert [planned(given, rebalance(for_overload=cause))["moves"] for cause in (False, True)] == [40, 20]
