"""Checks that the optional dependencies are installed."""

from __future__ import annotations

import importlib.util

from strandline_cli.errors import CommandError
from strandline_cli.extras import install_advice

_MODULES = ("pyiceberg", "sqlalchemy", "pyarrow", "ptars")


def require_iceberg() -> None:
    """Raise CommandError, with the install command, if the extra `iceberg` is missing."""
    for name in _MODULES:
        if importlib.util.find_spec(name) is None:
            raise CommandError(f"writing an Iceberg table needs {name}; {install_advice('iceberg')}")
