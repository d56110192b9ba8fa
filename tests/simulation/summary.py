"""Aggregates the results of many schedules, stores them as JSON lines, and prints them.

`run.py --record FILE` appends to such a file, and `python -m tests.simulation.summary FILE...` aggregates any number of
files. If a seed ran twice, only the later run is counted.
"""

import json
import statistics
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from tests.simulation.batch import COUNTED_FAULTS, Result
from tests.simulation.chain_ends import CHAIN_ENDED
from tests.simulation.combined.lost_cluster import LOST_TIME
from tests.simulation.combined.mode import COMBINED_COUNTS
from tests.simulation.combined.tails import Tails
from tests.simulation.excuses import Excuse
from tests.simulation.mirroring.schedule import COUNTS as MIRROR_COUNTS
from tests.simulation.severity import Severity

_SHOWN = (
    "records sent", "records acked", "records in the logs", "commits", "group joins", "elections",
    "truncations", "logs started over", "comparisons", "failed starts",
    "journaled syncs before stops",
)  # fmt: skip
_TIERING = {
    "segments uploaded": "bucket put segment", "manifests": "bucket put manifest", "claims": "bucket put claim",
    "pages": "bucket put page", "merges": "merges", "merges of pages": "merges of pages",
    "lists": "bucket list", "reads": "bucket get", "deletions": "bucket delete", "objects deleted": "objects deleted",
    "late puts": "late puts", "late deletions": "late deletes", "local deletions": "local deletions",
    "replicas begun in the middle": "replicas begun in the middle", "log starts raised": "log starts raised",
    "DeleteRecords answered": "DeleteRecords answered", "offset lookups": "offset lookups",
    "jumps back": "jumps back", "traps sprung": "traps sprung",
}  # fmt: skip
_TRANSACTIONS = (
    "transactions confirmed", "transactions given up", "transactions of unknown end", "copies committed",
    "copies aborted", "records copied", "clients with a transactional id", "producers fenced",
)  # fmt: skip


