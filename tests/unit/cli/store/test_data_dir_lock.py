"""The lock that allows one `strandline dev` per data directory."""

import fcntl

import pytest

from strandline_cli.store import layout
from strandline_cli.store.layout import DataDir, LayoutError


def test_a_command_that_checks_the_lock_does_not_fail_a_start(tmp_path, monkeypatch):
    data_dir = DataDir(tmp_path)
    with (tmp_path / "lock").open("w") as check:
        fcntl.flock(check, fcntl.LOCK_SH)
        monkeypatch.setattr(layout.time, "sleep", lambda _: fcntl.flock(check, fcntl.LOCK_UN))
        data_dir.acquire()
    assert DataDir(tmp_path).in_use()
    data_dir.release()
    assert not DataDir(tmp_path).in_use()


def test_a_second_supervisor_is_rejected_without_waiting(tmp_path, monkeypatch):
    monkeypatch.setattr(layout.time, "sleep", lambda _: pytest.fail("the second supervisor waited"))
    first = DataDir(tmp_path)
    first.acquire()
    with pytest.raises(LayoutError, match="is in use by another"):
        DataDir(tmp_path).acquire()
    first.release()
