"""Describes the machine and the code of a run, and rejects a directory that is unsuitable for measuring."""

import datetime
import filecmp
import os
import platform
import shutil
import subprocess
from pathlib import Path

from confluent_kafka import libversion
from tests.real.earlier import SCANNER_FORM, SOURCES
from tests.real.journal_writes import journal_write_path
from tests.real.kafka.kafka_jars import KAFKA_VERSION, REPOSITORY

import strandline
import strandline_broker
from benchmarks.results import MODIFIED, Run
from strandline_broker.compiled.form import FORM

_NOT_A_DISK = {"tmpfs", "ramfs", "overlay"}


class NotADiskError(Exception):
    """The brokers' data directory is not on a real file system, or has too little space."""


def this_run(command: str, directory: Path) -> Run:
    """Return the origin of values that `command` measures now, with its data in `directory`."""
    today = datetime.datetime.now(datetime.UTC).date().isoformat()
    return Run(
        today,
        commit(),
        command,
        describe(directory),
        FORM,
        platform.python_version(),
        KAFKA_VERSION,
        strandline.__version__,
    )


def describe(directory: Path) -> str:
    """Return one line about the machine, the file system of `directory` and the versions in use."""
    memory_gb = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 1e9
    kernel = platform.release().partition("-")[0]
    return (
        f"{os.cpu_count()} vCPUs of {_processor()}, {memory_gb:.0f} GB, {platform.system()} {kernel}, "
        f"{file_system(directory)}, Python {platform.python_version()}, "
        f"librdkafka {libversion()[0]}, {SCANNER_FORM} scanner, {journal_write_path(directory)}"
    )


def commit() -> str:
    """Return the checked-out commit, marked if the product or the benchmarks differ from it."""
    measured = [*SOURCES, "benchmarks/*.py"]
    changes = _git("status", "--porcelain", "--", *measured)
    is_modified = bool(changes) or not _is_working_tree_installed()
    return (_git("rev-parse", "--short=8", "HEAD") or "unknown") + (MODIFIED if is_modified else "")


def _is_working_tree_installed() -> bool:
    """Return whether the installed broker has the working tree's source. A wheel may have been built from another."""
    tree = REPOSITORY / "broker" / "strandline_broker"
    names = [source.relative_to(tree) for source in tree.rglob("*.py")]
    equal, _, _ = filecmp.cmpfiles(tree, Path(strandline_broker.__file__).parent, names, shallow=False)
    return len(equal) == len(names)


def _git(*arguments: str) -> str:
    return subprocess.run(
        ["git", *arguments], cwd=REPOSITORY, capture_output=True, text=True, check=False
    ).stdout.strip()


def file_system(directory: Path) -> str:
    """Return the type of the file system that holds `directory`."""
    wanted = directory.resolve()
    best, kind = Path("/"), "?"
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _device, point, found, *_rest = line.split()
        if wanted.is_relative_to(point) and len(Path(point).parts) >= len(best.parts):
            best, kind = Path(point), found
    return kind


def require_disk(directory: Path) -> None:
    """Raise NotADiskError for a memory file system or a container layer, whose writes and syncs are not representative."""
    if (kind := file_system(directory)) in _NOT_A_DISK:
        raise NotADiskError(f"{directory} is on {kind}; choose a folder on a disk with --dir")


def require_space(directory: Path, needed_bytes: int) -> None:
    """Raise NotADiskError if fewer than `needed_bytes` are free."""
    if (free := shutil.disk_usage(directory).free) < needed_bytes:
        raise NotADiskError(
            f"{directory} has {free / 1e9:.0f} GB free, this run needs {needed_bytes / 1e9:.0f} GB"
        )


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()
