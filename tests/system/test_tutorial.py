"""Follows the README and the tutorial command by command, and compares the output with the pages.

The one change is `--port 0` for `strandline dev`, because the default ports may be in use.
"""

import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.harness.manual.pages import Command, commands, environment, run_shell
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

pytestmark = pytest.mark.long_running

# Other checks cover these: `make test-package` the installation, and `make e2e-kind` the kind cluster.
NOT_RUN = re.compile(r"python3\.14 -m venv |source |pip install |make |.* --server localhost:9092$")
PORT = re.compile(r"(?<=127\.0\.0\.1:)\d+")


@contextmanager
def first_terminal(directory: Path, command: Command) -> Iterator[None]:
    """Run `strandline dev` until the block ends, and then press Ctrl-C."""
    log = directory / "terminal.log"
    arguments = [*shlex.split(command.line, comments=True), "--port", "0"]
    with log.open("w") as output:
        process = subprocess.Popen(
            arguments,
            cwd=directory,
            env=environment(),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    try:
        wait_for(lambda: "ready bootstrap=" in log.read_text() or process.poll() is not None, log.read_text)
        expected = command._replace(output=PORT.sub("...", command.output) + "...")
        assert expected.matches(log.read_text()), log.read_text()
        yield
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(HANG_TIMEOUT_S)
    assert process.returncode == 0, log.read_text()


def check(directory: Path, command: Command) -> None:
    """Run a command in the second terminal."""
    if "# repeat until" in command.line:
        wait_for(
            lambda: command.matches(run_shell(directory, command.line).stdout),
            lambda: run_shell(directory, command.line),
        )
        return
    done = run_shell(directory, command.line)
    assert done.returncode == 0, f"{command.line}\n{done.stderr}"
    # Notes on standard error come first, and a page may omit them.
    terminal = done.stderr + done.stdout
    assert command.matches(done.stdout) or command.matches(terminal), f"{command.line}\n{terminal}"


@pytest.mark.parametrize(
    ("page", "last_command"),
    [
        ("README.md", "strandline consume quickstart"),
        ("docs/getting-started.md", "strandline consume orders --group billing"),
    ],
)
def test_the_page_works_as_written(tmp_path: Path, page: str, last_command: str) -> None:
    steps = [command for command in commands(page) if not NOT_RUN.match(command.line)]
    assert steps[-1].line == last_command
    directory = tmp_path
    with ExitStack() as cluster:
        for command in steps:
            if command.line.startswith("strandline dev"):
                cluster.enter_context(first_terminal(directory, command))
                continue
            if command.line.startswith("rm "):
                cluster.close()  # The text before this command says to press Ctrl-C.
            check(directory, command)
            if changed := re.search(r"&& cd (\S+)$", command.line):
                directory /= changed[1]
