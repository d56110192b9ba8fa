"""Reports how this Python writes a broker's journal."""

import tempfile
from pathlib import Path

from strandline_broker.seams.system import write_synced


def journal_write_path(directory: Path) -> str:
    """Try a write in `directory`, and return how a journal writes there. Some builds of Python lack RWF_DSYNC."""
    with tempfile.TemporaryFile(dir=directory) as file:
        if write_synced(file.fileno(), b"probe", 0):
            return "journal writes with RWF_DSYNC, as in the image"
    return "journal writes with a separate sync, unlike the image"
