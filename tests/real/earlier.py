"""Runs brokers from the source of an earlier commit, with the libraries that are installed now, except kio.

Brokers that run from a source tree have the uncompiled form. The *installed* product is the one that this interpreter
imports, which is either the working tree or a compiled wheel.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from unittest.mock import patch

from tests.real.kafka.kafka_jars import REPOSITORY

from strandline_broker.compiled.form import FORM
from strandline_protocol.scanner import IS_COMPILED

SCANNER_FORM = "compiled" if IS_COMPILED else "uncompiled"
SOURCES = (
    "library",
    "cli",
    "workers",
    "backup",
    "client",
    "operator",
    "broker",
    "protocol",
    "cluster",
    "tiered",
)
_BROKER = Path("broker", "strandline_broker")
# A commit has one of these scripts, or none if it is older than the scanner.
_SCANNER_BUILD_SCRIPTS = (_BROKER / "compiled" / "build.py", _BROKER / "wire" / "scanner_build.py")
_SCANNER_CACHE = REPOSITORY / ".cache" / "scanners"


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Unpack a commit in a temporary directory, and compile its scanner. Exits if Git does not know the commit."""
    command = ["git", "archive", "--end-of-options", commit]
    archive = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        raise SystemExit(2)  # Git has printed the reason.
    with tempfile.TemporaryDirectory(prefix="strandline-source-") as directory:
        subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
        _install_own_kio(Path(directory))
        scanner_form = _prepare_scanner(Path(directory))
        print(f"{commit}: uncompiled form, scanner: {scanner_form}")
        print(f"installed: {FORM} form, scanner: {SCANNER_FORM}", flush=True)
        yield Path(directory)


def _install_own_kio(tree: Path) -> None:
    """Put the commit's version of kio on the tree's import path. kio names the fields of requests, and renames some."""
    pin = re.search(r"^kio==\S+", (tree / "requirements.lock").read_text(), re.MULTILINE)
    assert pin is not None, "every commit pins kio"
    options = [
        "--quiet",
        "--disable-pip-version-check",
        "--no-deps",
        "--no-compile",
        f"--target={tree / 'broker'}",
    ]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, pin[0]], check=True)


def _prepare_scanner(tree: Path) -> str:
    """Give a temporary tree's scanner the form of the installed scanner, and return the form."""
    if _scanner_build_script(tree) is None:
        return "none"
    if IS_COMPILED:
        # A binary's name contains a digest of its source, so the tree ignores the binaries of other commits.
        _copy_scanners(_SCANNER_CACHE, _scanner_folder(tree))
        compile_scanner(tree)
        _copy_scanners(_scanner_folder(tree), _SCANNER_CACHE)
    return SCANNER_FORM


def _scanner_folder(tree: Path) -> Path:
    """Return the folder of the scanner's source. Up to 0.7.0, it is in the broker's package."""
    folder = tree / "protocol" / "strandline_protocol"
    return folder if folder.exists() else tree / _BROKER / "wire"


def _copy_scanners(source: Path, destination: Path) -> None:
    destination.mkdir(parents=True, exist_ok=True)
    for binary in source.glob("_scanner_*.so"):
        # Another run may read the cache, so a binary gets its name only when it is complete.
        incomplete = destination / f"copy-{os.getpid()}"
        shutil.copy(binary, incomplete)
        incomplete.replace(destination / binary.name)


def _scanner_build_script(tree: Path) -> Path | None:
    return next((tree / script for script in _SCANNER_BUILD_SCRIPTS if (tree / script).exists()), None)


def compile_scanner(tree: Path) -> None:
    """Compile the scanner of a source tree in place, unless the tree has a current binary for this interpreter."""
    package = ".".join(_scanner_folder(tree).relative_to(tree).parts[1:])
    probe = f"from {package}.scanner import IS_COMPILED; print(IS_COMPILED)"
    with running_from(tree):
        is_compiled = subprocess.check_output([sys.executable, "-P", "-c", probe]).strip() == b"True"
    if not is_compiled:
        script = _scanner_build_script(tree)
        assert script is not None, "every tree with a scanner has a build script"
        subprocess.run([sys.executable, "-P", script], check=True)


def parse_build(text: str) -> Path:
    """Return the virtual environment that an option names. Unlike a commit, it can have the compiled form."""
    directory = Path(text).absolute()
    if not (directory / "bin" / "strandline").exists():
        raise argparse.ArgumentTypeError(f"{text} has no bin/strandline; name a clone's .cache/compiled")
    return directory


def running_from(tree: Path | None) -> AbstractContextManager[object]:
    """Make the processes that start within the block import the product from `tree`. None selects the installed product."""
    if tree is None:
        return nullcontext()
    return patch.dict(os.environ, PYTHONPATH=os.pathsep.join(str(tree / name) for name in SOURCES))
