"""The broker's side of docs/design/cluster.md, as functions of `Broker` values.

The model calls the product's pure functions where they exist: the transitions of the cluster contract, `Leadership` for the
high watermark, `LeaderEpochs`, and the follower's truncation point. A broker stops and restarts in one step, because a
broker that is down is indistinguishable from an idle one, and a controller may declare either dead at any time.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple, cast

from tests.model.settings import Bounds, Switches
from tests.model.state import NO_EPOCH, NO_VIEW, Broker, Fetch, Log, Progress, Record, Table

from strandline_broker.log.state.epochs import LeaderEpochs
from strandline_broker.replica.fetcher import truncation_offset
from strandline_broker.replica.leadership import Leadership
from strandline_broker.replica.old_logs import Candidacy, LogPosition
from strandline_cluster.model import NO_LEADER, BrokerIdentity, PartitionState, ReplicaRef
from strandline_cluster.partitions.transitions import (
    RULES,
    FollowerProgress,
    depose,
    effective_min_isr,
    fetched_in_epoch,
    grow_isr,
    high_watermark_replicas,
    may_advance_high_watermark,
    shrink_isr,
    supersede_writes,
)

NOW = 0.0


class Start(NamedTuple):
    """One way to stop and restart. `fetch` is a replica fetch that the previous incarnation left in flight."""

    label: str
    broker: Broker
    clean: bool
    fetch: Fetch | None = None


class Attempt(NamedTuple):
    """A leader's write to its partition: the leader after recording the attempt, and the proposed partition state."""

    label: str
    broker: Broker
    target: PartitionState


class LogView(NamedTuple):
    """The part of a production log that is needed to find the truncation offset."""

    epochs: LeaderEpochs
    end_offset: int

    def epoch_end_offset(self, epoch: int) -> tuple[int, int]:
        """Return (largest epoch not above `epoch`, its end offset), or (-1, -1)."""
        return self.epochs.end_offset(epoch, self.end_offset)


def incarnation_name(number: int, incarnation: int) -> str:
    """Return the name of a broker's incarnation in the store."""
    return f"{number}.{incarnation}"


def identity(number: int, incarnation: int, generation: int, *, draining: bool = False) -> BrokerIdentity:
    """Return the identity that a Lease announces."""
    return BrokerIdentity(number, generation, incarnation_name(number, incarnation), draining=draining)


