"""Mutants that each break one tiering rule. `mutants.py` joins the tables of all modes."""

from dataclasses import dataclass, field, replace
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.mutant import Mutant, step
from tests.simulation.schedule import Schedule, Step
from tests.simulation.tiering_schedule import MAY_LOSE, NO_TAILS, tiered_topics, tiering_settings

from strandline_broker.api.fetch_sessions import FetchTarget
from strandline_broker.api.handlers import fetch_replica
from strandline_broker.log.housekeeping import retention
from strandline_broker.replica.partition import Partition
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering import archiver
from strandline_broker.tiering import retention as tiered_retention
from strandline_broker.tiering.archiver import Archiver
from strandline_broker.tiering.retention import TieredRetention
from strandline_protocol.fetch_tags import TierUpdate
from strandline_tiered.protocol import machine as protocol
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.protocol.messages import ListManifests
from strandline_tiered.protocol.rules import RULES


@dataclass(frozen=True)
class TieringMutant(Mutant):
    """A mutant that only a tiering schedule detects.

    `total` is the total retention of topic `b`. `may_lose` adds a topic with unclean elections.
    """

    total: dict[str, str] = field(default_factory=dict)
    may_lose: bool = False
    seed: int = 0

    @property
    def schedule(self) -> Schedule:
        """A short schedule with these faults alone."""
        return Schedule(
            self.seed,
            tiered_topics(total=self.total) + ((MAY_LOSE,) if self.may_lose else ()),
            self.steps,
            settings=tiering_settings(max_unuploaded_age_ms=2_000, scrub_interval_ms=4_000) | NO_TAILS,
            duration_s=self.steps[-1].at + 12,
            tiering=True,
        )


def _no_last_check() -> list[Patch]:
    """Let local retention ignore `checkedThrough` (docs/design/tiering.md#damage-and-repair).

    The leader checks only released objects of a published manifest, so this limit also stops a premature deletion.
    """
    return [(retention, "_checked_segments", lambda log, count: count)]


def _release_through(end_of: Any) -> list[Patch]:
    """Allow local deletion without a last check, up to the offset that `end_of` computes from the protocol's state."""
    hear = Archiver.handle

    def mutated(self: Archiver, event: Any) -> None:
        hear(self, event)
        end = end_of(self.state)
        if end > self.tier.tiered_through:
            self.tier._bounds.raise_tiered_through(end)
            self.tier._moved()

    return [(Archiver, "handle", mutated), *_no_last_check()]


def _deletes_before_publishing() -> list[Patch]:
    return _release_through(lambda state: state.draft.end_offset if state.draft is not None else 0)


def _counts_unfinished_uploads() -> list[Patch]:
    return _release_through(lambda state: max((one.end_offset for one in state.uploads), default=0))


def _retention_counts_uploads() -> list[Patch]:
    find_expiry = TieredRetention.find_expiry
    count = tiered_retention.bytes_from

    def mutated(self: TieredRetention, one: Archiver, **options: bool) -> object:
        # As in KAFKA-17062, count both an upload in flight and the local segment that it copies.
        log = one.partition.log
        under_way = sum(
            log.segments[log.segment_of(upload.start_offset)].size for upload in one.state.uploads
        )
        tiered_retention.bytes_from = lambda log, end_offset: count(log, end_offset) + under_way
        try:
            return find_expiry(self, one, **options)
        finally:
            tiered_retention.bytes_from = count

    return [(TieredRetention, "find_expiry", mutated)]


def _one_manifest_key() -> list[Patch]:
    return [(RULES, "next_sequence", lambda sequence, stored: 1)]


def _reuses_a_sequence() -> list[Patch]:
    return [(RULES, "next_sequence", lambda sequence, stored: stored + 1)]


def _followers_trust_manifests() -> list[Patch]:
    """Send followers the end of the leader's manifest, confirmed or not, and let them delete without a last check."""
    honest_update, row, handle = PartitionTier.follower_update.fget, fetch_replica._row, Archiver.handle

    def follower_update(self: PartitionTier) -> TierUpdate:
        manifest_end = self.remote.end_offset if self.remote is not None else 0
        return honest_update(self)._replace(tiered_through=max(self.tiered_through, manifest_end))

    def row_with_update(partition: Partition, target: FetchTarget, *rest: Any) -> Any:
        # The handler sends an update only if it sees a change, and it compares the offset that the leader has released.
        if partition.tier and partition.tier.follower_update.tiered_through != target.sent_tiered_through:
            target.sent_tiered_through = -1
        return row(partition, target, *rest)

    def handle_and_notify(self: Archiver, event: Any) -> None:
        handle(self, event)
        self.tier._moved()

    return [
        (PartitionTier, "follower_update", property(follower_update)),
        (fetch_replica, "_row", row_with_update),
        (Archiver, "handle", handle_and_notify),
        *_no_last_check(),
    ]


def _does_not_look() -> list[Patch]:
    return [(RULES, "shows_successor", lambda names, leader_epoch: False)]


def _does_not_claim() -> list[Patch]:
    begin = protocol.begin

    def mutated(*args: Any, **named: Any) -> Any:
        state, _ = begin(*args, **named)
        return replace(state, phase=ArchiverPhase.LISTING), (ListManifests(),)

    return [(archiver, "begin", mutated)]


