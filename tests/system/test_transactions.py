"""No transaction is torn, lost or repeated when brokers and clients are killed. `make transactions` runs for longer."""

from pathlib import Path

import pytest
from tests.crash.transactions import TransactionPlan, run
from tests.real.clusters import StrandlineCluster

pytestmark = pytest.mark.long_running
COMMITS = 20
CONFIG = {"offsets.topic.num.partitions": "3", "transaction.state.log.num.partitions": "3"}


def test_transactions_survive_kills_and_pauses(tmp_path: Path) -> None:
    cluster = StrandlineCluster(tmp_path / "cluster", "Strandline", "Fsync", CONFIG)
    try:
        cluster.start()
        outcome = run(
            TransactionPlan(minutes=0.2, seed=3, mean_gap_s=2.0, min_commits=COMMITS),
            cluster,
            tmp_path / "clients",
        )
    finally:
        cluster.discard()
    assert outcome.ok, str(outcome)
    assert outcome.verdict.confirmed >= COMMITS
    assert outcome.copied >= COMMITS
