"""Mutants that each remove one rule for a cluster store that works only in part."""

from collections.abc import Callable

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.impaired_store import (
    NEEDLESS_ELECTION,
    NOT_NAMED,
    ONE_BROKER,
    OUTAGE,
    TOO_MANY_WRITES,
)
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.mutant import step

from strandline_broker.replica import isr_keeper
from strandline_broker.server.successor_watch import SuccessorWatch
from strandline_cluster.partitions import transitions
from strandline_cluster.stores.write_timeout import WriteTimeout
from strandline_operator.controller import decisions
from strandline_operator.controller.brokers.liveness import LivenessTracker


def _mutant(
    text: str, patches: Callable[[], list[Patch]], rule: str, how: str, party: str, *, kills: bool = False
) -> CombinedMutant:
    steps = (step(1.0, "long-impairment", how=how, party=party, kills=kills),)
    return CombinedMutant(text, patches, steps, rule=rule, topics=(QUIET_TOPIC,))


def _always_rejoin() -> list[Patch]:
    def grow_isr(*args, disconnected, **options):
        return transitions.grow_isr(*args, **options)

    return [(isr_keeper, "grow_isr", grow_isr)]


def _ignore_probes() -> list[Patch]:
    return [(LivenessTracker, "probe_succeeded", lambda *args: None)]


STORE_MUTANTS = {
    "successor-not-sought": _mutant(
        "a leader without the store does not query its followers",
        lambda: [(SuccessorWatch, "_has_lost_store", lambda self: False)],
        OUTAGE,
        "unreachable",
        ONE_BROKER,
    ),
    "disconnected-broker-rejoins": _mutant(
        "leaders add a broker with an expired Lease to every ISR",
        _always_rejoin,
        TOO_MANY_WRITES,
        "unreachable",
        ONE_BROKER,
    ),
    "disconnected-broker-is-dead": _mutant(
        "a responding broker with an expired Lease loses the roles that no other broker can take",
        lambda: [(transitions, "keep_disconnected", lambda *args, **options: None)],
        OUTAGE,
        "unreachable",
        ONE_BROKER,
    ),
    "slow-broker-expires": _mutant(
        "a broker with slow writes gets no more time than others",
        lambda: [(LivenessTracker, "_slow_renewal_s", lambda *args: 0.0)],
        TOO_MANY_WRITES,
        "slow",
        ONE_BROKER,
    ),
    "throttled-brokers-are-dead": _mutant(
        "the controller deposes brokers that are all throttled",
        _ignore_probes,
        OUTAGE,
        "throttled",
        "brokers",
    ),
    "verdict-outlives-outage": _mutant(
        "the controller deposes brokers once it can write again",
        _ignore_probes,
        NEEDLESS_ELECTION,
        "read-only",
        "all",
    ),
    "write-timeout-fixed": _mutant(
        "a write always has the short timeout",
        lambda: [(WriteTimeout, "record", lambda *args: None)],
        OUTAGE,
        "slow",
        "all",
        kills=True,
    ),
    "store-fault-not-reported": _mutant(
        "the status does not name the API server",
        lambda: [(decisions, "api_server_problems", lambda world: ())],
        NOT_NAMED,
        "throttled",
        "brokers",
    ),
}
