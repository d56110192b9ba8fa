"""Fixtures of the command line's tests."""

from __future__ import annotations

from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def _outside_the_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep commands from finding the cluster of `make run`, which is in `.strandline` of the working directory."""
    monkeypatch.chdir(tmp_path)
