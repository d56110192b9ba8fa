"""Reads how much of the machine this process has used. Tests on virtual time supply their own numbers."""

import resource
from typing import Final, NamedTuple

_BLOCK_BYTES: Final = 512


class Usage(NamedTuple):
    """The totals of all threads since the process started."""

    cpu_s: float = 0.0
    """Unlike the busy time of `seams.loop_time`, this excludes the waits for a processor."""
    disk_bytes: int = 0
    """The bytes that were written, or read from outside the page cache. Only Linux counts all of them."""


def process_usage() -> Usage:
    """Return the usage of this process."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return Usage(usage.ru_utime + usage.ru_stime, _BLOCK_BYTES * (usage.ru_inblock + usage.ru_oublock))
