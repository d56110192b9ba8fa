"""The check for a deposed leader, for which a tail compares digests instead of listing the PartitionSets.

There is one partition on brokers 0 and 1, which can move to broker 2. Broker 3 is the writer. Every view may lag for any
time, and any broker except the assigned leader and the writer may miss an attempt. A stored tail must have every record
that was acknowledged before its offsets were captured. The digest and `may_skip_list` are the product's. See
docs/design/backup.md#taking-a-tail.
"""

from collections.abc import Iterator
from functools import cache
from itertools import combinations
from typing import NamedTuple

from tests.harness.cluster.support import partition, partition_set, refs
from tests.model.rollback.base import TupleWorld, named_mutant, with_item

from strandline_broker.backup.tails.leaders import _digest_of, may_skip_list

ADDED, WRITER = 2, 3
BROKERS = range(WRITER + 1)


class Bounds(NamedTuple):
    """How often each event may happen. `joins` counts the replicas that are added to the ISR."""

    elections: int = 1
    moves: int = 0
    joins: int = 0


class Version(NamedTuple):
    """One state of the partition in the cluster store."""

    replicas: tuple[int, ...] = (0, 1)
    isr: tuple[int, ...] = (0, 1)
    leader: int = 0
    leader_epoch: int = 0


class Attempt(NamedTuple):
    """The only attempt. The fields are in the order in which its steps set them."""

    start: Version
    """The writer's view when the attempt began."""
    early_views: tuple[int, ...] = ()
    """The views at Prepare. Only a mutant keeps them."""
    needs_record: bool | None = None
    """Whether the record was acknowledged before the offsets were captured."""
    has_record: bool | None = None
    """Whether the cut includes the record."""
    must_list: bool = False
    is_stored: bool = False


class State(NamedTuple):
    """`versions` is the store's history. `views` has each broker's position in it."""

    left: Bounds
    versions: tuple[Version, ...] = (Version(),)
    views: tuple[int, ...] = (0,) * len(BROKERS)
    holders: frozenset[int] = frozenset()
    """The brokers whose logs have the only record. It is empty until the record is acknowledged."""
    attempt: Attempt | None = None

    def view_of(self, broker_id: int) -> Version:
        """Return the state of the partition in a broker's view."""
        return self.versions[self.views[broker_id]]


Moves = Iterator[tuple[str, State]]


class World(TupleWorld):
    """See `checker.System`."""

    def first(self) -> State:
        return State(self.bounds)

    def moves(self, now: State) -> Moves:
        if now.attempt is not None and now.attempt.is_stored:
            return
        yield from _controller_steps(now)
        yield from _leader_steps(now)
        newest = len(now.versions) - 1
        for broker_id in BROKERS:
            if now.views[broker_id] < newest:
                views = with_item(now.views, broker_id, now.views[broker_id] + 1)
                yield f"broker {broker_id} sees the next change", now._replace(views=views)
        for label, attempt in self._attempt_steps(now):
            yield label, now._replace(attempt=attempt)

    def _attempt_steps(self, now: State) -> Iterator[tuple[str, Attempt]]:
        attempt = now.attempt
        if attempt is None:
            early_views = now.views if self.mutant == "digests-at-prepare" else ()
            start = now.view_of(WRITER)
            yield f"the writer prepares broker {start.leader}", Attempt(start, early_views)
        elif attempt.needs_record is None:
            yield "the offsets are captured", attempt._replace(needs_record=bool(now.holders))
        elif attempt.has_record is None:
            leader = attempt.start.leader
            if now.view_of(leader).leader_epoch == attempt.start.leader_epoch:
                yield f"broker {leader} cuts its log", attempt._replace(has_record=leader in now.holders)
        elif not attempt.must_list:
            yield from self._releases(now, attempt)
        elif now.versions[-1].leader_epoch == attempt.start.leader_epoch:
            yield "the writer lists the leader epochs, and stores the tail", attempt._replace(is_stored=True)

    def _releases(self, now: State, attempt: Attempt) -> Iterator[tuple[str, Attempt]]:
        """Yield the outcome of Release for each set of brokers that take part."""
        required = (attempt.start.leader, WRITER)
        others = [broker_id for broker_id in BROKERS if broker_id not in required]
        for count in range(len(others) + 1):
            for responders in combinations(others, count):
                broker_ids = sorted((*required, *responders))
                label = f"brokers {', '.join(map(str, broker_ids))} send their digests"
                if self._may_skip_list(now, attempt, broker_ids):
                    yield f"{label}, and the writer stores the tail", attempt._replace(is_stored=True)
                else:
                    yield label, attempt._replace(must_list=True)

    def _may_skip_list(self, now: State, attempt: Attempt, broker_ids: list[int]) -> bool:
        views = attempt.early_views or now.views
        digests = {broker_id: self._digest(now.versions[views[broker_id]]) for broker_id in broker_ids}
        own = now.view_of(WRITER) if self.mutant == "compares-with-a-later-view" else attempt.start
        replica_ids = () if self.mutant == "skips-a-replica" else attempt.start.replicas
        return may_skip_list(self._digest(own), digests, replica_ids)

    def _digest(self, version: Version) -> str:
        if self.mutant == "digest-without-replicas":
            version = version._replace(replicas=Version().replicas)
        return _product_digest(version)

    def problem(self, now: State) -> str:
        attempt = now.attempt
        if attempt is not None and attempt.is_stored and attempt.needs_record and not attempt.has_record:
            return "the tail lacks a record that was acknowledged before its offsets were captured"
        return ""


