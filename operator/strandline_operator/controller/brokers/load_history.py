"""Averages the brokers' load reports, and finds lasting overload. Pure.

A broker's load is the busy fraction of its event loop. The history is kept in memory only, so a new controller waits for a
whole window before it finds anything. Copying and restarts cause load too, so the history starts again after them.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID

from strandline_operator.controller.brokers.planner import BUSY_LOAD, HOT_LOAD, PartitionLoad

PartitionId = tuple[UUID, int]
_Key = TypeVar("_Key")

OVERLOAD: Final = 0.5
OVERLOAD_RATIO: Final = 1.25
"""An overloaded broker's load, or the used part of its volume, exceeds `OVERLOAD` and this multiple of the average."""
_LASTING_SHARE: Final = 0.8
"""A finding lasts if this share of the window's rounds has it, including the latest."""
_BESIDE_HOT_LOAD: Final = 0.1
"""The load besides its hot partition that a broker may keep."""
_MAX_REPLICAS: Final = 1000
"""The number of entries that are read from each list of a report."""


class LoadReport(NamedTuple):
    """One broker's report, which covers the time since its previous one."""

    load: float
    led: Mapping[PartitionId, float]
    """The load of the busiest replicas that the broker leads."""
    followed: Mapping[PartitionId, float]
    """The load of the busiest replicas that the broker follows."""
    replicas: int
    """The number of all replicas."""
    size_bytes: int
    """The size of all replicas."""
    largest: Mapping[PartitionId, int]
    """The sizes of the largest replicas."""
    room_bytes: int | None
    """What the volume accepts before producers are throttled, if known."""


def parse_load_report(document: Any) -> LoadReport | None:
    """Parse the load in a response to `/v1/tiers`, if it has one. Raises ValueError if it is malformed."""
    try:
        body = document.get("load")
        if body is None:
            return None
        busiest, room = body["busiest"][:_MAX_REPLICAS], document.get("roomBytes")
        return LoadReport(
            load=_fraction(body["load"]),
            led={_partition_id(row): _fraction(row["load"]) for row in busiest if row["leader"]},
            followed={_partition_id(row): _fraction(row["load"]) for row in busiest if not row["leader"]},
            replicas=_count(body["replicas"]),
            size_bytes=_count(body["sizeBytes"]),
            largest={_partition_id(row): _count(row["sizeBytes"]) for row in body["largest"][:_MAX_REPLICAS]},
            room_bytes=None if room is None else int(room),
        )
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"malformed load report: {error!r}") from error


def _partition_id(row: Mapping[str, Any]) -> PartitionId:
    return UUID(row["topicId"]), _count(row["partition"])


def _count(value: object) -> int:
    if type(value) is not int or value < 0:
        raise ValueError(f"{value!r} is not a count")
    return value


def _fraction(value: float) -> float:
    if not 0 <= value <= 1:
        raise ValueError(f"{value!r} is not a load")
    return float(value)


@dataclass(frozen=True, slots=True)
class Measurements:
    """What the brokers have measured. The loads are averages, and the sizes are the latest. It is empty if unknown."""

    partitions: Mapping[PartitionId, PartitionLoad] = field(default_factory=dict)
    """The busy partitions."""
    other: Mapping[int, float] = field(default_factory=dict)
    """Each broker's load besides that of the busy partitions."""
    largest: Mapping[PartitionId, int] = field(default_factory=dict)
    """The bytes of the largest replica of each large partition."""
    typical_bytes: Mapping[int, int] = field(default_factory=dict)
    """The average size of each broker's other replicas."""
    overloaded: frozenset[int] = frozenset()
    """The brokers that have had too much load or data for a whole window."""
    hot: frozenset[PartitionId] = frozenset()
    """The partitions that have overloaded their leader by themselves for a whole window."""


class _Round(NamedTuple):
    """The findings of one round of polls."""

    at: float
    overloaded: frozenset[int]
    hot: frozenset[PartitionId]


