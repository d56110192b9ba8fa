"""The private directory of one drill, with its broker's volume and usually its copy of the bucket.

A drill locks a marker file in its directory. The kernel releases that lock even after SIGKILL, so a later drill can tell
an abandoned directory from one that is in use. A directory without the marker is never deleted.
"""

import contextlib
import fcntl
import os
import shutil
from pathlib import Path
from typing import Final
from uuid import UUID

from strandline_cli.dev.processes import stop_orphans
from strandline_cli.store.layout import DataDir
from strandline_client.text import note

_NAME_PREFIX: Final = "strandline-drill-"
_MARKER: Final = "temporary"
_CONTENT: Final = "cluster"


class ScratchDirectory:
    """A new, locked directory that only its owner can read. All methods raise OSError."""

    def __init__(self, parent: Path, drill_id: UUID) -> None:
        self.path = parent / f"{_NAME_PREFIX}{drill_id}"
        self.path.mkdir(mode=0o700, parents=True)
        # The marker gets its name only once it is locked, or another drill could find it unlocked.
        unlocked_path = self.path / f"{_MARKER}.new"
        self._marker = unlocked_path.open("xb")
        fcntl.flock(self._marker, fcntl.LOCK_EX)
        unlocked_path.rename(self.path / _MARKER)
        self.layout = DataDir(self.path / _CONTENT)
        self.layout.bucket_dir.mkdir(parents=True)

    def remove(self) -> None:
        """Delete the directory. Nothing may still write to it."""
        with self._marker:
            _remove(self.path)


def remove_abandoned_directories(parent: Path) -> set[str]:
    """Delete the directories of this user's killed drills, and return the drills' ids. Raises OSError."""
    drill_ids = set()
    for path in parent.glob(f"{_NAME_PREFIX}*"):
        # These errors mean that the drill still runs, or that the path has no marker.
        with contextlib.suppress(BlockingIOError, FileNotFoundError, NotADirectoryError):
            if path.is_symlink() or path.stat().st_uid != os.getuid():
                continue
            with (path / _MARKER).open("r+b") as marker:
                fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
                note(f"removing {path}, which an interrupted drill or copy has left")
                stop_orphans(DataDir(path / _CONTENT), note)
                _remove(path)
            drill_ids.add(path.name.removeprefix(_NAME_PREFIX))
    return drill_ids


def _remove(path: Path) -> None:
    """Delete the marker last, so that the next drill finishes an interrupted removal."""
    if (path / _CONTENT).exists():
        shutil.rmtree(path / _CONTENT)
    shutil.rmtree(path)
