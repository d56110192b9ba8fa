"""Random histories of single components, each checked against a model or an invariant.

The id of a test ends with its seed. Add a seed that found a bug to tests/replay/test_history_seeds.py.
"""

import pytest
from tests.harness.histories import archiver, controller, log, producers, transactions, two_controllers
from tests.harness.mutation.patching import patched
from tests.harness.search import seeds
from tests.simulation.combined.mutants import overlook_changes


@pytest.mark.parametrize("seed", seeds(60, in_slice=15))
def test_log_operations_on_real_files(tmp_path, seed):
    log.check_real_files(tmp_path, seed)


@pytest.mark.parametrize("seed", seeds(150, in_slice=40))
def test_synced_records_survive_power_failures(seed):
    log.check_power_failures(seed)


@pytest.mark.parametrize("seed", seeds(80, in_slice=20))
def test_a_full_disk_loses_nothing(seed):
    log.check_full_disk(seed)


@pytest.mark.parametrize("seed", seeds(40, in_slice=15))
def test_read_committed_from_every_offset(seed):
    transactions.check_read_committed(seed)


@pytest.mark.parametrize("seed", seeds(300, in_slice=30))
def test_a_tiered_log_has_the_producer_state_of_a_full_replay(seed):
    producers.check_producer_history(seed)


@pytest.mark.parametrize("seed", seeds(40, in_slice=15))
def test_compaction_keeps_the_latest_committed_values(seed):
    transactions.check_compaction(seed)


@pytest.mark.parametrize("seed", seeds(20, in_slice=10))
def test_locally_deleted_records_are_in_the_bucket(seed):
    archiver.check_uploads(seed)


@pytest.mark.parametrize("seed", seeds(20, in_slice=5))
def test_incremental_decisions_equal_full_decisions(seed):
    controller.check_incremental_decisions(seed)


@pytest.mark.parametrize("seed", seeds(8, in_slice=4))
def test_two_controllers_write_only_legal_transitions(monkeypatch, seed):
    two_controllers.check_concurrent_writes(seed, monkeypatch)


def test_two_controllers_do_not_hide_a_wrong_incremental_decision(monkeypatch):
    with patched(overlook_changes()), pytest.raises(AssertionError, match="incremental decisions differ"):
        two_controllers.check_concurrent_writes(0, monkeypatch)
