"""A file system on a loop device whose write operations are limited, like a cloud volume. It needs root.

A cgroup counts writes before the kernel merges adjacent ones, whereas a cloud counts them afterwards. The file system is
therefore on one loop device, which passes the merged writes to a second one, and the limit applies to the second. The
limit belongs to a new cgroup and names only that device, so it affects nothing else on the machine.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.systems import run_to_end

SIZE_BYTES = 32 << 30
_CGROUPS = Path("/sys/fs/cgroup")


class LimitedVolume:
    """The two loop devices of a mounted file system."""

    def __init__(self, upper: Path, lower: Path) -> None:
        self._file_system = Path("/sys/fs/ext4", upper.name)
        self._device = Path("/sys/block", lower.name)
        self._number = (self._device / "dev").read_text().strip()

    def writes(self) -> int:
        """Return the write operations that the device has served."""
        return int((self._device / "stat").read_text().split()[4])

    @contextmanager
    def limit(self, pids: Sequence[int], writes_per_s: int) -> Iterator[None]:
        """Limit the processes and the file system's journal together during the block. Raises OSError."""
        is_v1 = (_CGROUPS / "blkio").exists()
        root = _CGROUPS / "blkio" if is_v1 else _CGROUPS
        origins = {pid: root / _cgroup_of(pid, is_v1=is_v1) for pid in (*pids, self._journal_pid())}
        group = root / f"strandline-benchmark-{os.getpid()}"
        group.mkdir()
        try:
            if is_v1:
                (group / "blkio.throttle.write_iops_device").write_text(f"{self._number} {writes_per_s}")
            else:
                (group / "io.max").write_text(f"{self._number} wiops={writes_per_s}")
            for pid in origins:
                (group / "cgroup.procs").write_text(str(pid))
            yield
        finally:
            for pid, origin in origins.items():
                with suppress(ProcessLookupError):
                    (origin / "cgroup.procs").write_text(str(pid))
            group.rmdir()

    def _journal_pid(self) -> int:
        """Return the kernel thread that writes this file system's journal, and would otherwise escape the limit."""
        return int((self._file_system / "journal_task").read_text())


@contextmanager
def mount(image: Path, directory: Path) -> Iterator[LimitedVolume]:
    """Mount a new ext4 file system for the duration of the block. Raises BrokerFailedError."""
    directory.mkdir(parents=True)
    with image.open("wb") as file:
        file.truncate(SIZE_BYTES)
    with loop_device(image) as lower, loop_device(lower, "--direct-io=on") as upper, ext4(upper, directory):
        yield LimitedVolume(upper, lower)


@contextmanager
def ext4(device: Path, directory: Path, *mkfs_options: str) -> Iterator[None]:
    """Format a device, and mount it for the duration of the block."""
    run_to_end(["mkfs.ext4", "-q", *mkfs_options, str(device)])
    # Without barriers, a completed write counts as durable, and no sync waits for the disk that holds the image.
    run_to_end(["mount", "-o", "nobarrier,noinit_itable", str(device), str(directory)])
    try:
        yield
    finally:
        run_to_end(["umount", "--lazy", str(directory)])


@contextmanager
def loop_device(backing: Path, *options: str) -> Iterator[Path]:
    """Attach a free loop device to a file for the duration of the block."""
    device = run_to_end(["losetup", "--find", "--show", *options, str(backing)]).decode().strip()
    try:
        yield Path(device)
    finally:
        run_to_end(
            ["losetup", "--detach", device]
        )  # A device that is still in use is detached when it is closed.


def _cgroup_of(pid: int, *, is_v1: bool) -> str:
    entries = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    return next(path for _, name, path in entries if name == ("blkio" if is_v1 else "")).lstrip("/")
