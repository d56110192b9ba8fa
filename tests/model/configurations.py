"""The configurations that `make model` searches exhaustively, and the small ones that the tests use."""

from dataclasses import replace
from itertools import product

from tests.model.settings import Bounds


def _in_all_modes(bounds: Bounds) -> tuple[Bounds, ...]:
    """Return a configuration in both flush modes, each with a minimum ISR size of one and of two."""
    return tuple(
        replace(bounds, flush_replicated=flush_replicated, min_isr=min_isr)
        for flush_replicated, min_isr in product((False, True), (1, 2))
    )


_PUNCTUAL = Bounds(late_fetches=False, late_views=False)

SMALL = _in_all_modes(replace(_PUNCTUAL, log_length=1, failed_logs=True, follower_watermarks=True))

TWO_BROKERS = _in_all_modes(replace(_PUNCTUAL, log_length=2, crashes=2))
# Shorter logs, but every message can be delayed and followers serve consumers.
LATE = _in_all_modes(Bounds(log_length=1, crashes=2, failed_logs=True, follower_watermarks=True))
# Leaders that stop cleanly and resume, with two of their writes in flight.
RESUMED = _in_all_modes(
    replace(_PUNCTUAL, log_length=1, clean_restarts=1, writes_in_flight=2, failed_logs=True)
)
THREE_BROKERS = _in_all_modes(replace(_PUNCTUAL, brokers=3, epochs=2, log_length=1))
# A directory or a volume is restored from a backup.
_RESTORING = replace(_PUNCTUAL, log_length=1, follower_watermarks=True, old_copies=True, stale_leases=False)
OLD_COPIES = tuple(
    replace(_RESTORING, epochs=epochs, log_length=log_length, min_isr=min_isr)
    for (epochs, log_length), min_isr in product(((3, 2), (4, 1)), (1, 2))
)
# A write that raises only the partition epoch races with an ISR change, also across a clean restart.
_SUPERSEDING = replace(_PUNCTUAL, log_length=1, clean_restarts=1, writes_in_flight=2, superseded_writes=True)
SUPERSEDED = tuple(replace(_SUPERSEDING, min_isr=min_isr) for min_isr in (1, 2))
# Any broker may be demoted at any time. Leaders may remove any follower in every configuration.
_DEMOTING = replace(_PUNCTUAL, log_length=1, demotions=True)
DEMOTED = tuple(
    replace(_DEMOTING, brokers=brokers, epochs=epochs, crashes=crashes, min_isr=min_isr)
    for (brokers, epochs, crashes), min_isr in product(((2, 3, 1), (3, 2, 0)), (1, 2))
)

ALL = (*TWO_BROKERS, *LATE, *RESUMED, *THREE_BROKERS, *OLD_COPIES, *SUPERSEDED, *DEMOTED)
