"""Reads the groups' configs from the cluster store before a decision that cannot be undone.

A broker's view may lag, and a stalled watch can hide a change for minutes. An administrator who has just configured a
share group expects the new configs to apply, however. With the old ones, a leader could start the group at the wrong
offset, or drop a failed record without its dead letter.

A leader reads the configs before it stores a new share partition's start offset, and before it drops records that wait
for a letter. It also does so before it stores a new failure without a letter, but at most every 30 s. It waits at most 2
s, so that a queue never depends on the store.
"""

import asyncio
import contextlib
import math
from typing import TYPE_CHECKING, Final

from strandline_cluster.views.cache import GROUP_CONFIG_KINDS

if TYPE_CHECKING:
    from strandline_cluster.views.view import ClusterView

_TIMEOUT_S: Final = 2.0
"""How long a share partition waits for the store. It then continues with the configs in the view (invariant 3)."""
MAX_AGE_AT_START_S: Final = 1.0
"""The share partitions that start within this time after a refresh need none of their own."""
MAX_AGE_AT_FAILURE_S: Final = 30.0
"""The same for records that fail without a dead letter. A healthy queue can reject records all the time."""


async def refresh_group_configs(view: ClusterView, timeout_s: float) -> bool:
    """List the sources of group configs again, and return whether that succeeded in time."""
    # `refresh` gives up when the view is stale. But the view does not count as stale if only the AccessRules are
    # unavailable, so without the timeout `refresh` would keep waiting for them.
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for kind in GROUP_CONFIG_KINDS:
                is_fresh = await view.refresh(kind)
                if not is_fresh:
                    return False
            return True
    return False


class SharedRefresh:
    """Lets the share partitions of a broker share their refreshes, which limits the load on the store."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._ended_at = -math.inf

    def is_due(self, max_age_s: float) -> bool:
        """Return whether the last attempt has ended at least this long ago."""
        return asyncio.get_running_loop().time() - self._ended_at >= max_age_s

    async def refresh(self, view: ClusterView, max_age_s: float) -> None:
        """Try to refresh the groups' configs, if that is due."""
        async with self._lock:
            if self.is_due(max_age_s):
                await refresh_group_configs(view, _TIMEOUT_S)
                self._ended_at = asyncio.get_running_loop().time()
