"""Remembers which replicas replace those of a lost volume and have not been in sync yet.

A broker that has lost its volume must copy all of its replicas again. Each such copy is a *replacement*, and waits
until the new volume has enough free space for it (`replica.copy_room`). A replica that merely catches up after a
restart does not wait.

The cluster state shows both kinds alike, as replicas outside the ISR. The broker therefore lists its replacements in a
file on the volume. Without that file, a restart would end their wait, and the copies could fill the volume.
"""

import logging
from typing import TYPE_CHECKING, Final
from uuid import UUID

import orjson

from strandline_broker.log.state.checksums import verified, with_checksum
from strandline_cluster.model import MALFORMED

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from strandline_broker.problems import PartitionId
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
REPLACEMENTS_FILE: Final = "replacements.json"


class Replacements:
    """A persistent set of partitions, with at most one entry for each replica on the volume."""

    def __init__(self, disk: Disk) -> None:
        """Load the set. A file that cannot be read counts as empty."""
        self._disk = disk
        self._partitions: set[PartitionId] = set()
        try:
            self._partitions = decode(disk.read_bytes(REPLACEMENTS_FILE))
        except FileNotFoundError:
            pass
        except (OSError, *MALFORMED) as error:
            logger.warning(
                "cannot read %s, so its replicas do not wait for room: %r", REPLACEMENTS_FILE, error
            )
        # The set as it was last loaded or written. `add` and `retain` change only the memory, until `save` is called.
        self._saved = frozenset(self._partitions)

    def __contains__(self, partition: PartitionId) -> bool:
        return partition in self._partitions

    @property
    def is_settled(self) -> bool:
        """Whether no replacement is left, in memory or in the file."""
        return not self._partitions and not self._saved

    def add(self, partition: PartitionId) -> None:
        """Record a replacement until `retain` drops it."""
        self._partitions.add(partition)

    def retain(self, is_unfinished: Callable[[PartitionId], bool]) -> None:
        """Drop the replacements that have finished."""
        self._partitions = set(filter(is_unfinished, self._partitions))

    async def save(self, run_blocking: Callable[[Callable[[], object]], Awaitable[object]]) -> None:
        """Write the set if it has changed. After a failure, the next call retries."""
        partitions = frozenset(self._partitions)
        if partitions == self._saved:
            return
        try:
            await run_blocking(lambda: self._disk.write_atomic(REPLACEMENTS_FILE, encode(partitions)))
        except OSError as error:
            logger.debug("cannot write %s: %s", REPLACEMENTS_FILE, error)
        else:
            self._saved = partitions


def encode(partitions: Iterable[PartitionId]) -> bytes:
    """Return the content of the file: JSON with the partition indexes of each topic id, protected by a checksum."""
    topics: dict[str, list[int]] = {}
    for topic_id, index in sorted(partitions):
        topics.setdefault(str(topic_id), []).append(index)
    return with_checksum(orjson.dumps({"topics": topics}))


def decode(data: bytes) -> set[PartitionId]:
    """Return the partitions in the file. Raises `MALFORMED`."""
    topics = orjson.loads(verified(data))["topics"]
    partitions: set[PartitionId] = set()
    for topic_id, indexes in topics.items():
        partitions.update((UUID(topic_id), int(index)) for index in indexes)
    return partitions
