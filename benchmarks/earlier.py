"""Runs brokers from the source of an earlier commit, with the libraries that are installed now."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from unittest.mock import patch

from benchmarks.kafka_jars import REPOSITORY
from strandline_broker.wire.scanner import IS_COMPILED

SCANNER_FORM = "compiled" if IS_COMPILED else "uncompiled"
SOURCES = ("broker", "cli", "cluster", "operator", "tiered")
# Commits up to 863d7dfb have the command line in the operator's package.
_FORWARDING_PACKAGE = {
    "__init__.py": "",
    "main.py": "from strandline_operator.cli import main\n",
    "__main__.py": "import strandline_operator.cli.__main__\n",
}


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Unpack and compile a commit in a temporary directory. Exits if Git does not know the commit."""
    command = ["git", "archive", "--end-of-options", commit]
    archive = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        raise SystemExit(2)  # Git has printed the reason.
    with tempfile.TemporaryDirectory(prefix="strandline-source-") as directory:
        subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
        package = Path(directory, "cli", "strandline_cli")
        if not package.exists():
            package.mkdir(parents=True)
            for name, text in _FORWARDING_PACKAGE.items():
                (package / name).write_text(text)
        form = _compile_scanner(Path(directory))
        print(f"record scanner: {form} at {commit}, {SCANNER_FORM} in the working tree", flush=True)
        yield Path(directory)


def _compile_scanner(tree: Path) -> str:
    """Give a tree's scanner the same form as that of the working tree, and return the form."""
    script = tree / "broker" / "strandline_broker" / "wire" / "scanner_build.py"
    if not script.exists():
        return "none"
    if IS_COMPILED:
        subprocess.run([sys.executable, "-P", script], check=True)
    return SCANNER_FORM


def running_from(tree: Path) -> AbstractContextManager[object]:
    """Make the processes that start within the block import the product from `tree`."""
    return patch.dict(os.environ, PYTHONPATH=os.pathsep.join(str(tree / name) for name in SOURCES))
