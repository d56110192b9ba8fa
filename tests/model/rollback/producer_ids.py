"""Producer ids across restarts and restores (docs/design/cluster.md#producer-ids-are-random).

Each producer writes one record with sequence 0, so a partition drops the record of a repeated id as a retry. The model runs
the product's allocator with a different seed for each process. It shows that no stored state is needed, and ignores
the chance of an overlap. The mutant uses a durable counter instead.
"""

import random
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from tests.model.rollback.base import TupleWorld, named_mutant

from strandline_broker.coordinator.producer_ids import producer_ids


class Bounds(NamedTuple):
    producers: int
    restarts: int


class State(NamedTuple):
    """`allocated` counts the ids of the current process, and `acknowledged` has the producer id of each record."""

    process: int = 0
    allocated: int = 0
    counter: int = 0
    backup: int = 0
    acknowledged: tuple[int, ...] = ()


class World(TupleWorld):
    """One broker that allocates ids, and a partition on other brokers."""

    def first(self) -> State:
        return State()

    def moves(self, now: State) -> Iterator[tuple[str, State]]:
        yield "the broker's state is backed up", now._replace(backup=now.counter)
        if now.process < self.bounds.restarts:
            restarted = now._replace(process=now.process + 1, allocated=0)
            yield "the broker restarts", restarted
            yield "the broker restarts from the backup", restarted._replace(counter=now.backup)
        if len(now.acknowledged) < self.bounds.producers:
            random_id = next(islice(producer_ids(random.Random(now.process)), now.allocated, None))
            acknowledged = (*now.acknowledged, now.counter if self.mutant else random_id)
            after = now._replace(
                allocated=now.allocated + 1, counter=now.counter + 1, acknowledged=acknowledged
            )
            yield "a new producer gets an id and writes a record", after

    def problem(self, now: State) -> str:
        is_repeated = len(set(now.acknowledged)) < len(now.acknowledged)
        return "an acknowledged record was dropped as a retry" if is_repeated else ""


WORLDS = (Bounds(producers=4, restarts=3),)
MUTANTS = (
    named_mutant("stores-a-producer-counter", "producer ids depend on no stored state", World, WORLDS[0]),
)
