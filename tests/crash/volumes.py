"""Gives each broker a small file system that a test can fill: ext4 in a file on a loop device.

It needs root and loop devices, which `available` checks. ext4's `lost+found` is in the broker's data directory, as on many
Kubernetes volumes.
"""

import contextlib
import errno
import functools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

_KEPT = "lost+found"


@functools.cache
def available() -> bool:
    """Return whether this machine can create and mount a file system."""
    if os.geteuid() != 0 or not (shutil.which("mkfs.ext4") and shutil.which("mount")):
        return False
    with tempfile.TemporaryDirectory(prefix="strandline-volume-") as scratch:
        try:
            with contextlib.closing(Volume(Path(scratch) / "image", Path(scratch) / "mounted", 8 << 20)):
                return True
        except subprocess.CalledProcessError:
            return False


class Volume:
    """A mounted file system of `size` bytes, which `close` unmounts. Raises CalledProcessError if it cannot be created."""

    def __init__(self, image: Path, mounted: Path, size: int) -> None:
        self.path = mounted
        self._filler = mounted / _KEPT / "filler"
        mounted.mkdir(parents=True, exist_ok=True)
        with image.open("wb") as file:
            file.truncate(size)
        _run("mkfs.ext4", "-q", "-F", "-m", "0", str(image))
        _run("mount", "-o", "loop", str(image), str(mounted))

    def fill(self, leave: int) -> int:
        """Allocate all free space except about `leave` bytes, and return the size that all calls have allocated."""
        with self._filler.open("ab") as file:
            taken = file.tell()
            for step in (16 << 20, 1 << 20, 64 << 10, 4 << 10):
                with contextlib.suppress(OSError):
                    for _ in iter(int, 1):
                        assert hasattr(os, "posix_fallocate"), "these volumes exist only on Linux"
                        os.posix_fallocate(file.fileno(), taken, step)
                        taken += step
            if leave:
                taken = max(0, taken - leave)
                file.truncate(taken)
        return taken

    def free(self) -> None:
        """Release the space that `fill` allocated."""
        self._filler.unlink(missing_ok=True)

    def close(self) -> None:
        """Unmount the file system. The backing file is kept for inspection."""
        self.free()
        _run("umount", "--lazy", str(self.path))


def wipe(directory: Path) -> None:
    """Remove everything in a broker's data directory, as if its volume were new. The broker must not run."""
    for path in _entries(directory):
        if path.name == _KEPT:
            continue
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def _entries(directory: Path) -> Iterator[Path]:
    try:
        yield from list(directory.iterdir())
    except OSError as error:
        if error.errno != errno.ENOENT:
            raise


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True)
