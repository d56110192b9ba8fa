"""Averages the brokers' load reports over time, and finds the brokers that stay overloaded.

A broker's *load* is the fraction of time in which its event loop is busy, from 0 to 1. The broker attributes that load to
its replicas by their requests and bytes. Moving partitions is expensive, so the controller must not react to a short peak:

1. In each round, the operator polls all brokers for a `LoadReport`.
2. `LoadHistory` notes which brokers are overloaded in each round, and keeps the rounds of the last *window* (15 minutes by
   default).
3. A broker counts as overloaded only if it was in most rounds of a full window. The result is published as `Measurements`,
   together with the average loads that the planner needs.

A partition is *busy* if its load is large enough to be tracked by itself (`BUSY_LOAD`). It is *hot* if it would overload
any broker that leads it (`HOT_LOAD`).

Copying replicas and restarting brokers cause load too, so the window starts again after them. The history is kept only in
memory, so a new controller also waits for a whole window. Nothing here performs I/O or reads a clock.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_operator.controller.brokers.planner import BUSY_LOAD, HOT_LOAD, PartitionLoad

PartitionId = tuple[UUID, int]

OVERLOAD: Final = 0.5
OVERLOAD_RATIO: Final = 1.25
"""An overloaded broker's load, or the used part of its volume, exceeds `OVERLOAD` and this multiple of the average."""
_LASTING_FRACTION: Final = 0.8
"""A broker is overloaded, or a partition hot, if this fraction of the window's rounds found it so, including the latest."""
_BESIDE_HOT_LOAD: Final = 0.1
"""A broker that leads a hot partition, and has at most this much other load, does not count as overloaded.

It has nothing worth moving, so a Rebalance could not help it.
"""
_MAX_LIST_ENTRIES: Final = 1000
"""At most this many entries are read from each list in a report, which limits the memory that a report can take."""


class LoadReport(NamedTuple):
    """One broker's report, which covers the time since its previous one."""

    load: float
    led: Mapping[PartitionId, float]
    """The load of the busiest replicas that the broker leads."""
    followed: Mapping[PartitionId, float]
    """The load of the busiest replicas that the broker follows."""
    replicas: int
    """The number of replicas on the broker, including those that the lists omit."""
    size_bytes: int
    """The total size of those replicas."""
    largest: Mapping[PartitionId, int]
    """The sizes of the largest replicas."""
    room_bytes: int | None
    """How many more bytes the volume accepts before producers are throttled, or None if that is unknown."""