class LoadHistory:
    """The history of one Cluster. Call `add` after every round of polls."""

    def __init__(self) -> None:
        self.measurements = Measurements()
        self._layout: Hashable = None
        # When the layout last changed, and the rounds since then that are within the window.
        self._stable_since = 0.0
        self._rounds: deque[_Round] = deque()
        self._measured_at = 0.0
        # The average loads: of each partition on its leader and on a follower, and of each broker besides those.
        self._leader: dict[PartitionId, float] = {}
        self._follower: dict[PartitionId, float] = {}
        self._other: dict[int, float] = {}

    def add(
        self, reports: Mapping[int, LoadReport] | None, layout: Hashable, now: float, window_s: float
    ) -> None:
        """Count a round. `reports` is None unless every broker has reported.

        `layout` changes whenever partitions have moved or a broker has restarted, and is None until all replicas have
        caught up. The last averages stay valid for a window, because they describe partitions and not their placement.
        """
        is_stable = layout is not None and layout == self._layout
        self._layout = layout
        if not is_stable:
            self._stable_since = now
            self._rounds.clear()
        while self._rounds and self._rounds[0].at <= now - window_s:
            self._rounds.popleft()
        if is_stable and reports:
            self._measure(reports, now, window_s)
        elif now - self._measured_at > window_s:
            self.measurements = Measurements()
        else:
            self.measurements = replace(self.measurements, overloaded=frozenset())

    def _measure(self, reports: Mapping[int, LoadReport], now: float, window_s: float) -> None:
        leader = {key: load for report in reports.values() for key, load in report.led.items()}
        followers = defaultdict(list)
        for report in reports.values():
            for key, load in report.followed.items():
                followers[key].append(load)
        follower = {key: sum(loads) / len(loads) for key, loads in followers.items()}
        hot = frozenset(key for key, load in leader.items() if load >= HOT_LOAD)
        self._rounds.append(_Round(now, frozenset(_find_overloaded(reports)), hot))
        self._measured_at = now
        # This is the plain average until the window is full, and a moving average after that.
        weight = 1 / len(self._rounds)
        self._leader = _blend(self._leader, leader, weight)
        self._follower = _blend(self._follower, follower, weight)
        busy = {
            key
            for loads in (self._leader, self._follower)
            for key, load in loads.items()
            if load >= BUSY_LOAD
        }
        other = {}
        for broker_id, report in reports.items():
            as_leader = sum(leader[key] for key in report.led if key in busy)
            as_follower = sum(follower[key] for key in report.followed if key in busy)
            other[broker_id] = report.load - as_leader - as_follower
        blended = _blend(self._other, other, weight)
        self._other = {broker_id: blended.get(broker_id, 0.0) for broker_id in reports}

        # A partition that was reported stays hot across moves and restarts, until its load falls.
        lasting_hot = frozenset(
            key for key in self.measurements.hot if self._leader.get(key, 0.0) >= HOT_LOAD
        )
        lasting_overloaded: frozenset[int] = frozenset()
        is_window_full = now - self._stable_since >= window_s and len(self._rounds) > 1
        if is_window_full:
            lasting_hot |= _lasting([past.hot for past in self._rounds])
            lasting_overloaded = _lasting([past.overloaded for past in self._rounds])
        self.measurements = Measurements(
            partitions={
                key: PartitionLoad(self._leader.get(key, 0.0), self._follower.get(key, 0.0)) for key in busy
            },
            other=self._other,
            largest=_largest_replicas(reports),
            typical_bytes={broker_id: _typical_bytes(report) for broker_id, report in reports.items()},
            overloaded=lasting_overloaded,
            hot=lasting_hot,
        )


def _blend(average: Mapping[_Key, float], sample: Mapping[_Key, float], weight: float) -> dict[_Key, float]:
    """Return the new averages, without the negligible ones. A missing value counts as zero."""
    blended = {key: (1 - weight) * value for key, value in average.items()}
    for key, value in sample.items():
        blended[key] = blended.get(key, 0.0) + weight * value
    return {key: value for key, value in blended.items() if abs(value) >= BUSY_LOAD / 100}


def _lasting(findings: Sequence[frozenset[_Key]]) -> frozenset[_Key]:
    """Return the findings of the latest round that most rounds share."""
    counts = Counter(key for of_round in findings for key in of_round)
    return frozenset(key for key in findings[-1] if counts[key] >= _LASTING_SHARE * len(findings))


def _find_overloaded(reports: Mapping[int, LoadReport]) -> Iterator[int]:
    average_load = fmean(report.load for report in reports.values())
    average_bytes = fmean(report.size_bytes for report in reports.values())
    for broker_id, report in reports.items():
        hottest = max(report.led.values(), default=0.0)
        is_incurable = hottest >= HOT_LOAD and report.load - hottest <= _BESIDE_HOT_LOAD
        has_excess_load = report.load > max(OVERLOAD, OVERLOAD_RATIO * average_load) and not is_incurable
        if has_excess_load or _has_excess_data(report, average_bytes):
            yield broker_id


def _has_excess_data(report: LoadReport, average_bytes: float) -> bool:
    if report.room_bytes is None:
        return False
    capacity_bytes = report.size_bytes + report.room_bytes
    return report.size_bytes > max(OVERLOAD * capacity_bytes, OVERLOAD_RATIO * average_bytes)


def _largest_replicas(reports: Mapping[int, LoadReport]) -> dict[PartitionId, int]:
    largest: dict[PartitionId, int] = {}
    for report in reports.values():
        for key, size in report.largest.items():
            largest[key] = max(size, largest.get(key, 0))
    return largest


def _typical_bytes(report: LoadReport) -> int:
    unlisted_bytes = max(0, report.size_bytes - sum(report.largest.values()))
    return unlisted_bytes // max(1, report.replicas - len(report.largest))
