"""Clients keep working while the cluster store works only in part. `ImpairedStore` has the checks."""

import pytest
from tests.simulation.combined.impaired_store import ONE_BROKER
from tests.simulation.combined.mode import fixed_schedule
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.mutant import step
from tests.simulation.simulation import run_schedule


@pytest.mark.parametrize(
    ("how", "party", "kills"),
    [
        pytest.param("unreachable", ONE_BROKER, False, id="one broker loses the store"),
        pytest.param("throttled", "brokers", False, id="all brokers are throttled"),
        pytest.param("slow", "all", True, id="a broker dies while a webhook hangs"),
        pytest.param("read-only", "all", False, id="a webhook rejects all writes"),
    ],
)
def test_clients_outlive_an_impaired_store(how: str, party: str, kills: bool) -> None:
    fault = step(1.0, "long-impairment", how=how, party=party, kills=kills)
    verdict = run_schedule(fixed_schedule(fault, topics=(QUIET_TOPIC,)))
    assert verdict.ok, verdict.violations
    assert verdict.counts["long store impairments"] == 1
