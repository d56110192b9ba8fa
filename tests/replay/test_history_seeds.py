"""Fixed seeds of the random histories that the deep tier searches."""

import pytest
from tests.crash.power_loss import run_seed
from tests.harness.histories import archiver, controller, log, producers, transactions, two_controllers


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_log_operations_on_real_files(tmp_path, seed):
    log.check_real_files(tmp_path, seed)


@pytest.mark.parametrize("seed", [0, 1, 2, 3, 4])
def test_synced_records_survive_power_failures(seed):
    log.check_power_failures(seed)


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_a_full_disk_loses_nothing(seed):
    log.check_full_disk(seed)


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_read_committed_from_every_offset(seed):
    transactions.check_read_committed(seed)


@pytest.mark.parametrize("seed", [1, 2, 5, 7, 9, 11, 26, 33, 51, 169, 193])
def test_a_tiered_log_has_the_producer_state_of_a_full_replay(seed):
    producers.check_producer_history(seed)


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_compaction_keeps_the_latest_committed_values(seed):
    transactions.check_compaction(seed)


@pytest.mark.parametrize("seed", [0, 1])
def test_locally_deleted_records_are_in_the_bucket(seed):
    archiver.check_uploads(seed)


@pytest.mark.parametrize("seed", [0, 1])
def test_incremental_decisions_equal_full_decisions(seed):
    controller.check_incremental_decisions(seed)


@pytest.mark.parametrize("seed", [0, 1, 1297243])
def test_two_controllers_write_only_legal_transitions(monkeypatch, seed):
    two_controllers.check_concurrent_writes(seed, monkeypatch)


@pytest.mark.parametrize("seed", range(10))
def test_acknowledged_records_survive_power_loss(seed):
    run_seed(seed)
