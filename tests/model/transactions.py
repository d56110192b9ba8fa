"""Models one producer's transactions over two partitions, with delayed requests, timeouts and a second coordinator.

The producer sends a record to each partition, then commits or aborts. A request stays in flight until it is delivered, and
a retry leaves a duplicate in flight. A visible record must belong to a committed transaction, a transaction must be visible
completely or not at all, and every open transaction must eventually end.

In transaction version 1, several transactions share a producer epoch, so a delayed request may affect the next transaction.
This is a known gap in Kafka. Version 2 (KIP-890) bumps the epoch at the end of each transaction. The rules of partition
leaders and coordinators are restated here.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from tests.model.mutant import Mutant, Variant

PARTITIONS = (0, 1)


class Bounds(NamedTuple):
    """The limits of the model.

    With `late_records`, the producer may abort and continue while records are in flight. `late_markers` and `late_ends`
    limit the markers and EndTxn requests that are retried while the original is in flight. `time_outs` limits transaction
    timeouts, and `restarts` limits producer restarts.
    """

    version: int = 2
    transactions: int = 2
    late_records: bool = False
    late_markers: int = 0
    late_ends: int = 0
    successors: int = 1
    time_outs: int = 0
    restarts: int = 0


@dataclass(frozen=True, slots=True)
class Switches:
    """The rules. True means that a rule is enabled."""

    # The leader of a partition.
    compares_coordinator_epochs: bool = True
    compares_producer_epochs: bool = True
    asks_the_coordinator: bool = True
    asks_in_each_epoch: bool = True
    notices_markers_meanwhile: bool = True
    takes_newer_markers_only: bool = True
    confirms_repeated_markers: bool = True

    # The coordinator.
    commits_before_markers: bool = True
    raises_epoch_at_time_out: bool = True
    raises_epoch_at_start: bool = True
    raises_epoch_of_empty_transactions: bool = True


class Phase(StrEnum):
    """The state of the transaction at its coordinator."""

    IDLE = "idle"
    ONGOING = "ongoing"
    COMMITS = "commits"
    ABORTS = "aborts"


class Sent(StrEnum):
    """What the producer knows of its record in a partition."""

    NO = "no"
    UNDER_WAY = "under way"
    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"


class Coordinator(NamedTuple):
    """The contents of `__transaction_state`: the transaction's `partitions`, and the last outcome in `last_commits`."""

    phase: Phase = Phase.IDLE
    epoch: int = 0
    partitions: tuple[int, ...] = ()
    last_commits: bool | None = None


class Producer(NamedTuple):
    """The client. `asked` is the requested outcome while EndTxn is pending. `is_fenced` means that it has given up."""

    transaction: int = 0
    epoch: int = 0
    sent: tuple[Sent, ...] = (Sent.NO,) * len(PARTITIONS)
    asked: bool | None = None
    is_fenced: bool = False


class Log(NamedTuple):
    """A partition's open, committed and aborted transactions, and its producer state.

    `markers` counts the written markers. A leader compares that count after it has queried the coordinator.
    """

    epoch: int = -1
    coordinator_epoch: int = -1
    last: int = -1
    opened: tuple[int, ...] = ()
    committed: tuple[int, ...] = ()
    aborted: tuple[int, ...] = ()
    markers: int = 0


class Record(NamedTuple):
    """A record in flight to a partition. `admitted_at` is `Log.markers` from before its verification, or -1 until then."""

    partition: int
    transaction: int
    epoch: int
    admitted_at: int = -1


class Marker(NamedTuple):
    """A coordinator's request to end the transaction in a partition."""

    partition: int
    epoch: int
    coordinator_epoch: int
    commits: bool


class End(NamedTuple):
    """The producer's request to end its transaction."""

    epoch: int
    commits: bool


