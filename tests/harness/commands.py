"""Calls the `strandline` command in the test's process, which saves the start of an interpreter for each call.

A test starts `PROGRAM` only if it needs a real process: for a terminal, a signal, a pipe or a shell.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from pathlib import Path

from click.testing import CliRunner, Result

from strandline_cli.main import main

PROGRAM = Path(sys.executable).with_name("strandline")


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
