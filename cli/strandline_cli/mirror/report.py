"""The status of a mirror as text."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from strandline_cli.mirror.status import TopicState
from strandline_cli.text import format_table, plural, printable

Json = Mapping[str, Any]
_MAX_PER_REASON: Final = 10


def render(status: Json, *, partitions: bool = False) -> str:
    """Return a table of the topics, or of all partitions, followed by the problems and what promotions gave up.

    `status` is the result of `MirrorStatus.to_json`, or a Mirror's `status.copier`, which may omit topics and partitions.
    """
    lines, topics = [], status["topics"]
    if topics:
        lines += [_partition_table(topics) if partitions else _topic_table(topics), ""]
    omitted = {"topic": status.get("omittedTopics", 0)}
    omitted["partition"] = sum(topic.get("omittedPartitions", 0) for topic in topics) if partitions else 0
    lines += [f"Not listed: {plural(count, noun)}" for noun, count in omitted.items() if count]
    counts = [f"offsets of {plural(status['groups'], 'group')}"] if status["groups"] else []
    counts += [plural(status["acls"], "ACL")] if "acls" in status else []
    if counts:
        lines.append(f"Copied: {', '.join(counts)}")
    if status["groupsAhead"]:
        lines.append(printable(f"Groups ahead of the source: {', '.join(status['groupsAhead'])}"))
    problems = list(status["problems"])
    for topic in topics:
        problems += [*topic["problems"], *(row["problem"] for row in topic["partitions"] if "problem" in row)]
    lines += _section("Problems", _limited(problems))
    waiting = [
        blocker
        for topic in topics
        if topic["state"] == TopicState.PROMOTING
        for blocker in topic["blockers"]
        if blocker not in problems
    ]
    lines += _section("The promotion waits for", _limited(waiting))
    lines += _section("Given up", [text for topic in topics for text in topic.get("givenUp", ())])
    differences = [text for topic in topics for text in topic.get("differences", ())]
    if more := sum(topic.get("omittedDifferences", 0) for topic in topics):
        differences.append(f"and {more} more, which the promotion has printed or logged")
    lines += _section("Differences", differences)
    return "\n".join(lines).rstrip()


def _topic_table(topics: list[Json]) -> str:
    rows = [
        (
            topic["name"],
            topic["state"] + (" (forced)" if topic.get("forced") else ""),
            str(len(topic["partitions"]) + topic.get("omittedPartitions", 0) or "-"),
            str(topic.get("lag", "unknown")),
            min((row.get("observedAt", "-") for row in topic["partitions"]), default="-"),
            ",".join(dict.fromkeys(blocker["reason"] for blocker in topic["blockers"])) or "-",
        )
        for topic in topics
    ]
    return format_table(("TOPIC", "STATE", "PARTITIONS", "LAG", "AS-OF", "PROMOTION-BLOCKERS"), rows)


def _partition_table(topics: list[Json]) -> str:
    rows = [
        (
            topic["name"],
            topic["state"],
            *(
                str(row.get(name, "unknown"))
                for name in ("partition", "copiedOffset", "sourceEndOffset", "lag")
            ),
            row.get("observedAt", "-"),
            row["problem"]["reason"] if "problem" in row else "-",
        )
        for topic in topics
        for row in topic["partitions"]
    ]
    return format_table(
        ("TOPIC", "STATE", "PARTITION", "COPIED", "SOURCE-END", "LAG", "AS-OF", "PROBLEM"), rows
    )


def _limited(problems: Iterable[Json]) -> list[str]:
    by_reason: dict[str, list[str]] = {}
    for reason, message in dict.fromkeys((problem["reason"], problem["message"]) for problem in problems):
        by_reason.setdefault(reason, []).append(f"{reason}: {message}")
    lines = []
    for reason, texts in by_reason.items():
        lines += texts[:_MAX_PER_REASON]
        if len(texts) > _MAX_PER_REASON:
            lines.append(f"{reason}: {len(texts) - _MAX_PER_REASON} more; -o json lists all")
    return lines


def _section(title: str, texts: list[str]) -> list[str]:
    return [f"{title}:", *(f"  {printable(text)}" for text in texts)] if texts else []
