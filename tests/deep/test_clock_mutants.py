"""Each rule for clocks is needed: without it, a scenario fails in the expected way."""

from functools import partial

import pytest
from tests.harness.brokers import wrong_clocks
from tests.harness.brokers.wrong_clocks import MONTH_MS
from tests.harness.mutation.source_mutant import mutate
from tests.harness.search import sample
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.coordinator.runtime import CoordinatorRuntime
from strandline_broker.log.compaction import cleaner
from strandline_broker.log.compaction.cleaner_worker import InlineWorker
from strandline_broker.log.housekeeping.upkeep import LogUpkeep
from strandline_broker.server.broker import Broker
from strandline_broker.server.clocks import watch
from strandline_broker.server.clocks.watch import ClockWatch
from strandline_broker.tiering.retention import TieredRetention
from strandline_operator.controller import decisions
from strandline_operator.controller.runtime.checked_clock import CheckedClock
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.topics import lifecycle, retention_period

AHEAD, BEHIND = wrong_clocks.broker_jumps_ahead, wrong_clocks.broker_falls_behind
START_AHEAD = wrong_clocks.cluster_starts_with_broker_ahead
START_BEHIND = wrong_clocks.cluster_starts_with_broker_behind
OPERATOR_AHEAD = partial(
    wrong_clocks.control_plane_is_wrong, clock="operator", jump_ms=MONTH_MS, restarts=False
)
OPERATOR_BEHIND = partial(OPERATOR_AHEAD, jump_ms=-MONTH_MS, restarts=True)
SERVER_AHEAD = partial(OPERATOR_AHEAD, clock="server", restarts=True)
SERVER_BEHIND = partial(OPERATOR_BEHIND, clock="server")
TRUSTS_CLOCK = "world.has_certainly_passed(", "world.now_ms >= ("

# The scenario, the expected failure, and the arguments of `mutate`.
MUTANTS = {
    "no vote": (AHEAD, "early", (ClockWatch, "_vote", "voter_count == 1", "True")),
    "own clock without a majority": (
        AHEAD,
        "early",
        (
            ClockWatch,
            "_vote",
            "continued_time(self._agreed, readings)",
            "self._agreed and AgreedTime(self._own_lead_ms, self._own_lead_ms)",
        ),
    ),
    "a tie decides": (BEHIND, "rejected", (watch, "majority_lead_ms", "upper_ms - lower_ms", "0")),
    "no inherited time": (
        BEHIND,
        "rejected",
        (ClockWatch, "_vote", "continued_time(self._agreed, readings)", "self._agreed"),
    ),
    "no joint jump": (
        AHEAD,
        "never",
        (ClockWatch, "_vote", "= AgreedTime(", "= self._agreed or AgreedTime("),
    ),
    "no report": (AHEAD, "report", (ClockWatch, "_report_skew", "REPORT_AFTER_S", "1e9")),
    "stopped brokers do not count": (
        START_AHEAD,
        "early",
        (ClockWatch, "_other_voters", "cluster.replicas", "0"),
    ),
    "a minority decides": (START_AHEAD, "early", (watch, "majority_lead_ms", "2 * len", "9 * len")),
    "local retention": (
        START_AHEAD,
        "early.*local",
        (Broker, "_retention_delay_ms", "+ clock_delay", "+ 0 * clock_delay"),
    ),
    "retention on a full disk": (
        START_AHEAD,
        "early.*local",
        (LogUpkeep, "apply_retention", "clock_delay", "0 * clock_delay"),
    ),
    "tiered retention": (
        START_AHEAD,
        "early.*tiered",
        (TieredRetention, "_retention_time_ms", "earliest_ms", "now_ms"),
    ),
    "producers": (
        START_AHEAD,
        "early.*producers",
        (LogUpkeep, "sweep", "unconfirmed_ms", "0 * unconfirmed_ms"),
    ),
    "compaction lag": (START_AHEAD, "early.*lagging", (cleaner, "candidate", "- delay_ms", "")),
    "tombstones": (
        START_AHEAD,
        "early.*tombstones",
        (InlineWorker, "_is_expired", "self._job.unconfirmed_ms", "0"),
    ),
    "delete horizon": (
        START_BEHIND,
        "early.*tombstones",
        (cleaner.LogCleaner, "_build_job", ".latest_ms", ".now_ms"),
    ),
    "cleaning without a second clock": (
        START_BEHIND,
        "early.*tombstones",
        (cleaner.LogCleaner, "_choose_log", "earliest_ms", "now_ms"),
    ),
    "sweep of a coordinator": (
        START_AHEAD,
        "early.*offsets",
        (CoordinatorRuntime, "_on_timer", "earliest_ms", "now_ms"),
    ),
    "sweep waits for a wrong deadline": (
        START_AHEAD,
        "never.*offsets",
        (CoordinatorRuntime, "_on_timer", "if now_ms == 0", "if now_ms < deadline_ms"),
    ),
    "unchecked operator": (OPERATOR_AHEAD, "early", (CheckedClock, "compare", "server_ms is None", "True")),
    "no pass after a jump": (
        OPERATOR_AHEAD,
        "report|never",
        (Controller, "_follow_clock", "self._enqueue()", "pass"),
    ),
    "stamp of a slow operator": (
        OPERATOR_BEHIND,
        "early",
        (CheckedClock, "compare", "max(server_ms", "max(0"),
    ),
    "stamp of a slow server": (
        SERVER_BEHIND,
        "early",
        (CheckedClock, "compare", "newest_renewal_ms(leases)", "0"),
    ),
    "purge": (SERVER_AHEAD, "early.*purge", (decisions, "decide_purges", *TRUSTS_CLOCK)),
    "shorter retention": (SERVER_AHEAD, "early.*retention", (lifecycle, "decide_retention", *TRUSTS_CLOCK)),
    "shorter grace period": (
        SERVER_AHEAD,
        "early.*period",
        (retention_period, "_next_record", *TRUSTS_CLOCK),
    ),
}


@pytest.mark.parametrize("name", sample(MUTANTS, in_slice=2))
def test_a_scenario_fails_without_its_rule(name, monkeypatch, tmp_path):
    scenario, failure, mutation = MUTANTS[name]
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=failure):
        run_on_virtual_time(scenario(tmp_path))
