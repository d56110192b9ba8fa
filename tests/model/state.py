"""The state of the model and its compact encoding.

A state has one part per broker and one shared part. Each distinct part is interned, and a state packs the numbers of its
parts into one integer. This encoding is exact, small and fast to compare, and any result that depends on only one part is
computed once for all states that contain that part.
"""

from collections.abc import Hashable
from typing import NamedTuple

from strandline_broker.replica.old_logs import LogPosition
from strandline_cluster.model import ReplicaRef

# The width of a part's number in a packed state. `Table.intern` raises an error instead of exceeding it.
BITS = 20
MASK = (1 << BITS) - 1

NO_EPOCH = -1
NO_VIEW = -1


class Record(NamedTuple):
    """A record, identified by its offset and the incarnation that appended it. Each incarnation appends once per offset.

    `cut` counts how often that incarnation kept leading after its log was truncated, which only a mutant does.
    """

    epoch: int
    broker: int
    incarnation: int
    cut: int = 0

    def __str__(self) -> str:
        return f"{chr(ord('a') + self.broker)}{self.incarnation}{chr(39) * self.cut}@{self.epoch}"


Log = tuple[Record, ...]


class Progress(NamedTuple):
    """What a leader remembers of a follower's last fetch."""

    generation: int
    epoch: int
    log_end: int


class Fetch(NamedTuple):
    """A replica fetch in flight, with the fields that the leader compares and those that it records."""

    broker: int
    generation: int
    leader: int
    epoch: int
    log_end: int
    last_epoch: int
    reported_end: int


class Broker(NamedTuple):
    """One broker's memory and disk.

    - `claim`: the incarnation whose epochs the broker may lead. That is the previous one after a clean stop, otherwise the
      current one.
    - `view`: the number of the partition state on which it acts, or `NO_VIEW`. The view is on disk before it is used.
      Followers keep only its leader and epoch.
    - `unfit_epoch`: the epoch in which its log failed while it led, or `NO_EPOCH`.
    - `cuts`: see `Record.cut`.
    - `attempted`: the replicas that are in an ISR write of unknown outcome but not in the confirmed ISR.
    - `is_lost`, `is_proven`: see `replica.old_logs`.
    - `reports`: the logs that ISR members have reported to a candidate, or None in any other role.
    - `objection`: None, unless the leader lacks records below this follower's high watermark. It then says whether the
      leader has committed other records there.
    - `was_restored`, `led_unwitnessed`, `has_erased`: history for the properties of `old_logs.py`.

    Fields that only a leader uses are blank on other brokers, so that equivalent states are equal.
    """

    number: int
    incarnation: int = 1
    generation: int = 1
    claim: int = 1
    log: Log = ()
    synced: int = 0
    view: int = NO_VIEW
    unfit_epoch: int = NO_EPOCH
    cuts: int = 0
    high_watermark: int = 0
    leads: bool = False
    epoch_start: int = 0
    attempted: tuple[ReplicaRef, ...] = ()
    progress: tuple[Progress | None, ...] = ()
    is_lost: bool = False
    is_proven: bool = True
    reports: tuple[tuple[ReplicaRef, LogPosition], ...] | None = None
    objection: bool | None = None
    was_restored: bool = False
    led_unwitnessed: bool = False
    has_erased: bool = False

    @property
    def last_epoch(self) -> int:
        """Epoch of the last record, as the leader-epoch checkpoint has it after a start."""
        return self.log[-1].epoch if self.log else NO_EPOCH


class Shared(NamedTuple):
    """The cluster store, the network, the acknowledged records, and the remaining budget of the bounds.

    - `partition`: the number of the stored partition state.
    - `refused`: the brokers whose writes in flight were dropped because another write succeeded. The store may report that
      to them.
    - `leases[broker][incarnation - 1]`: the generation that each incarnation wrote into its Lease.
    - `former`: the last stored state of each earlier leader epoch.
    - `acknowledged`: the records below the highest high watermark that any leader has had, which consumers have seen.
    - `void_below`: the epoch of the last election whose Event announced a possible loss. Records that a leader of an
      earlier epoch acknowledges afterwards are part of that loss.
    - `broken`: the violation in this state.

    Partition epochs are not stored. They decide only whether a leader's view is current (its bit in `current`) and whether
    a write can still succeed (it is in `in_flight`). A write that cannot succeed is dropped.
    """

    partition: int
    current: int
    in_flight: tuple[int, ...]
    leases: tuple[tuple[int, ...], ...]
    acknowledged: Log
    crashes: int
    clean_restarts: int
    refused: int = 0
    former: tuple[int, ...] = ()
    late_fetch: Fetch | None = None
    void_below: int = NO_EPOCH
    broken: str = ""


class Table[T: Hashable]:
    """Interns values. Equal values get equal numbers, in order of first use."""

    __slots__ = ("_numbers", "values")

    def __init__(self) -> None:
        self._numbers: dict[T, int] = {}
        self.values: list[T] = []

    def __len__(self) -> int:
        return len(self.values)

    def __getitem__(self, number: int) -> T:
        return self.values[number]

    def intern(self, value: T) -> int:
        """Return the number of `value`."""
        number = self._numbers.get(value)
        if number is None:
            number = len(self.values)
            assert number <= MASK, "too many different parts for their width in a packed state"
            self._numbers[value] = number
            self.values.append(value)
        return number
