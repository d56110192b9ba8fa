"""Decides which condemned objects an archiver may delete while a restore point may need them (design 7.8). Pure.

An object is *condemned* once no current manifest references it. The stored point may still name an older manifest that
does, so the object must wait for a point whose attempt began after it was condemned:

    condemned --an attempt begins--> marked --the point of that attempt is stored--> deletable

The brokers and the model checker share these transitions.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from strandline_tiered.formats.keys import Name, PointName


class Pins(NamedTuple):
    """The state of one archiver. A new archiver may delete nothing, because it does not know whether points are on.

    - `deletable`: the condemned objects that no point needs, or None if points are off and all are deletable.
    - `marked`: the objects that were condemned when `attempt`, the archiver's last attempt, began.
    """

    deletable: frozenset[Name] | None = frozenset()
    marked: frozenset[Name] = frozenset()
    attempt: PointName | None = None

    def with_attempt(self, attempt: PointName, condemned: Iterable[Name]) -> Pins:
        """Return the state when an attempt begins. Points are on from then on."""
        marked = frozenset(condemned)
        still_deletable = marked if self.deletable is None else marked & self.deletable
        return Pins(still_deletable, marked, attempt)

    def with_point(self, stored: PointName) -> Pins:
        """Return the state when a point is known to be stored."""
        if stored != self.attempt or self.deletable is None:
            return self
        return self._replace(deletable=self.marked)

    def with_points_off(self, before_read: Pins) -> Pins:
        """Return the state after a consistent read has shown that points are off, unless an attempt began meanwhile."""
        if self.attempt != before_read.attempt:
            return self
        return Pins(deletable=None, attempt=self.attempt)
