"""Models how two brokers recover a restored store: the freeze, the write-back and the hold.

There is one partition with `min.insync.replicas` 1. Replication is one atomic step. `volume_stamp` checks the stamps, so
here a stamp only says whether the broker has run since the backup. The rules are restated, not imported.

- Every acknowledged record stays in some log. Unless a rollback awaits its recovery, it is in every ISR member's log.
- No broker returns to an old retention without an acceptance.
- Only a restore causes a freeze.

See docs/design/cluster.md#the-newest-view-is-written-back and docs/design/cluster.md#old-intent-waits-for-a-person.
"""

from collections.abc import Iterator
from typing import NamedTuple

from tests.model.rollback.base import TupleWorld, named_mutant, with_item

BROKERS = (0, 1)
EPOCH_GAP = 1000
NO_EVIDENCE, LATER_EVIDENCE, DIRECT_EVIDENCE = range(3)
SERVING = ("Done", "Held")


class Bounds(NamedTuple):
    """The budgets of a search, and the situations that it includes."""

    elections: int = 2
    records: int = 1
    restores: int = 1
    crashes: int = 0
    late_elections: int = 0
    # The backup may have a shorter retention.
    retention_changes: int = 0
    # The objects may be deleted while the brokers run, as with their namespace.
    deletions: int = 0
    # The backup may date from a scale-down that removed broker 1.
    is_scaling_down: bool = False
    # The bucket stamp has risen since the backup.
    has_newer_bucket: bool = False


class Partition(NamedTuple):
    leader: int = 0
    isr: tuple[int, ...] = BROKERS
    leader_epoch: int = 0
    partition_epoch: int = 0
    has_long_retention: bool = False


class Store(NamedTuple):
    partition: Partition | None
    # The resource version of the partition. A restored store issues versions again.
    version: int = 0
    # For each broker, the stamp in its Lease and the evidence that it has announced there.
    stamps: tuple[bool, ...] = (False, False)
    announced: tuple[int | None, ...] = (None, None)
    era: int = 0
    phase: str = "Done"
    donor: int = -1
    witnesses: tuple[int, ...] = ()
    # What the Topic and the Cluster ask for.
    wants_long_retention: bool = False
    removes_broker: bool = False


class Broker(NamedTuple):
    view: Partition | None
    version: int = 0
    era: int = 0
    stamp: bool = False
    # The broker's evidence while its view is frozen. A crash loses it.
    frozen: int | None = None
    log: tuple[int, ...] = ()


class State(NamedTuple):
    store: Store
    brokers: tuple[Broker, ...]
    left: Bounds
    backup: Store | None = None
    # Writes in flight: an election tests the partition epoch, and a donor's write tests the resource version.
    late_election: tuple[int, Partition] | None = None
    late_write_back: tuple[int, Partition | None] | None = None
    # Whether the store has lost changes that no recovery has written back yet.
    is_store_old: bool = False
    violation: str = ""


type Moves = Iterator[tuple[str, State]]


def _store(now: State, **fields: object) -> State:
    return now._replace(store=now.store._replace(**fields))


def _broker(now: State, number: int, **fields: object) -> State:
    return now._replace(brokers=with_item(now.brokers, number, now.brokers[number]._replace(**fields)))


def _spend(now: State, budget: str) -> State:
    return now._replace(left=now.left._replace(**{budget: getattr(now.left, budget) - 1}))


def _write(now: State, partition: Partition | None) -> State:
    return _store(now, partition=partition, version=now.store.version + 1)


def _changed(partition: Partition, **fields: object) -> Partition:
    return partition._replace(partition_epoch=partition.partition_epoch + 1, **fields)


def _renewed(now: State, number: int) -> State:
    stamp = now.backup is not None
    return _store(_broker(now, number, stamp=stamp), stamps=with_item(now.store.stamps, number, stamp))


def _may_restore_again(store: Store) -> bool:
    """Whether every broker is frozen and the histories have not diverged. A second restore would hide either fact."""
    witnesses = [number for number in BROKERS if store.announced[number] == DIRECT_EVIDENCE]
    return None not in store.announced and not set(store.partition.isr).isdisjoint(witnesses)


