"""The writer's schedules, as tables of events and of the step that follows them."""

import random
from uuid import UUID

import pytest

from strandline_broker.backup.cuts.lags import BACKLOG
from strandline_broker.backup.tails.attempt import BriefLagError
from strandline_broker.backup.tails.live_chain import LiveChain
from strandline_broker.backup.writer.facts import Facts, Wait
from strandline_broker.backup.writer.point_schedule import PointSchedule, PointSettings, TakePoint
from strandline_broker.backup.writer.tail_schedule import Ended, Extending, TailSchedule, TakeTail
from strandline_cluster.bucket.restore_points import PointState
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.lags import Lag
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.restore_point import Point
from strandline_tiered.tails.tail import BatchesRef, StoredTail, TailHead

EPOCH_MS = 1_700_000_000_000
PARTITION = (UUID(int=1), 0)


class NoJitter(random.Random):
    def uniform(self, _, highest):
        return highest


class Writer:
    """A term that begins at second 0, when a point is announced. Each public method is an event."""

    def __init__(self, *, interval_s=600, tail_s=0, span_s=0, announced_s=None, has_point=True):
        self.now, self.interval_s, self.is_terminating, self._sequence = 0.0, interval_s, False, 1
        announced_ms = (announced_s or max(interval_s, span_s)) * 1000
        self.announced = (
            PointState(1, True, announced_ms, EPOCH_MS, (1, 1), EPOCH_MS) if has_point else PointState()
        )
        self.tails = TailSchedule(tail_s * 1000, self.facts, NoJitter())
        self.points = PointSchedule(PointSettings(span_s * 1000, 600_000), self.tails, self.facts, NoJitter())

    @property
    def facts(self):
        now_ms = EPOCH_MS + round(self.now * 1000)
        return Facts(
            self.now,
            now_ms,
            now_ms,
            self.interval_s * 1000,
            self.announced,
            is_terminating=self.is_terminating,
        )

    def play(self, script):
        for event in filter(None, script.split(", ")):
            name, *numbers = event.split()
            getattr(self, name)(*map(float, numbers))
        return self

    def _name(self):
        self._sequence += 1
        return PointName(1, self._sequence)

    def at(self, second):
        self.now = second

    def terminate(self):
        self.is_terminating = True

    def request(self):
        self.points.request()

    def flush(self):
        self.points.request_for_flush("flush")

    def _begin(self):
        step = self.points.next_step(self.facts)
        assert isinstance(step, TakePoint), step
        self.points.note_begun(self.facts)
        return step

    def point(self, lagging=()):
        step, now_ms = self._begin(), self.facts.now_ms
        self.tails.note_point(Point(self._name(), now_ms, ends={}, lagging=dict(lagging)), self.facts)
        self.announced = self.announced._replace(taken_at_ms=now_ms)
        self.points.note_point(step, self.facts)

    def miss(self):
        """Take a point that fails to cover the partition, which then waits for the next one."""
        self.point({PARTITION: Lag("the leader is not serving")})
        self.backlog()

    def miss_until_tail(self):
        """Take a point that fails to cover the partition, although the next tail covers it."""
        self.point({PARTITION: Lag("objects are missing")})
        self.tail()

    def setback(self):
        self._begin()
        self.points.note_setback("offline", self.facts)

    def blocked(self):
        self._begin()
        self.points.note_blocked_deletion(self.facts)

    def fail(self, count=1):
        for _ in range(int(count)):
            self.request()
            self._begin()
            self.points.note_failure("no bucket", self.facts)

    def reported(self):
        self.points.note_followed_up(self.facts)

    def load(self):
        point = Point(PointName(1, 1), EPOCH_MS, ends={})
        self.tails.note_loaded(Extending(LiveChain(point, (), None, self.now)))

    def tail(self, gigabytes=0, reason=""):
        chain = self.tails.chain
        objects = (BatchesRef(0, 0, int(gigabytes * 1e9)),)
        head = TailHead(self._name(), chain.start.name, self.facts.now_ms, objects)
        self.tails.note_tail(
            chain,
            StoredTail(head, {}, {}, {PARTITION: LogEnd()}, {PARTITION: Lag(reason)} if reason else {}),
            self.now,
            self.now,
        )

    def offline(self):
        self.tail(reason="offline")

    def backlog(self):
        self.tail(reason=BACKLOG)

    def expire(self):
        self.tails.end_chain(Ended("expired"))

    def tail_fails(self, has_uploaded=0):
        self.tails.note_failure(OSError("no bucket"), self.now, self.now, has_uploaded=bool(has_uploaded))

    def leader_changes(self):
        self.tails.note_failure(BriefLagError(), self.now, self.now)

    def delay(self, seconds):
        self.tails.throttle.note_delay(seconds, self.now)

    def takeover(self):
        self.tails.end_chain(Ended("takeover", needs_point_now=True))


def shown(step):
    if isinstance(step, Wait):
        return f"wait until {step.until:g}"
    if isinstance(step, TakePoint):
        notes = {"for the flush": step.flush_id, "accepting a loss": not step.keeps_coverage}
        notes["unless it splits"] = step.stays_whole and not step.keeps_coverage
        notes["without yielding"] = not step.yields_to_deletion
        return " ".join(["point", *(text for text, applies in notes.items() if applies)])
    if isinstance(step, TakeTail):
        return "tail with brief lags" if step.accepts_brief_lags else "tail"
    return type(step).__name__


TAILS = {"tail_s": 10}
SPAN = {"tail_s": 10, "span_s": 3600}
TWO_SETBACKS = "at 570, setback, at 600, setback, at 630"


