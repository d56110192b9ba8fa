"""Turns the brokers' reports of topic sizes into status fields. Pure.

Only a partition's leader knows its size in the bucket, so a topic's size is the sum over all its leaders. If a leader does
not report, the last known size stays, because a partial sum would look like data loss. Sizes are rounded so that a busy
topic does not change its status constantly.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

MAX_TOPICS: Final = 100_000
"""A response with more topics than this is rejected. No broker can lead that many."""
_UNITS: Final = ("Ki", "Mi", "Gi", "Ti", "Pi", "Ei")

# Two values of `TierProblem.kind`, which explains them.
LOST: Final = "Lost"
HANGING: Final = "Hanging"
MAX_PROBLEMS: Final = 5
"""The number of problems kept per topic."""
MAX_MESSAGE: Final = 1200
"""The length limit of a problem's message, which may contain an object key of 1,024 characters."""


class TopicBytes(NamedTuple):
    """A topic's sizes in bytes. Brokers send each as `<name>Bytes`, and `_FORMATTERS` formats the status field `<name>`.

    `unprotected` and `stored` are None without tiering. All three are None in the sum of no topics.
    """

    size: int | None = None
    """One copy of its log, on volumes and in the bucket."""
    unprotected: int | None = None
    """The part that awaits its upload to the bucket."""
    stored: int | None = None
    """Its objects in the bucket."""


class TierProblem(NamedTuple):
    """The records [start_offset, end_offset) of a partition, which are unavailable until a user acts.

    `kind` is `Lost` (objects are missing from the bucket), `Stuck` (the log and the bucket disagree) or `Hanging` (a
    transaction does not end).
    """

    partition: int
    kind: str
    start_offset: int
    end_offset: int
    message: str


class SizeReport(NamedTuple):
    """One broker's report on a topic. It covers the `partitions` that the broker leads and knows the sizes of."""

    partitions: int
    bytes: TopicBytes
    problems: tuple[TierProblem, ...] = ()


SizeReports = Mapping[UUID, SizeReport]
TopicSizes = Mapping[UUID, TopicBytes]
"""By topic id. Topics of unknown size are missing."""
TopicProblems = Mapping[UUID, tuple[TierProblem, ...]]
"""By topic id, ordered by partition. Topics without problems are missing."""


def parse_size_reports(document: Any) -> SizeReports:
    """Parse a broker's response to `/v1/tiers`. Raises ValueError if it is malformed."""
    try:
        entries = [*document["topics"], *document.get("untiered", ())]
        if len(entries) > MAX_TOPICS:
            raise ValueError(f"{len(entries)} topics")
        return {UUID(entry["topicId"]): _parse_report(entry) for entry in entries}
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"malformed size report: {error!r}") from error


def _parse_report(entry: Mapping[str, Any]) -> SizeReport:
    partitions = entry["partitions"]
    counts = TopicBytes(*(entry.get(f"{name}Bytes") for name in TopicBytes._fields))
    numbers = (partitions, *(count for count in counts if count is not None))
    if any(type(number) is not int or number < 0 for number in numbers):
        raise ValueError(f"invalid sizes for topic {entry['topicId']}")
    problems = tuple(_problem(row) for row in (entry.get("troubles") or ())[:MAX_PROBLEMS])
    return SizeReport(partitions, counts, problems)


def _problem(row: Mapping[str, Any]) -> TierProblem:
    partition, start, end = row["partition"], row["startOffset"], row["endOffset"]
    if any(type(number) is not int or number < 0 for number in (partition, start, end)):
        raise ValueError("invalid partition or offsets")
    return TierProblem(partition, str(row["kind"]), start, end, str(row["message"])[:MAX_MESSAGE])


def total(sizes: Iterable[TopicBytes]) -> TopicBytes:
    """Return the sum of each size, or None if a part lacks that size."""
    parts = list(sizes)
    if not parts:
        return TopicBytes()
    return TopicBytes(
        size=_sum_if_known([part.size for part in parts]),
        unprotected=_sum_if_known([part.unprotected for part in parts]),
        stored=_sum_if_known([part.stored for part in parts]),
    )


