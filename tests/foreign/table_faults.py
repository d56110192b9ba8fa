"""Runs a Table's writer in a process of its own, which stops or kills itself at a step of its first commit."""

import multiprocessing
import os
import signal
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from tests.harness.table.tables import Lake

from strandline_cluster.model.table import TableSpec
from strandline_workers.table.checkpoint import KEY
from strandline_workers.table.commit import Commit
from strandline_workers.table.data_files import DataFiles
from strandline_workers.table.iceberg_table import IcebergTable
from strandline_workers.table.source import Source

STEPS = {
    "upload": (DataFiles, "finish"),
    "load": (IcebergTable, "reload"),
    "manifests": (Commit, "_stage"),
    "request": (Commit, "_send"),
    "cleanup": (Commit, "_clean_up"),
    "offsets": (Source, "commit_offsets"),
}
# A fork of a process with all imports starts much faster than an interpreter.
_PROCESSES = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload(["strandline_workers.table.writer", "pyiceberg.catalog.sql"])


class Fault(NamedTuple):
    """A signal before or after a step. Without a signal, the step's caller gets an error instead of its result."""

    step: str
    is_before: bool
    signal: signal.Signals | None
    with_retries: bool = False
    """Whether the writer commits as pyiceberg does by default."""


def start_writer(lake: Lake, server: str, spec: TableSpec, fault: Fault) -> multiprocessing.Process:
    """Start a writer that exits with 0 once it has reached the topic's end."""
    process = _PROCESSES.Process(
        target=_write, args=(lake.folder, lake.properties, server, spec, fault), daemon=True
    )
    process.start()
    return process


def _write(folder: Path, properties: Mapping[str, str], server: str, spec: TableSpec, fault: Fault) -> None:
    if fault.with_retries:
        Commit._send = _send_with_retries
    owner, name = STEPS[fault.step]
    step: Callable[..., Any] = getattr(owner, name)

    def faulty_step(*arguments: Any) -> Any:
        setattr(owner, name, step)
        result = None if fault.is_before else step(*arguments)
        if fault.signal is None:
            with arguments[0]._table.failures.translated("commit"):
                raise ConnectionResetError("the response was dropped")
        os.kill(os.getpid(), fault.signal)
        return step(*arguments) if fault.is_before else result

    setattr(owner, name, faulty_step)
    status = Lake(folder, server, properties).write_once(spec)
    assert status.problem is None, status.problem
    assert getattr(owner, name) is step, "the writer never reached the step"


def _send_with_retries(commit: Commit, _attempt: object) -> None:
    summary = {KEY: commit._checkpoint.to_json()}
    with (
        commit._table.loaded.transaction() as transaction,
        transaction.update_snapshot(summary).fast_append() as append,
    ):
        for file in commit._files:
            append.append_data_file(file)
