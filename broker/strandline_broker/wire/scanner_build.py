"""Compiles the record scanner. `python -m strandline_broker.wire.scanner_build` puts the binary beside its source.

The binary's name contains a digest of its sources, so a binary is never imported after they have changed. The build hook
runs this file before any dependency is installed, so it imports only the standard library.
"""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
import tempfile
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

DIRECTORY = Path(__file__).parent
_SOURCES = (DIRECTORY / "scanner_source.py", DIRECTORY / "scanner_source.pxd")
# Without `wraparound`, the bounds check also rejects negative indexes.
_DIRECTIVES = "boundscheck=True,overflowcheck=True,wraparound=False,annotation_typing=False,auto_pickle=False"
_PREFIX = "_scanner_"
_SHOWN_OUTPUT_CHARACTERS = 4000


class CompileError(Exception):
    """The scanner cannot be compiled, usually because the C compiler or Python's headers are missing."""


def module_name() -> str:
    """Return the name of the binary module that belongs to the current sources."""
    content = _DIRECTIVES.encode() + b"".join(source.read_bytes() for source in _SOURCES)
    return _PREFIX + hashlib.sha256(content).hexdigest()[:16]


def compile_into(directory: Path) -> Path:
    """Compile the scanner, replace this interpreter's binaries in `directory`, and return the path. Raises CompileError."""
    name, suffix = module_name(), EXTENSION_SUFFIXES[0]
    with tempfile.TemporaryDirectory(prefix="strandline-scanner-") as scratch:
        for source in _SOURCES:
            shutil.copyfile(source, Path(scratch, name + source.suffix))
        command = [
            sys.executable,
            "-m",
            "Cython.Build.Cythonize",
            "-3",
            "-i",
            "-X",
            _DIRECTIVES,
            f"{name}.py",
        ]
        result = subprocess.run(command, cwd=scratch, capture_output=True, check=False)  # noqa: S603 # our own interpreter
        binary = Path(scratch, name + suffix)
        if result.returncode or not binary.exists():
            raise CompileError(result.stderr.decode(errors="replace")[-_SHOWN_OUTPUT_CHARACTERS:])
        # Unlink instead of overwriting, because a running broker may have mapped the file.
        for outdated in directory.glob(f"{_PREFIX}*{suffix}"):
            outdated.unlink()
        return Path(shutil.move(binary, directory / binary.name))


if __name__ == "__main__":
    try:
        compile_into(DIRECTORY)
    except CompileError as error:
        sys.exit(
            f"{error}\nCompiling the scanner needs Cython, setuptools, a C compiler and Python's headers."
        )
