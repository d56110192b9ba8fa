"""The state of the modelled bucket and brokers.

Leaderships, objects, writes and requests are interned (`Numbers`), so a state refers to them by small integers.
"""

from collections.abc import Hashable
from typing import NamedTuple

from strandline_tiered.formats.epochs import EpochStart, History
from strandline_tiered.formats.keys import Name
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.protocol.machine import LocalLog
from strandline_tiered.protocol.messages import Effect, Event, SealedSegment

NO_MACHINE = -1

# A record is identified by its offset and the epoch in which it was appended. Offsets below the log start offset cannot be
# read, so they have no record.
type Records = tuple[int, ...]
GONE = -2

# The content of a manifest, a segment or a claim, which is empty.
type Content = Manifest | Records
type Bucket = frozenset[int]


class Write(NamedTuple):
    """An object to store, or a deletion if there is no content."""

    name: Name
    content: Content | None


class Request(NamedTuple):
    """A PUT that awaits its response: the number of the `Write`, the requested effect, and the future response."""

    write: int
    effect: Effect
    answer: Event


class Broker(NamedTuple):
    """One broker.

    - `machine`: the number of its protocol state, if it leads or believes that it leads in `epoch`.
    - `log`: its records from offset 0. Those below `start` are no longer on its disk.
    - `may_delete`: the range that was released to it, in this or an earlier epoch.
    - `awaited`, `answers`, `asked`: its requests in flight, those that were executed, and its reads.
    - `uploads`: the number of segment names that it has used in `epoch`.
    - `saw_successor`: used only if it checks for a successor before it writes.
    """

    number: int
    epoch: int = -1
    machine: int = NO_MACHINE
    log: Records = ()
    start: int = 0
    log_start: int = 0
    high_watermark: int = 0
    may_delete: int = 0
    awaited: tuple[int, ...] = ()
    answers: tuple[int, ...] = ()
    asked: tuple[Effect, ...] = ()
    uploads: int = 0
    saw_successor: bool = False


class Control(NamedTuple):
    """The cluster store and the remaining budgets, in the order of `LEFT`.

    `in_sync` holds the brokers that may be elected cleanly. `former` holds those at the end of the previous epoch, with
    which that epoch's leader can still acknowledge records. `unclean_epoch` is the epoch of the last unclean election, or
    -1.
    """

    epoch: int
    leader: int
    recovering: bool
    in_sync: frozenset[int]
    left: tuple[int, ...]
    former: frozenset[int] = frozenset()
    unclean_epoch: int = -1


LEFT = (
    "lost_answers",
    "crashes",
    "lost_volumes",
    "resumptions",
    "raises",
    "scrubs",
    "repairs",
    "merges",
    "unclean_elections",
)


class Shared(NamedTuple):
    """The state that brokers share, and the guarantees given so far.

    `in_flight` holds abandoned writes that may still take effect. `committed` holds the acknowledged records. `shown` is
    the highest confirmed log start offset, and `broken` is the violation in this state.
    """

    control: Control
    bucket: Bucket
    in_flight: frozenset[int]
    committed: Records
    shown: int
    broken: str = ""


class Numbers[T: Hashable]:
    """Interns values as numbers, in order of first use."""

    def __init__(self) -> None:
        self._numbers: dict[T, int] = {}
        self._values: list[T] = []

    def __len__(self) -> int:
        return len(self._values)

    def __getitem__(self, number: int) -> T:
        return self._values[number]

    def intern(self, value: T) -> int:
        """Return the number of `value`."""
        number = self._numbers.setdefault(value, len(self._values))
        if number == len(self._values):
            self._values.append(value)
        return number


def history(log: Records) -> History:
    """Return the start offset of each epoch in a log."""
    return tuple(
        EpochStart(epoch, offset)
        for offset, epoch in enumerate(log)
        if epoch != GONE and (offset == 0 or log[offset - 1] != epoch)
    )


def local_log(broker: Broker, segment_size: int) -> LocalLog:
    """Return the protocol's view of a broker's log. Segments end at multiples of their size."""
    end = len(broker.log)
    ends = range(segment_size, end + 1, segment_size)
    sealed = tuple(SealedSegment(max(e - segment_size, broker.start), e) for e in ends if e > broker.start)
    high_watermark = min(broker.high_watermark, end)
    return LocalLog(
        broker.log_start, broker.start, end, high_watermark, high_watermark, history(broker.log), sealed
    )
