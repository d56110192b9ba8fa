"""Checks that the optional dependencies are installed."""

from __future__ import annotations

import importlib.util

from strandline_cli.extras import install_advice

_MODULES = ("pyarrow", "ptars")


def require_arrow() -> None:
    """Raise ModuleNotFoundError, with the install command, if the extra `arrow` is missing."""
    for name in _MODULES:
        if importlib.util.find_spec(name) is None:
            raise ModuleNotFoundError(
                f"reading a topic as Arrow or Parquet needs {name}; {install_advice('arrow')}",
                name=name,
            )
