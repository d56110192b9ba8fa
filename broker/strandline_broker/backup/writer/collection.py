"""Deletes the tails and pieces that a new restore point has made obsolete (docs/design/backup.md#tails).

A versioned bucket passes every delete marker between the start of a listing and its first key. After a point, the listings
therefore start at the previous point. Only a *sweep* lists everything, and finds what other writers have left.

Tails and pieces stay for 24 hours if they may have the only copy of some records. That is the case below a withdrawn
point, and below a point that has neither copied the old chain nor an end for every partition. If points are turned off
while a chain exists, the writer takes a last point before it withdraws it.
"""

import contextlib
import logging
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.attempt import ON_PURPOSE
from strandline_broker.problems import Kind, Lasting
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName, parse_pieces_key, pieces_prefix
from strandline_tiered.protocol.newest_objects import delete_all
from strandline_tiered.stores.object_store import ObjectStoreError
from strandline_tiered.tails.chain import delete_tails_below, list_tails, load_tail_head, stored_names

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.restore_point import Point

logger = logging.getLogger(__name__)

KEEP_MS = 24 * 3_600_000
"""How long tails and pieces stay that may have the only copy of some records."""
REPORT_AFTER = Lasting(attempts=3)
_PROBLEM_KEY = "deletion of tails"


def has_all_ends(point: Point) -> bool:
    """Return whether a point has each partition that tails may have, either covered or at its last end."""
    ends = point.ends or {}
    return not point.withdrawn and all(
        reason in ON_PURPOSE or (topic_id, index) in ends or topic_id not in point.topics
        for (topic_id, index), reason in point.uncovered.items()
    )


def may_delete_tails(*, is_complete: bool, age_ms: int) -> bool:
    """Return whether tails below a stored point may be deleted.

    `is_complete` means that the point has all of their records. `age_ms` is the age of the newest of those tails.
    """
    return is_complete or age_ms > KEEP_MS


class TailCollector:
    """Deletes tails and pieces for one broker."""

    def __init__(self, tiering: Tiering, clock: Clock) -> None:
        self._tiering = tiering
        self._clock = clock
        # The lowest point whose chain this broker has kept or failed to delete.
        self._oldest: Point | None = None

    async def collect(self, point: Point, previous: Point, *, has_copied_chain: bool) -> None:
        """Delete the chain of `previous`, unless it has records that the announced `point` lacks.

        `has_copied_chain` means that the point has pieces for all that it needs from that chain.
        """
        if previous.ends is None and point.ends is None and self._oldest is None:
            return  # Tails are off.
        is_complete = has_all_ends(point)
        self._oldest = self._oldest or previous
        lowest = self._oldest if is_complete else previous
        if not may_delete_tails(is_complete=is_complete or has_copied_chain, age_ms=0):
            return
        store, cluster_id = self._tiering.store, self._tiering.cluster_id
        try:
            await delete_tails_below(store, await list_tails(store, cluster_id, lowest.name), point.name)
            named = {ref.key(cluster_id) for former in (lowest, previous) for ref in former.piece_refs()}
            await self._delete_pieces(
                named | await self._list_pieces(lowest.name.after_pieces(cluster_id)), point
            )
        except ObjectStoreError as error:
            cause = f"old tails cannot be deleted: {error}"
            logger.warning("%s; the next point retries", cause)
            self._tiering.problems.failing(
                Kind.BUCKET_OPERATION_FAILING, cause, after=REPORT_AFTER, key=_PROBLEM_KEY
            )
            return
        self.clear_problem()
        if lowest is self._oldest:
            self._oldest = None

    def clear_problem(self) -> None:
        """Stop reporting failed deletions."""
        self._tiering.problems.clear(Kind.BUCKET_OPERATION_FAILING, key=_PROBLEM_KEY)

    async def sweep(self, point: Point) -> None:
        """Delete all below the announced or withdrawn point that need not stay. Raises ObjectStoreError."""
        store, cluster_id = self._tiering.store, self._tiering.cluster_id
        sizes = await list_tails(store, cluster_id)
        newest_ms = await self._time_of_newest([name for name in stored_names(sizes) if name < point.name])
        age_ms = self._clock.earliest_ms() - (newest_ms or point.taken_at_ms)
        if may_delete_tails(is_complete=has_all_ends(point), age_ms=age_ms):
            # Pieces go first, because only the tails show how old they are.
            await self._delete_pieces(await self._list_pieces(""), point)
            await delete_tails_below(store, sizes, point.name)

    async def _time_of_newest(self, names: Sequence[PointName]) -> int | None:
        for name in reversed(names):
            with contextlib.suppress(FormatError):
                return (await load_tail_head(self._tiering.store, self._tiering.cluster_id, name)).taken_at_ms
        return None

    async def _list_pieces(self, after: str) -> set[str]:
        listing = self._tiering.store.list(pieces_prefix(self._tiering.cluster_id), after=after)
        return {info.key async for info in listing}

    async def _delete_pieces(self, keys: set[str], point: Point) -> None:
        """Delete those of the objects that no attempt after `point` has stored, unless it names them."""
        named = {ref.key(self._tiering.cluster_id) for ref in point.piece_refs()}
        names = {key: parse_pieces_key(key) for key in sorted(keys - named)}
        await delete_all(
            self._tiering.store, [key for key, name in names.items() if name and name <= point.name]
        )
