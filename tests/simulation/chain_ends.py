"""Counts the chains of tails that end, by cause (docs/design/tails.md#the-end-of-a-chain)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from strandline_broker.tiering.tails.keeper import TailKeeper

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.journal import Journal

CHAIN_ENDED = "chain ended: "
"""Begins the name of the count for each cause."""
_CAUSES = {
    "was left out": "topic returned",
    "compaction has removed": "compaction",
    "an election has replaced": "unclean election",
    "the last tail ends at": "unclean election",
    "taken over": "takeover",
    "has expired": "expired point",
    "covers all partitions": "incomplete point",
    "withdrawn": "withdrawn point",
}
"""The cause for each phrase in the writer's reason. A stale chain has the reason of its last failed attempt."""


def observe_chain_ends(journal: Journal, on_end: Callable[[str], None] = lambda reason: None) -> Patch:
    """Return the patch that counts each end, and passes its reason to `on_end`."""
    end_chain = TailKeeper.end_chain

    def counted(keeper: TailKeeper, term: Any, reason: str) -> None:
        if term.chain is not None:
            other = "stale" if keeper.is_stale(term.chain) else "other"
            cause = next((cause for phrase, cause in _CAUSES.items() if phrase in reason), other)
            journal.count(CHAIN_ENDED + cause)
            journal.event(f"the chain ends, because {reason}")
            on_end(reason)
        end_chain(keeper, term, reason)

    return TailKeeper, "end_chain", counted
