"""Calls the `strandline` command in the test's process, which saves the start of an interpreter for each call.

A test starts `PROGRAM` only if it needs a real process: for a terminal, a signal, a pipe or a shell.
"""

import contextlib
import io
import os
import pty
import select
import subprocess
import sys
from pathlib import Path

from click.testing import CliRunner, Result

from strandline_cli.main import main

PROGRAM = Path(sys.executable).with_name("strandline")
_TERMINAL_TIMEOUT_S = 120


def invoke(*words: object, stdin: str | bytes = b"", folder: Path | None = None, **variables: str) -> Result:
    """Run a command in `folder` with these environment variables. The developer's own STRANDLINE_* are hidden."""
    hidden = {name: None for name in os.environ if name.startswith("STRANDLINE_")}
    data = stdin.encode() if isinstance(stdin, str) else stdin
    with contextlib.chdir(folder or Path.cwd()):
        return CliRunner().invoke(
            main,
            [str(word) for word in words],
            input=io.BufferedReader(io.BytesIO(data)),  # like the standard input of a process, it has `peek`
            env={**hidden, **variables},
            catch_exceptions=False,
            prog_name="strandline",
        )


def strandline(*words: object, stdin: str | bytes = b"", folder: Path | None = None, **variables: str) -> str:
    """Run a command that must succeed, and return its standard output."""
    result = invoke(*words, stdin=stdin, folder=folder, **variables)
    assert result.exit_code == 0, result.output
    return result.stdout


def run_on_terminal(
    *words: object, typed: bytes = b"", folder: Path | None = None, environment: dict[str, str] | None = None
) -> tuple[int, str]:
    """Run a command on a pseudo-terminal without progress lines, and return its exit code and what it shows."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}
    screen, terminal = pty.openpty()
    os.write(screen, typed)
    process = subprocess.Popen(
        [PROGRAM, *map(str, words)],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        cwd=folder,
        env={**(environment or inherited), "TERM": "dumb"},
    )
    os.close(terminal)
    shown = b""
    with contextlib.suppress(OSError):  # Linux reports the end of a terminal as an error.
        while select.select([screen], [], [], _TERMINAL_TIMEOUT_S)[0] and (data := os.read(screen, 4096)):
            shown += data
    os.close(screen)
    return process.wait(_TERMINAL_TIMEOUT_S), shown.decode().replace("\r\n", "\n")


@contextlib.contextmanager
def piped(text: str):
    """Yield the path of a pipe that has a short text, as a shell's `<(...)` does."""
    reader, writer = os.pipe()
    with open(writer, "w") as stream:
        stream.write(text)
    try:
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)