class World(TupleWorld):
    def first(self) -> State:
        partition = Partition(isr=(0,) if self.bounds.is_scaling_down else BROKERS)
        store = Store(partition, removes_broker=self.bounds.is_scaling_down)
        return State(store, (Broker(partition), Broker(partition)), self.bounds)

    def problem(self, now: State) -> str:
        acknowledged = set(range(self.bounds.records - now.left.records))
        if acknowledged - {record for broker in now.brokers for record in broker.log}:
            return "an acknowledged record is in no log"
        if now.left.restores == self.bounds.restores and any(b.frozen is not None for b in now.brokers):
            return "a broker freezes without a rollback"
        if not now.is_store_old:
            if now.store.partition is None:
                return "the recovered store lacks the partition"
            for number in now.store.partition.isr:
                if acknowledged - set(now.brokers[number].log):
                    return f"broker {number} may be elected without an acknowledged record"
        return now.violation

    def moves(self, now: State) -> Moves:
        if now.store.phase == "Diverged":
            return  # both logs stay until an administrator chooses
        yield from self._environment(now)
        if now.store.phase in SERVING and now.store.announced == (None, None):
            yield from self._controller(now)
        else:
            yield from self._recovery(now)
        for number in BROKERS:
            yield f"broker {number} renews its Lease and reads the store", self._read(now, number)
            yield from self._lead(now, number)
            if now.left.crashes and now.brokers[number].frozen is not None:
                crashed = _broker(_spend(now, "crashes"), number, frozen=None)
                yield f"broker {number} crashes and starts", self._read(crashed, number, is_start=True)

    def _environment(self, now: State) -> Moves:
        store, is_first = now.store, now.left.restores == self.bounds.restores
        if now.backup is None:
            if store.wants_long_retention == store.partition.has_long_retention:
                yield "the store is backed up", now._replace(backup=store)
        elif now.left.restores and (is_first or store.era or _may_restore_again(store)):
            restored = now._replace(store=now.backup, is_store_old=True, late_write_back=None)
            if now.late_election is not None and now.late_election[0] > now.backup.partition.partition_epoch:
                restored = restored._replace(late_election=None)  # see "What is not modelled" in the README
            yield "the store is restored", _spend(restored, "restores")
        if now.left.deletions and is_first and now.backup is not None:
            yield (
                "the objects are deleted",
                _write(_spend(now, "deletions"), None)._replace(is_store_old=True),
            )
        if now.left.retention_changes and is_first:
            yield (
                "the Topic's retention is raised",
                _store(_spend(now, "retention_changes"), wants_long_retention=True),
            )
        if store.removes_broker and is_first:
            yield "the Cluster is scaled up again", _store(now, removes_broker=False)
        if now.late_election is not None and store.partition is not None:
            tested, partition = now.late_election
            if tested == store.partition.partition_epoch:
                yield "the late election arrives", _write(now, partition)._replace(late_election=None)
        if now.late_write_back is not None:
            tested, written = now.late_write_back
            if tested == store.version or self.mutant == "writes-back-without-a-test":
                yield "the donor's late write arrives", _write(now, written)._replace(late_write_back=None)

    def _controller(self, now: State) -> Moves:
        store, partition = now.store, now.store.partition
        if partition is None:
            return
        for leader in partition.isr if now.left.elections else ():
            for isr in dict.fromkeys((partition.isr, (leader,))):
                elected = _changed(partition, leader=leader, isr=isr, leader_epoch=partition.leader_epoch + 1)
                label, spent = (
                    f"broker {leader} is elected with the ISR {list(isr)}",
                    _spend(now, "elections"),
                )
                yield label, _write(spent, elected)
                if now.left.late_elections:
                    late = spent._replace(late_election=(partition.partition_epoch, elected))
                    yield f"{label}, but the write is delayed", _spend(late, "late_elections")
        differs = partition.has_long_retention != store.wants_long_retention
        if store.phase == "Held" and self.mutant != "has-no-hold":
            synced = _store(now, wants_long_retention=partition.has_long_retention, removes_broker=False)
            yield "Git is synced, and the hold ends", _store(synced, phase="Done")
            return
        if differs:
            changed = _changed(partition, has_long_retention=store.wants_long_retention)
            yield "the operator applies the Topic", _write(now, changed)
        renews = self._read(now, 0).brokers[0].frozen is None or self.mutant == "deletes-claims-at-once"
        if store.removes_broker and renews:
            yield "the operator deletes the volume of broker 1", _broker(now, 1, log=())

    def _read(self, now: State, number: int, *, is_start: bool = False) -> State:
        """Let a broker compare its stamp, and then freeze or follow the store."""
        store, broker = now.store, now.brokers[number]
        evidence = broker.frozen
        if is_start and self.mutant != "forgets-its-evidence":
            evidence = store.announced[number]
        if broker.stamp > store.stamps[number] and self.mutant != "follows-an-old-store":
            evidence = DIRECT_EVIDENCE if evidence is None else max(evidence, LATER_EVIDENCE)
            if self.mutant == "trusts-later-evidence":
                evidence = DIRECT_EVIDENCE
        elif store.phase in SERVING and store.era > broker.era:
            evidence = None
        elif evidence is None and (store.phase not in SERVING or self._sees_newer_bucket(now)):
            evidence = NO_EVIDENCE
        now = _broker(_renewed(now, number), number, frozen=evidence)
        now = _store(now, announced=with_item(store.announced, number, evidence))
        if evidence is not None or (store.partition is None and self.mutant != "follows-deletions"):
            return now
        if (
            broker.view
            and store.partition
            and broker.view.has_long_retention > store.partition.has_long_retention
        ):
            now = now._replace(violation=f"broker {number} applies the old retention")
        return _broker(now, number, view=store.partition, version=store.version, era=store.era)

    def _sees_newer_bucket(self, now: State) -> bool:
        return self.bounds.has_newer_bucket and now.is_store_old and self.mutant != "ignores-the-bucket"

    def _lead(self, now: State, number: int) -> Moves:
        broker, peer = now.brokers[number], now.brokers[1 - number]
        view = broker.view
        if view is None or view.leader != number or (now.backup is not None and not broker.stamp):
            return
        is_followed = peer.view is not None and (peer.view.leader, peer.view.leader_epoch) == (
            number,
            view.leader_epoch,
        )
        is_followed = is_followed and (now.backup is None or peer.stamp)
        if is_followed:
            copied = _broker(now, 1 - number, log=broker.log)
            yield f"broker {1 - number} copies the log of leader {number}", copied
            is_current = (
                self._read(now, number) == now and broker.frozen is None and view == now.store.partition
            )
            if is_current and view.isr != BROKERS and not now.store.removes_broker:
                yield (
                    f"leader {number} grows the ISR",
                    self._read(_write(copied, _changed(view, isr=BROKERS)), number),
                )
        if now.left.records and (is_followed or view.isr == (number,)):
            log = (*broker.log, self.bounds.records - now.left.records)
            for member in view.isr:
                now = _broker(now, member, log=log)
            is_misled = now.is_store_old and broker.frozen is None and now.store.stamps[number]
            if is_misled and self.bounds.has_newer_bucket:
                now = now._replace(violation="a broker acknowledges a record on the word of the old store")
            yield f"leader {number} acknowledges a record", _spend(now, "records")

    def _recovery(self, now: State) -> Moves:
        store = now.store
        announced = {
            number: evidence
            for number, evidence in enumerate(store.announced)
            if evidence is not None and now.brokers[number].era >= store.era
        }
        if store.phase in SERVING:
            if announced:
                yield "the controller starts a recovery", _store(now, phase="Gathering")
            else:
                yield from self._controller(now)
        elif store.phase == "Gathering":
            if len(announced) == len(BROKERS) or (announced and self.mutant == "waits-for-no-broker"):
                yield self._choose_donor(now, announced)
        elif store.phase == "Writing":
            yield from self._write_back(now)
        else:
            era = max(broker.era for broker in now.brokers) + 1
            held = _store(now, phase="Held", era=era, donor=-1, witnesses=())
            yield "a new era begins with a hold", held._replace(is_store_old=False)

    def _choose_donor(self, now: State, announced: dict[int, int]) -> tuple[str, State]:
        best = max(announced.values())
        if best == NO_EVIDENCE:
            return "no broker has evidence", _store(now, phase="Written")
        ignores_evidence = self.mutant == "donor-without-evidence"
        witnesses = tuple(number for number in announced if announced[number] == best or ignores_evidence)

        def age(number: int) -> tuple[int, int]:
            broker = now.brokers[number]
            era = 0 if self.mutant == "compares-across-eras" else broker.era
            return era, 0 if self.mutant == "any-witness-donates" else broker.version

        donor = max(witnesses, key=age)
        return f"broker {donor} becomes the donor", _store(
            now, phase="Writing", donor=donor, witnesses=witnesses
        )

    def _write_back(self, now: State) -> Moves:
        store, view = now.store, now.brokers[now.store.donor].view
        stored = store.partition
        assert stored is not None, "a backup has the partition"
        if (
            stored != view
            and set(stored.isr).isdisjoint(store.witnesses)
            and self.mutant != "always-overrules"
        ):
            yield "the donor finds that the histories have diverged", _store(now, phase="Diverged")
            return
        if view is not None and self.mutant != "keeps-the-epochs":
            view = view._replace(
                leader_epoch=max(view.leader_epoch, stored.leader_epoch) + EPOCH_GAP,
                partition_epoch=max(view.partition_epoch, stored.partition_epoch) + EPOCH_GAP,
            )
        yield "the donor writes its view back", _store(_write(now, view), phase="Written")
        if now.left.crashes:
            crashed = _spend(now, "crashes")._replace(late_write_back=(store.version, view))
            yield "the donor crashes with its write in flight", crashed


