"""How many bytes each topic has, and where they are: from brokers' answers to columns of its status. Pure.

Only the leader of a partition knows what is in its part of the bucket, so a topic's figures are the sum of what the leaders
of all its partitions say. While one of them does not say, what was known last stays: half a sum would look like a loss.

What is shown is rounded so much that a topic at work does not change its status every time: the API server pays for that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

MAX_TOPICS: Final = 100_000
"""More than a broker can lead anything of; an answer with more is none."""
_UNITS: Final = ("Ki", "Mi", "Gi", "Ti", "Pi", "Ei")

LOST: Final = "Lost"
HANGING: Final = "Hanging"
MAX_PROBLEMS: Final = 5
"""Troubles of a topic that are kept: a few tell enough."""
MAX_MESSAGE: Final = 1200
"""Characters of a trouble's message that are kept: a key has up to 1024."""


class TopicBytes(NamedTuple):
    """Figures of a topic in bytes. Brokers send each as `<name>Bytes`; `_TEXTS` shows it as the status field of its name.

    None: a broker of an older version does not say it; `unprotected` and `stored` also where the topic is not tiered.
    """

    size: int | None = None
    """One copy of its log, on volumes and in the bucket."""
    unprotected: int | None = None
    """What of it should go to the bucket and is not there yet."""
    stored: int | None = None
    """Its objects in the bucket."""


class TierProblem(NamedTuple):
    """Records [start_offset, end_offset) of a partition that are out of reach until a person does something.

    `kind`: `Lost`, objects are gone from the bucket; `Stuck`, log and bucket contradict each other; `Hanging`, a
    transaction does not end, and `message` says what to do.
    """

    partition: int
    kind: str
    start_offset: int
    end_offset: int
    message: str


class SizeReport(NamedTuple):
    """What one broker says of a topic: of so many partitions that it leads, and knows the bucket's part of."""

    partitions: int
    bytes: TopicBytes
    problems: tuple[TierProblem, ...] = ()


SizeReports = Mapping[UUID, SizeReport]


TopicSizes = Mapping[UUID, TopicBytes]
"""By topic id. A topic that is missing: nothing is known of it."""


TopicProblems = Mapping[UUID, tuple[TierProblem, ...]]
"""By topic id, in the order of partitions; only topics that have any."""


def parse_size_reports(document: Any) -> SizeReports:
    """Read a broker's answer (`/v1/tiers`). Raises ValueError for what is none."""
    try:
        entries = [*document["topics"], *document.get("untiered", ())]
        if len(entries) > MAX_TOPICS:
            raise ValueError(f"{len(entries)} topics")
        return {UUID(entry["topicId"]): _share(entry) for entry in entries}
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"not what a broker says of its tiers: {error!r}") from error


def _share(entry: Mapping[str, Any]) -> SizeReport:
    partitions = entry["partitions"]
    counts = TopicBytes(*(entry.get(f"{name}Bytes") for name in TopicBytes._fields))
    told = (partitions, *(count for count in counts if count is not None))
    if any(type(number) is not int or number < 0 for number in told):
        raise ValueError(f"not counts of topic {entry['topicId']}")
    problems = tuple(_problem(row) for row in (entry.get("troubles") or ())[:MAX_PROBLEMS])
    return SizeReport(partitions, counts, problems)


def _problem(row: Mapping[str, Any]) -> TierProblem:
    partition, start, end = (row[key] for key in ("partition", "startOffset", "endOffset"))
    if any(type(number) is not int or number < 0 for number in (partition, start, end)):
        raise ValueError("not numbers of a partition and its offsets")
    return TierProblem(partition, str(row["kind"]), start, end, str(row["message"])[:MAX_MESSAGE])


def total(parts: Iterable[TopicBytes]) -> TopicBytes:
    """Return the sum of each figure, None where a part lacks it."""
    return TopicBytes(
        *(None if None in counts else sum(filter(None, counts)) for counts in zip(*parts, strict=True))
    )


def topic_columns(
    sizes: TopicSizes, topic_id: UUID, shown: Mapping[str, Any], *, tiering: bool
) -> dict[str, str]:
    """Return the columns of a topic; those that are `shown` now while its figures are not known."""
    return _columns(sizes.get(topic_id), shown, _TEXTS if tiering else ("size",))


class BucketTotal:
    """What all topics together have in the bucket. It is added up only when the figures of one have changed."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[TopicBytes, ...]] = {}
        self._unknown: set[str] = set()
        self._sum: TopicBytes | None = None

    def copy(self) -> BucketTotal:
        """Return an independent copy."""
        other = BucketTotal()
        other._known, other._unknown, other._sum = self._known.copy(), self._unknown.copy(), self._sum
        return other

    def put(self, name: str, sizes: Sequence[TopicBytes | None]) -> None:
        """Take the figures of the topics that have a name now; None for one of which nothing is known."""
        if None in sizes:
            self._unknown.add(name)
        else:
            self._unknown.discard(name)
        tiered = tuple(one for one in sizes if one is not None and one.stored is not None)
        if self._known.pop(name, ()) != tiered:
            self._sum = None
        if tiered:
            self._known[name] = tiered

    def columns(self, shown: Mapping[str, Any]) -> dict[str, str]:
        """Return the Cluster's columns; those that are `shown` now while a topic is not known."""
        return _columns(None if self._unknown else self.known, shown, ("unprotected", "stored"))

    @property
    def known(self) -> TopicBytes:
        """The sum of the tiered topics of which something is known."""
        if self._sum is None:
            self._sum = total(one for tiered in self._known.values() for one in tiered)
        return self._sum


def _columns(known: TopicBytes | None, shown: Mapping[str, Any], names: Iterable[str]) -> dict[str, str]:
    if known is None:
        return {name: str(shown[name]) for name in names if name in shown}
    return {name: _TEXTS[name](count) for name in names if (count := getattr(known, name)) is not None}


def two_digits(byte_count: int) -> str:
    """Return bytes with two digits: 0, 1.0Ki, 14Gi, 140Gi."""
    if byte_count == 0:
        return "0"
    value = max(byte_count / 1024, 1.0)
    for unit in _UNITS:
        rounded = round(value, 2 - len(str(int(value))))
        if rounded < 1000 or unit == _UNITS[-1]:
            return f"{rounded:.1f}{unit}" if rounded < 10 else f"{rounded:.0f}{unit}"
        value /= 1024
    raise AssertionError("the last unit takes everything")


def next_power(byte_count: int) -> str:
    """Return bytes rounded up to a power of two, of a kibibyte at least: 0, 1Ki, 64Mi."""
    if byte_count == 0:
        return "0"
    exponent = max((byte_count - 1).bit_length(), 10)
    unit = min(exponent // 10 - 1, len(_UNITS) - 1)
    return f"{1 << (exponent - 10 * (unit + 1))}{_UNITS[unit]}"


_TEXTS: Final[Mapping[str, Callable[[int], str]]] = {
    "size": two_digits,
    "unprotected": next_power,
    "stored": two_digits,
}
