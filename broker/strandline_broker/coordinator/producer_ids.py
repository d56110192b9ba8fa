"""Allocates producer ids without any stored state.

A stored counter goes back when its volume or the cluster store is restored from a backup. A partition would then take the
records of a new producer for retries of an earlier one, and acknowledge them without storing them. Each process therefore
counts up from a random start. Two processes that allocate a million ids each overlap with a probability below 1e-9.

The ids are above those that earlier versions take from `ClusterState.next_producer_id_block`, below those of mirrors, and
exact as JSON numbers.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator

_FIRST_ID: Final = 1 << 52
_END_ID: Final = 1 << 53
_IDS_PER_START: Final = 1 << 40


def producer_ids(rng: random.Random) -> Iterator[int]:
    """Yield the producer ids of one process."""
    while True:
        start = rng.randrange(_FIRST_ID, _END_ID - _IDS_PER_START)
        yield from range(start, start + _IDS_PER_START)
