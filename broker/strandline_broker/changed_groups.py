"""Remembers which groups' offsets have changed last, so that a tail stores only those. Pure.

See docs/design/backup.md#tails.
"""

from collections import OrderedDict

SPARE_GROUPS = 1_000
"""Deleted groups are remembered too, but only as many as there are groups, and this many more."""


class ChangedGroups:
    """Counts the changes of one shard's offsets, and has the number of the last change of each group."""

    __slots__ = ("_forgotten_through", "_last_changes", "count")

    def __init__(self) -> None:
        self.count = 0
        """The number of changes so far. If it is unchanged, the last snapshot is still current."""
        # Ordered by that number.
        self._last_changes: OrderedDict[str, int] = OrderedDict()
        self._forgotten_through = 0

    def note(self, group_id: str, max_groups: int) -> None:
        """Count a change. The shard has offsets of at most `max_groups` groups."""
        self.count += 1
        self._last_changes[group_id] = self.count
        self._last_changes.move_to_end(group_id)
        while len(self._last_changes) > 2 * max_groups + SPARE_GROUPS:
            _, self._forgotten_through = self._last_changes.popitem(last=False)

    def since(self, count: int) -> list[str] | None:
        """Return the groups that have changed after `count` had that value, or None if some are forgotten."""
        if count < self._forgotten_through:
            return None
        group_ids = []
        for group_id, number in reversed(self._last_changes.items()):
            if number <= count:
                break
            group_ids.append(group_id)
        return group_ids
