"""Runs `strandline dev` as a child process, for tests and benchmarks. Only its own descendants receive signals.

The plugins in tests/conformance load this file by its path, so it may import only the standard library and psutil.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType

import psutil

START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 120.0
FAULTS_MARKER = "has-faults"
"""A file in the data directory of a cluster whose brokers are paused or cut on purpose, and so may be demoted."""
_INTERNAL_TOPIC_SETTINGS = ("offsets.topic.num.partitions", "transaction.state.log.num.partitions")
_READY = re.compile(r"^ready bootstrap=(\S+)", re.MULTILINE)
# Options of the deep tier. A broker would reject them as unknown settings.
_SEARCH_VARIABLES = ("STRANDLINE_DEPTH", "STRANDLINE_SEED", "STRANDLINE_SEEDS")


class DevClusterError(Exception):
    """The cluster did not behave as documented. The message includes the last lines of its output."""


class DevCluster:
    """A `strandline dev` below `data_dir`; a context manager that starts and stops it.

    With port 0, a broker keeps its ports until the supervisor exits. To keep them longer, pass `ports.reserve_ports`.

    `internal_partitions` is the partition count of the internal topics of a new cluster, unless `options` set it.
    None keeps the product's default of 50, with which three brokers need about 50 % more CPU time to start and stop.

    `brokers` is the size of a new cluster. None leaves the size to `options` or the product's default.
    `program` replaces the command `strandline`. `on_line` receives each line of output, on another thread.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        brokers: int | None = 1,
        port: int = 0,
        options: tuple[str, ...] = (),
        internal_partitions: int | None = 3,
        program: Sequence[str] = (),
        on_line: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.data_dir = data_dir
        self.bootstrap = ""
        self.start_timeout_s = START_TIMEOUT_S
        default_program = os.environ.get("CONFORMANCE_PROGRAM") or str(
            Path(sys.executable).with_name("strandline")
        )
        self._on_line = on_line
        self._command = [
            *(program or [default_program]),
            *("dev", "--port", str(port), "--plain", "--data-dir", str(data_dir)),
            *options,
        ]
        self._first_start_options = [] if brokers is None else ["--brokers", str(brokers)]
        for setting in _INTERNAL_TOPIC_SETTINGS if internal_partitions else ():
            if not any(setting in option.replace("_", ".") for option in options):
                self._first_start_options += ["--config", f"{setting}={internal_partitions}"]
        self._output: deque[str] = deque(maxlen=200)
        self._ready = threading.Event()
        self._process: subprocess.Popen[str] | None = None
        self._pump: threading.Thread | None = None

    def __enter__(self) -> DevCluster:
        self.start()
        return self

    def start(self) -> None:
        """Start the supervisor and wait until all brokers are ready. This also works after `kill_supervisor`."""
        self.launch()
        if not self._ready.wait(self.start_timeout_s) or not self.bootstrap:
            self.stop(kill=True)
            raise DevClusterError(f"no ready line within {self.start_timeout_s:.0f} s\n{self.tail()}")

    def launch(self, *, new_session: bool = False) -> subprocess.Popen[str]:
        """Start the supervisor without waiting, and return its process. `bootstrap` is empty until the ready line.

        With `new_session`, the supervisor does not receive the signals of the caller's terminal.
        """
        self._ready.clear()
        self.bootstrap = ""
        self._process = subprocess.Popen(
            self.command(),
            env={name: value for name, value in os.environ.items() if name not in _SEARCH_VARIABLES},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            text=True,
            errors="replace",
            start_new_session=new_session,
        )
        self._pump = threading.Thread(
            target=self._read_output, args=(self._process,), name="dev-output", daemon=True
        )
        self._pump.start()
        return self._process

    def command(self) -> list[str]:
        """Return the command line. Only a new cluster gets a size, because a test may have scaled an existing one."""
        is_new = not (self.data_dir / "cluster.db").exists()
        return [*self._command, *(self._first_start_options if is_new else ())]

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop(kill=kind is not None)

    def _read_output(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        with process.stdout:
            for line in process.stdout:
                self._output.append(line)
                found = _READY.match(line)
                if found and not self.bootstrap:
                    self.bootstrap = found.group(1)
                    self._ready.set()
                self._on_line(line.rstrip("\n"))
        self._ready.set()

    def tail(self) -> str:
        """Return the last lines of output from the supervisor and its brokers."""
        if self._process is not None and self._process.poll() is not None:
            self._await_end_of_output()
        logs = [
            f"--- {path}\n" + path.read_text(errors="replace")[-3000:]
            for path in sorted(self.data_dir.glob("broker-*/broker.log"))
        ]
        return "".join(["--- dev\n", *self._output, *logs])

    def broker_logs(self) -> str:
        """Return the whole logs of the brokers. Unlike `tail`, they can show that a line is absent."""
        paths = sorted(self.data_dir.glob("broker-*/broker.log"))
        return "".join(path.read_text(errors="replace") for path in paths)

    def stop(self, *, kill: bool = False) -> int:
        """Send SIGTERM and return the exit status. With `kill`, allow only a short grace period."""
        process = self._process
        if process is None:
            return 0
        self._process = None
        children = [pid for pid in map(_read_pid, self.data_dir.glob("broker-*/pid")) if pid]
        children = [pid for pid in children if is_descendant(pid, process.pid)]
        process.send_signal(signal.SIGTERM)
        try:
            status = process.wait(5 if kill else STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            status = process.wait()
            for pid in children:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._await_end_of_output()
        if status != 0 and not kill:
            raise DevClusterError(f"exit status {status}\n{self.tail()}")
        return status

    @property
    def supervisor_pid(self) -> int | None:
        """The process id of `strandline dev`, or None while it is down."""
        process = self._process
        return process.pid if process is not None and process.poll() is None else None

    def kill_supervisor(self) -> None:
        """Kill the supervisor with SIGKILL. The kernel sends SIGTERM to its brokers, and `start` restarts the cluster."""
        process = self._process
        assert process is not None
        self._process = None
        process.kill()
        process.wait()
        self._await_end_of_output()

    def wait_for_exit(self, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """Wait until the supervisor exits by itself, and return its status. After the timeout, kill it and raise."""
        assert self._process is not None
        try:
            return self._process.wait(timeout_s)
        finally:
            self.stop(kill=True)

    def _await_end_of_output(self) -> None:
        if self._pump is not None:
            self._pump.join(5)

    def recorded_pid(self, broker: int) -> int | None:
        """Return the id in a broker's pid file, or None without that file. The process may have exited."""
        return _read_pid(self.data_dir / f"broker-{broker}" / "pid")

    def broker_pid(self, broker: int = 0) -> int | None:
        """Return the process id of a broker, or None while it is down."""
        pid = self.recorded_pid(broker)
        if pid is None or self._process is None or not is_descendant(pid, self._process.pid):
            return None
        return pid

    def wait_for_broker(
        self, broker: int = 0, *, other_than: int | None = None, timeout_s: float = START_TIMEOUT_S
    ) -> int:
        """Wait until a broker runs with a process id that differs from `other_than`, and return that id."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            pid = self.broker_pid(broker)
            if pid is not None and pid != other_than:
                return pid
            if self._process is None or self._process.poll() is not None:
                raise DevClusterError(f"the supervisor is gone\n{self.tail()}")
            time.sleep(0.01)
        raise DevClusterError(f"broker {broker} is not back after {timeout_s:.0f} s\n{self.tail()}")

    def signal_broker(self, number: signal.Signals, broker: int = 0) -> int:
        """Send a signal to a running broker and return its process id."""
        while True:
            pid = self.wait_for_broker(broker)
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                continue
            return pid


def _read_pid(path: Path) -> int | None:
    try:
        return int(path.read_text())
    except FileNotFoundError, ValueError:
        return None


def is_descendant(pid: int, ancestor: int) -> bool:
    """Return whether `pid` is a descendant of `ancestor` that has not been reaped yet."""
    try:
        process = psutil.Process(pid)
        is_alive = process.status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
        return is_alive and any(parent.pid == ancestor for parent in process.parents())
    except psutil.NoSuchProcess:
        return False