class State(NamedTuple):
    """`coordinator` belongs to `coordinator_epoch`, and `former` is the state with which a deposed coordinator responds.

    `uncommitted` is the stored state from before a decision that is not yet committed. `confirmed` holds the partitions
    that have their marker. `records`, `markers` and `ends` are sets of requests in flight. `wishes` holds the requested
    outcome of each transaction, and `answered` those for which the producer got a response.
    """

    producer: Producer = Producer()
    coordinator: Coordinator = Coordinator()
    coordinator_epoch: int = 0
    former: Coordinator | None = None
    uncommitted: Coordinator | None = None
    confirmed: tuple[int, ...] = ()
    logs: tuple[Log, ...] = (Log(),) * len(PARTITIONS)
    records: tuple[Record, ...] = ()
    markers: tuple[Marker, ...] = ()
    ends: tuple[End, ...] = ()
    wishes: tuple[bool | None, ...] = ()
    answered: tuple[int, ...] = ()
    late_markers: int = 0
    late_ends: int = 0
    time_outs: int = 0
    restarts: int = 0


Moves = Iterator[tuple[str, State]]


class World:
    """See `checker.System`."""

    def __init__(self, bounds: Bounds, switches: Switches) -> None:
        self._bounds = bounds
        self._rules = switches
        self._states: list[State] = []
        self._numbers: dict[State, int] = {}

    def _number(self, state: State) -> int:
        number = self._numbers.setdefault(state, len(self._states))
        if number == len(self._states):
            self._states.append(state)
        return number

    def initial(self) -> int:
        """See `System.initial`."""
        return self._number(State(wishes=(None,) * self._bounds.transactions))

    def steps(self, state: int) -> list[tuple[str, int]]:
        """See `System.steps`."""
        now = self._states[state]
        moves = (*self._producer(now), *self._coordinator(now), *self._arrivals(now))
        return [(label, self._number(after)) for label, after in moves if after != now]

    def violation(self, state: int) -> str:
        """See `System.violation`."""
        now = self._states[state]
        committed = {number for log in now.logs for number in log.committed}
        aborted = {number for log in now.logs for number in log.aborted}
        for number, wish in enumerate(now.wishes):
            if number in committed and not wish:
                return f"a record of transaction {number} is seen, which was never committed"
            if number in committed and number in aborted:
                return f"half of transaction {number} is seen"
            if number in aborted and wish and number in now.answered:
                return f"a record of transaction {number} is not seen, though it was committed"
        stored = now.coordinator
        for partition, log in enumerate(now.logs):
            awaits_marker = partition in stored.partitions and partition not in now.confirmed
            if log.opened and not awaits_marker:
                return f"nobody ends the transaction that is open in partition {partition}"
            if stored.phase in (Phase.COMMITS, Phase.ABORTS) and awaits_marker:
                marker = self._marker(now, partition)
                if self._refusal(log, marker):
                    return f"partition {partition} refuses the marker that it waits for"
        return ""

    def changes(self, before: int, after: int) -> list[str]:
        """See `System.changes`."""
        old, new = self._states[before], self._states[after]
        lines = []
        for partition, (was, log) in enumerate(zip(old.logs, new.logs, strict=True)):
            if log != was:
                lines.append(f"partition {partition}: {_fields(was, log)}")
        if old.coordinator != new.coordinator:
            lines.append(f"coordinator: {_fields(old.coordinator, new.coordinator)}")
        if old.producer != new.producer:
            lines.append(f"producer: {_fields(old.producer, new.producer)}")
        return lines

    # -- the producer --------------------------------------------------------------------------------------------------

    def _producer(self, now: State) -> Moves:
        bounds, producer = self._bounds, now.producer
        if now.restarts < bounds.restarts:
            yield from self._start(now)
        if producer.is_fenced or producer.transaction == bounds.transactions or producer.asked is not None:
            return
        for partition in PARTITIONS:
            if producer.sent[partition] is Sent.NO:
                yield from self._send(now, partition)
        if not any(sent is not Sent.NO for sent in producer.sent):
            return
        if all(sent in (Sent.NO, Sent.ACKNOWLEDGED) for sent in producer.sent):
            yield (
                f"the producer asks to commit transaction {producer.transaction}",
                self._ask(now, commits=True),
            )
        if bounds.late_records or Sent.UNDER_WAY not in producer.sent:
            yield (
                f"the producer asks to abort transaction {producer.transaction}",
                self._ask(now, commits=False),
            )

    def _send(self, now: State, partition: int) -> Moves:
        """Send a record. In version 1, the partition is first added at the coordinator."""
        producer, stored = now.producer, now.coordinator
        if self._bounds.version == 1:
            if stored.epoch != producer.epoch:
                yield "the coordinator fences the producer", _fenced(now)
                return
            if stored.phase in (Phase.COMMITS, Phase.ABORTS):
                return  # CONCURRENT_TRANSACTIONS, so the producer retries
            now = now._replace(coordinator=_with(stored, partition))
        sent = _put(producer.sent, partition, Sent.UNDER_WAY)
        record = Record(partition, producer.transaction, producer.epoch)
        yield (
            f"the producer sends a record of transaction {producer.transaction} to partition {partition}",
            now._replace(producer=producer._replace(sent=sent), records=_sent(now.records, record)),
        )

    def _ask(self, now: State, *, commits: bool) -> State:
        producer = now.producer
        return now._replace(
            producer=producer._replace(asked=commits),
            wishes=_put(now.wishes, producer.transaction, commits),
            ends=_sent(now.ends, End(producer.epoch, commits)),
        )

    def _start(self, now: State) -> Moves:
        """Handle InitProducerId, which first aborts any transaction that the previous instance left open."""
        stored, number = now.coordinator, now.producer.transaction + 1
        epoch = stored.epoch + 1 if self._rules.raises_epoch_at_start else stored.epoch
        if stored.phase is Phase.ONGOING:
            after = stored._replace(phase=Phase.ABORTS, epoch=epoch, last_commits=False)
            yield (
                "a new instance of the producer has the open transaction aborted",
                now._replace(coordinator=after),
            )
        elif stored.phase is Phase.IDLE and number < self._bounds.transactions:
            yield (
                "a new instance of the producer begins",
                now._replace(
                    producer=Producer(number, epoch),
                    coordinator=stored._replace(epoch=epoch, last_commits=None),
                    restarts=now.restarts + 1,
                ),
            )

    # -- the coordinator -----------------------------------------------------------------------------------------------

    def _coordinator(self, now: State) -> Moves:
        stored, rules, bounds = now.coordinator, self._rules, self._bounds
        if now.uncommitted is not None:
            yield "the coordinator's decision is committed", now._replace(uncommitted=None)
        if now.coordinator_epoch < bounds.successors:
            loaded = now.uncommitted if now.uncommitted is not None else stored
            yield (
                "another coordinator takes over",
                now._replace(
                    coordinator=loaded,
                    coordinator_epoch=now.coordinator_epoch + 1,
                    former=stored,
                    uncommitted=None,
                    confirmed=(),
                ),
            )
        if stored.phase is Phase.ONGOING and now.time_outs < bounds.time_outs:
            epoch = stored.epoch + 1 if rules.raises_epoch_at_time_out else stored.epoch
            after = stored._replace(phase=Phase.ABORTS, epoch=epoch, last_commits=False)
            yield "the transaction times out", now._replace(coordinator=after, time_outs=now.time_outs + 1)
        if stored.phase in (Phase.COMMITS, Phase.ABORTS):
            if set(stored.partitions) <= set(now.confirmed):
                if now.uncommitted is None:
                    after = stored._replace(phase=Phase.IDLE, partitions=())
                    yield (
                        "the coordinator completes the transaction",
                        now._replace(coordinator=after, confirmed=()),
                    )
                return
            for partition in stored.partitions:
                marker = self._marker(now, partition)
                if partition not in now.confirmed and marker not in now.markers:
                    yield (
                        f"the coordinator sends the marker to partition {partition}",
                        now._replace(markers=_sent(now.markers, marker)),
                    )

    def _marker(self, now: State, partition: int) -> Marker:
        stored = now.coordinator
        return Marker(partition, stored.epoch, now.coordinator_epoch, stored.phase is Phase.COMMITS)

    def _end(self, now: State, end: End) -> State | None:
        """Return the state after an EndTxn request has arrived, or None if it must be retried."""
        stored, rules = now.coordinator, self._rules
        if end.epoch == stored.epoch:
            if stored.phase is Phase.ONGOING:
                phase = Phase.COMMITS if end.commits else Phase.ABORTS
                epoch = stored.epoch + 1 if self._bounds.version == 2 else stored.epoch
                decided = Coordinator(phase, epoch, stored.partitions, end.commits)
                uncommitted = None if rules.commits_before_markers else stored
                return self._answer(now._replace(coordinator=decided, uncommitted=uncommitted), end)
            if stored.phase is not Phase.IDLE:
                return None
            if self._bounds.version == 2 and not end.commits:
                if rules.raises_epoch_of_empty_transactions:
                    stored = stored._replace(epoch=stored.epoch + 1)
                return self._answer(now._replace(coordinator=stored._replace(last_commits=False)), end)
            is_repeated = stored.last_commits is end.commits
        else:
            is_repeated = (
                self._bounds.version == 2
                and end.epoch == stored.epoch - 1
                and stored.phase is not Phase.ONGOING
                and stored.last_commits is end.commits
            )
        if is_repeated:
            return self._answer(now, end)
        return _fenced(now) if _waits(now.producer, end) else now

    def _answer(self, now: State, end: End) -> State:
        """Deliver the EndTxn response, if the producer still waits for it."""
        producer = now.producer
        if not _waits(producer, end):
            return now
        following = Producer(producer.transaction + 1, now.coordinator.epoch)
        return now._replace(producer=following, answered=(*now.answered, producer.transaction))

    # -- requests that arrive ------------------------------------------------------------------------------------------

    def _arrivals(self, now: State) -> Moves:
        for record in now.records:
            yield from self._record(now._replace(records=_without(now.records, record)), record)
        for marker in now.markers:
            label = (
                f"the marker of coordinator {marker.coordinator_epoch} reaches partition {marker.partition}"
            )
            after = self._write_marker(now, marker)
            yield label, after._replace(markers=_without(now.markers, marker))
            if now.late_markers < self._bounds.late_markers:
                yield f"{label}, and was sent twice", after._replace(late_markers=now.late_markers + 1)
        for end in now.ends:
            ended = self._end(now, end)
            if ended is None:
                continue
            label = f"the request to {'commit' if end.commits else 'abort'} reaches the coordinator"
            yield label, ended._replace(ends=_without(now.ends, end))
            if now.late_ends < self._bounds.late_ends:
                yield f"{label}, and was sent twice", ended._replace(late_ends=now.late_ends + 1)

    def _record(self, now: State, record: Record) -> Moves:
        """Deliver a record to its partition's leader, which may have to query the coordinator first."""
        log, rules = now.logs[record.partition], self._rules
        what = f"the record of transaction {record.transaction}"
        where = f"partition {record.partition}"
        if rules.compares_producer_epochs and record.epoch < log.epoch:
            yield f"{where} refuses {what}: its epoch is over", _heard(now, record, Sent.REFUSED)
            return
        if record.epoch == log.epoch and record.transaction <= log.last:
            yield f"{where} refuses {what}: its sequence is over", _heard(now, record, Sent.REFUSED)
            return
        goes_on = log.opened and (log.epoch == record.epoch or not rules.asks_in_each_epoch)
        if goes_on or not rules.asks_the_coordinator:
            yield f"{where} takes {what}", self._append(now, record)
            return
        if record.admitted_at >= 0:
            if rules.notices_markers_meanwhile and record.admitted_at != log.markers:
                yield f"{where} refuses {what}: a marker came meanwhile", _heard(now, record, Sent.REFUSED)
            else:
                yield f"{where} takes {what}", self._append(now, record)
            return
        admitted = record._replace(admitted_at=log.markers)
        former = now.former
        if former is not None and _has(former, record):
            yield (
                f"the deposed coordinator says that {what} may go to {where}",
                now._replace(records=_sent(now.records, admitted)),
            )
        stored = now.coordinator
        if _has(stored, record):
            yield (
                f"the coordinator says that {what} may go to {where}",
                now._replace(records=_sent(now.records, admitted)),
            )
        elif self._bounds.version == 2 and stored.epoch == record.epoch:
            if stored.phase in (Phase.IDLE, Phase.ONGOING):
                added = now._replace(coordinator=_with(stored, record.partition))
                yield (
                    f"the coordinator adds {where} for {what}",
                    added._replace(records=_sent(now.records, admitted)),
                )
        else:
            yield f"the coordinator refuses {what}", _heard(now, record, Sent.REFUSED)

    def _append(self, now: State, record: Record) -> State:
        log = now.logs[record.partition]
        after = log._replace(
            epoch=max(record.epoch, log.epoch),
            last=record.transaction,
            opened=(*log.opened, record.transaction),
        )
        return _heard(now._replace(logs=_put(now.logs, record.partition, after)), record, Sent.ACKNOWLEDGED)

    def _refusal(self, log: Log, marker: Marker) -> str:
        """Return why a leader rejects a marker, or nothing if it accepts the marker."""
        rules = self._rules
        if rules.compares_coordinator_epochs and marker.coordinator_epoch < log.coordinator_epoch:
            return "TRANSACTION_COORDINATOR_FENCED"
        is_repeated = marker.epoch == log.epoch and not log.opened and rules.confirms_repeated_markers
        must_be_newer = self._bounds.version == 2 and rules.takes_newer_markers_only and not is_repeated
        if rules.compares_producer_epochs and marker.epoch < log.epoch + must_be_newer:
            return "INVALID_PRODUCER_EPOCH"
        return ""

    def _write_marker(self, now: State, marker: Marker) -> State:
        log = now.logs[marker.partition]
        if self._refusal(log, marker):
            return now
        after = log._replace(
            epoch=marker.epoch,
            coordinator_epoch=marker.coordinator_epoch,
            opened=(),
            committed=log.committed + log.opened if marker.commits else log.committed,
            aborted=log.aborted if marker.commits else log.aborted + log.opened,
            markers=log.markers + 1,
        )
        now = now._replace(logs=_put(now.logs, marker.partition, after))
        stored = now.coordinator
        if (
            marker == self._marker(now, marker.partition)
            and stored.phase in (Phase.COMMITS, Phase.ABORTS)
            and marker.partition not in now.confirmed
        ):
            now = now._replace(confirmed=tuple(sorted((*now.confirmed, marker.partition))))
        return now


