"""Describes the broker's data directory for the DescribeLogDirs request.

Kafka brokers can have several log directories. A Strandline broker has exactly one, which holds all its replicas.
"""

import logging
from pathlib import Path
from typing import TYPE_CHECKING, cast

from strandline_broker.api.context import LogDir, LogDirReplica
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
# The value that the response carries for a size or a lag that cannot be determined.
_UNKNOWN = -1


async def describe(
    path: str,
    disk: Disk,
    partitions: Iterable[Partition],
    blocking: Callable[[Callable[[], object]], Awaitable[object]],
) -> LogDir:
    """Return the directory's size and free space in bytes, and the size of every replica in it.

    `blocking` runs a function in a disk thread. If the disk cannot be measured, the result has the error
    KAFKA_STORAGE_ERROR and lists no replicas.
    """
    directory = _absolute(path)
    replicas = sorted(map(_replica, partitions))
    try:
        # A hanging disk must not block the event loop.
        measured = await blocking(lambda: (disk.total_bytes(), disk.free_bytes()))
    except OSError as error:
        logger.error("cannot measure the disk usage of %s: %s", directory, error)
        return LogDir(directory, ErrorCode.KAFKA_STORAGE_ERROR, _UNKNOWN, _UNKNOWN, ())
    total_bytes, usable_bytes = cast("tuple[int, int]", measured)
    return LogDir(directory, ErrorCode.NONE, total_bytes, usable_bytes, replicas)


def _absolute(path: str) -> str:
    return str(Path(path).absolute())


def _replica(partition: Partition) -> LogDirReplica:
    log = partition.log
    lag = _UNKNOWN if log.failed else partition.lag
    return LogDirReplica(partition.topic, partition.index, log.size_bytes, lag)
