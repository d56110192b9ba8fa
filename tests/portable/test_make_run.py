"""`make run` serves records, restarts a broker and leaves no broker behind, with or without Linux's own calls."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_cli.dev.processes import stop_orphans
from strandline_cli.store.layout import DataDir

ROOT = Path(__file__).parents[2]
STRANDLINE = str(Path(sys.executable).with_name("strandline"))


def is_running(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


def test_an_orphaned_broker_is_stopped_and_a_reused_pid_is_not(tmp_path: Path) -> None:
    data_dir, processes = DataDir(tmp_path), []
    with contextlib.ExitStack() as stack:
        for broker_id, argument in enumerate((f"{data_dir.broker_dir(0)}/data", "another program")):
            command = [sys.executable, "-uc", "import sys; print(); sys.stdin.read()", argument]
            process = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            )
            process.stdout.readline()
            data_dir.broker_dir(broker_id).mkdir()
            data_dir.pid_file(broker_id).write_text(str(process.pid))
            processes.append(process)
        stop_orphans(data_dir, lambda _: None)
    assert [process.returncode for process in processes] == [-signal.SIGTERM, 0]


def test_make_run(tmp_path: Path) -> None:
    data, log = tmp_path / ".strandline", tmp_path / "run.log"

    def strandline(*words: str, text: str = "") -> str:
        return subprocess.check_output(
            [STRANDLINE, *words], input=text, text=True, cwd=tmp_path, timeout=HANG_TIMEOUT_S
        )

    def brokers() -> set[psutil.Process]:
        return {child for child in supervisor.children() if is_running(child) and "broker" in child.cmdline()}

    options = f"OPTIONS=--plain --data-dir {data} --config inter_broker_encryption=true"
    with (
        log.open("w") as output,
        psutil.Popen(["make", "run", "PORT=0", options], cwd=ROOT, stdout=output, stderr=output) as make,
    ):
        started = set()
        try:
            wait_for(lambda: "ready bootstrap" in log.read_text() or make.poll() is not None)
            assert make.poll() is None, log.read_text()
            first = psutil.Process(int((data / "broker-0/pid").read_text()))
            assert first.environ().get("PYTHONPATH") == os.environ.get("PYTHONPATH")
            supervisor = first.parent()
            strandline("produce", "quickstart", text="hello\n")
            first.kill()
            wait_for(lambda: not is_running(first) and len(brokers()) == 3)
            assert "hello" in strandline("consume", "quickstart")
            started = brokers()
            supervisor.kill()
            wait_for(lambda: not any(map(is_running, started)))
        finally:
            for process in [*(make.children(recursive=True) if make.poll() is None else ()), *started]:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
