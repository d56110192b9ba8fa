"""Detects changes of the users file and the token file without reading them."""

from pathlib import Path
from typing import NamedTuple


class FileVersion(NamedTuple):
    """The metadata that changes when a file is written or replaced."""

    modified_ns: int
    inode: int
    size_bytes: int


def read_version(path: Path) -> FileVersion:
    """Return a file's version. Follows symbolic links, through which Kubernetes updates a Secret. Raises OSError."""
    status = path.stat()
    return FileVersion(status.st_mtime_ns, status.st_ino, status.st_size)
