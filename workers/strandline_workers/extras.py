"""Checks for an *extra*, a group of optional dependencies, and tells a user how to add it to this installation.

Strandline is on no package index, and `uv tool install git+URL` leaves neither pip nor a clone. So unless both exist,
the command names the extra's own requirements.
"""

import importlib.metadata
import importlib.util
import json
import re
import shlex
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

from strandline_client.errors import CommandError

_ARROW_MODULES = ("pyarrow", "ptars")


def require_arrow() -> None:
    """Raise ModuleNotFoundError, with the install command, if the extra `arrow` is missing."""
    for name in _ARROW_MODULES:
        if importlib.util.find_spec(name) is None:
            message = f"reading a topic as Arrow or Parquet needs {name}; {install_advice('arrow')}"
            raise ModuleNotFoundError(message, name=name)


def require_iceberg() -> None:
    """Raise CommandError, with the install command, if the extra `iceberg` is missing."""
    for name in ("pyiceberg", "sqlalchemy", *_ARROW_MODULES):
        if importlib.util.find_spec(name) is None:
            raise CommandError(f"writing an Iceberg table needs {name}; {install_advice('iceberg')}")


def install_advice(extra: str) -> str:
    """Return the end of an error message, with a command that installs the extra."""
    python = shlex.quote(sys.executable)
    in_clone = f'run this in your clone of Strandline: {python} -m pip install ".[{extra}]"'
    strandline = _installed("strandline")
    if strandline is None:
        return in_clone
    if _installed("pip") is not None:
        if _has_clone(strandline):
            return in_clone
        installer = f"{python} -m pip install"
    elif (strandline.read_text("INSTALLER") or "").strip() == "uv":
        installer = f"uv pip install --python {python}"
    else:
        installer = f"pip --python {python} install"
    return f"install the extra `{extra}` with: {installer} {shlex.join(_requirements(strandline, extra))}"


def _installed(name: str) -> importlib.metadata.Distribution | None:
    try:
        return importlib.metadata.distribution(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def _has_clone(strandline: importlib.metadata.Distribution) -> bool:
    """Return whether Strandline was installed from a directory that still exists. PEP 610 defines the record."""
    origin = json.loads(strandline.read_text("direct_url.json") or "{}")
    return "dir_info" in origin and Path(unquote(urlsplit(origin["url"]).path)).is_dir()


def _requirements(strandline: importlib.metadata.Distribution, extra: str) -> list[str]:
    """Return an extra's requirements. The build has already added those of the extras that it includes."""
    requirements = []
    for line in strandline.requires or ():
        requirement, _, marker = line.partition(";")
        if re.search(rf"""extra == ['"]{extra}['"]""", marker):
            requirements.append(requirement.strip())
    return requirements
