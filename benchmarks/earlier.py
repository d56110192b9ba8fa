"""Runs brokers from the source of an earlier commit, with the libraries that are installed now."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from unittest.mock import patch

from benchmarks.kafka_jars import REPOSITORY

SOURCES = ("broker", "cli", "cluster", "operator", "tiered")
# Commits up to 863d7dfb have the command line in the operator's package.
_FORWARDING_PACKAGE = {
    "__init__.py": "",
    "main.py": "from strandline_operator.cli import main\n",
    "__main__.py": "import strandline_operator.cli.__main__\n",
}


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Unpack a commit into a temporary directory. Exits if Git does not know the commit."""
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
        yield Path(directory)


def running_from(tree: Path) -> AbstractContextManager[object]:
    """Make the processes that start within the block import the product from `tree`."""
    return patch.dict(os.environ, PYTHONPATH=os.pathsep.join(str(tree / name) for name in SOURCES))
