"""Fixes the offsets that a read covers, by the rules of `consume --from` and `--to`.

A user gives *positions*: the beginning, the end, a time, an offset, or a negative number for the last N records.
`make_plan` turns them into one range of offsets for each partition. It does so once, so that repeated reads cover the
same offsets while producers keep writing. A range never extends past the last stable offset.

One rule differs from `consume`. If the start offset was deleted, `consume` warns and skips ahead, but a read fails.
"""

from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.errors import CommandError, UsageError
from strandline_client.offsets import LOOKAHEAD_OFFSETS, name_offsets
from strandline_client.reading import gaps
from strandline_client.reading.gaps import Cause, MissingRecordsError
from strandline_client.reading.positions import Kind, Position, describe_time_as_offset
from strandline_client.reading.source import Snapshot, Source
from strandline_workers.export.rows import to_chunks

_MIN_WINDOW: Final = 16


class Selection(NamedTuple):
    """The records that a user asks for."""

    topic: str
    start: Position = Position(Kind.BEGINNING)
    end: Position = Position(Kind.END)
    partitions: Collection[int] | None = None
    """None selects all."""


class Plan(NamedTuple):
    """What every stream of a reader reads."""

    snapshot: Snapshot
    ranges: Mapping[int, range]
    """The offsets of each chosen partition."""
    warnings: Sequence[str]
    """Why the ranges lack records that the user may expect."""


async def make_plan(source: Source, selection: Selection) -> Plan:
    """Resolve the positions. Raises CommandError, also if records in the ranges are already known to be missing."""
    snapshot = await source.take_snapshot(selection.topic, selection.partitions)
    starts = await _locate(source, snapshot, selection.start)
    ends = await _locate(source, snapshot, selection.end)
    ranges = {}
    for partition, state in snapshot.partitions.items():
        end = min(ends[partition], state.stable_end)
        ranges[partition] = range(min(starts[partition], end), end)
        _require_records(snapshot, partition, ranges[partition])
    warnings = [*snapshot.warnings, *_warn_about_ends(snapshot, selection, ends)]
    if _is_reversed(selection.start, selection.end):
        warnings.append("the start is after the end, so there are no rows; swap them")
    if selection.end.kind is Kind.TIME:
        warnings += await _warn_about_older(source, snapshot, ranges, selection.end.number)
    return Plan(snapshot, ranges, warnings)


def _is_reversed(start: Position, end: Position) -> bool:
    """Return whether the start is after the end, whatever records the topic has."""
    are_comparable = start.kind is end.kind and (start.number < 0) == (end.number < 0)
    return are_comparable and start.number > end.number


def _require_records(snapshot: Snapshot, partition: int, offsets: range) -> None:
    gap = gaps.first_gap(offsets, snapshot.partitions[partition].extent)
    if gap is None:
        return
    step = f"start this partition at offset {gap.offsets.stop} to read the rest"
    if gap.cause is Cause.UNAVAILABLE:
        step = f"their objects are missing from the bucket. Restore the objects, or {step}"
    raise MissingRecordsError(snapshot.topic, partition, gap, step)


async def _locate(source: Source, snapshot: Snapshot, position: Position) -> dict[int, int]:
    """Return the offset of a position in each partition. It is not above the partition's end."""
    extents = {partition: state.extent for partition, state in snapshot.partitions.items()}
    if position.kind is Kind.BEGINNING:
        return {partition: extent.log_start for partition, extent in extents.items()}
    if position.kind is Kind.END:
        return {partition: extent.end for partition, extent in extents.items()}
    if position.kind is Kind.TIME:
        return await _locate_time(source, snapshot, position.number)
    if position.number < 0:
        return await _locate_last(source, snapshot, -position.number)
    if problem := describe_time_as_offset(position.number, [extent.end for extent in extents.values()]):
        raise UsageError(problem)
    return {partition: min(position.number, extent.end) for partition, extent in extents.items()}


async def _locate_time(source: Source, snapshot: Snapshot, time_ms: int) -> dict[int, int]:
    located = await source.offsets_at(snapshot, time_ms)
    for partition, state in snapshot.partitions.items():
        extent = state.extent
        # The search skips lost records. If it finds the first record after them, they may be in the range too.
        if extent.log_start < located[partition] <= extent.readable_from:
            located[partition] = extent.log_start
        located[partition] = min(located[partition], extent.end)
    return located


