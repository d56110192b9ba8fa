"""The kinds of background work. Each case causes its work, and chooses the time that is measured.

Periodic work is measured for whole cycles, which begin and end while the bucket is idle. The results therefore include
the same work, whether a version does it in a burst or spreads it.
"""

import time
from typing import NamedTuple

from tests.real.children import wait_until
from tests.real.clients import topics
from tests.real.clients.load import LoadError

from benchmarks.experiment import Values
from benchmarks.housekeeping.production import Production
from benchmarks.housekeeping.samples import Samples
from benchmarks.housekeeping.tail_windows import TailWindows
from strandline_broker.backup.writer.point_schedule import PERIOD_SHARE
from strandline_broker.tiering.merging.transfers import MIN_INPUTS_PER_S

TOPIC = "bench-orders"
_AGED_TOPIC = "bench-aged"
_POINT_INTERVAL = "tiering_restore_point_interval_ms"
_TAIL_INTERVAL = "tiering_tail_interval_ms"
TAIL_INTERVAL_S = 10
_MIN_TAILS = 3
_MIN_POINTS = 4
_MIN_FLUSHES = 2
"""Only the third point deletes anything."""
_IDLE_AFTER_SHARE = 0.65
"""After this share of an interval, the work of one cycle has ended, and that of the next has not begun."""
_WARM_UP_SHARE = 0.25
_OBJECTS_FOR_MERGE = 17
"""A merge needs 16 objects, and leaves the newest one alone."""
_WAVE_SHARE = 0.85
"""The share of the measured time that a wave of merges takes at the slowest pace."""
_WEEK_MS = 7 * 86_400_000


