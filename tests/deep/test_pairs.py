"""Every pair of ordinary events in both orders, and the mutants that show that the pairs detect a missing rule."""

import pytest
from tests.harness.operator.clusters.pairs import PAIRS, RARER_PAIRS, Variant, run_pair
from tests.harness.operator.clusters.production_stage import Violation
from tests.harness.search import sample

from strandline_cluster.partitions.placement import Domains
from strandline_operator.clusters import resources
from strandline_operator.controller.brokers import stops
from strandline_operator.controller.brokers.stops import Stop
from strandline_operator.controller.world import World

VARIANTS = {
    "known": Variant(),
    "at once": Variant(gap_s=2.0),
    "long": Variant(
        dead_id=1, crashing_id=0, slow_id=1, drained_id=2, gap_s=50.0, overlap_s=90.0, address_wait_s=60
    ),
}
CASES = [(first, second, variant) for variant in VARIANTS for first, second in PAIRS]
CASES += [(first, second, "known") for first, second in RARER_PAIRS]


@pytest.mark.parametrize(("first", "second", "variant"), sample(CASES, in_slice=20))
def test_a_pair_of_events_breaks_no_rule(first, second, variant):
    run_pair(first, second, VARIANTS[variant])


def forget_absent_brokers(monkeypatch):
    """Give the planner only the live brokers, and let an unknown broker count as a rack of its own."""
    monkeypatch.setattr(World, "located", property(lambda world: dict(world.live_by_id)))
    monkeypatch.setattr(Domains, "keeps_racks", lambda *_: True)


def wait_only_for_readiness_and_addresses(monkeypatch):
    """Remove the waits for pending pods, missing Leases, DNS and cordons."""
    restart = (
        stops._unready_broker,
        stops._min_isr,
        stops._prerequisite,
        stops._api_server,
        stops._new_address,
    )
    monkeypatch.setitem(stops._RULES, Stop.RESTART, restart)
    monkeypatch.setitem(stops._RULES, Stop.EVICTION, (stops._new_address,))
    monkeypatch.setattr(resources, "brokers_between_pods", lambda facts: set())


@pytest.mark.parametrize(
    ("mutate", "first", "second", "variant", "violation"),
    [
        (forget_absent_brokers, "dead", "scale_up", "known", "gave up a zone"),
        (
            wait_only_for_readiness_and_addresses,
            "pending",
            "update",
            "known",
            "took the node of broker 0",
        ),
        (wait_only_for_readiness_and_addresses, "update", "pending", "at once", "took the node of broker 0"),
        (wait_only_for_readiness_and_addresses, "dead", "drain", "known", "below min.insync.replicas"),
        (wait_only_for_readiness_and_addresses, "hung_dns", "drain", "known", "drain .* while DNS hung"),
        (wait_only_for_readiness_and_addresses, "hung_dns", "update", "known", "update .* while DNS hung"),
    ],
)
def test_the_pairs_detect_a_missing_rule(monkeypatch, mutate, first, second, variant, violation):
    mutate(monkeypatch)
    with pytest.raises(Violation, match=violation):
        run_pair(first, second, VARIANTS[variant])
