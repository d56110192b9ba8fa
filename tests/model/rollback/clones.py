"""Models a cluster and a copy of its store and volume, which share one bucket (docs/design/tiering.md#a-newer-bucket).

Each cluster has one compacted partition. The production protocol compares its log with the manifest. An upload is one
atomic step, because `tiering_world` checks its parts. The gate's decisions are the production `gate_state`.
The order of a check's requests is restated from `tiering.stamps`.

- A cluster keeps the records that it has acknowledged. The bucket keeps the confirmed ones until a takeover is accepted.
- A copy that starts behind the bucket, or with new UIDs, writes nothing to it before an acceptance.
- A running original never rejects writes, and a cluster without a copy never finds the bucket newer.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from typing import NamedTuple
from uuid import UUID

from tests.model.rollback.base import TupleWorld, named_mutant, with_item
from tests.model.tiering_state import history

from strandline_broker.tiering.gate_state import GateFacts, GateState, decide_gate, has_started_behind
from strandline_tiered.formats.keys import ManifestName
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.protocol.machine import ArchiverPhase, Context, LocalLog, begin, step
from strandline_tiered.protocol.messages import Listed, ListManifests, ManifestRead, Stored
from strandline_tiered.protocol.rules import RULES

NAMES = ("the original", "the copy")
ORIGINAL, COPY = range(2)
HIGHEST_EPOCH = 4
_MUTATED_RULES = {
    "replaces-an-intact-manifest": replace(RULES, may_replace_manifest=lambda is_whole, is_intact: True),
    "resets-a-diverging-log": replace(RULES, is_prefix=lambda *_: True),
    "reuses-an-epoch": replace(RULES, is_epoch_used=lambda *_: False),
}

# A number, and the cluster that raised it as the token.
type Stamp = tuple[int, int]
# The leader epoch and a unique number of each record.
type Records = tuple[tuple[int, int], ...]


class Bounds(NamedTuple):
    """The budgets of a search. `raises` counts the stamps besides the copy's first one."""

    records: int = 1
    raises: int = 0
    elections: int = 0
    failed_puts: int = 0
    acceptances: int = 0
    has_new_uids: bool = False


class Cluster(NamedTuple):
    stamp: Stamp = (1, ORIGINAL)
    epoch: int = 0
    log: Records = ()
    acknowledged: Records = ()
    # The value of an `ArchiverPhase` or a `Mismatch`.
    archiver: str = "ready"
    is_open: bool = True
    has_been_open: bool = True
    # The next step of the stamp protocol, and the result of its first read.
    next_step: str = "list"
    first_read: Stamp = (0, 0)
    is_bucket_newer: bool = False
    rejects_writes: bool = False
    is_accepted: bool = False


class State(NamedTuple):
    left: Bounds
    clusters: tuple[Cluster, ...] = (Cluster(),)
    backup: Cluster | None = None
    # The highest stamp in the bucket, and the epoch and the records of its highest manifest.
    stamp: Stamp = (1, ORIGINAL)
    epoch: int = 0
    records: Records = ()
    started_behind: bool = False
    violation: str = ""


type Moves = Iterator[tuple[str, State]]


def _cluster(now: State, number: int, **fields: object) -> State:
    return now._replace(clusters=with_item(now.clusters, number, now.clusters[number]._replace(**fields)))


def _spend(now: State, budget: str) -> State:
    return now._replace(left=now.left._replace(**{budget: getattr(now.left, budget) - 1}))


@cache
def _load(log: Records, leader_epoch: int, records: Records, manifest_epoch: int, mutant: str) -> str:
    """Return the phase or the mismatch in which the protocol ends after it has loaded the manifest."""
    end, common = len(log), min(len(log), len(records))
    local = LocalLog(0, 0, end, end, end, history(tuple(epoch for epoch, _ in log)), is_compacted=True)
    context = Context(local, 0, rules=_MUTATED_RULES.get(mutant, RULES))
    name, epochs = ManifestName(manifest_epoch, 1), history(tuple(epoch for epoch, _ in records))
    manifest = Manifest(UUID(int=1), 0, name, 0, len(records), len(records), 0, epochs)
    differ = common > 0 and log[common - 1] != records[common - 1]
    if differ and end < len(records):
        # The epochs alone must protect a shorter log where they can, because a cleaner may have removed the batch.
        differ = log[common - 1][0] == records[common - 1][0]
    read = ManifestRead(name, manifest, differ and mutant != "compares-only-epochs")
    state, (claim,) = begin(manifest.topic_id, 0, leader_epoch)
    for event in (Stored(claim), Listed(ListManifests(), (name,)), read):
        state, _ = step(state, event, context)
    return (state.mismatch or state.phase).value


