"""The partitions of a slice that does not list this broker, kept as JSON (design section 4.2).

A broker of a large cluster has replicas in a small share of the slices. Parsing the others would cost time for every
change, and the garbage collector would scan the results. The view already holds each object's JSON for the copy on disk,
so `LazyPartitions` adds only the position of each partition in it, and the set of their leaders.
"""

from __future__ import annotations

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
    """A sequence that parses a partition whenever it is read, and keeps no result. No partition lists `absent_broker`."""

    __slots__ = ("_encoded", "_starts", "absent_broker", "is_usual", "leaders")

    def __init__(self, encoded: bytes, partitions: Sequence[Any], absent_broker: int) -> None:
        """Index `encoded`, the compact JSON of an object that contains `partitions`. Raises `MALFORMED`."""
        unusual = [row for row in partitions if not _is_usual(row)]
        # Parse these now, so that the view keeps the last valid version of a malformed slice and no reader fails.
        for row in unusual:
            PartitionState.from_object(row)
        self.is_usual = not unusual
        """Whether no partition has a reassignment, an ELR or any other optional field."""
        self.leaders: frozenset[int] = frozenset(row.get("leader", NO_LEADER) for row in partitions)
        encoded_rows = list(map(orjson.dumps, partitions))
        first_start = encoded.index(b",".join(encoded_rows))
        self._encoded = encoded
        # Each partition ends one byte, its comma, before the start of the next.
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
        return len(self) == len(other) and all(map(operator.eq, self, other))

    def __hash__(self) -> int:
        return hash(tuple(self))

    def _parse(self, position: int) -> PartitionState:
        # A scan would otherwise fill the caches with young objects, which the garbage collector examines in one pause.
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
