"""Reports the *form* of this installation, which is whether its hot modules are compiled.

Both forms behave the same and can share a cluster. The record scanner is compiled in either form, if the installation had a
C compiler (`strandline_protocol.scanner`).
"""

from typing import Final

from strandline_broker.compiled.build import HOT_MODULES, IMPORT_ROOT, binary_path

__all__ = ["FORM", "HOT_MODULES", "is_compiled"]


def is_compiled(module_name: str) -> bool:
    """Return whether a module is hot, and is imported from a binary instead of its source."""
    return module_name in HOT_MODULES and (IMPORT_ROOT / binary_path(module_name)).exists()


FORM: Final = "compiled" if all(map(is_compiled, HOT_MODULES)) else "uncompiled"
