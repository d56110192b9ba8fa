"""The former location of `strandline_broker.monitoring.http`, whose limits earlier manuals cite by this path."""

from __future__ import annotations

import importlib


def __getattr__(name: str) -> object:
    # The import is deferred because the monitoring package depends on this package.
    return getattr(importlib.import_module("strandline_broker.monitoring.http"), name)