async def _locate_last(source: Source, snapshot: Snapshot, count: int) -> dict[int, int]:
    """Return the offset of each partition's `count`th last committed record, or else its log start.

    Subtracting `count` from the end would be wrong, because markers, aborted records and compaction use up offsets too.
    So the search counts the records in a window of offsets before the end. If they are too few, it continues with a
    larger window before that one.
    """
    located: dict[int, int] = {}
    # Where the next window ends, for each partition that is still being searched.
    window_ends = {partition: state.stable_end for partition, state in snapshot.partitions.items()}
    still_needed = dict.fromkeys(window_ends, count)
    window_size = count
    while window_ends:
        windows = {}
        for partition, end in window_ends.items():
            extent = snapshot.partitions[partition].extent
            windows[partition] = range(max(extent.log_start, extent.readable_from, end - window_size), end)
        record_counts = await _count_records(source, snapshot, windows)

        # For each window that has enough records, how many of its first records are not needed.
        surplus = {}
        window_ends = {}
        for partition, window in windows.items():
            if record_counts[partition] >= still_needed[partition]:
                surplus[partition] = record_counts[partition] - still_needed[partition]
            elif window:
                still_needed[partition] -= record_counts[partition]
                window_ends[partition] = window.start
            else:
                # No offsets are left, so the partition has fewer than `count` records.
                located[partition] = snapshot.partitions[partition].extent.log_start
        located |= await _skip_records(source, snapshot, windows, surplus)
        window_size = max(2 * window_size, _MIN_WINDOW)
    return located


async def _count_records(source: Source, snapshot: Snapshot, windows: Mapping[int, range]) -> dict[int, int]:
    """Return the number of committed records in each window."""
    counts = dict.fromkeys(windows, 0)
    async with aclosing(_offsets_in(source, snapshot, windows)) as columns:
        async for partition, offsets in columns:
            counts[partition] += len(offsets)
    return counts


async def _skip_records(
    source: Source, snapshot: Snapshot, windows: Mapping[int, range], counts: Mapping[int, int]
) -> dict[int, int]:
    """Return, for each partition in `counts`, the offset that follows that many records of its window."""
    located = {partition: windows[partition].start for partition in counts}
    to_skip = {partition: count for partition, count in counts.items() if count > 0}
    wanted = {partition: windows[partition] for partition in to_skip}
    async with aclosing(_offsets_in(source, snapshot, wanted)) as columns:
        async for partition, offsets in columns:
            skipped = offsets[: to_skip[partition]]
            if skipped:
                located[partition] = skipped[-1].as_py() + 1
                to_skip[partition] -= len(skipped)
    return located


async def _offsets_in(
    source: Source, snapshot: Snapshot, ranges: Mapping[int, range], *, before_ms: int | None = None
) -> AsyncGenerator[tuple[int, pa.Array]]:
    """Yield partitions with offsets of their committed records, optionally only of the records from before a time."""
    async with aclosing(to_chunks(snapshot.topic, source.read(snapshot, ranges))) as chunks:
        async for rows, _ in chunks:
            rows = rows.select(["partition", "offset", "timestamp"])
            if before_ms is not None:
                times_ms = pc.divide(rows["timestamp"].cast(pa.int64()), 1000)
                rows = rows.filter(pc.less(times_ms, before_ms))
            for partition in rows["partition"].unique():
                yield partition.as_py(), rows["offset"].filter(pc.equal(rows["partition"], partition))


def _warn_about_ends(snapshot: Snapshot, selection: Selection, ends: Mapping[int, int]) -> list[str]:
    """Explain each range that ends earlier than the user has asked."""
    # Each dictionary has the offset at which the affected partitions really end.
    blocked, not_uploaded, too_short = {}, {}, {}
    given_offsets = [
        position.number for position in (selection.start, selection.end) if position.kind is Kind.OFFSET
    ]
    highest_given = max(given_offsets, default=0)
    for partition, state in snapshot.partitions.items():
        key = (snapshot.topic, partition)
        end = state.extent.end
        if state.stable_end < ends[partition]:
            blocked[key] = state.stable_end
        reads_to_end = ends[partition] == end
        if reads_to_end and end < state.known_end:
            not_uploaded[key] = end
        if end < highest_given:
            too_short[key] = end
    reasons = (
        (blocked, "the rows end before an open transaction in"),
        (not_uploaded, "the brokers had later records, which are not in the bucket, in"),
        (too_short, f"{highest_given} is after the end offset, which is used instead:"),
    )
    return [f"{reason} {name_offsets(offsets)}" for offsets, reason in reasons if offsets]


async def _warn_about_older(
    source: Source, snapshot: Snapshot, ranges: Mapping[int, range], end_ms: int
) -> list[str]:
    """Warn if records shortly after the end of a range have timestamps before the end time.

    A range ends at the first record that has reached `end_ms`, but timestamps can be out of order. The older records
    after that one stay excluded, because a second read that starts at `end_ms` would return them again.
    """
    lookahead = {
        partition: range(offsets.stop, snapshot.partitions[partition].stable_end)[:LOOKAHEAD_OFFSETS]
        for partition, offsets in ranges.items()
    }
    older: dict[tuple[str, int], int] = {}
    try:
        async with aclosing(_offsets_in(source, snapshot, lookahead, before_ms=end_ms)) as columns:
            async for partition, offsets in columns:
                older.setdefault((snapshot.topic, partition), offsets[0].as_py())
    except CommandError as error:
        return [f"older records may follow the end position: {error.message}"]
    if not older:
        return []
    warning = (
        f"timestamps are out of order, so some records from before the end time are left out: {name_offsets(older)}; "
        "omit the end, and filter the rows by timestamp"
    )
    return [warning]