def _put[T](values: tuple[T, ...], index: int, value: T) -> tuple[T, ...]:
    return (*values[:index], value, *values[index + 1 :])


def _with(stored: Coordinator, partition: int) -> Coordinator:
    partitions = tuple(sorted({*stored.partitions, partition}))
    return stored._replace(phase=Phase.ONGOING, partitions=partitions)


def _has(stored: Coordinator, record: Record) -> bool:
    """Whether a coordinator finds that a record's partition belongs to the open transaction."""
    is_open = stored.phase is Phase.ONGOING and stored.epoch == record.epoch
    return is_open and record.partition in stored.partitions


def _sent[T](requests: tuple[T, ...], request: T) -> tuple[T, ...]:
    return tuple(sorted({*requests, request}))  # type: ignore[type-var]


def _without[T](requests: tuple[T, ...], request: T) -> tuple[T, ...]:
    return tuple(other for other in requests if other != request)


def _waits(producer: Producer, end: End) -> bool:
    return producer.asked is end.commits and producer.epoch == end.epoch and not producer.is_fenced


def _fenced(now: State) -> State:
    return now._replace(producer=now.producer._replace(is_fenced=True))


def _heard(now: State, record: Record, what: Sent) -> State:
    """Deliver the result of a record to the producer, if it still waits for that."""
    producer = now.producer
    if (producer.transaction, producer.epoch, producer.asked) != (record.transaction, record.epoch, None):
        return now
    return now._replace(producer=producer._replace(sent=_put(producer.sent, record.partition, what)))