PLAIN = Bounds(records=2)
CRASHES = Bounds(crashes=1)
LATE = Bounds(elections=3, late_elections=1)
TWICE = Bounds(restores=2)
RETENTION = Bounds(elections=1, retention_changes=1, crashes=1)
DELETED = Bounds(elections=1, deletions=1)
SCALED = Bounds(elections=1, is_scaling_down=True)
WITH_BUCKET = Bounds(has_newer_bucket=True)
WORLDS = (PLAIN, CRASHES, LATE, TWICE, RETENTION, DELETED, SCALED, WITH_BUCKET)
MUTANTS = tuple(
    named_mutant(name, rule, World, bounds, slow=True)
    for name, rule, bounds in (
        ("follows-an-old-store", "a broker checks its Lease before it follows the store", Bounds()),
        ("forgets-its-evidence", "a restarted broker inherits the announcement in its Lease", CRASHES),
        ("waits-for-no-broker", "the donor is chosen after every broker has announced its view", Bounds()),
        ("any-witness-donates", "the newest view is written back", Bounds()),
        ("donor-without-evidence", "only a broker with its own evidence is a donor", Bounds()),
        ("trusts-later-evidence", "evidence of a second restore ranks below evidence of the first", TWICE),
        ("compares-across-eras", "resource versions are compared only within one era", TWICE),
        ("always-overrules", "brokers that formed an ISR on the old store are not overruled", Bounds()),
        ("ignores-the-bucket", "a starting broker compares the bucket stamp with the store's", WITH_BUCKET),
        ("keeps-the-epochs", "the write-back raises the epochs above both copies", LATE),
        ("writes-back-without-a-test", "the write-back is a compare-and-swap", CRASHES),
        ("has-no-hold", "old manifests wait for Git or for an acceptance", RETENTION),
        ("deletes-claims-at-once", "the remaining brokers renew before a volume is deleted", SCALED),
        ("follows-deletions", "a saved view keeps a partition whose deletion is unexplained", DELETED),
    )
)
