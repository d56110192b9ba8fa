"""Models the volume stamp of one broker, which it writes to its volume and then to its Lease.

Either copy may be restored from a backup. Only a restore may raise an alarm, and the alarm must name the restored copy. A
restore must be detected if the broker started or stopped cleanly after the backup, or if it is running and has confirmed
a newer stamp. The rules are restated here, not imported. See docs/design/cluster.md#stamps-show-which-copy-is-old.
"""

from collections.abc import Iterator
from typing import NamedTuple

from tests.model.rollback.base import TupleWorld, named_mutant


class Bounds(NamedTuple):
    highest_stamp: int = 9


class State(NamedTuple):
    volume: int = 0
    lease: int = 0
    # "running", "stopping", "down" or "starting".
    phase: str = "running"
    # The last stamp that the running process has seen in its Lease.
    confirmed: int = 0
    # The advances that the start or stop still needs, and whether it began after the backup.
    owed: int = 0
    began_after_backup: bool = False
    # A renewal in flight: the stamp that it tests, and the stamp that it writes.
    late: tuple[int, int] | None = None
    # The stamps of the volume and the Lease at the time of the backup.
    backup: tuple[int, int] | None = None
    must_detect: bool = False
    # "volume" or "store": the copy that was restored, and the copy that the broker found old. "neither" is a miss.
    restored: str = ""
    verdict: str = ""


class World(TupleWorld):
    def first(self) -> State:
        return State()

    def problem(self, now: State) -> str:
        if now.verdict == "neither":
            return f"the broker trusts the old {now.restored}" if now.must_detect else ""
        return f"a false alarm calls the {now.verdict} old" if now.verdict not in ("", now.restored) else ""

    def moves(self, now: State) -> Iterator[tuple[str, State]]:
        if now.verdict:
            return
        yield from self._backups(now)
        if now.late is not None:
            passes = now.lease == now.late[0] or self.mutant == "renews-without-a-test"
            yield (
                "a late renewal arrives",
                now._replace(lease=now.late[1] if passes else now.lease, late=None),
            )
        if now.phase == "down":
            yield "the broker starts and reads its Lease", self._started(now)
            return
        yield "the broker crashes", now._replace(phase="down", confirmed=0, owed=0)
        yield from self._renewals(now)
        if now.phase == "running":
            yield "the broker begins to stop", self._begin(now, "stopping")
        elif not now.owed and now.confirmed == now.volume:
            phase = "down" if now.phase == "stopping" else "running"
            must_detect = now.must_detect or now.began_after_backup
            yield f"the broker is {phase}", now._replace(phase=phase, must_detect=must_detect)

    def _backups(self, now: State) -> Iterator[tuple[str, State]]:
        if now.backup is None:
            yield "a backup is taken", now._replace(backup=(now.volume, now.lease))
        elif not now.restored:
            yield "the store is restored", now._replace(lease=now.backup[1], late=None, restored="store")
            if now.phase == "down":
                yield "the volume is restored", now._replace(volume=now.backup[0], restored="volume")

    def _begin(self, now: State, phase: str) -> State:
        owed = 1 if self.mutant == "advances-once" else 2
        return now._replace(phase=phase, owed=owed, began_after_backup=now.backup is not None)

    def _started(self, now: State) -> State:
        if now.lease > now.volume and self.mutant != "trusts-an-old-volume":
            return now._replace(verdict="volume")
        if now.lease < now.volume - (self.mutant != "expects-equal-stamps"):
            return now._replace(verdict="store")
        if now.restored:
            return now._replace(verdict="neither")
        # Taking the Lease changes its holder, which the former incarnation's renewals test.
        return self._begin(now, "starting")._replace(confirmed=now.lease, late=None)

    def _renewals(self, now: State) -> Iterator[tuple[str, State]]:
        may_advance = now.confirmed == now.volume or self.mutant == "advances-unconfirmed"
        if may_advance and now.volume < self.bounds.highest_stamp:
            advanced = now._replace(volume=now.volume + 1, owed=max(now.owed - 1, 0))
            yield f"the broker writes stamp {advanced.volume} to its volume", advanced
        if now.lease < now.confirmed and self.mutant != "checks-only-at-a-start":
            yield "the broker renews its Lease", now._replace(verdict="store")
        elif now.restored:
            must_detect = now.must_detect or now.lease < now.confirmed
            yield "the broker renews its Lease", now._replace(verdict="neither", must_detect=must_detect)
        else:
            stamp = now.volume + (self.mutant == "stamps-the-lease-first")
            yield "the broker renews its Lease", now._replace(lease=stamp, confirmed=stamp)
            yield "a renewal times out", now._replace(late=(now.lease, stamp))


WORLDS = (Bounds(),)
MUTANTS = tuple(
    named_mutant(name, rule, World, Bounds())
    for name, rule in {
        "stamps-the-lease-first": "a stamp is on the volume before it is in the Lease",
        "advances-unconfirmed": "the volume stamp advances only after the Lease has confirmed it",
        "renews-without-a-test": "a renewal tests the previous stamp",
        "expects-equal-stamps": "at a start, the Lease may be one stamp behind the volume",
        "advances-once": "the volume stamp advances twice at a start and at a clean stop",
        "trusts-an-old-volume": "a volume whose stamp is below the Lease's is old",
        "checks-only-at-a-start": "every renewal compares the stamps",
    }.items()
)
