"""Keeps the released import paths of the modules that moved into this package.

An old path gives the same module object as the new path, and loads it only on demand. The packages that held the modules
call `install`. Strandline's own code uses only the new paths, which mypy enforces.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Final

MOVED: Final = {
    "strandline_broker": ("yaml_text",),
    "strandline_broker.cluster": (
        "backoff",
        "broker_config",
        "broker_groups",
        "bucket_spec",
        "cluster_settings",
        "flush",
        "formats",
        "internal_topics",
        "joined_json",
        "json_patch",
        "kubernetes_access",
        "kubernetes_api",
        "kubernetes_store",
        "lazy_partitions",
        "mirroring",
        "model",
        "object_rules",
        "patches",
        "placement",
        "restore_points",
        "restore_status",
        "sqlite_store",
        "store",
        "suspension",
        "tenancy",
        "topic_config",
        "transitions",
        "user_credentials",
        "view",
        "watch_probe",
    ),
    "strandline_broker.security": ("acl",),
    "strandline_operator": ("validation",),
}
"""For each former parent package, the modules and packages that are now directly in `strandline_cluster`."""


class _OldPaths(Loader):
    """An entry of `sys.meta_path` that resolves an old path to the moved module."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        for parent, children in MOVED.items():
            relative_name = name.removeprefix(f"{parent}.")
            if relative_name != name and relative_name.partition(".")[0] in children:
                new_name = f"strandline_cluster.{relative_name}"
                return ModuleSpec(name, self, loader_state=new_name) if find_spec(new_name) else None
        return None

    def exec_module(self, module: ModuleType) -> None:
        # An import returns the entry of `sys.modules`, so the empty `module` is discarded.
        assert module.__spec__ is not None
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


_FINDER: Final = _OldPaths()


def install() -> None:
    """Make the old paths importable."""
    if _FINDER not in sys.meta_path:
        # It must precede the default finder, which would load a second copy of a moved package's modules.
        sys.meta_path.insert(0, _FINDER)