@pytest.mark.parametrize(
    ("settings", "script", "expected"),
    [
        ({}, "", "wait until 570"),
        ({}, "at 570", "point"),
        ({}, "at 575, point", "wait until 1145"),
        ({}, "request", "point"),
        ({"has_point": False}, "", "point"),
        ({"announced_s": 60}, "", "point"),
        ({"interval_s": 0, "announced_s": 600}, "", "TurnOff"),
        ({"interval_s": 0, "announced_s": 600}, "terminate", "wait until inf"),
        ({"interval_s": 0, "has_point": False}, "request", "wait until inf"),
        ({}, "flush", "point for the flush"),
        ({}, "flush, point, flush", "wait until 570"),
        ({}, "flush, setback", "wait until 3"),
        ({}, "at 570, setback", "wait until 600"),
        ({}, TWO_SETBACKS, "point accepting a loss"),
        ({}, f"{TWO_SETBACKS}, terminate", "point"),
        ({}, f"{TWO_SETBACKS}, point, request", "point"),
        ({}, "at 570, blocked, at 600", "point without yielding"),
        ({}, "fail 2", "wait until 1"),
        ({}, "fail 3", "ReportProblem"),
        ({}, "fail 3, reported", "wait until 2"),
        ({}, "at 3601, fail 3, reported", "Withdraw"),
        ({}, "at 3601, terminate, fail 3, reported", "wait until 3603"),
        (TAILS | {"has_point": False}, "setback", "wait until 2"),
        (TAILS | {"has_point": False}, "setback, at 2, setback, at 4", "point"),
        (TAILS, "load, takeover", "point"),
        (TAILS, "load, takeover, fail", "wait until 0.5"),
        (TAILS, f"load, at 560, tail, {TWO_SETBACKS}", "point accepting a loss unless it splits"),
        (TAILS, f"load, at 560, tail, {TWO_SETBACKS}, flush", "point for the flush accepting a loss"),
        (
            TAILS,
            f"load, at 560, tail, {TWO_SETBACKS}, setback, reported, at 700, backlog",
            "point accepting a loss",
        ),
        (TAILS, "load, expire", "wait until 60"),
        (TAILS, "load, offline", "wait until 570"),
        (TAILS, "load, backlog", "wait until 60"),
        (TAILS, "load, backlog, at 60", "point"),
        (TAILS, "load, backlog, at 60, point", "wait until 630"),
        (TAILS, "load, backlog, at 60, point, backlog", "wait until 120"),
        (TAILS, "load, backlog, at 60, miss", "wait until 180"),
        (TAILS, "load, backlog, at 60, miss, at 180, miss", "wait until 420"),
        (TAILS, "load, backlog, at 60, miss, at 180, miss, at 420, miss, at 900, miss", "wait until 1470"),
        (TAILS, "load, backlog, at 60, miss, at 180, point, backlog", "wait until 240"),
        (TAILS, "load, backlog, at 60, miss, tail 3.1", "wait until 120"),
        (TAILS, "load, backlog, at 60, miss, offline", "wait until 630"),
        (TAILS, "load, request, miss_until_tail", "wait until 60"),
        (TAILS, "load, request, miss_until_tail, at 60, miss_until_tail", "wait until 180"),
        (TAILS, "load, at 60, tail 2.9", "wait until 570"),
        (TAILS, "load, at 60, tail 3.1", "point"),
        (TAILS, f"load, at 560, tail, {TWO_SETBACKS}, setback", "ReportProblem"),
        (TAILS, f"load, at 560, tail, {TWO_SETBACKS}, setback, reported, at 700", "wait until 701"),
        (TAILS, f"load, {TWO_SETBACKS}, at 2500, tail", "point accepting a loss"),
        (SPAN, "at 570", "wait until 571"),
        (SPAN, "tail_fails, at 570", "point"),
        (SPAN, "load, at 3000, tail", "wait until 3001"),
        (SPAN, "load, at 3420, tail", "point"),
        (SPAN, "load, tail, at 601", "point"),
        (SPAN, "load, at 600, tail 3.1", "point"),
    ],
)
def test_the_next_step_of_points(settings, script, expected):
    writer = Writer(**settings).play(script)
    assert shown(writer.points.next_step(writer.facts)) == expected


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("", "Loading"),
        ("tail_fails", "wait until 1"),
        ("load", "tail"),
        ("load, at 3, tail", "wait until 13"),
        ("load, tail_fails, tail_fails, tail_fails, tail_fails", "wait until 4"),
        ("load, at 100, tail_fails 1", "wait until 120"),
        ("load, delay 2, tail", "wait until 10"),
        ("load, delay 3, tail", "wait until 12"),
        ("load, delay 3, tail, at 12, delay 3, tail, at 24, delay 0, tail", "wait until 34"),
        ("load, leader_changes, at 1", "tail"),
        ("load, leader_changes, at 1, leader_changes, at 3", "tail with brief lags"),
        ("load, leader_changes, at 3, tail, at 13", "tail"),
        ("load, tail 5", "wait until 10"),
        ("load, offline", "wait until 1"),
        ("load, offline, at 21, offline", "wait until 31"),
        ("load, backlog", "wait until 10"),
        ("load, takeover", "wait until inf"),
        ("load, takeover, point", "tail"),
    ],
)
def test_the_next_step_of_tails(script, expected):
    writer = Writer(**TAILS).play(script)
    assert shown(writer.tails.next_step(writer.facts)) == expected