def _scrubs_by_age() -> list[Patch]:
    return [(RULES, "is_collectable", lambda name_epoch, leader_epoch: True)]


def _keeps_its_log() -> list[Patch]:
    return [(RULES, "must_reset_log", lambda agreed_end, manifest_end: False)]


def _bucket(when: float, lasts: float, requests: str, *nodes: int, **rates: float) -> Step:
    hosts = [f"broker-{node}" for node in nodes]
    return step(when, "bucket", hosts=hosts, rates=rates, requests=requests, lasts=lasts)


def _hide_election(when: float, lasts: float, deposed: tuple[int, int], successor: int) -> list[Step]:
    """Cut two brokers off, so that `successor` replaces them without their knowledge.

    The controller would keep a majority that responds to its probes, and the successor would reveal its election.
    """
    return [
        step(when, "cut-brokers", hosts=[f"broker-{node}", other], both=True, reset=False, lasts=lasts)
        for node in deposed
        for other in ("store", "controller-0", f"broker-{successor}")
    ]


def _deposed_unawares(leader: int, *, successor_writes: bool) -> tuple[Step, ...]:
    """Make a deposed leader publish a manifest after its successor has read the existing ones.

    The leader and one follower are cut off from the store, and its manifest writes fail for the given time. The successor
    cannot upload meanwhile.
    """
    follower, successor = (leader + 1) % 3, (leader + 2) % 3
    return (
        _bucket(5.0, 7.9, "put manifest", leader, UNAVAILABLE=1.0),
        _bucket(7.9, 16.0, "put segment" if successor_writes else "put", successor, UNAVAILABLE=1.0),
        *_hide_election(8.0, 16.0, (leader, follower), successor),
    )


def _unconfirmed_late_manifests() -> tuple[Step, ...]:
    """Make brokers 0 and 1, which follow each other, publish manifests after broker 2 has succeeded them.

    Both upload segments that no manifest lists, and then pause for longer than an election and a retry's backoff take.
    When they resume, they reach neither the store nor a listing, so they stay leaders and confirm nothing. Broker 2
    uploads no segment, so its manifests stay shorter.
    """
    return (
        _bucket(4.0, 8.0, "put manifest", 0, 1, UNAVAILABLE=1.0),
        _bucket(4.0, 30.0, "put segment", 2, UNAVAILABLE=1.0),
        *_hide_election(8.0, 26.0, (0, 1), successor=2),
        *(step(8.0, "pause", node=node, lasts=15.0) for node in (0, 1)),
        _bucket(20.0, 14.0, "list", 0, 1, UNAVAILABLE=1.0),
    )


TIERING_MUTANTS: dict[str, Mutant] = {
    "deletes-before-publishing": TieringMutant(
        "local segments are deleted before a manifest lists them, without a last check",
        _deletes_before_publishing,
        (_bucket(7, 6.0, "put manifest", 0, 1, 2, UNAVAILABLE=1.0),),
    ),
    "one-manifest-key": TieringMutant(
        "all manifests of an epoch have one key", _one_manifest_key, (step(8, "elect-preferred"),)
    ),
    "reuses-a-sequence": TieringMutant(
        "after an unknown outcome the next manifest has the same sequence",
        _reuses_a_sequence,
        (_bucket(6, 14.0, "put manifest", 0, 1, 2, LATE=1.0),),
    ),
    "counts-unfinished-uploads": TieringMutant(
        "an upload that is under way counts as tiered, without a last check",
        _counts_unfinished_uploads,
        (_bucket(7, 6.0, "put segment", 0, 1, 2, UNAVAILABLE=1.0),),
    ),
    "retention-counts-uploads": TieringMutant(
        "an upload that is under way counts for retention, beside the segment that is uploaded",
        _retention_counts_uploads,
        (_bucket(9, 6.0, "put segment", 0, 1, 2, UNAVAILABLE=1.0),),
        total={"retention.bytes": "3000"},
    ),
    "followers-trust-manifests": TieringMutant(
        "followers delete the records of an unconfirmed manifest, without a last check",
        _followers_trust_manifests,
        _unconfirmed_late_manifests(),
    ),
    "does-not-look": TieringMutant(
        "a leader deletes without having looked for successors",
        _does_not_look,
        _deposed_unawares(0, successor_writes=True),
    ),
    "does-not-claim": TieringMutant(
        "a leader reads the manifests without a claim",
        _does_not_claim,
        _deposed_unawares(0, successor_writes=False),
    ),
    "keeps-its-log": TieringMutant(
        "after an unclean election, a log that lacks what the manifest holds is kept",
        _keeps_its_log,
        (step(8, "unclean", topic=MAY_LOSE.name, alone=6.0, how="kill", lasts=6.0),),
        may_lose=True,
    ),
    "scrubs-by-age": TieringMutant(
        "a scrub collects what is not published yet",
        _scrubs_by_age,
        (_bucket(8, 20.0, "", 0, 1, 2, SLOW=1.0),),
        seed=2,
    ),
}