class BrokerMoves:
    """All steps of a broker except stops and starts. `partitions` maps the number of a view to a partition state."""

    def __init__(self, bounds: Bounds, switches: Switches, partitions: Table[PartitionState]) -> None:
        self.bounds = bounds
        self.switches = switches
        self.rules = switches.rules
        self.partitions = partitions
        # Progress from another epoch is ignored, so dropping it merges equivalent states. It outlives a leadership only if
        # that rule is disabled.
        self._keeps_old_progress = (
            self.rules.fetched_in_epoch is not RULES.fetched_in_epoch
            or not switches.counts_only_fetched_in_epoch
        )
        self._nobody: tuple[Progress | None, ...] = (None,) * bounds.brokers
        # Whether all rules that `Leadership` implements are enabled.
        self._as_production = switches == replace(
            Switches(rules=switches.rules),
            leader_counts_synced=switches.leader_counts_synced,
            follower_reports_synced=switches.follower_reports_synced,
            persists_attempts=switches.persists_attempts,
        )

    # -- roles --

    def leader_followed(self, broker: Broker) -> int:
        """Return the broker from which this broker fetches, or `NO_LEADER`."""
        if broker.view == NO_VIEW or broker.is_lost:
            return NO_LEADER
        view = self.partitions[broker.view]
        if view.leader == broker.number or self._is_below_log(broker, view):
            return NO_LEADER
        return view.leader

    def _is_below_log(self, broker: Broker, view: PartitionState) -> bool:
        return self.switches.obeys_last_epoch_of_log and view.leader_epoch < broker.last_epoch

    def _may_lead(self, broker: Broker, view: PartitionState) -> bool:
        if view.leader != broker.number or self._is_below_log(broker, view):
            return False
        if view.leader_epoch <= broker.unfit_epoch or broker.is_lost:
            return False
        own = {broker.number: identity(broker.number, broker.incarnation, broker.generation)}
        if self.switches.leads_only_as_named and not any(
            ref.broker_id == broker.number and self.rules.generation_matches(ref, own) for ref in view.isr
        ):
            return False
        return any(
            not self.rules.needs_new_epoch(view, broker.number, incarnation_name(broker.number, name))
            for name in (broker.incarnation, broker.claim)
        )

    def take_view(self, broker: Broker, view_number: int, attempted: tuple[ReplicaRef, ...] = ()) -> Broker:
        """Apply a newer partition state, which starts, continues or ends a leadership.

        A newer state resolves every attempt, because a write based on an older state has either succeeded or never will. A
        starting broker passes the attempts that it found on disk together with the saved state.
        """
        view = self.partitions[view_number]
        if broker.unfit_epoch < view.leader_epoch:
            broker = broker._replace(unfit_epoch=NO_EPOCH)
        if not self._may_lead(broker, view):
            if view.leader != broker.number:
                view_number = self._as_followed(view)
            return self.resigned(broker)._replace(view=view_number)
        if broker.leads and view.leader_epoch == self.partitions[broker.view].leader_epoch:
            return broker._replace(view=view_number, attempted=())
        if not broker.is_proven and view.leader_incarnation == incarnation_name(
            broker.number, broker.incarnation
        ):
            candidacy = self.candidacy(broker, view)
            if self.switches.compares_unproven_log and not candidacy.has_passed(view):
                return self.resigned(broker)._replace(
                    view=view_number, reports=tuple(candidacy.positions.items())
                )
            is_unwitnessed = broker.led_unwitnessed or (broker.was_restored and len(view.isr) == 1)
            broker = broker._replace(is_proven=True, led_unwitnessed=is_unwitnessed)
        return self.resigned(broker)._replace(
            view=view_number,
            leads=True,
            epoch_start=len(broker.log),
            high_watermark=broker.high_watermark if self.bounds.follower_watermarks else 0,
            attempted=attempted,
            progress=broker.progress or self._nobody,
        )

    def candidacy(self, broker: Broker, view: PartitionState) -> Candidacy:
        """Return the `Candidacy` that the product would have in the epoch of `view`."""
        candidacy = Candidacy(view.leader_epoch, LogPosition(broker.last_epoch, len(broker.log)), NOW)
        if broker.reports and self.partitions[broker.view].leader_epoch == view.leader_epoch:
            candidacy.positions.update(broker.reports)
        return candidacy

    def _as_followed(self, view: PartitionState) -> int:
        """Return the number of a view without the fields that only leaders read, so that equivalent states are equal."""
        return self.partitions.intern(replace(view, isr=(), elr=(), leader_incarnation=""))

    def resigned(self, broker: Broker) -> Broker:
        """Return the broker after it has stopped leading.

        If followers' high watermarks are not modelled, a new leader starts at 0. That lets more followers join the ISR, and
        makes the leader acknowledge every record again, so that each is checked again.
        """
        return broker._replace(
            leads=False,
            reports=None,
            objection=None,
            epoch_start=0,
            high_watermark=broker.high_watermark if self.bounds.follower_watermarks else 0,
            attempted=(),
            progress=broker.progress if self._keeps_old_progress else (),
        )

    # -- the log --

    def sync(self, broker: Broker) -> Broker | None:
        """Return the broker after an fdatasync, or None if nothing is unsynced or syncing is not modelled."""
        if self.bounds.flush_replicated or broker.synced == len(broker.log):
            return None
        return broker._replace(synced=len(broker.log))

    def fail_log(self, broker: Broker) -> Broker | None:
        """Return the broker after a failed sync, with its log reopened at the synced end (ADR 0005).

        In Replicated mode, the broker instead restarts with a new generation, as after a machine crash.
        """
        if not self.bounds.failed_logs or self.sync(broker) is None:
            return None
        cut = broker._replace(log=broker.log[: broker.synced])
        if not broker.leads:
            return cut
        if not self.switches.steps_down_after_failed_log:
            return cut._replace(epoch_start=len(cut.log), progress=self._nobody, cuts=cut.cuts + 1)
        return self.resigned(cut)._replace(unfit_epoch=self.partitions[broker.view].leader_epoch)

    def append(self, broker: Broker) -> Broker | None:
        """Return the leader after a producer's record."""
        if not broker.leads or len(broker.log) >= self.bounds.log_length:
            return None
        epoch = self.partitions[broker.view].leader_epoch
        return broker._replace(
            log=(*broker.log, Record(epoch, broker.number, broker.incarnation, broker.cuts))
        )

    # -- the high watermark --

    def advance(self, broker: Broker) -> Broker | None:
        """Return the leader after advancing its high watermark, or None if it cannot advance."""
        if not broker.leads:
            return None
        view, min_isr = self._view_and_min_isr(broker)
        end = self._committed_end(broker, view, min_isr)
        if self._as_production:
            assert end == self._committed_end_in_production(broker, view, min_isr), (
                "production counts otherwise"
            )
        return broker._replace(high_watermark=end) if end > broker.high_watermark else None

    def _view_and_min_isr(self, broker: Broker) -> tuple[PartitionState, int]:
        view = self.partitions[broker.view]
        return view, effective_min_isr(self.bounds.min_isr, view)

    def _leadership(self, broker: Broker, view: PartitionState, min_isr: int) -> Leadership:
        """Return the `Leadership` that the product would have in memory."""
        own = ReplicaRef(broker.number, broker.generation)
        leadership = Leadership(own, view, min_isr, broker.epoch_start, NOW)
        if broker.attempted:
            possible = replace(
                view, isr=(*view.isr, *broker.attempted), partition_epoch=view.partition_epoch + 1
            )
            leadership.attempt(possible)
        for number, progress in enumerate(broker.progress):
            if progress is not None and progress.epoch == view.leader_epoch:
                leadership.fetched(number, progress.generation, progress.log_end, 0, len(broker.log), NOW)
        return leadership

    def _committed_end_in_production(self, broker: Broker, view: PartitionState, min_isr: int) -> int:
        leadership = self._leadership(broker, view, min_isr)
        if leadership.is_below_min_isr:
            return 0
        own_end = self._own_end(broker)
        return own_end if leadership.alone else max(0, leadership.committed_end(own_end))

    def _committed_end(self, broker: Broker, view: PartitionState, min_isr: int) -> int:
        """Compute the same result as `Leadership`, with rules that can be disabled."""
        switches = self.switches
        attempted = [broker.attempted] if switches.counts_attempted else []
        members = high_watermark_replicas(view.isr, attempted)
        counted = view.isr if switches.tests_min_isr_on_confirmed else tuple(members)
        if switches.freezes_below_min_isr and not may_advance_high_watermark(counted, min_isr):
            return 0
        return min(self._counted_end(broker, ref, view.leader_epoch) for ref in members)

    def _own_end(self, broker: Broker) -> int:
        counts_synced = self.switches.leader_counts_synced and not self.bounds.flush_replicated
        return broker.synced if counts_synced else len(broker.log)

    def _counted_end(self, broker: Broker, ref: ReplicaRef, epoch: int) -> int:
        """Return the log end offset that the leader may assume for a member, or 0 if it may assume nothing."""
        if ref.broker_id == broker.number:
            return self._own_end(broker) if ref.generation == broker.generation else 0
        progress = broker.progress[ref.broker_id]
        if progress is None:
            return 0
        if self.switches.counts_only_named_generation and progress.generation != ref.generation:
            return 0
        follower = FollowerProgress(ref.broker_id, *progress)
        if self.switches.counts_only_fetched_in_epoch and not fetched_in_epoch(follower, epoch):
            return 0
        return progress.log_end

    def learn_high_watermark(self, follower: Broker, leader: Broker) -> Broker | None:
        """Return the follower with the leader's high watermark, capped at its own log end offset."""
        if not self.bounds.follower_watermarks:
            return None
        end = min(leader.high_watermark, self.fetch(follower).reported_end)
        is_reported = self.note_fetch(leader, self.fetch(follower)) == leader  # as before every response
        has_caught_up = (
            is_reported
            and end == leader.high_watermark
            and (len(follower.log) >= leader.epoch_start or not self.switches.proves_only_at_epoch_start)
        )
        after = follower._replace(
            high_watermark=max(end, follower.high_watermark), is_proven=follower.is_proven or has_caught_up
        )
        return after if after != follower else None

    # -- replica fetches --

    def fetch(self, broker: Broker) -> Fetch:
        """Return the fetch that a follower sends now."""
        log_end = len(broker.log)
        reports_synced = self.switches.follower_reports_synced and not self.bounds.flush_replicated
        view = self.partitions[broker.view]
        return Fetch(
            broker.number,
            broker.generation,
            view.leader,
            view.leader_epoch,
            log_end,
            broker.last_epoch,
            broker.synced if reports_synced else log_end,
        )

    def hears(self, leader: Broker, fetch: Fetch) -> bool:
        """Whether the leader accepts a fetch, which must be addressed to it in its current epoch."""
        if leader.number != fetch.leader or not leader.leads:
            return False
        epoch = self.partitions[leader.view].leader_epoch
        return epoch == fetch.epoch or not self.switches.checks_epoch_of_fetch

    def knows_epoch(self, leader: Broker, fetch: Fetch) -> bool:
        """Whether the leader can compare the logs. Otherwise it returns an error and nothing changes."""
        return fetch.last_epoch <= self.partitions[leader.view].leader_epoch

    def diverging(self, leader: Broker, fetch: Fetch) -> tuple[int, int] | None:
        """Return the (epoch, end offset) at which the follower's log diverges from the leader's, or None."""
        if not self.switches.compares_epochs_on_fetch or fetch.last_epoch == NO_EPOCH:
            return None
        epochs = _epochs_of(leader.log)
        epochs.assign(self.partitions[leader.view].leader_epoch, len(leader.log))
        epoch, end_offset = epochs.end_offset(fetch.last_epoch, len(leader.log))
        return (epoch, end_offset) if epoch < fetch.last_epoch or end_offset < fetch.log_end else None

    def note_fetch(self, leader: Broker, fetch: Fetch) -> Broker:
        """Return the leader with the progress that a fetch reports."""
        progress = list(leader.progress)
        epoch = self.partitions[leader.view].leader_epoch
        progress[fetch.broker] = Progress(fetch.generation, epoch, fetch.reported_end)
        return leader._replace(progress=tuple(progress))

    def truncate(self, follower: Broker, epoch: int, end_offset: int) -> Broker:
        """Truncate the follower's log at the diverging point in the leader's response (KIP-595)."""
        view = LogView(_epochs_of(follower.log), len(follower.log))
        cut = max(0, truncation_offset(cast("Log", view), epoch, end_offset))
        return shortened(follower, cut)

    def replicate(self, follower: Broker, leader: Broker) -> Broker | None:
        """Append the leader's next record to the follower's log. Return None if there is no such record."""
        log_end = len(follower.log)
        if log_end >= len(leader.log):
            return None
        return follower._replace(log=(*follower.log, leader.log[log_end]))

    # -- changes of the partition --

    def may_send(self, broker: Broker) -> bool:
        """Whether the broker may write its partition's state, because it leads or must step down."""
        return broker.leads or broker.unfit_epoch != NO_EPOCH

    def attempts(self, broker: Broker, leases: tuple[tuple[int, ...], ...]) -> Iterator[Attempt]:
        """Yield every change that the leader may propose, whatever its reason for removing a follower."""
        view, number = self.partitions[broker.view], broker.number
        if broker.unfit_epoch == view.leader_epoch:
            yield Attempt(f"broker {number}, whose log failed, sends: no leader", broker, depose(view))
        if not broker.leads:
            return
        if self.bounds.superseded_writes:
            target = supersede_writes(view)
            assert target.partition_epoch > view.partition_epoch, "earlier writes could still land"
            yield self._attempt(broker, target, f"leader {number} sends: only a new partition epoch")
        others = [ref.broker_id for ref in view.isr if ref.broker_id != number]
        subsets = [[other] for other in others] + ([others] if len(others) > 1 else [])
        for out_of_sync in subsets:
            target = shrink_isr(view, out_of_sync=out_of_sync, min_isr=self.bounds.min_isr, rules=self.rules)
            names = " and ".join(map(str, out_of_sync))
            yield self._attempt(broker, target, f"leader {number} sends: broker {names} out of the ISR")
        all_joined = view
        for other, progress in enumerate(broker.progress):
            if progress is None:
                continue
            generations = leases[other] if self.bounds.stale_leases else leases[other][-1:]
            for generation in sorted(set(generations)):
                target = self._grown(broker, view, other, progress, generation)
                if target != view:
                    label = f"leader {number} sends: broker {other} into the ISR"
                    yield self._attempt(broker, target, label)
            all_joined = self._grown(broker, all_joined, other, progress, generations[-1])
        if len(all_joined.isr) > len(view.isr) + 1:
            label = f"leader {number} sends: everybody who may join into the ISR"
            yield self._attempt(broker, all_joined, label)

    def _grown(
        self, broker: Broker, view: PartitionState, number: int, progress: Progress, lease_generation: int
    ) -> PartitionState:
        live = {number: identity(number, 1, lease_generation)}
        target = grow_isr(
            view,
            FollowerProgress(number, *progress),
            live=live,
            high_watermark=broker.high_watermark,
            epoch_start=broker.epoch_start,
            min_isr=self.bounds.min_isr,
            rules=self.rules,
        )
        if self._as_production and self.rules == RULES:
            joiners = self._leadership(broker, view, self.bounds.min_isr).offer_joins(
                live, broker.high_watermark, NOW
            )
            assert bool(joiners) == (target is not view), "production lets others join"
        if self.switches.grows_by_fetched_generation or target is view:
            return target
        named = (
            ReplicaRef(number, lease_generation) if ref.broker_id == number else ref for ref in target.isr
        )
        return replace(target, isr=tuple(named))

    def _attempt(self, broker: Broker, target: PartitionState, label: str) -> Attempt:
        # Members of the confirmed ISR count anyway, so they are omitted.
        confirmed = self.partitions[broker.view].isr
        attempted = tuple(sorted({*broker.attempted, *target.isr}.difference(confirmed)))
        return Attempt(label, broker._replace(attempted=attempted), target)


def shortened(broker: Broker, log_end: int) -> Broker:
    """Return the broker with a truncated log."""
    return broker._replace(
        log=broker.log[:log_end],
        synced=min(broker.synced, log_end),
        high_watermark=min(broker.high_watermark, log_end),
    )


def _epochs_of(log: Log) -> LeaderEpochs:
    epochs = LeaderEpochs()
    for offset, record in enumerate(log):
        epochs.assign(record.epoch, offset)
    return epochs