def _fields(old: NamedTuple, new: NamedTuple) -> str:
    names = [name for name in new._fields if getattr(old, name) != getattr(new, name)]
    return ", ".join(f"{name.replace('_', ' ')} {_text(getattr(new, name))}" for name in names)


def _text(value: object) -> str:
    if isinstance(value, tuple):
        return "{" + ", ".join(map(str, value)) + "}"
    return str(value).lower() if isinstance(value, bool) else str(value)


WORLDS = (
    Bounds(version=1, time_outs=1),
    Bounds(version=1, restarts=1),
    Bounds(late_records=True),
    Bounds(late_markers=1),
    Bounds(late_ends=1),
    Bounds(time_outs=1),
    Bounds(restarts=1),
    Bounds(late_records=True, time_outs=1, successors=0),
    Bounds(late_records=True, late_markers=1, successors=0),
    Bounds(late_markers=1, late_ends=1, time_outs=1, successors=0),
)
"""These have no violation with all rules enabled. In version 1, every request arrives before the next transaction."""


_ALL_RULES = Switches()


def _mutant(name: str, rule: str, bounds: Bounds, switches: Switches = _ALL_RULES, **options: Any) -> Mutant:
    """Return a mutant of this model. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> World:
        if not variant.has_rule:
            return World(bounds, switches)
        # If no switch is off, the missing rule is version 2 of the protocol.
        version = 2 if switches == _ALL_RULES else bounds.version
        return World(bounds._replace(version=version), _ALL_RULES)

    return Mutant(name, rule, Path(__file__).parent / "transactions_traces", build_world, **options)


_VERSION_1 = Bounds(version=1)
_OWN_EPOCH = "each transaction has a producer epoch of its own (version 2)"

MUTANTS = (
    _mutant(
        "late-record-in-next-transaction",
        f"{_OWN_EPOCH}: a record is late",
        _VERSION_1._replace(late_records=True, successors=0),
    ),
    _mutant(
        "late-marker-ends-next-transaction",
        f"{_OWN_EPOCH}: a marker is late",
        _VERSION_1._replace(late_markers=1, successors=0),
    ),
    _mutant(
        "late-request-ends-next-transaction",
        f"{_OWN_EPOCH}: a request to end the transaction is late",
        _VERSION_1._replace(late_ends=1, successors=0),
    ),
    _mutant(
        "coordinator-epochs-not-compared",
        "with version 1 a leader takes no marker of a coordinator that was replaced",
        _VERSION_1,
        Switches(compares_coordinator_epochs=False),
    ),
    _mutant(
        "coordinator-epochs-not-compared-in-version-2",
        "with version 2 a leader takes no marker of a coordinator that was replaced",
        Bounds(late_markers=1),
        Switches(compares_coordinator_epochs=False),
        needless="a marker that belongs to an earlier transaction is not newer than the open one",
    ),
    _mutant(
        "producer-epochs-not-compared",
        "a leader takes nothing of an older producer epoch",
        _VERSION_1._replace(time_outs=1),
        Switches(compares_producer_epochs=False),
    ),
    _mutant(
        "coordinator-not-asked",
        "a leader asks the coordinator before a transaction begins in its partition",
        _VERSION_1._replace(late_records=True, transactions=1),
        Switches(asks_the_coordinator=False),
    ),
    _mutant(
        "not-asked-in-new-epoch",
        "a leader asks again for a newer epoch, also while the former transaction is open",
        Bounds(),
        Switches(asks_in_each_epoch=False),
    ),
    _mutant(
        "marker-meanwhile-not-noticed",
        "a leader takes no record if a marker came while it asked",
        _VERSION_1._replace(late_records=True, transactions=1, successors=0),
        Switches(notices_markers_meanwhile=False),
    ),
    _mutant(
        "markers-of-equal-epoch",
        "with version 2 a marker that ends something is newer than it",
        Bounds(late_markers=1),
        Switches(takes_newer_markers_only=False),
    ),
    _mutant(
        "repeated-marker-refused",
        "a leader confirms a marker that it has written before",
        Bounds(),
        Switches(confirms_repeated_markers=False),
    ),
    _mutant(
        "markers-before-decision",
        "a decision is committed before its markers are sent",
        Bounds(time_outs=1),
        Switches(commits_before_markers=False),
    ),
    _mutant(
        "no-new-epoch-at-time-out",
        "a transaction that times out fences its producer by a new epoch",
        _VERSION_1._replace(time_outs=1),
        Switches(raises_epoch_at_time_out=False),
    ),
    _mutant(
        "no-new-epoch-at-start",
        "a new instance of a producer fences the former one by a new epoch",
        _VERSION_1._replace(restarts=1),
        Switches(raises_epoch_at_start=False),
    ),
    _mutant(
        "no-new-epoch-of-empty-transaction",
        "with version 2 an abort raises the epoch even if no partition was added",
        Bounds(late_records=True),
        Switches(raises_epoch_of_empty_transactions=False),
    ),
)
