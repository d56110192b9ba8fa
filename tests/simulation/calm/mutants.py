"""Each mutant removes a rule that protects a healthy cluster, and has a calm schedule that notices."""

from dataclasses import dataclass, replace

from tests.harness.mutation.patching import Patch
from tests.simulation.calm.checks import BLAMED, DECLARED_DEAD, DEMOTED, PAUSED, TAILS_INTERRUPTED
from tests.simulation.calm.schedule import FIRST_STEP_S, CalmSchedule, calm_schedule
from tests.simulation.mutant import Mutant, step

from strandline_broker.backup.cuts import pieces
from strandline_broker.server import problem_watch
from strandline_broker.server.slowness.probes import Prober
from strandline_broker.server.slowness.watch import SlownessWatch
from strandline_cluster.model import BrokerLease
from strandline_operator.controller.brokers import demotion
from strandline_operator.controller.brokers.liveness import LivenessTracker
from strandline_operator.controller.brokers.new_addresses import NewAddresses


@dataclass(frozen=True)
class CalmMutant(Mutant):
    """A mutant whose steps must break `rule`."""

    rule: str
    pins_peers: bool = False
    has_tails: bool = False

    @property
    def schedule(self) -> CalmSchedule:
        """A calm schedule with these steps alone."""
        return replace(calm_schedule(pins_peers=self.pins_peers, has_tails=self.has_tails), steps=self.steps)


def _only_prompt_probes_count() -> list[Patch]:
    tick = Prober.tick

    def drop_late_probe(prober: Prober, group: object, now: float) -> None:
        if prober._attempts and now >= prober._timeout_at:
            prober.close()
        tick(prober, group, now)

    return [(Prober, "tick", drop_late_probe), (SlownessWatch, "_note_replication", lambda _: None)]


def _only_own_epoch_continues() -> list[Patch]:
    return [
        (pieces, "_has_other_epoch", lambda partition, previous: partition.leader_epoch != previous.epoch)
    ]


_RESTART = (step(FIRST_STEP_S, "restart", node=1, down=1.0),)
_BUSY_CPU = (step(FIRST_STEP_S, "overload", resource="cpu", delay=3.0, lasts=30.0),)
_BUSY_NETWORK = (step(FIRST_STEP_S, "overload", resource="network", delay=2.5, lasts=40.0),)

CALM_MUTANTS = {
    "stale-name-is-a-cut": CalmMutant(
        "peers must reach a new pod at once",
        lambda: [(demotion, "_excused_ids", lambda _: set())],
        _RESTART,
        DEMOTED,
    ),
    "new-address-leads": CalmMutant(
        "leaderships return before clients can resolve the new address",
        lambda: [(NewAddresses, "client_waits_s", lambda *_: {})],
        _RESTART,
        PAUSED,
        pins_peers=True,
    ),
    "redirect-to-new-address": CalmMutant(
        "consumers are redirected to a follower whose new address they cannot resolve",
        lambda: [(BrokerLease, "has_recent_address", False)],
        _RESTART,
        PAUSED,
    ),
    "overload-is-a-cut": CalmMutant(
        "a peer whose probes are late is unreachable", _only_prompt_probes_count, _BUSY_NETWORK, DEMOTED
    ),
    "late-renewal-is-death": CalmMutant(
        "a Lease expires after one late renewal",
        lambda: [(LivenessTracker, "_deadline", lambda _, seen: seen.changed_at + 0.4 * seen.duration_s)],
        _BUSY_CPU,
        DECLARED_DEAD,
    ),
    "late-leader-is-unreachable": CalmMutant(
        "a follower reports every late response",
        lambda: [(problem_watch, "REPORT_AFTER_S", 0.0)],
        _BUSY_NETWORK,
        BLAMED,
    ),
    "new-leader-ends-the-chain": CalmMutant(
        "a leader continues only the tails of its own epoch",
        _only_own_epoch_continues,
        _RESTART,
        TAILS_INTERRUPTED,
        has_tails=True,
    ),
}
