"""No interruption of a journaled log loses an acknowledged record or brings back a removed one.

The second half breaks one rule of the journal at a time, and requires the search to notice.
"""

import logging

import pytest
from tests.harness.log import journal_crashes as crashes
from tests.harness.mutation.source_mutant import mutate

from strandline_broker.log.compaction.swap import SegmentSwap
from strandline_broker.log.directory.keeper import LogKeeper
from strandline_broker.log.disk.changes import FileChanges
from strandline_broker.log.journal import ring_files
from strandline_broker.log.journal.ring import Ring
from strandline_broker.log.journal.ring_files import RingFiles
from strandline_broker.log.journal.tokens import Journal, Token
from strandline_broker.log.log import Log
from strandline_broker.log.manager import LogManager
from strandline_protocol.errors import KafkaError


@pytest.fixture(autouse=True)
def _quiet():
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("fault", crashes.FAULTS)
@pytest.mark.parametrize("scenario", crashes.SCENARIOS)
def test_every_disk_call_may_be_interrupted(scenario, fault):
    crashes.search(scenario, fault)


@pytest.mark.parametrize("fault", crashes.FAULTS)
@pytest.mark.parametrize("shared_sync_from_logs", [1, 100])
def test_the_replay_may_be_interrupted_too(fault, shared_sync_from_logs, monkeypatch):
    monkeypatch.setattr("strandline_broker.log.manager.SYNC_TOGETHER_FROM_LOGS", shared_sync_from_logs)
    crashes.search(crashes.append_while_settling, fault, also_in_replay=True)


# The scenario that must fail, and the arguments of `mutate`.
MUTANTS = {
    "truncation keeps the token": (
        crashes.truncation,
        Log,
        "_lower_recovery_point",
        "self.revoke_token()",
        "",
    ),
    "reset keeps the token": (crashes.reset, Log, "_lower_recovery_point", "self.revoke_token()", ""),
    "repair keeps the token": (crashes.repair, Log, "patch", "self.revoke_token()", ""),
    "swap keeps the token": (crashes.roll_and_swap, SegmentSwap, "_swap", "log.revoke_token()", ""),
    "close keeps the token": (crashes.clean_stop, Log, "close", "self.revoke_token()", "pass"),
    "shared close keeps the token": (
        crashes.shared_clean_stop,
        LogManager,
        "_close_together",
        "log.revoke_token()",
        "pass",
    ),
    "token deleted before the sync": (
        crashes.idle_token,
        Token,
        "revoke",
        "self.settle()",
        "self._journal.files.disk.remove(self._path)",
    ),
    "token not durable": (
        crashes.small_large_small,
        Token,
        "_create_file",
        "disk.sync_dir(self._directory)",
        "",
    ),
    "deletion of the token not durable": (
        crashes.clean_stop,
        Token,
        "_delete_file",
        "disk.sync_dir(self._directory)",
        "",
    ),
    "group overtakes a direct sync": (
        crashes.append_during_a_direct_sync,
        Log,
        "can_journal",
        "if self._in_flight",
        "if False",
    ),
    "dropped copy ignored": (
        crashes.append_before_the_token_is_durable,
        Log,
        "can_journal",
        "token.copied_bytes == self._unsynced_bytes",
        "True",
    ),
    "group not synced": (crashes.small_large_small, Ring, "_write_at_head", "pwrite_durably", "pwrite"),
    "space reused early": (
        crashes.full_ring,
        Journal,
        "begin_group",
        "return Group(",
        "self.ring.tail = oldest.first_page if oldest else self.ring.head; return Group(",
    ),
    "tail passes a running settle": (
        crashes.full_ring,
        Journal,
        "_oldest_unsettled",
        "spans[0].file is None",
        "spans[0].token.open_span is not spans[0]",
    ),
    "settle skips a log whose end is synced": (
        crashes.wrap,
        Token,
        "_sync",
        "self.changes.sync_segment(file)",
        "pass",
    ),
    "error that only a step sees": (
        crashes.direct_sync_beside_a_settle,
        FileChanges,
        "sync_segment",
        "self._sync_error = error",
        "pass",
    ),
    "error that only the flusher sees": (
        crashes.settle_after_a_direct_sync,
        FileChanges,
        "sync_segment",
        "self._sync_error = error",
        "pass",
    ),
    "replay without its sync": (
        crashes.small_large_small,
        ring_files,
        "apply_entries",
        "file.datasync()",
        "",
    ),
    "replay trusts the size": (
        crashes.wrap,
        ring_files,
        "apply_entries",
        "file.pwrite(",
        "entry.position < file.size() or file.pwrite(",
    ),
    "replay only at the start": (
        crashes.reopening,
        LogKeeper,
        "replay_journal",
        "self._rings.replay(log.directory).loss",
        "None",
    ),
    "renamed log does not hold its ring": (
        crashes.hiding_a_failed_log,
        RingFiles,
        "note_renamed",
        "if old in journal.tokens",
        "if False",
    ),
}


@pytest.mark.hot_mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_rule_is_noticed(name, monkeypatch):
    scenario, *change = MUTANTS[name]
    mutate(monkeypatch, *change)

    def search_all():
        for fault in crashes.FAULTS:
            crashes.search(scenario, fault)

    with pytest.raises((AssertionError, KafkaError)):
        search_all()
