"""Reads the groups' configs from the cluster store before a decision that cannot be undone.

A broker's view may lag, and a stalled watch can hide a change for minutes. An administrator who has just configured a
share group expects the new configs to apply, however. With the old ones, a leader could start the group at the wrong
offset, or drop a failed record without its dead letter.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import TYPE_CHECKING, Final

from strandline_cluster.views.cache import GROUP_CONFIG_KINDS

if TYPE_CHECKING:
    from strandline_cluster.views.view import ClusterView

_START_TIMEOUT_S: Final = 2.0
"""How long a new share partition waits for the store. It then starts with the configs in the view (invariant 3)."""
_SHARED_FOR_S: Final = 1.0
"""The share partitions that start within this time after a refresh need none of their own."""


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


class StartRefresh:
    """Lets the new share partitions of a broker share their refreshes, which limits the load on the store."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._ended_at = -math.inf

    async def refresh(self, view: ClusterView) -> None:
        """Try to refresh the groups' configs, unless an attempt has just ended."""
        loop = asyncio.get_running_loop()
        async with self._lock:
            if loop.time() - self._ended_at >= _SHARED_FOR_S:
                await refresh_group_configs(view, _START_TIMEOUT_S)
                self._ended_at = loop.time()
