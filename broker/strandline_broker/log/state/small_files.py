"""Describes the small files in a partition's directory, so that all of them can be read and checked in the same way.

Next to its segments, a log keeps a few *small files* with one value each, such as its topic id, its leader epochs or its
start offset. Each `SmallFile` below has the name of such a file, the functions that encode and decode its value, and a
description of what the broker does if the file is lost. For example, `LOCAL_START.read(disk, directory)` returns a
`Reading` with the log start offset and the state in which the file was found.

A log reads these files when it opens (`evidence.py`), and the scrub writes them again from memory (`small_file_scrub.py`).
The fault tests damage every file in `SMALL_FILES`. docs/formats.md describes the contents.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.log import names
from strandline_broker.log.state import append_times, checkpoints, compaction_history
from strandline_broker.log.state.checksums import has_checksum, is_intact

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.seams.disk import Disk


class FileState(Enum):
    """The result of reading a small file."""

    INTACT = auto()
    CORRECTED = auto()
    """The file has one flipped bit, which its checksum has corrected."""
    UNCHECKED = auto()
    """An earlier version wrote the file without a checksum, so its value may be wrong."""
    DAMAGED = auto()
    MISSING = auto()


@dataclass(frozen=True, slots=True)
class Reading[T]:
    """A small file as it was found. `value` is None if the file is damaged or missing, and `error` describes damage."""

    state: FileState
    value: T | None = None
    error: str = ""

    @property
    def exists(self) -> bool:
        """Whether there is a file, in any state."""
        return self.state is not FileState.MISSING


@dataclass(frozen=True, slots=True, eq=False)
class SmallFile[T]:
    """One kind of small file, whose content is a value of type `T`.

    `if_damaged` and `if_missing` are only text for the message of `describe_loss`. The code that opens a log implements
    the fallbacks that they describe.
    """

    name: str
    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]
    """Raises ValueError."""
    if_damaged: str
    if_missing: str
    """Applies only if other evidence shows that the file has existed, because a new log has few of these files."""
    is_hint: bool = False
    """Whether the log can do without the file. A hint is binary and is never synced, so a crash can damage it. Even an
    I/O error in a hint only counts as damage, and never keeps the log from opening.
    """

    def read(self, disk: Disk, directory: str) -> Reading[T]:
        """Read and decode the file. Blocks. Raises DiskError."""
        try:
            data = disk.read_bytes(f"{directory}/{self.name}")
            value = self.decode(data)
        except FileNotFoundError:
            return Reading(FileState.MISSING)
        except (ValueError, OSError) as error:
            if isinstance(error, OSError) and not self.is_hint:
                raise
            return Reading(FileState.DAMAGED, error=str(error))
        if self.is_hint or is_intact(data):
            return Reading(FileState.INTACT, value)
        # The file was decoded although its bytes match no checksum. Either the decoder has corrected a flipped bit, or
        # the file has no checksum at all.
        return Reading(FileState.CORRECTED if has_checksum(data) else FileState.UNCHECKED, value)

    def write(self, disk: Disk, directory: str, value: T) -> None:
        """Replace the file atomically and durably. Blocks. Raises DiskError."""
        disk.write_atomic(f"{directory}/{self.name}", self.encode(value))

    def describe_loss(self, reading: Reading[T]) -> str:
        """Return a log message for a damaged or missing file, with the rule that applies."""
        if reading.exists:
            return f"{self.name} is damaged ({reading.error}); {self.if_damaged}"
        return f"{self.name} is missing; {self.if_missing}"


TOPIC_ID: Final = SmallFile(
    names.PARTITION_METADATA,
    checkpoints.encode_partition_metadata,
    checkpoints.decode_partition_metadata,
    if_damaged="the log is not opened",
    if_missing="the log is not served if it has records",
)
EPOCHS: Final[SmallFile[list[tuple[int, int]]]] = SmallFile(
    names.LEADER_EPOCH_CHECKPOINT,
    checkpoints.encode_epochs,
    checkpoints.decode_epochs,
    if_damaged="the leader epochs are rebuilt from the batches",
    if_missing="the leader epochs are rebuilt from the batches",
)
LOCAL_START: Final = SmallFile(
    names.LOG_START_CHECKPOINT,
    checkpoints.encode_single_offset,
    checkpoints.decode_single_offset,
    if_damaged="the shared checkpoint or the first segment gives the offset",
    if_missing="the shared checkpoint gives the offset",
)
TIER_START: Final = SmallFile(
    names.TIER_LOG_START,
    checkpoints.encode_single_offset,
    checkpoints.decode_single_offset,
    if_damaged="the log start is 0 until the leader or the partition manifest supplies it",
    if_missing="the log start is 0 until the leader or the partition manifest supplies it",
)
GUARDED_RANGES: Final = SmallFile(
    names.GUARDED_RANGES,
    checkpoints.encode_guarded_ranges,
    checkpoints.decode_guarded_ranges,
    if_damaged="all local records are held until the leader releases them",
    if_missing="all local records are held until the leader releases them",
)
COMPACTION: Final = SmallFile(
    names.COMPACTION_HISTORY,
    compaction_history.encode_history,
    compaction_history.decode_history,
    if_damaged="the whole log counts as compacted",
    if_missing="the log counts as compacted up to the cleaner's checkpoint",
)
ABORT_COUNTS: Final = SmallFile(
    names.ABORT_COUNTS,
    checkpoints.encode_abort_counts,
    checkpoints.decode_abort_counts,
    if_damaged="the transaction indexes are completed from the batches",
    if_missing="the transaction indexes count as complete until the scrub verifies them",
)
TIMES: Final = SmallFile(
    names.APPEND_TIMES,
    append_times.encode_times,
    append_times.decode_times,
    if_damaged="the age of the records is unknown",
    if_missing="the age of the records is unknown",
    is_hint=True,
)

SMALL_FILES: Final[tuple[SmallFile[Any], ...]] = (
    TOPIC_ID,
    EPOCHS,
    LOCAL_START,
    TIER_START,
    GUARDED_RANGES,
    COMPACTION,
    ABORT_COUNTS,
    TIMES,
)