def _sum_if_known(counts: Sequence[int | None]) -> int | None:
    known = [count for count in counts if count is not None]
    return sum(known) if len(known) == len(counts) else None


def topic_columns(
    sizes: TopicSizes, topic_id: UUID, shown: Mapping[str, Any], *, tiering: bool
) -> dict[str, str]:
    """Return a topic's size fields. If its sizes are unknown, return the fields that are `shown` now."""
    return _columns(sizes.get(topic_id), shown, _FORMATTERS if tiering else ("size",))


@dataclass(slots=True)
class BucketTotal:
    """Keeps the sizes of all topics that have data in the bucket, for the sums in the Cluster's status.

    The caller updates one topic name at a time with `put`. The sum is cached until a size changes.
    """

    # The known sizes of the tiered topics, by topic name.
    _known: dict[str, tuple[TopicBytes, ...]] = field(default_factory=dict)
    # The names of the topics whose sizes are unknown.
    _unknown: set[str] = field(default_factory=set)
    # The cached sum of `_known`, or None after a change.
    _sum: TopicBytes | None = None

    def copy(self) -> BucketTotal:
        """Return an independent copy."""
        return BucketTotal(self._known.copy(), self._unknown.copy(), self._sum)

    def put(self, name: str, sizes: Sequence[TopicBytes | None]) -> None:
        """Replace the sizes of the topics with this name. None means unknown."""
        if None in sizes:
            self._unknown.add(name)
        else:
            self._unknown.discard(name)
        tiered = tuple(
            topic_bytes for topic_bytes in sizes if topic_bytes is not None and topic_bytes.stored is not None
        )
        previous = self._known.pop(name, ())
        if tiered != previous:
            self._sum = None
        if tiered:
            self._known[name] = tiered

    def columns(self, shown: Mapping[str, Any]) -> dict[str, str]:
        """Return the Cluster's size fields. If a topic's sizes are unknown, return the fields that are `shown` now."""
        return _columns(None if self._unknown else self.known, shown, ("unprotected", "stored"))

    @property
    def known(self) -> TopicBytes:
        """The sum of the tiered topics whose sizes are known."""
        if self._sum is None:
            self._sum = total(topic_bytes for tiered in self._known.values() for topic_bytes in tiered)
        return self._sum


def _columns(known: TopicBytes | None, shown: Mapping[str, Any], names: Iterable[str]) -> dict[str, str]:
    """Format the sizes in `names` as status fields. If `known` is None, keep the values that the status has `shown`."""
    if known is None:
        return {name: str(shown[name]) for name in names if name in shown}
    columns = {}
    for name in names:
        byte_count = getattr(known, name)
        if byte_count is not None:
            columns[name] = _FORMATTERS[name](byte_count)
    return columns


def two_digits(byte_count: int) -> str:
    """Format bytes with two significant digits: 0, 1.0Ki, 14Gi, 140Gi."""
    if byte_count == 0:
        return "0"
    value = max(byte_count / 1024, 1.0)
    for unit in _UNITS:
        integer_digits = len(str(int(value)))
        rounded = round(value, 2 - integer_digits)
        if rounded < 1000 or unit == _UNITS[-1]:
            return f"{rounded:.1f}{unit}" if rounded < 10 else f"{rounded:.0f}{unit}"
        value /= 1024
    raise AssertionError("the last unit has no upper limit")


def next_power(byte_count: int) -> str:
    """Format bytes rounded up to a power of two, at least 1Ki: 0, 1Ki, 64Mi."""
    if byte_count == 0:
        return "0"
    exponent = max((byte_count - 1).bit_length(), 10)
    # The first unit is 2**10 bytes, and each further unit is 2**10 times as large.
    unit_index = min(exponent // 10 - 1, len(_UNITS) - 1)
    unit_exponent = 10 * (unit_index + 1)
    return f"{2 ** (exponent - unit_exponent)}{_UNITS[unit_index]}"


_FORMATTERS: Final[Mapping[str, Callable[[int], str]]] = {
    "size": two_digits,
    "unprotected": next_power,
    "stored": two_digits,
}