class World(TupleWorld):
    def first(self) -> State:
        return State(self.bounds)

    def problem(self, now: State) -> str:
        for name, cluster in zip(NAMES, now.clusters, strict=False):
            if not set(cluster.acknowledged) <= set(cluster.log):
                return f"{name} has lost an acknowledged record"
        original, copy = now.clusters[ORIGINAL], now.clusters[-1]
        if original.rejects_writes:
            return "the running original rejects writes"
        if len(now.clusters) == 1:
            return "a cluster without a copy finds the bucket newer" if original.is_bucket_newer else ""
        if now.started_behind and copy.acknowledged and not copy.is_accepted:
            return "the old copy acknowledges a record at an offset that the bucket may have"
        return now.violation

    def moves(self, now: State) -> Moves:
        original = now.clusters[ORIGINAL]
        if len(now.clusters) == 1:
            yield "the store and the volume are backed up", now._replace(backup=Cluster(*original[:3]))
            if now.left.elections:
                elected = _cluster(now, ORIGINAL, epoch=original.epoch + 1, archiver="loading")
                yield "the original elects a leader", _spend(elected, "elections")
            if now.left.raises and original.stamp == now.stamp:
                stamp = (now.stamp[0] + 1, ORIGINAL)
                raised = _cluster(_spend(now, "raises"), ORIGINAL, stamp=stamp)._replace(stamp=stamp)
                yield "another broker of the original raises the stamp", raised
        if (backup := now.backup) is not None:
            copy = backup._replace(
                epoch=backup.epoch + 1, archiver="loading", is_open=False, has_been_open=False
            )
            yield (
                "the copy starts",
                now._replace(clusters=(original, copy), backup=None, started_behind=now.stamp > copy.stamp),
            )
        for number in range(len(now.clusters)):
            for label, after in (*self._stamps(now, number), *self._leader(now, number)):
                yield f"{NAMES[number]} {label}", after

    def _note_write(self, now: State, number: int) -> State:
        is_barred = now.started_behind or self.bounds.has_new_uids
        if number == COPY and is_barred and not now.clusters[COPY].is_accepted:
            return now._replace(violation="the copy writes to the bucket without an acceptance")
        return now

    def _gate(self, now: State, number: int) -> GateState:
        cluster = now.clusters[number]
        has_new_uids = number == COPY and self.bounds.has_new_uids and self.mutant != "ignores-new-uids"
        facts = GateFacts(
            has_incident=cluster.is_bucket_newer,
            started_behind=cluster.rejects_writes,
            is_recreated=has_new_uids and not cluster.is_accepted,
        )
        return decide_gate(facts)

    def _shut(self, now: State, number: int) -> State:
        started_behind = has_started_behind(recorded=None, has_been_open=now.clusters[number].has_been_open)
        rejects = started_behind or self.mutant == "stops-the-original"
        rejects = rejects and self.mutant != "old-copy-accepts-writes"
        return _cluster(
            now, number, is_open=False, is_bucket_newer=True, rejects_writes=rejects, next_step="list"
        )

    def _stamps(self, now: State, number: int) -> Moves:
        cluster, is_swapped = now.clusters[number], self.mutant == "reads-the-store-first"
        if self._gate(now, number).is_shut:
            if now.left.acceptances:
                yield (
                    "takes the bucket over, after the other cluster has stopped",
                    self._take_over(now, number),
                )
        elif cluster.next_step == "list":
            first_read = cluster.stamp if is_swapped else now.stamp
            yield (
                "begins to compare the stamps",
                _cluster(now, number, next_step="compare", first_read=first_read),
            )
        elif cluster.next_step == "compare":
            listed, stored = (
                (now.stamp, cluster.first_read) if is_swapped else (cluster.first_read, cluster.stamp)
            )
            now = _cluster(now, number, first_read=(0, 0), next_step="put")
            if listed > stored:
                yield "finds the bucket newer", self._shut(now, number)
            elif listed < stored and self.mutant != "raises-an-unwritten-stamp":
                yield "finds that the bucket lacks its stamp", now
            elif now.left.raises or not cluster.has_been_open:
                now = _spend(now, "raises") if cluster.has_been_open else now
                if cluster.stamp[0] > now.stamp[0]:
                    now = now._replace(
                        violation="a store outruns the bucket, and would miss another cluster's stamp"
                    )
                yield (
                    "raises the stamp in its store",
                    _cluster(now, number, stamp=(cluster.stamp[0] + 1, number)),
                )
        elif cluster.next_step == "put":
            written = self._note_write(now, number)._replace(stamp=max(now.stamp, cluster.stamp))
            yield "writes its stamp", _cluster(written, number, next_step="confirm")
            if now.left.failed_puts:
                yield (
                    "fails to write its stamp",
                    _cluster(_spend(now, "failed_puts"), number, next_step="list"),
                )
        elif now.stamp > cluster.stamp and self.mutant != "lists-only-once":
            yield "lists again and finds the bucket newer", self._shut(now, number)
        else:
            if now.stamp > cluster.stamp:
                now = now._replace(violation="a gate opens although the bucket is newer")
            yield "opens its gate", _cluster(now, number, is_open=True, has_been_open=True, next_step="list")

    def _take_over(self, now: State, number: int) -> State:
        cluster = now.clusters[number]
        epoch = max(cluster.epoch, now.epoch) + 1
        stamp = (now.stamp[0] + 1, number)
        owner = Cluster(stamp, epoch, cluster.log, cluster.acknowledged, "loading", is_accepted=True)
        now = _cluster(_spend(now, "acceptances"), 1 - number, is_open=False, is_bucket_newer=True)
        return now._replace(clusters=with_item(now.clusters, number, owner), stamp=stamp)

    def _leader(self, now: State, number: int) -> Moves:
        cluster = now.clusters[number]
        has_checked = cluster.has_been_open or cluster.is_bucket_newer
        is_serving = has_checked and not self._gate(now, number).rejects_writes
        if (
            now.left.records
            and is_serving
            and (cluster.archiver != "behind" or self.mutant == "appends-while-behind")
        ):
            record = (cluster.epoch, now.left.records)
            longer = _cluster(
                now, number, log=(*cluster.log, record), acknowledged=(*cluster.acknowledged, record)
            )
            yield "acknowledges a record", _spend(longer, "records")
        if not cluster.is_open and self.mutant != "has-no-gate":
            return
        if cluster.archiver == "loading":
            outcome = _load(cluster.log, cluster.epoch, now.records, now.epoch, self.mutant)
            loaded = _cluster(now, number, archiver=outcome)
            is_ready = outcome == ArchiverPhase.READY.value
            yield f"loads the manifest and is {outcome}", self._upload(loaded, number) if is_ready else loaded
        elif cluster.archiver == "ready":
            yield "uploads its log", self._upload(now, number)
        elif cluster.archiver == "diverged":
            if cluster.is_accepted:
                yield (
                    "replaces the manifest",
                    _cluster(now, number, archiver="ready")._replace(
                        epoch=cluster.epoch, records=cluster.log
                    ),
                )
        elif now.stamp <= cluster.stamp and max(cluster.epoch, now.epoch) < HIGHEST_EPOCH:
            recovers = cluster.archiver == "behind" or self.mutant == "recovers-from-any-higher-epoch"
            epoch, log = max(cluster.epoch, now.epoch) + 1, now.records if recovers else cluster.log
            label = "recovers from the bucket" if recovers else "takes a higher epoch"
            yield label, _cluster(now, number, epoch=epoch, log=log, archiver="loading")

    def _upload(self, now: State, number: int) -> State:
        cluster, now = now.clusters[number], self._note_write(now, number)
        if now.epoch > cluster.epoch:
            return _cluster(now, number, archiver="superseded")
        if not set(now.records) <= set(cluster.log):
            now = now._replace(violation="the bucket has lost a confirmed record")
        return now._replace(epoch=cluster.epoch, records=cluster.log)


