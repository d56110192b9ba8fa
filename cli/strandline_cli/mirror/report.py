"""The status of a mirror as text."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from strandline_cli.mirror.status import MirrorStatus, Problem, TopicState, format_time
from strandline_cli.output import format_table, plural, printable

_MAX_PER_REASON: Final = 10


def render(status: MirrorStatus, *, partitions: bool = False) -> str:
    """Return a table of the topics, or of all partitions, followed by the problems and what promotions gave up."""
    lines = []
    if status.topics:
        lines += [_partition_table(status) if partitions else _topic_table(status), ""]
    counts = [f"offsets of {plural(status.groups, 'group')}"] if status.groups else []
    counts += [plural(status.acls, "ACL")] if status.acls is not None else []
    if counts:
        lines.append(f"Copied: {', '.join(counts)}")
    if status.groups_ahead:
        lines.append(printable(f"Groups ahead of the source: {', '.join(status.groups_ahead)}"))
    problems = status.all_problems()
    lines += _section("Problems", _limited(problems))
    waiting = [
        blocker
        for topic in status.topics
        if topic.state is TopicState.PROMOTING
        for blocker in topic.blockers
        if blocker not in problems
    ]
    lines += _section("The promotion waits for", _limited(waiting))
    lines += _section("Given up", [text for topic in status.topics for text in topic.given_up])
    return "\n".join(lines).rstrip()


def _topic_table(status: MirrorStatus) -> str:
    rows = [
        (
            topic.name,
            topic.state.value + (" (forced)" if topic.forced else ""),
            str(len(topic.partitions) or "-"),
            _number(topic.lag),
            format_time(min((entry.observed_ms or 0 for entry in topic.partitions), default=0) or None)
            or "-",
            ",".join(dict.fromkeys(blocker.reason for blocker in topic.blockers)) or "-",
        )
        for topic in status.topics
    ]
    return format_table(("TOPIC", "STATE", "PARTITIONS", "LAG", "AS-OF", "PROMOTION-BLOCKERS"), rows)


def _partition_table(status: MirrorStatus) -> str:
    rows = [
        (
            topic.name,
            topic.state.value,
            str(partition.partition),
            *map(_number, (partition.copied, partition.source_end, partition.lag)),
            format_time(partition.observed_ms) or "-",
            partition.problem.reason if partition.problem else "-",
        )
        for topic in status.topics
        for partition in topic.partitions
    ]
    return format_table(
        ("TOPIC", "STATE", "PARTITION", "COPIED", "SOURCE-END", "LAG", "AS-OF", "PROBLEM"), rows
    )


def _number(value: int | None) -> str:
    return "unknown" if value is None else str(value)


def _limited(problems: Iterable[Problem]) -> list[str]:
    by_reason: dict[str, list[str]] = {}
    for problem in dict.fromkeys(problems):
        by_reason.setdefault(problem.reason, []).append(f"{problem.reason}: {problem.message}")
    lines = []
    for reason, texts in by_reason.items():
        lines += texts[:_MAX_PER_REASON]
        if len(texts) > _MAX_PER_REASON:
            lines.append(f"{reason}: {len(texts) - _MAX_PER_REASON} more; -o json lists all")
    return lines


def _section(title: str, texts: list[str]) -> list[str]:
    return [f"{title}:", *(f"  {printable(text)}" for text in texts)] if texts else []
