"""Marks in the bucket that the cluster is suspended, so that a new Cluster of the same name does not take it for lost.

The mark is an empty object. A mark that stays too long only makes a restore wait for the user's decision.
"""

from typing import TYPE_CHECKING

from strandline_cluster.lifecycle.suspension import SuspensionPhase, suspension_of
from strandline_tiered.formats.keys import suspension_key
from strandline_tiered.reading.cluster_catalog import is_suspended

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.stores.object_store import ObjectStore


class SuspensionMark:
    """The mark during one epoch as the writer of the cluster record."""

    def __init__(self, bucket: ObjectStore, cluster_id: UUID, view: ClusterView) -> None:
        self._bucket = bucket
        self._cluster_id = cluster_id
        self._view = view
        # None until the bucket was read, and after a request whose outcome is unknown.
        self._is_stored: bool | None = None

    @property
    def _is_wanted(self) -> bool:
        suspension = suspension_of(self._view.state)
        return suspension.phase == SuspensionPhase.FLUSHING or suspension.is_stopped

    @property
    def awaits_deletion(self) -> bool:
        """Whether the cluster has woken, and the mark is still stored."""
        return bool(self._is_stored) and not self._is_wanted

    async def update(self, *, may_delete: bool) -> None:
        """Store or delete the mark if the suspension has changed. Raises ObjectStoreError.

        `may_delete` is False while the gate would defer a deletion, which could then remove the next suspension's mark.
        """
        if self._view.state is None:
            return
        is_wanted = self._is_wanted
        if self._is_stored is None:
            self._is_stored = await is_suspended(self._bucket, self._cluster_id)
        if self._is_stored == is_wanted or not (is_wanted or may_delete):
            return
        key, self._is_stored = suspension_key(self._cluster_id), None
        if is_wanted:
            await self._bucket.put(key, (b"",))
        else:
            await self._bucket.delete([key])
        self._is_stored = is_wanted
