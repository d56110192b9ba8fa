"""Saves a broker from parsing the partitions that it has no replica of (docs/design/control-loop.md#scale).

Every broker watches all slices, but in a large cluster it has replicas in only a few. Parsing the others would cost time
for every change, and the garbage collector would scan the results.

`read_slice` therefore leaves the partitions of such a slice as JSON, inside a `LazyPartitions`. This needs little
memory, because the broker already keeps each slice's JSON for its copy on disk. The price is that every access parses
the partition again. Code that scans all slices can use `may_list`, `may_be_reassigning` and `leaders_of`, which parse
nothing.
"""

import asyncio
import operator
from array import array
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final, overload

import orjson

from strandline_cluster.model import NO_LEADER, Object, PartitionSet, PartitionState

# The fields of a partition that has no reassignment and no eligible former replicas.
_USUAL_FIELDS: Final = frozenset(PartitionState((), ()).to_object())
# Partitions that are read before other tasks get a turn.
_PARTITIONS_PER_STEP: Final = 250


class LazyPartitions(Sequence[PartitionState]):
    """A sequence that parses a partition whenever it is read, and keeps no result.

    `absent_broker` is the id of a broker that is neither a replica nor a reassignment target of any of the partitions.
    """

    __slots__ = ("_encoded", "_starts", "absent_broker", "is_usual", "leaders")

    def __init__(self, encoded: bytes, partitions: Sequence[Any], absent_broker: int) -> None:
        """Index `encoded`, the compact JSON of an object that contains `partitions`. Raises `MALFORMED`."""
        unusual = [row for row in partitions if not _is_usual(row)]
        # Parse the unusual partitions once and discard the results. If one is malformed, the error is raised now, when
        # the cache can still keep the slice's last valid version, and not later in some reader.
        for row in unusual:
            PartitionState.from_object(row)
        self.is_usual = not unusual
        """Whether no partition has a reassignment, eligible leader replicas (ELR) or any other optional field."""
        self.leaders: frozenset[int] = frozenset(row.get("leader", NO_LEADER) for row in partitions)
        encoded_rows = list(map(orjson.dumps, partitions))
        first_start = encoded.index(b",".join(encoded_rows))
        self._encoded = encoded
        # The offset of each partition in `encoded`, and one more for the end of the last. A partition ends one byte
        # before the next offset, because a comma separates them.
        self._starts = array("I", accumulate((len(row) + 1 for row in encoded_rows), initial=first_start))
        self.absent_broker = absent_broker

    def __len__(self) -> int:
        return len(self._starts) - 1

    @overload
    def __getitem__(self, index: int) -> PartitionState: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[PartitionState]: ...
    def __getitem__(self, index: int | slice) -> PartitionState | Sequence[PartitionState]:
        positions = range(len(self))
        if isinstance(index, slice):
            return tuple(map(self._parse, positions[index]))
        return self._parse(positions[index])

    def __iter__(self) -> Iterator[PartitionState]:
        return map(self._parse, range(len(self)))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, LazyPartitions | tuple):
            return NotImplemented
        return len(self) == len(other) and all(map(operator.eq, self, other, strict=True))

    def __hash__(self) -> int:
        return hash(tuple(self))

    def _parse(self, position: int) -> PartitionState:
        # `is_temporary` keeps the result out of the parser's caches. A scan of all slices would otherwise fill those
        # caches with new objects, which the garbage collector examines in one long pause.
        row = orjson.loads(self._encoded[self._starts[position] : self._starts[position + 1] - 1])
        return PartitionState.from_object(row, is_temporary=True)


def read_slice(obj: Object, encoded: bytes, broker_id: int) -> PartitionSet:
    """Read a stored slice, whose JSON is `encoded`. It is lazy unless it lists the broker. Raises `MALFORMED`."""
    partitions = obj["spec"]["partitions"]
    if any(broker_id in row["replicas"] or broker_id in row.get("target", ()) for row in partitions):
        return PartitionSet.from_object(obj)
    return PartitionSet.from_object(obj, LazyPartitions(encoded, partitions, broker_id))


def may_list(part: PartitionSet, broker_id: int) -> bool:
    """Return False if the slice is known, without parsing it, not to have the broker as a replica or a target."""
    return not (isinstance(part.partitions, LazyPartitions) and part.partitions.absent_broker == broker_id)


def may_be_reassigning(part: PartitionSet) -> bool:
    """Return False if the slice is known, without parsing it, to have no reassignment."""
    return not (isinstance(part.partitions, LazyPartitions) and part.partitions.is_usual)


def leaders_of(part: PartitionSet) -> Iterable[int]:
    """Return the distinct leaders of a slice's partitions, without parsing it."""
    if isinstance(part.partitions, LazyPartitions):
        return part.partitions.leaders
    return {state.leader for state in part.partitions}


async def in_steps(slices: Iterable[PartitionSet]) -> AsyncIterator[PartitionSet]:
    """Yield slices whose partitions the caller reads, and let other tasks run in between. `slices` must not change."""
    count = 0
    for part in slices:
        if count >= _PARTITIONS_PER_STEP:
            count = 0
            await asyncio.sleep(0)
        count += len(part.partitions)
        yield part


def _is_usual(row: dict[str, Any]) -> bool:
    """Whether a stored partition has only `_USUAL_FIELDS`, no reassignment, no ELR, and an ISR of integers."""
    return (
        row.keys() == _USUAL_FIELDS
        and row["adding"] == row["removing"] == row["elr"] == []
        and all(type(entry["broker"]) is type(entry["generation"]) is int for entry in row["isr"])
    )
