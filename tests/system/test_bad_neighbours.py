"""A short run of `tests.crash.neighbours`."""

from pathlib import Path

import pytest
from tests.crash.neighbours import BROKERS, Extent, run

pytestmark = pytest.mark.long_running
# The request memory is 256 MiB by default; what is beyond that plus slack is growth.
MEMORY_GROWTH_MIB = 450


def test_one_client_cannot_stop_all_others(tmp_path: Path) -> None:
    outcome = run(Extent(seconds=3, connections=300, topics=20, partitions=5, members=30), tmp_path)
    assert outcome.ok, str(outcome)
    assert outcome.verdict.sent == outcome.verdict.acked == outcome.verdict.read > 200
    assert not outcome.client_errors
    assert all(did["rounds"] for did in outcome.neighbours.values()), str(outcome)
    alone, beside = outcome.phases
    growth_mib = [after - before for before, after in zip(alone.memory_mib, beside.memory_mib, strict=True)]
    assert len(growth_mib) == BROKERS
    assert max(growth_mib) < MEMORY_GROWTH_MIB, growth_mib
