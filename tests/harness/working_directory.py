"""A fixture for tests that run commands in the test's process."""

from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def outside_the_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep commands from finding the cluster of `make run`, which is in `.strandline` of the working directory."""
    monkeypatch.chdir(tmp_path)
