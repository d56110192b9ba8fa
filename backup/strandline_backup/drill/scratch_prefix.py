"""The prefix in a bucket that holds one drill's copy, if that copy is too large for a directory.

    strandline-drills/<drill id>/...      the bucket of the temporary cluster
    strandline-drills/leases/<drill id>   written before the copy, rewritten while the drill runs, and deleted last

Drills on different machines share no lock, so a copy counts as abandoned once its lease is old. Both times in that
comparison come from the bucket's clock. Nothing outside these keys is ever deleted.
"""

import asyncio
import contextlib
import re
from collections.abc import Container
from typing import Final
from uuid import UUID

from strandline_client.text import note, warn
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, ObjectStoreError

RENEW_INTERVAL_S: Final = 60.0
LEASE_DURATION_MS: Final = 600_000
_ROOT: Final = "strandline-drills/"
_LEASES: Final = f"{_ROOT}leases/"
_DRILL_ID: Final = re.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_KEYS_PER_DELETE: Final = 1000


class ScratchPrefix:
    """One drill's part of `store`. All methods but `keep_renewing` raise ObjectStoreError."""

    def __init__(self, store: ObjectStore, drill_id: UUID) -> None:
        self._store = store
        self._drill_id = str(drill_id)
        self.prefix = f"{_ROOT}{drill_id}"

    async def renew(self) -> None:
        """Write the lease. Its content never changes."""
        await self._store.put(f"{_LEASES}{self._drill_id}", (b"temporary\n",))

    async def keep_renewing(self, stop: asyncio.Event) -> None:
        """Renew the lease until `stop` is set. A cancelled write could recreate the lease after its deletion."""
        while True:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), RENEW_INTERVAL_S)
                return
            try:
                await self.renew()
            except ObjectStoreError as error:
                warn(f"cannot renew the lease of the temporary copy, retrying: {error}")

    async def remove_abandoned(self, killed_ids: Container[str]) -> None:
        """Delete the copies whose lease has expired, or whose drill is known to be dead. Call `renew` first."""
        drill_ids = [info.key.removeprefix(_LEASES) async for info in self._store.list(_LEASES)]
        for drill_id in filter(_DRILL_ID.fullmatch, drill_ids):
            if drill_id in killed_ids or await self._has_expired(drill_id):
                note(f"removing {_ROOT}{drill_id}, which an interrupted drill has left")
                await self._remove(drill_id)

    async def remove(self) -> None:
        """Delete this drill's copy."""
        await self._remove(self._drill_id)

    async def _has_expired(self, drill_id: str) -> bool:
        now_ms = (await self._store.head(f"{_LEASES}{self._drill_id}")).modified_ms
        try:
            renewed_at_ms = (await self._store.head(f"{_LEASES}{drill_id}")).modified_ms
        except NoSuchObject:
            return False  # That drill has just finished.
        return now_ms is not None and renewed_at_ms is not None and now_ms - renewed_at_ms > LEASE_DURATION_MS

    async def _remove(self, drill_id: str) -> None:
        # The second pass finds the objects whose upload was still in flight during the first.
        for _ in range(2):
            await self._delete_under(f"{_ROOT}{drill_id}/")
        await self._store.delete([f"{_LEASES}{drill_id}"])

    async def _delete_under(self, prefix: str) -> None:
        keys: list[str] = []
        async for info in self._store.list(prefix):
            keys.append(info.key)
            if len(keys) == _KEYS_PER_DELETE:
                await self._store.delete(keys)
                keys = []
        if keys:
            await self._store.delete(keys)