class Summary:
    """Aggregates results."""

    def __init__(self) -> None:
        self.schedules = 0
        self.failed: dict[int, Severity] = {}
        """By seed."""
        self.counts: Counter[str] = Counter()
        self.cpu_s = 0.0
        self._forms: Counter[str] = Counter()
        self._virtual_s: list[float] = []
        self._operations: list[int] = []
        self._faults: list[int] = []
        self._with_tails = 0
        self._lost_ms: list[tuple[int, int]] = []
        """The lost time of each restore in a schedule with tails, and the seed."""

    def add(self, result: Result) -> None:
        """Add the result of one schedule."""
        self.schedules += 1
        self.counts += result.counts
        self.cpu_s += result.cpu_s
        self._forms[result.form] += 1
        self._virtual_s.append(result.virtual_s)
        self._operations.append(result.operations)
        self._faults.append(result.faults)
        self._with_tails += bool(result.counts["tails stored"])
        for name, count in result.counts.items():
            if name.startswith(LOST_TIME):
                self._lost_ms += [(int(name.removeprefix(LOST_TIME)), result.seed)] * count
        if not result.ok:
            self.failed[result.seed] = result.severity

    def lines(self) -> Iterator[str]:
        """Yield the summary as text."""
        number = self.schedules
        if not number:
            yield "no schedules"
            return
        virtual_s = sum(self._virtual_s)
        yield f"{number:,} schedules, {len(self.failed)} failed; {self.cpu_s / number:.2f} s of CPU each"
        yield "form: " + ", ".join(f"{count:,} {form}" for form, count in sorted(self._forms.items()))
        yield f"virtual seconds: {virtual_s:,.0f}, at least {min(self._virtual_s):.1f} per schedule"
        yield f"client operations: {_spread(self._operations)}"
        yield f"faults: {_spread(self._faults)}"
        yield ", ".join(f"{name} {self.counts[name]:,}" for name in _SHOWN)
        if self.counts["bucket list"]:
            shown = (f"{name} {self.counts[count]:,}" for name, count in _TIERING.items())
            yield "tiering: " + ", ".join(shown)
        if self.counts["batches copied"]:
            yield "mirrors: " + ", ".join(f"{name} {self.counts[name]:,}" for name in MIRROR_COUNTS)
        elif self.counts["replicas replayed"]:
            names = (name for name in COMBINED_COUNTS if name not in Tails.counts)
            yield "combined: " + ", ".join(f"{name} {self.counts[name]:,}" for name in names)
        elif self.counts["clients with a transactional id"]:
            yield ", ".join(f"{name} {self.counts[name]:,}" for name in _TRANSACTIONS)
        if self._with_tails:
            yield from self._tail_lines()
        for title, wanted in (("faults", True), ("administration", False)):
            kinds = [
                (name.removeprefix("fault "), count)
                for name, count in sorted(self.counts.items())
                if name.startswith("fault ") and (name.removeprefix("fault ") in COUNTED_FAULTS) is wanted
            ]
            if kinds:
                yield f"{title}: " + ", ".join(f"{name} {count:,}" for name, count in kinds)
        yield from self._excuse_lines()
        if not self.failed:
            return
        for severity in Severity:
            seeds = sorted(seed for seed, found in self.failed.items() if found is severity)
            yield f"seeds that fail on {severity}: {' '.join(map(str, seeds)) or 'none'}"

    def _excuse_lines(self) -> Iterator[str]:
        uses = Counter({excuse: self.counts[excuse.counter] for excuse in Excuse})
        for title, can_hide_loss in (("excuses that can hide a loss", True), ("other excuses", False)):
            used = [
                f"{excuse.name} {count:,}"
                for excuse, count in uses.most_common()
                if count and excuse.value.can_hide_loss is can_hide_loss
            ]
            yield f"{title}: {', '.join(used) or 'none'}"
        yield f"unused excuses: {' '.join(excuse.name for excuse in Excuse if not uses[excuse]) or 'none'}"

    def _tail_lines(self) -> Iterator[str]:
        shown = ", ".join(f"{name} {self.counts[name]:,}" for name in Tails.counts)
        yield f"tails: in {self._with_tails:,} schedules; {shown}"
        causes = [
            f"{name.removeprefix(CHAIN_ENDED)} {count:,}"
            for name, count in sorted(self.counts.items())
            if name.startswith(CHAIN_ENDED)
        ]
        yield f"chains ended: {', '.join(causes) or 'none'}"
        if self._lost_ms:
            largest_ms, seed = max(self._lost_ms)
            median_ms = statistics.median(lost_ms for lost_ms, _ in self._lost_ms)
            yield (
                f"time lost in {len(self._lost_ms):,} disasters: median {median_ms / 1000:.1f} s, "
                f"largest {largest_ms / 1000:.1f} s (seed {seed})"
            )


def _spread(values: list[int]) -> str:
    total = sum(values)
    return f"{total:,} ({total / len(values):,.1f} per schedule, at least {min(values):,})"


def to_line(result: Result) -> str:
    """Return a result as one line of JSON."""
    # `asdict` would corrupt a Counter.
    return json.dumps(vars(result), separators=(",", ":"))


def from_line(line: str) -> Result:
    """Return the result that `to_line` wrote. Raises ValueError, KeyError, TypeError on anything else."""
    fields = json.loads(line)
    return Result(**{**fields, "counts": Counter(fields["counts"])})


def read(lines: Iterable[str]) -> dict[int, Result]:
    """Return the last result of every seed. Raises what `from_line` raises."""
    results = (from_line(line) for line in lines)
    return {result.seed: result for result in results}


def main(paths: Sequence[str]) -> int:
    """Print the summary of the files. Return 1 if a schedule failed."""
    results = read(line for path in paths for line in Path(path).read_text().splitlines())
    summary = Summary()
    for seed in sorted(results):
        summary.add(results[seed])
    for line in summary.lines():
        print(line)
    return 1 if summary.failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
