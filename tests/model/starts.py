"""The ways in which a broker stops and restarts, and the state that survives each.

See docs/design/cluster.md#log-generations-and-election-eligibility and docs/design/cluster.md#epochs.
"""

from collections.abc import Iterator

from tests.model.broker import BrokerMoves, Start, shortened
from tests.model.settings import Bounds, Switches
from tests.model.state import NO_EPOCH, NO_VIEW, Broker

from strandline_cluster.model import NO_LEADER


class Starts:
    """All ways in which a broker can stop and restart. `moves` decides how it uses the state on its disk."""

    def __init__(self, bounds: Bounds, switches: Switches, moves: BrokerMoves) -> None:
        self.bounds = bounds
        self.switches = switches
        self._moves = moves

    def of(self, broker: Broker) -> Iterator[Start]:
        """Yield each start, with and without a replica fetch that the previous incarnation left in flight."""
        follows = self._moves.leader_followed(broker) != NO_LEADER
        for start in self._all(broker):
            yield start
            if self.bounds.late_fetches and follows:
                yield start._replace(
                    label=f"{start.label}, a fetch of its stays under way", fetch=self._moves.fetch(broker)
                )

    def _all(self, broker: Broker) -> Iterator[Start]:
        number = broker.number
        crashed = self._next_life(broker)
        if self.bounds.flush_replicated:
            yield from self._crashed(broker, crashed, f"broker {number}'s process crashes and starts")
            for length in range(len(broker.log) + 1):
                label = f"broker {number}'s machine crashes, {length} records are left, it starts"
                yield from self._crashed(broker, self._replaced(crashed, length), label)
        else:
            for length in range(broker.synced, len(broker.log) + 1):
                label = f"broker {number} crashes, {length} records are left, it starts"
                yield from self._crashed(broker, shortened(crashed, length), label)
        wiped = self._replaced(crashed, 0)._replace(view=NO_VIEW)
        yield Start(f"broker {number} loses its volume and starts with an empty one", wiped, clean=False)
        for length in range(len(broker.log)):
            label = f"broker {number} stops cleanly, its log is damaged, {length} records are left, it starts"
            damaged = self._replaced(crashed, length)
            if not self.switches.leads_only_as_named:
                damaged = damaged._replace(claim=broker.incarnation)
            yield Start(label, self._reconsidered(broker, damaged), clean=False)
        if self.bounds.old_copies:
            yield from self._restored(broker, crashed)
        stopped = crashed
        if broker.unfit_epoch == NO_EPOCH or not self.switches.resumes_only_with_sound_logs:
            stopped = stopped._replace(claim=broker.incarnation)
        if not self.bounds.flush_replicated:
            stopped = stopped._replace(synced=len(broker.log))
        yield Start(
            f"broker {number} stops cleanly and starts", self._reconsidered(broker, stopped), clean=True
        )

    def _restored(self, broker: Broker, crashed: Broker) -> Iterator[Start]:
        """Yield the starts from a backup, which keep the generation."""
        for length in range(broker.synced):
            old, label = shortened(crashed, length), f"broker {broker.number} starts with {length} records"
            lost = old._replace(is_lost=self.switches.disqualifies_lost_log)
            yield Start(f"{label} in a restored directory", self._reconsidered(broker, lost), clean=False)
            yield Start(
                f"{label} on a restored volume", old._replace(view=NO_VIEW, was_restored=True), clean=False
            )

    def _crashed(self, broker: Broker, started: Broker, label: str) -> Iterator[Start]:
        """Yield the starts after one crash."""
        if not self.switches.resumes_only_after_clean_stop:
            started = started._replace(claim=broker.incarnation)
        yield Start(label, self._reconsidered(broker, started), clean=False)
        if not self.switches.remembers_newest_state:
            forgetful = f"{label}; what it knew of the store is gone"
            yield Start(forgetful, started._replace(view=NO_VIEW), clean=False)

    def _next_life(self, broker: Broker) -> Broker:
        """Return the state that survives a restart. The checkpointed high watermark is kept only if the log reaches it."""
        incarnation = broker.incarnation + 1
        return self._moves.resigned(broker)._replace(
            incarnation=incarnation,
            claim=incarnation,
            progress=(),
            unfit_epoch=NO_EPOCH,
            cuts=0,
            is_proven=not self.bounds.old_copies,
        )

    def _replaced(self, broker: Broker, length: int) -> Broker:
        """Return a broker whose log may have lost acknowledged bytes."""
        generation = broker.generation + (1 if self.switches.changes_generation else 0)
        return shortened(broker, length)._replace(generation=generation)

    def _reconsidered(self, before: Broker, started: Broker) -> Broker:
        """Apply the cached view after a start, with the attempts that were persisted for it.

        Only the incarnation that the view names may lead, so the broker resumes leading only after a clean stop.
        """
        if started.view == NO_VIEW:
            return started
        attempted = before.attempted if self.switches.persists_attempts else ()
        return self._moves.take_view(started, started.view, attempted)
