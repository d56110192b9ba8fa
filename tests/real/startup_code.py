"""Changes what no setting can change in the Python processes that a test starts."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

# Python only prints an error in `sitecustomize`, so the test would continue without its change.
_RUN_OR_EXIT = """
try:
    exec({code!r})
except Exception as error:
    raise SystemExit("the test's startup code has failed") from error
"""


@contextlib.contextmanager
def with_startup_code(code: str) -> Iterator[None]:
    """Make each Python process that starts within the block run `code` first, and exit if it fails."""
    with tempfile.TemporaryDirectory(prefix="strandline-startup-") as directory:
        Path(directory, "sitecustomize.py").write_text(_RUN_OR_EXIT.format(code=code))
        search_path = os.pathsep.join(filter(None, (directory, os.environ.get("PYTHONPATH"))))
        with patch.dict(os.environ, PYTHONPATH=search_path):
            yield
