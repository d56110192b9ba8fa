"""Reports the problem `LimitNearlyReached` for every limit that `catalogue` measures."""

import asyncio
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import StrEnum
from operator import attrgetter
from typing import Final

from strandline_broker import limits
from strandline_broker.problems import Kind, Problems
from strandline_broker.server.shared_limits.usage import Usage, largest_user
from strandline_protocol.errors import quoted

CHECK_INTERVAL_S: Final = 10.0
_WARNING_RATIO: Final = 0.8
_HYSTERESIS: Final = 0.02
"""A warning ends only this far below its threshold, so that the status does not flap."""
_MIN_RATIO_FOR_REJECTIONS: Final = 0.5
"""Below this usage, a rejected request has alone needed over half of the limit, which is its client's mistake."""
_REJECTION_SHOWN_S: Final = 300.0
_SCAN_INTERVAL_S: Final = 600.0
"""How long the largest user is cached, because finding it examines every name."""


class _Finding(StrEnum):
    """Why a limit is reported. The value completes a sentence about the limit."""

    REJECTING = "has caused rejections"
    NEARLY_REACHED = "is nearly reached"
    NO_ROOM_FOR_FAILOVER = "would be reached if another broker failed"


@dataclass(slots=True)
class _History:
    """What the earlier checks saw of one limit."""

    rejections: int
    """The limit's count in `limits.reached`."""
    rejected_at_s: float = -math.inf
    finding: _Finding | None = None
    largest_user: str | None = None
    scanned_at_s: float = -math.inf


class LimitWatch:
    """Compares the usage of a broker's shared limits with their thresholds. `now_s` returns monotonic time."""

    def __init__(
        self, measure: Callable[[], Iterable[Usage]], problems: Problems, now_s: Callable[[], float]
    ) -> None:
        self._measure = measure
        self._problems = problems
        self._now_s = now_s
        self._histories = {name: _History(count) for name, count in limits.reached.items()}
        self.ratios: dict[str, float] = {}
        """The share of each limit that was in use at the last check."""

    async def run(self) -> None:
        """Check the limits until cancelled."""
        while True:
            await self.check()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def check(self) -> None:
        """Measure the limits, and report or clear their problems."""
        fullest_by_name = {usage.name: usage for usage in sorted(self._measure(), key=attrgetter("ratio"))}
        self.ratios = {name: usage.ratio for name, usage in fullest_by_name.items()}
        for usage in fullest_by_name.values():
            await self._check_limit(usage, self._histories.setdefault(usage.name, _History(0)))

    async def _check_limit(self, usage: Usage, history: _History) -> None:
        now_s = self._now_s()
        if limits.reached[usage.name] > history.rejections:
            history.rejections = limits.reached[usage.name]
            history.rejected_at_s = now_s
        previous = history.finding
        history.finding = _judge(usage, history, now_s)
        if history.finding is None:
            self._problems.clear(Kind.LIMIT_NEARLY_REACHED, key=usage.name)
            return
        if history.finding is not previous or now_s - history.scanned_at_s >= _SCAN_INTERVAL_S:
            history.largest_user = await largest_user(usage)
            history.scanned_at_s = now_s
        cause = f"the limit of {usage.maximum:,} {usage.unit} {history.finding}"
        if history.largest_user is not None:
            cause += f", and its largest user is {quoted(history.largest_user)}"
        self._problems.report(Kind.LIMIT_NEARLY_REACHED, cause, key=usage.name, next_step=usage.remedy)


def _judge(usage: Usage, history: _History, now_s: float) -> _Finding | None:
    has_rejected = now_s - history.rejected_at_s < _REJECTION_SHOWN_S
    if has_rejected and usage.ratio >= _MIN_RATIO_FOR_REJECTIONS:
        return _Finding.REJECTING
    ratio = usage.ratio if history.finding is None else usage.ratio + _HYSTERESIS
    if ratio >= _WARNING_RATIO:
        return _Finding.NEARLY_REACHED
    if ratio * usage.failover_factor >= 1:
        return _Finding.NO_ROOM_FOR_FAILOVER
    return None