def parse_load_report(document: Any) -> LoadReport | None:
    """Parse the load in a response to `/v1/tiers`, if it has one. Raises ValueError if it is malformed."""
    try:
        body = document.get("load")
        if body is None:
            return None
        busiest, room = body["busiest"][:_MAX_LIST_ENTRIES], document.get("roomBytes")
        return LoadReport(
            load=_fraction(body["load"]),
            led={_partition_id(row): _fraction(row["load"]) for row in busiest if row["leader"]},
            followed={_partition_id(row): _fraction(row["load"]) for row in busiest if not row["leader"]},
            replicas=_count(body["replicas"]),
            size_bytes=_count(body["sizeBytes"]),
            largest={
                _partition_id(row): _count(row["sizeBytes"]) for row in body["largest"][:_MAX_LIST_ENTRIES]
            },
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
    """What the controller knows about the brokers' loads and sizes. The default value means that nothing is known.

    The loads are averages over the window, and the sizes come from the latest round.
    """

    partitions: Mapping[PartitionId, PartitionLoad] = field(default_factory=dict)
    """The load of each busy partition."""
    other: Mapping[int, float] = field(default_factory=dict)
    """Each broker's load besides that of the busy partitions."""
    largest: Mapping[PartitionId, int] = field(default_factory=dict)
    """The bytes of the largest replica of each large partition."""
    typical_bytes: Mapping[int, int] = field(default_factory=dict)
    """By broker id, the average size of the replicas that the broker did not list among its largest."""
    overloaded: frozenset[int] = frozenset()
    """The brokers that have had too much load or data for a whole window."""
    hot: frozenset[PartitionId] = frozenset()
    """The partitions that have overloaded their leader by themselves for a whole window."""


class _Round(NamedTuple):
    """The brokers that were overloaded, and the partitions that were hot, in one poll of all brokers."""

    at: float
    overloaded: frozenset[int]
    hot: frozenset[PartitionId]


class LoadHistory:
    """The recent loads of one Cluster. Call `add` after every round, and read the result from `measurements`."""

    def __init__(self) -> None:
        self.measurements = Measurements()
        # The `layout` of the previous call of `add`.
        self._layout: Hashable = None
        # When the layout last changed, and the rounds since then that are within the window.
        self._stable_since = 0.0
        self._rounds: deque[_Round] = deque()
        # When a round was last counted.
        self._measured_at = 0.0
        # The average loads: of each partition on its leader and on a follower, and of each broker besides those.
        self._leader_loads: dict[PartitionId, float] = {}
        self._follower_loads: dict[PartitionId, float] = {}
        self._other_loads: dict[int, float] = {}

    def add(
        self, reports: Mapping[int, LoadReport] | None, layout: Hashable, now: float, window_s: float
    ) -> None:
        """Record a round, and update `measurements`.

        `reports` has every broker's report by id, or is None if any broker has not reported. `layout` is an opaque value
        that changes whenever partitions have moved or a broker has restarted. It is None while replicas are still catching
        up. A changed or missing layout starts the window again.

        A round counts only if it is complete and the layout is unchanged. Otherwise no broker is reported as overloaded.
        The last averages are still kept for one window, because a partition's load does not depend on where the partition
        is.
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
        """Count a complete round: update the averages, and publish new `measurements`."""
        leader = {key: load for report in reports.values() for key, load in report.led.items()}
        followers = defaultdict(list)
        for report in reports.values():
            for key, load in report.followed.items():
                followers[key].append(load)
        follower = {key: sum(loads) / len(loads) for key, loads in followers.items()}
        hot = frozenset(key for key, load in leader.items() if load >= HOT_LOAD)
        self._rounds.append(_Round(now, frozenset(_find_overloaded(reports)), hot))
        self._measured_at = now
        # Giving the nth round a weight of 1/n yields the plain average. Once the window is full, n stops growing, and older
        # rounds fade out gradually.
        weight = 1 / len(self._rounds)
        self._leader_loads = _updated_averages(self._leader_loads, leader, weight)
        self._follower_loads = _updated_averages(self._follower_loads, follower, weight)
        busy = {
            key
            for loads in (self._leader_loads, self._follower_loads)
            for key, load in loads.items()
            if load >= BUSY_LOAD
        }
        # The planner moves the load of busy partitions with them. The rest of a broker's load stays where it is.
        other = {}
        for broker_id, report in reports.items():
            as_leader = sum(leader[key] for key in report.led if key in busy)
            as_follower = sum(follower[key] for key in report.followed if key in busy)
            other[broker_id] = report.load - as_leader - as_follower
        blended = _updated_averages(self._other_loads, other, weight)
        self._other_loads = {broker_id: blended.get(broker_id, 0.0) for broker_id in reports}

        # A partition that was reported stays hot across moves and restarts, until its load falls.
        lasting_hot = frozenset(
            key for key in self.measurements.hot if self._leader_loads.get(key, 0.0) >= HOT_LOAD
        )
        lasting_overloaded: frozenset[int] = frozenset()
        is_window_full = now - self._stable_since >= window_s and len(self._rounds) > 1
        if is_window_full:
            lasting_hot |= _lasting_findings([past.hot for past in self._rounds])
            lasting_overloaded = _lasting_findings([past.overloaded for past in self._rounds])
        self.measurements = Measurements(
            partitions={
                key: PartitionLoad(self._leader_loads.get(key, 0.0), self._follower_loads.get(key, 0.0))
                for key in busy
            },
            other=self._other_loads,
            largest=_largest_replicas(reports),
            typical_bytes={broker_id: _typical_bytes(report) for broker_id, report in reports.items()},
            overloaded=lasting_overloaded,
            hot=lasting_hot,
        )


def _updated_averages[Key](
    average: Mapping[Key, float], sample: Mapping[Key, float], weight: float
) -> dict[Key, float]:
    """Return the averages after a new `sample`, which gets the given `weight` between 0 and 1.

    A missing value counts as zero, so the average of a partition that has become idle decays. It is dropped once it is
    negligible, or the result would keep every partition that was ever reported.
    """
    blended = {key: (1 - weight) * value for key, value in average.items()}
    for key, value in sample.items():
        blended[key] = blended.get(key, 0.0) + weight * value
    return {key: value for key, value in blended.items() if abs(value) >= BUSY_LOAD / 100}


def _lasting_findings[Key](findings: Sequence[frozenset[Key]]) -> frozenset[Key]:
    """Return the findings of the latest round that most rounds share."""
    counts = Counter(key for of_round in findings for key in of_round)
    return frozenset(key for key in findings[-1] if counts[key] >= _LASTING_FRACTION * len(findings))


def _find_overloaded(reports: Mapping[int, LoadReport]) -> Iterator[int]:
    """Yield the ids of the brokers that have too much load or too much data in this round.

    A broker must be both high in absolute terms and well above the average. If all brokers are equally busy or full, moving
    partitions cannot help.
    """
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
    """Return the average size of the replicas that a report does not list among its largest."""
    unlisted_bytes = max(0, report.size_bytes - sum(report.largest.values()))
    return unlisted_bytes // max(1, report.replicas - len(report.largest))