@cache
def _product_digest(version: Version) -> str:
    state = partition(
        *version.replicas, isr=refs(*version.isr), leader=version.leader, leader_epoch=version.leader_epoch
    )
    return str(_digest_of(partition_set(state)))


def _controller_steps(now: State) -> Moves:
    current, left = now.versions[-1], now.left
    if left.moves:
        moving = current._replace(replicas=(*current.replicas, ADDED))
        yield f"broker {ADDED} becomes a replica", _written(now, moving, left._replace(moves=0))
    if not left.elections:
        return
    for successor in current.isr:
        if successor != current.leader:
            elected = Version(current.replicas, (successor,), successor, current.leader_epoch + 1)
            spent = left._replace(elections=left.elections - 1)
            yield f"broker {successor} is elected", _written(now, elected, spent)


def _leader_steps(now: State) -> Moves:
    current, left = now.versions[-1], now.left
    if now.view_of(current.leader).leader_epoch != current.leader_epoch:
        return
    if not now.holders:
        yield f"broker {current.leader} acknowledges the record", now._replace(holders=frozenset(current.isr))
    # The store accepts a change of the ISR only from a current view.
    if not left.joins or now.views[current.leader] < len(now.versions) - 1:
        return
    for broker_id in current.replicas:
        seen = now.view_of(broker_id)
        is_fetching = broker_id in seen.replicas and seen.leader_epoch == current.leader_epoch
        if is_fetching and broker_id not in current.isr:
            grown = current._replace(isr=(*current.isr, broker_id))
            caught_up = now._replace(holders=now.holders | {broker_id}) if now.holders else now
            spent = left._replace(joins=left.joins - 1)
            yield f"broker {broker_id} joins the ISR", _written(caught_up, grown, spent)


def _written(now: State, version: Version, left: Bounds) -> State:
    return now._replace(versions=(*now.versions, version), left=left)


_MOVE = Bounds(moves=1, joins=1)
WORLDS = (_MOVE, Bounds(elections=2, joins=1))
MUTANTS = tuple(
    named_mutant(name, rule, World, bounds)
    for name, rule, bounds in (
        ("skips-a-replica", "the list is skipped only if every replica's broker took part", Bounds()),
        ("digests-at-prepare", "brokers compute their digests after the cut", Bounds()),
        ("compares-with-a-later-view", "the digests must equal that of the attempt's start", Bounds()),
        ("digest-without-replicas", "the digest includes the replicas", _MOVE),
    )
)