class Scale(NamedTuple):
    """The size and the duration of a measurement."""

    brokers: int
    partitions: int
    interval_s: int
    """The length of a cycle, which is the interval between restore points or the upload deadline."""
    cycles: int

    @property
    def duration_s(self) -> int:
        """The length of all cycles."""
        return self.cycles * self.interval_s

    def shortened(self) -> Scale:
        """Return a scale that only checks the setup."""
        return Scale(self.brokers, max(12, self.partitions // 10), interval_s=6, cycles=1)


class Rates(NamedTuple):
    """What the Java clients do besides their records."""

    transactional_producers: int
    """Each commits three transactions a second. At a higher rate, one transaction would often wait for another."""
    offset_commits_per_s: int


class Case:
    """The steps of a measurement, in their order. The clients run throughout."""

    rates = Rates(transactional_producers=1, offset_commits_per_s=5)

    def __init__(self, scale: Scale) -> None:
        self.scale = scale

    def broker_config(self) -> dict[str, str]:
        """Return the settings that differ from the defaults."""
        return {_POINT_INTERVAL: "0", _TAIL_INTERVAL: "0"}

    def prepare(self, _production: Production, /) -> None:
        """Return when the measured time must begin. Every partition has just received its first record."""
        time.sleep(_WARM_UP_SHARE * self.scale.interval_s)

    def run(self, _production: Production, /) -> None:
        """Return when the measured time must end. Raises LoadError if the work did not happen."""
        time.sleep(self.scale.duration_s)

    def compare(self, _samples: Samples, /) -> Values:
        """Return the values that only this case has."""
        return {}


class Control(Case):
    """No uploads, restore points or merges."""

    def broker_config(self) -> dict[str, str]:
        """Turn uploads off too."""
        return {**super().broker_config(), "remote.storage.enable": "false"}


class Points(Case):
    """Restore points, each of which uploads every partition and deletes old manifests."""

    def broker_config(self) -> dict[str, str]:
        """Shorten the interval."""
        return {**super().broker_config(), _POINT_INTERVAL: str(1000 * self.scale.interval_s)}

    def prepare(self, production: Production) -> None:
        """Take the first points with flushes, which saves waiting for them."""
        for _ in range(max(_MIN_FLUSHES, _MIN_POINTS - self.scale.cycles)):
            production.flush()
            production.write_to_all(TOPIC, self.scale.partitions)
        time.sleep(max(0, _IDLE_AFTER_SHARE * self.scale.interval_s - production.point_age_s()))

    def run(self, production: Production) -> None:
        """Wait for one point in each cycle."""
        expected = production.bucket.stored_points + self.scale.cycles
        time.sleep(PERIOD_SHARE * self.scale.duration_s)
        wait_until(lambda: production.bucket.stored_points >= expected, "a restore point")


class Tails(Points):
    """Restore points, and a tail every 10 s. The time between tails serves as the control; see `tail_windows`."""

    rates = Rates(transactional_producers=3, offset_commits_per_s=10)

    def __init__(self, scale: Scale) -> None:
        super().__init__(scale)
        self._windows = TailWindows(TAIL_INTERVAL_S)

    def broker_config(self) -> dict[str, str]:
        """Add the default interval between tails."""
        return {**super().broker_config(), _TAIL_INTERVAL: str(1000 * TAIL_INTERVAL_S)}

    def prepare(self, production: Production) -> None:
        """Take the first points with flushes, and wait until the tails have caught up."""
        for _ in range(_MIN_FLUSHES):
            production.flush()
            production.write_to_all(TOPIC, self.scale.partitions)
        expected = production.bucket.stored_tails + 2
        wait_until(lambda: production.bucket.stored_tails >= expected, "two tails")

    def run(self, production: Production) -> None:
        """Watch the tails until each cycle has stored its point."""
        bucket = production.bucket
        points, tails = bucket.stored_points + self.scale.cycles, bucket.stored_tails + _MIN_TAILS
        self._windows.watch(
            production,
            until=lambda: bucket.stored_points >= points and bucket.stored_tails >= tails,
            timeout_s=2 * self.scale.duration_s + 2 * _MIN_TAILS * TAIL_INTERVAL_S,
        )

    def compare(self, samples: Samples) -> Values:
        """Return the latencies and the CPU between the tails."""
        return self._windows.compare(samples)


class Deadlines(Case):
    """No restore points, and all partitions reach their first upload deadline together."""

    def broker_config(self) -> dict[str, str]:
        """Shorten the deadline."""
        return {**super().broker_config(), "tiering_max_unuploaded_age_ms": str(1000 * self.scale.interval_s)}

    def prepare(self, _production: Production) -> None:
        """Wait for half a cycle, because uploads may start early. They also drift, as a deadline begins with a record."""
        time.sleep(self.scale.interval_s / 2)

    def run(self, production: Production) -> None:
        """Wait until the cycles have passed, and the partitions were uploaded."""
        super().run(production)
        wait_until(lambda: production.bucket.stored_segments >= self.scale.partitions, "the uploads")


class Merges(Case):
    """Merges become due in all partitions of another topic, which is as large as the measured time permits."""

    @property
    def _partitions(self) -> int:
        inputs_per_broker = _WAVE_SHARE * self.scale.duration_s * MIN_INPUTS_PER_S
        return self.scale.brokers * max(1, int(inputs_per_broker / _OBJECTS_FOR_MERGE))

    def broker_config(self) -> dict[str, str]:
        """Keep upload deadlines out of a long measurement, so that every stored segment is a merge."""
        return {**super().broker_config(), "tiering_max_unuploaded_age_ms": str(_WEEK_MS)}

    def prepare(self, production: Production) -> None:
        """Store small objects. With `segment.ms=1`, each batch becomes an object, and none may be merged."""
        warm_at = time.monotonic() + _WARM_UP_SHARE * self.scale.interval_s
        topics.create(production.deployment.cluster, _AGED_TOPIC, self._partitions, {"segment.ms": "1"})
        # A batch that follows another within a millisecond shares its segment, so there is a spare one.
        production.write_to_all(_AGED_TOPIC, self._partitions, _OBJECTS_FOR_MERGE + 1)
        objects = self._partitions * _OBJECTS_FOR_MERGE
        wait_until(lambda: production.bucket.stored_segments >= objects, "the small objects")
        wait_until(lambda: _is_idle(production), "the last uploads")
        time.sleep(max(0, warm_at - time.monotonic()))

    def run(self, production: Production) -> None:
        """Permit the merges, and wait until the cycles have passed and the wave has ended."""
        bucket = production.bucket
        stored_before, reads_before = bucket.stored_segments, bucket.requests
        topics.set_config(production.deployment.cluster, _AGED_TOPIC, "segment.ms", str(_WEEK_MS))
        super().run(production)
        wait_until(lambda: bucket.stored_segments - stored_before >= self._partitions, "the merges")
        if bucket.requests == reads_before:
            raise LoadError("the brokers stored segments, but read no inputs of merges")


def _is_idle(production: Production) -> bool:
    stored = production.bucket.stored_segments
    time.sleep(1.5)
    return bool(production.bucket.stored_segments == stored)


CASES: dict[str, type[Case]] = {
    "control": Control,
    "points": Points,
    "tails": Tails,
    "deadlines": Deadlines,
    "merges": Merges,
}
