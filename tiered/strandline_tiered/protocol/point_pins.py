"""Delays the deletion of objects that the current restore point may still need. This module does no I/O.

A partition's archiver *condemns* an object once its current manifest no longer references the object. Without restore
points, the archiver can then delete it. But the stored point may name an older manifest that still references the
object, so the deletion must wait for a newer point.

The cluster takes each point in an *attempt*, which may fail. An attempt that begins after an object was condemned
cannot need that object, so each object passes through these states:

    condemned --an attempt begins--> marked --the point of that attempt is stored--> deletable

The brokers and the model checker share these transitions. See docs/design/backup.md#restore-points.
"""

from collections.abc import Iterable
from typing import NamedTuple

from strandline_tiered.formats.keys import Name, PointName


class Pins(NamedTuple):
    """Which of its condemned objects one archiver may delete.

    A new archiver may delete nothing, because it does not know yet whether the cluster takes restore points.
    """

    deletable: frozenset[Name] | None = frozenset()
    """The condemned objects that no point needs. None means that points are off, so all of them are deletable."""
    marked: frozenset[Name] = frozenset()
    """The objects that were already condemned when `attempt` began."""
    attempt: PointName | None = None
    """The last attempt that this archiver has seen, or None if it has seen none."""

    def releases_more_than(self, former: Pins) -> bool:
        """Return whether these pins permit a deletion that `former` did not."""
        if former.deletable is None:
            return False
        return self.deletable is None or not self.deletable <= former.deletable

    def with_attempt(self, attempt: PointName, condemned: Iterable[Name]) -> Pins:
        """Return the state after an attempt has begun, in which all `condemned` objects are marked.

        Objects that were already deletable remain so. The attempt shows that points are on, so any object that is
        condemned from now on must wait.
        """
        marked = frozenset(condemned)
        still_deletable = marked if self.deletable is None else marked & self.deletable
        return Pins(still_deletable, marked, attempt)

    def with_point(self, stored: PointName) -> Pins:
        """Return the state after the point `stored` is known to be in the bucket.

        The marked objects become deletable only if this is the point of the attempt that marked them.
        """
        if stored != self.attempt or self.deletable is None:
            return self
        return self._replace(deletable=self.marked)

    def with_points_off(self, before_read: Pins) -> Pins:
        """Return the state after a consistent read has shown that the cluster takes no restore points.

        `before_read` is the state from before that read. If an attempt has begun since, the result of the read may be
        out of date, and nothing changes.
        """
        if self.attempt != before_read.attempt:
            return self
        return Pins(deletable=None, attempt=self.attempt)
