"""Tests of the installed package: `make test-package`, which is `pytest tests/packaging -m package`.

Build tools and dependencies come from a package index. Without `-m package`, the test modules are not imported.
"""

from pathlib import Path

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "package: needs a package index")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if "package" in (config.getoption("-m") or "") else True
