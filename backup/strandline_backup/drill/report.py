"""The result of a drill, as text and as JSON."""

import contextlib
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final
from uuid import UUID

from strandline_backup.drill.freshness import LastBackup, Loss
from strandline_client.text import short_age
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import format_time, size

MAX_PROBLEMS: Final = 50
"""Further problems are only counted."""


class Phase(StrEnum):
    """The steps of a drill, in order. A real restore takes `PLAN`, `COPY` and `START`."""

    PLAN = "plan"
    COPY = "copy"
    CHECKSUM = "checksum"
    START = "start"
    COMPARE = "compare"
    REMOVE = "remove"


@dataclass(slots=True)
class Checked:
    """What the drill has read back from its broker."""

    topics: int = 0
    partitions: int = 0
    records: int = 0
    bytes: int = 0
    groups: int = 0
    offsets: int = 0
    acls: int = 0


@dataclass(slots=True)
class DrillReport:
    """The steps of a drill fill in this report as they go, so a failed drill has a partial one."""

    cluster_id: UUID | None = None
    has_all_topics: bool = True
    copied_bytes: int = 0
    checked: Checked = field(default_factory=Checked)
    durations_s: dict[Phase, float] = field(default_factory=dict)
    loss: Loss | None = None
    warnings: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    problem_count: int = 0

    @property
    def has_passed(self) -> bool:
        """Whether the comparison has run, and no step has found a problem."""
        return Phase.COMPARE in self.durations_s and not self.problem_count

    def add_problem(self, problem: str) -> None:
        """Make the drill fail."""
        self.problem_count += 1
        if len(self.problems) < MAX_PROBLEMS:
            self.problems.append(problem)

    @contextlib.contextmanager
    def timing(self, phase: Phase) -> Iterator[None]:
        """Add the duration of the block to that of a phase."""
        started_at = time.monotonic()
        try:
            yield
        finally:
            self.durations_s[phase] = self.durations_s.get(phase, 0.0) + time.monotonic() - started_at

    def to_object(self) -> dict[str, Any]:
        """Return the output of `--json`."""
        return {
            "passed": self.has_passed,
            "clusterId": str(self.cluster_id) if self.cluster_id else None,
            "copiedBytes": self.copied_bytes,
            "checked": asdict(self.checked),
            "seconds": {phase.value: round(seconds, 3) for phase, seconds in self.durations_s.items()},
            "loss": _loss_object(self.loss) if self.loss else None,
            "warnings": self.warnings,
            "problems": self.problems,
            "problemCount": self.problem_count,
        }

    def lines(self) -> Iterator[str]:
        """Yield the text output, which ends with the verdict."""
        checked = self.checked
        if Phase.COMPARE in self.durations_s:
            yield (
                f"checked: {plural(checked.records, 'record')} ({size(checked.bytes)}) in "
                f"{plural(checked.partitions, 'partition')} of {plural(checked.topics, 'topic')}, "
                f"{plural(checked.offsets, 'offset')} of {plural(checked.groups, 'group')}, {plural(checked.acls, 'ACL')}"
            )
        if self.durations_s:
            yield "took: " + ", ".join(
                f"{phase} {seconds:.1f} s" for phase, seconds in self.durations_s.items()
            )
        if self.loss is not None:
            yield f"a disaster would lose: {_describe_loss(self.loss)}"
        yield from (f"warning: {warning}" for warning in self.warnings)
        yield from (f"PROBLEM {problem}" for problem in self.problems)
        if self.has_passed:
            scope = "" if self.has_all_topics else "the selected topics of "
            yield f"passed: {scope}cluster {self.cluster_id} can be restored"
        else:
            yield f"failed: {plural(self.problem_count, 'problem')}"


def _loss_object(loss: Loss) -> dict[str, Any]:
    since_ms = loss.since_ms
    return {
        "basis": loss.basis.name.capitalize(),
        "since": None if since_ms is None else format_time(since_ms),
        "seconds": None if since_ms is None else max(0, loss.judged_at_ms - since_ms) // 1000,
        "knownOffsets": loss.known_offsets,
    }


def _describe_loss(loss: Loss) -> str:
    if loss.since_ms is None:
        return "all records, because none was uploaded"
    age = short_age(loss.judged_at_ms - loss.since_ms)
    text = f"any writes in the {age} since the {loss.basis} at {format_time(loss.since_ms)}"
    if loss.basis is LastBackup.UPLOAD:
        text += ", and earlier ones that await their upload"
    if loss.known_offsets:
        text += f" (at least {plural(loss.known_offsets, 'offset')})"
    return text
