"""`strandline dev` stops the brokers that a killed supervisor has left running."""

import os
import signal
from types import SimpleNamespace

import pytest

from strandline_cli.dev import processes
from strandline_cli.store.layout import DataDir


def test_orphans_share_one_timeout_and_a_reused_pid_gets_no_signal(tmp_path, monkeypatch):
    data_dir = DataDir(tmp_path)
    commands, signals, pauses_s = {}, [], []
    for broker_id, pid in enumerate((100, 101, 102)):
        data_dir.broker_dir(broker_id).mkdir(parents=True)
        data_dir.pid_file(broker_id).write_text(str(pid))
        commands[pid] = os.fsencode(data_dir.broker_dir(broker_id) / "data")

    def kill(pid, number):
        signals.append((pid, number))
        if pid == 100 or number == signal.SIGKILL:
            commands[pid] = b"another program"

    clock = SimpleNamespace(sleep=pauses_s.append, monotonic=lambda: sum(pauses_s))
    monkeypatch.setattr(processes, "time", clock)
    monkeypatch.setattr(processes, "command_line", commands.get)
    monkeypatch.setattr(os, "kill", kill)
    processes.stop_orphans(data_dir, lambda _: None)

    assert [pid for pid, number in signals if number == signal.SIGTERM] == [100, 101, 102]
    assert [pid for pid, number in signals if number == signal.SIGKILL] == [101, 102]
    assert sum(pauses_s) == pytest.approx(processes.ORPHAN_STOP_TIMEOUT_S, abs=1)
    assert not any(data_dir.pid_file(broker_id).exists() for broker_id in range(3))
