"""Shortens the timeout of tests for planned features, whose clients would otherwise wait for the full timeout.

CONFORMANCE_IMPATIENT names a file with one test id pattern per line, in the syntax of the findings.
"""

from __future__ import annotations

import os
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

_TIMEOUT_S = 8  # of the test itself: it may be the one that starts the cluster


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    patterns = Path(os.environ["CONFORMANCE_IMPATIENT"]).read_text().split()
    for item in items:
        names, _, function = item.nodeid.rpartition("::")
        test = f"{names.replace('.py', '').replace('::', '.').replace('/', '.')}::{function}"
        if any(fnmatchcase(test, pattern.replace("[", "[[]")) for pattern in patterns):
            item.add_marker(pytest.mark.timeout(_TIMEOUT_S, method="signal", func_only=True), append=False)
