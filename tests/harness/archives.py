"""Reads the archives of stored data."""

import tarfile
from pathlib import Path


def read_archive(path: Path) -> dict[str, bytes]:
    """Return the content of each file by its path in the archive."""
    with tarfile.open(path) as archive:
        members = (member for member in archive if not member.isdir())
        return {member.name.removeprefix("./"): archive.extractfile(member).read() for member in members}