STAMPS = Bounds(raises=2, failed_puts=1)
LOGS = Bounds(records=3, elections=1)
NEW_UIDS = Bounds(raises=1, acceptances=1, has_new_uids=True)
WORLDS = (STAMPS, LOGS, NEW_UIDS, Bounds(records=2, raises=1, acceptances=1))
MUTANTS = tuple(
    named_mutant(name, rule, World, bounds)
    for name, rule, bounds in (
        ("replaces-an-intact-manifest", "a compacted log never replaces an intact manifest", LOGS),
        ("resets-a-diverging-log", "only a prefix of the manifest recovers from it", LOGS),
        ("recovers-from-any-higher-epoch", "a higher epoch in the bucket does not reset a log", LOGS),
        ("appends-while-behind", "a leader that will recover accepts no more records", LOGS),
        ("reuses-an-epoch", "a leader does not write in an epoch that already has a manifest", LOGS),
        ("compares-only-epochs", "the last common batch of log and bucket is compared", LOGS),
        ("has-no-gate", "a broker writes to the bucket only after it has checked the stamp", STAMPS),
        ("reads-the-store-first", "the bucket's stamps are listed before the store is read", STAMPS),
        ("raises-an-unwritten-stamp", "the bucket stamp rises only while both copies agree", STAMPS),
        ("lists-only-once", "the stamps are listed again after the write", STAMPS),
        ("old-copy-accepts-writes", "a cluster that starts behind its bucket rejects writes", STAMPS),
        ("stops-the-original", "a cluster that loses its bucket while it runs keeps serving", STAMPS),
        ("ignores-new-uids", "a re-created ClusterState keeps the gate shut until an acceptance", NEW_UIDS),
    )
)
