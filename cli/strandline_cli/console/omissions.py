"""Describes what a record search has not covered, so that "no match" never means "not searched".

Each response to a search lists its *omissions*. The browser shows them above the records, and an export with any
omission is marked as incomplete.
"""

from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import NamedTuple

from strandline_client.kafka.model import Extent
from strandline_client.reading.gaps import Cause
from strandline_cluster.reports.wording import first_names


class Reason(StrEnum):
    """Why records may be missing from a result."""

    OFFLINE = "offline"
    OPEN_TRANSACTION = "openTransaction"
    AFTER_UNTIL = "afterUntil"
    DELETED = "deleted"
    UNAVAILABLE = "unavailable"
    TRUNCATED = "truncated"
    UNDECODED = "undecoded"
    HEADERS = "headers"


class Omission(NamedTuple):
    """A reason, and the sentences that the browser shows for it."""

    reason: Reason
    message: str


UNREADABLE_HEADERS = Omission(
    Reason.HEADERS,
    "Some records have a header whose name is not UTF-8. Their headers are neither searched nor exported.",
)
_TEXTS_BY_CAUSE = {
    Cause.DELETED: (Reason.DELETED, "Records were deleted before the search read them: {}."),
    Cause.UNAVAILABLE: (
        Reason.UNAVAILABLE,
        "Records are lost or unavailable, and were not searched: {}. Find the cause with: strandline status",
    ),
    Cause.TRUNCATED: (
        Reason.TRUNCATED,
        "An unclean election or a restore has removed records since the search began: {}. Search again.",
    ),
}


def offline(numbers: Collection[int]) -> Omission:
    """Return the omission of partitions without a leader."""
    names = first_names([str(number) for number in sorted(numbers)])
    return Omission(Reason.OFFLINE, f"These partitions had no leader and were not searched: {names}.")


def open_transactions(stable_offsets: Mapping[int, int]) -> Omission:
    """Return the omission of the offsets from each partition's oldest open transaction on."""
    names = first_names(
        [f"partition {number} from offset {offset:,}" for number, offset in sorted(stable_offsets.items())]
    )
    return Omission(
        Reason.OPEN_TRANSACTION,
        f"A transaction is open in {names}. Records from there on are hidden, unless you select Aborted records.",
    )


def after_until(offset_count: int) -> Omission:
    """Return the omission of the offsets that a search with an end time does not read."""
    return Omission(
        Reason.AFTER_UNTIL,
        f"The search leaves out {offset_count:,} offsets after the end time, where late records can have earlier "
        "timestamps.",
    )


def undecoded(error: str) -> Omission:
    """Return the omission of the content that a filter could not examine."""
    return Omission(Reason.UNDECODED, f"Some records are not decoded, so the filters may miss them: {error}.")


def missing_offsets(wanted: Mapping[int, range], extents: Mapping[int, Extent]) -> list[Omission]:
    """Return an omission for each cause for which the partitions in `extents` cannot serve their wanted offsets."""
    names_by_cause: dict[Cause, list[str]] = {}
    for number, extent in sorted(extents.items()):
        offsets = wanted[number]
        zones = {
            Cause.DELETED: range(extent.log_start),
            Cause.UNAVAILABLE: range(extent.log_start, extent.readable_from),
            Cause.TRUNCATED: range(extent.end, offsets.stop),
        }
        for cause, zone in zones.items():
            if missing := range(max(zone.start, offsets.start), min(zone.stop, offsets.stop)):
                name = f"offsets {missing.start:,} to {missing[-1]:,} of partition {number}"
                names_by_cause.setdefault(cause, []).append(name)
    omissions = []
    for cause, names in names_by_cause.items():
        reason, text = _TEXTS_BY_CAUSE[cause]
        omissions.append(Omission(reason, text.format(first_names(names))))
    return omissions
