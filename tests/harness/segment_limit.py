"""Lowers the limit of small segments in broker processes. No setting does that, and a test cannot wait for 50,000."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

_STARTUP_CODE = """
from strandline_broker.log import small_segments
small_segments.MAX_SMALL_SEGMENTS = 0
"""


@contextlib.contextmanager
def at_small_segment_limit() -> Iterator[None]:
    """Make the brokers that start within the block keep only each log's allowance of small segments."""
    with tempfile.TemporaryDirectory(prefix="strandline-limit-") as directory:
        Path(directory, "sitecustomize.py").write_text(_STARTUP_CODE)
        search_path = os.pathsep.join(filter(None, (directory, os.environ.get("PYTHONPATH"))))
        with patch.dict(os.environ, PYTHONPATH=search_path):
            yield
