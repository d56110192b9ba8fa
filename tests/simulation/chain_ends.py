"""Counts the chains of tails that end, by cause (docs/design/backup.md#the-next-point)."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from strandline_broker.backup.writer.tail_schedule import Ended, TailSchedule

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.journal import Journal

CHAIN_ENDED = "chain ended: "
"""Begins the name of the count for each cause."""
_CAUSES = {
    "taken over": "takeover",
    "has expired": "expired point",
    "unusable": "damaged point",
    "withdrawn": "withdrawn point",
}
"""The cause for each phrase in the writer's reason."""


def observe_chain_ends(journal: Journal, on_end: Callable[[str], None] = lambda reason: None) -> Patch:
    """Return the patch that counts each end, and passes its reason to `on_end`."""
    end_chain = TailSchedule.end_chain

    def counted(schedule: TailSchedule, ended: Ended) -> None:
        if schedule.chain is not None:
            cause = next((cause for phrase, cause in _CAUSES.items() if phrase in ended.reason), "other")
            journal.count(CHAIN_ENDED + cause)
            journal.event(f"the chain ends, because {ended.reason}")
            on_end(ended.reason)
        end_chain(schedule, ended)

    return TailSchedule, "end_chain", counted
