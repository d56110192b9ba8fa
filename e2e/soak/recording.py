"""The files of one run. They only grow, so an interrupted run can be evaluated like a complete one.

    samples.jsonl   one `Sample` per line; counters are stored as they were read
    notes.jsonl     one `Note` per line
    outcomes        the clients' output, in the format of `workload.py`
    logs/           the whole logs of the brokers, the operators and the clients
    tsdb/           all metrics, for `prometheus --storage.tsdb.path`

Times are Unix times. A failed measurement has a note and no sample.
"""

import json
import math
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from e2e.environment import ROOT

RECORDINGS = ROOT / ".cache" / "e2e" / "soak"
INTERVAL_S = 15
# For costly measurements. It does not divide the brokers' intervals, so its effects cannot be taken for theirs.
SLOW_INTERVAL_S = 67
# A sample is missing if its neighbours are this many intervals apart.
GAP_FACTOR = 1.8


class Sample(NamedTuple):
    """One value of a metric."""

    at: float
    name: str
    labels: dict[str, str]
    value: float


class Kind(StrEnum):
    """What a note is about."""

    START = "start"
    END = "end"
    GAP = "gap"
    POINT = "point"
    TAIL = "tail"
    STATUS = "status"
    EVENT = "event"
    POD = "pod"
    ALERT = "alert"
    LOG = "log"
    CLIENT = "client"


class Note(NamedTuple):
    """Something that happened. A problem between the start and the end fails the test."""

    at: float
    kind: Kind
    text: str
    is_problem: bool = False

    def __str__(self) -> str:
        return f"{format_time(self.at)} {'PROBLEM ' if self.is_problem else ''}{self.kind}: {self.text}"


class Operation(NamedTuple):
    """A successful write, transaction or commit, or the way of a record from its producer to a consumer."""

    began: float
    latency_ms: int


def format_time(at: float) -> str:
    """Return the time of day in UTC, as in the pods' logs."""
    return time.strftime("%H:%M:%S", time.gmtime(at))


class Recorder:
    """Appends to the files. Threads and processes can share them, because each call is one write."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._started_at = math.inf
        (folder / "logs").mkdir(parents=True, exist_ok=True)

    def append(self, name: str, lines: Iterable[str]) -> None:
        with (self.folder / name).open("ab", buffering=0) as file:
            file.write("".join(f"{line}\n" for line in lines).encode())

    def add(self, samples: Iterable[Sample]) -> None:
        self.append("samples.jsonl", map(json.dumps, samples))

    def note(self, kind: Kind, text: str, *, is_problem: bool = False, at: float | None = None) -> None:
        """Store and print a note, by default with the current time. Nothing before the start counts as a problem."""
        at = at or time.time()
        if kind is Kind.START:
            self._started_at = at
        note = Note(at, kind, text, is_problem and at >= self._started_at)
        self.append("notes.jsonl", [json.dumps(note)])
        print(f"{note}\n", end="", flush=True)


class Recording:
    """Reads the files. `samples` is keyed by metric. Raises LookupError if the run has not got past its warm-up."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.notes = sorted(Note(*json.loads(line)) for line in self._lines("notes.jsonl"))
        self.samples: dict[str, list[Sample]] = defaultdict(list)
        for line in self._lines("samples.jsonl"):
            sample = Sample(*json.loads(line))
            self.samples[sample.name].append(sample)
        times = {note.kind: note.at for note in self.notes}
        if Kind.START not in times or not self.samples:
            raise LookupError(f"{folder} has no run that got past its warm-up")
        self.began = times[Kind.START]
        self.is_complete = Kind.END in times
        last_sampled = max(samples[-1].at for samples in self.samples.values())
        self.ended = times.get(Kind.END, max(last_sampled, self.notes[-1].at))

    def problems(self) -> list[Note]:
        return [note for note in self.notes if note.is_problem and note.at <= self.ended]

    def point_times(self) -> list[float]:
        return [note.at for note in self.notes if note.kind == Kind.POINT]

    def longest_wait_for_tail_s(self) -> float:
        """Return the longest time after the warm-up in which no announced tail was taken."""
        times = [
            note.at for note in self.notes if note.kind == Kind.TAIL and self.began < note.at < self.ended
        ]
        return max(later - earlier for earlier, later in pairwise([self.began, *times, self.ended]))

    def read_operations(self) -> dict[str, list[Operation]]:
        """Return the operations after the warm-up, by client."""
        operations = defaultdict(list)
        last_transactions: dict[str, str] = {}
        for line in self._lines("outcomes"):
            ended_ms, client, outcome, detail = line.split(maxsplit=3)
            if outcome != "ok":
                continue
            *_, number, began_ms = detail.split("-")
            if client.endswith("transactions"):  # A transaction has a line for each of its records.
                if last_transactions.get(client) == number:
                    continue
                last_transactions[client] = number
            if int(began_ms) / 1000 >= self.began:
                operations[client].append(Operation(int(began_ms) / 1000, int(ended_ms) - int(began_ms)))
        return dict(sorted(operations.items()))

    def _lines(self, name: str) -> Iterator[str]:
        """Yield a file's lines, without a last line that an interruption has cut off."""
        if (self.folder / name).exists():
            with (self.folder / name).open(encoding="utf-8", errors="replace") as file:
                yield from (line for line in file if line.endswith("\n"))
