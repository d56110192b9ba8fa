"""Checks that the optional dependencies are installed."""

from __future__ import annotations

import importlib.util
import shlex
import sys

_MODULES = ("pyarrow", "ptars")


def require_arrow() -> None:
    """Raise ModuleNotFoundError, with the install command, if the extra `arrow` is missing."""
    for name in _MODULES:
        if importlib.util.find_spec(name) is None:
            raise ModuleNotFoundError(
                f"reading a topic as Arrow or Parquet needs {name}; run this in your clone of Strandline: "
                f'{shlex.quote(sys.executable)} -m pip install ".[arrow]"',
                name=name,
            )
