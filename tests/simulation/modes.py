"""The modes of the simulator. A seed alone identifies a schedule, because each mode owns its seeds.

A *series* has a million seeds of each mode. The seeds in tests and examples are in series 0, and a nightly search uses
its date as the series. For example, 20270106_04_000017 is schedule 17 of the mode `combined` on 6 January 2027.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.simulation.calm.schedule import CALM_SEEDS, draw_calm
from tests.simulation.combined.mode import (
    COMBINED_SEEDS,
    ROLLBACK_SEEDS,
    TAIL_SEEDS,
    draw_combined,
    draw_rollbacks,
    draw_tails,
)
from tests.simulation.mirroring.schedule import MIRROR_SEEDS, draw_mirrors
from tests.simulation.scaling_schedule import SCALING_SEEDS, draw_scaling
from tests.simulation.schedule import Schedule, draw
from tests.simulation.tiering_schedule import TIERING_SEEDS, draw_tiering
from tests.simulation.transaction_schedule import TRANSACTION_SEEDS, draw_transactions

SEEDS_PER_MODE = 1_000_000
SEEDS_PER_SERIES = 100 * SEEDS_PER_MODE


class Mode(NamedTuple):
    """A range of seeds and the function that draws their schedules."""

    first_seed: int
    draw: Callable[[int], Schedule]
    help: str


MODES = {
    "replication": Mode(0, draw, "producers, consumers and a group on three brokers (default)"),
    "tiering": Mode(TIERING_SEEDS, draw_tiering, "the same with a bucket"),
    "scaling": Mode(SCALING_SEEDS, draw_scaling, "brokers are added and removed"),
    "transactions": Mode(TRANSACTION_SEEDS, draw_transactions, "clients write and copy transactions"),
    "combined": Mode(
        COMBINED_SEEDS, draw_combined, "compaction, transactions, tiering, moves and topic deletion at once"
    ),
    "mirrors": Mode(
        MIRROR_SEEDS, draw_mirrors, "a copier mirrors one cluster into another, which is promoted"
    ),
    "rollbacks": Mode(
        ROLLBACK_SEEDS, draw_rollbacks, "combined, and a directory, a volume or the store is restored"
    ),
    "calm": Mode(CALM_SEEDS, draw_calm, "restarts, updates, moves and equal overload, without a fault"),
    "tails": Mode(TAIL_SEEDS, draw_tails, "combined, and every schedule takes tails"),
}


def schedule_of(seed: int) -> Schedule:
    """Return the schedule of any seed."""
    in_series = seed % SEEDS_PER_SERIES
    return next(mode for mode in reversed(MODES.values()) if in_series >= mode.first_seed).draw(seed)
