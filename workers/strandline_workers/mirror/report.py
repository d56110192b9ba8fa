"""Formats the status of a mirror as the text that the `strandline mirror` commands print.

The input is JSON, so the same code can print the status of a local copier and the report that a copier on Kubernetes
has written into its Mirror resource. The sections after the table list the problems, what a requested promotion waits
for, what completed promotions have given up, and how the clusters differ. Empty sections are left out.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from strandline_client.text import format_table, printable
from strandline_cluster.reports.wording import plural
from strandline_workers.mirror.status import TopicState

Json = Mapping[str, Any]
_MAX_PER_REASON: Final = 10


def render(status: Json, *, partitions: bool = False) -> str:
    """Return a table of the topics, or of all partitions, followed by the problems and what promotions gave up.

    `status` is the result of `MirrorStatus.to_json`, or a Mirror's `status.copier`, which may omit topics and partitions.
    """
    topics = status["topics"]
    lines: list[str] = []
    if topics:
        table = _partition_table(topics) if partitions else _topic_table(topics)
        lines += [table, ""]
    lines += _omissions(status, partitions=partitions)
    lines += _groups_and_acls(status)
    problems = _all_problems(status)
    lines += _section("Problems", _problem_lines(problems))
    lines += _section("The promotion waits for", _problem_lines(_other_blockers(topics, problems)))
    lines += _section("Given up", [text for topic in topics for text in topic.get("givenUp", ())])
    lines += _section("Differences", _differences(topics))
    return "\n".join(lines).rstrip()


def _omissions(status: Json, *, partitions: bool) -> Iterator[str]:
    """Yield a line for the topics, and one for the partitions, that are missing from the table."""
    omitted_topics = status.get("omittedTopics", 0)
    if omitted_topics:
        yield f"Not listed: {plural(omitted_topics, 'topic')}"
    omitted_partitions = sum(topic.get("omittedPartitions", 0) for topic in status["topics"])
    if partitions and omitted_partitions:
        yield f"Not listed: {plural(omitted_partitions, 'partition')}"


def _groups_and_acls(status: Json) -> Iterator[str]:
    copied = []
    if status["groups"]:
        copied.append(f"offsets of {plural(status['groups'], 'group')}")
    if "acls" in status:
        copied.append(plural(status["acls"], "ACL"))
    if copied:
        yield f"Copied: {', '.join(copied)}"
    if status["groupsAhead"]:
        yield printable(f"Groups ahead of the source: {', '.join(status['groupsAhead'])}")


def _all_problems(status: Json) -> list[Json]:
    problems = list(status["problems"])
    for topic in status["topics"]:
        problems += topic["problems"]
        problems += [row["problem"] for row in topic["partitions"] if "problem" in row]
    return problems


def _other_blockers(topics: list[Json], problems: list[Json]) -> Iterator[Json]:
    """Yield what the requested promotions wait for, unless it is already listed as a problem."""
    for topic in topics:
        if topic["state"] == TopicState.PROMOTING:
            yield from (blocker for blocker in topic["blockers"] if blocker not in problems)


def _differences(topics: list[Json]) -> list[str]:
    texts = [text for topic in topics for text in topic.get("differences", ())]
    omitted = sum(topic.get("omittedDifferences", 0) for topic in topics)
    if omitted:
        texts.append(f"and {omitted} more, which the promotion has printed or logged")
    return texts


def _topic_table(topics: list[Json]) -> str:
    rows = []
    for topic in topics:
        state = topic["state"] + (" (forced)" if topic.get("forced") else "")
        partition_count = len(topic["partitions"]) + topic.get("omittedPartitions", 0)
        lag = topic.get("lag", "unknown")
        as_of = min((row.get("observedAt", "-") for row in topic["partitions"]), default="-")
        reasons = ",".join(dict.fromkeys(blocker["reason"] for blocker in topic["blockers"]))
        rows.append((topic["name"], state, str(partition_count or "-"), str(lag), as_of, reasons or "-"))
    return format_table(("TOPIC", "STATE", "PARTITIONS", "LAG", "AS-OF", "PROMOTION-BLOCKERS"), rows)


def _partition_table(topics: list[Json]) -> str:
    rows = [
        (
            topic["name"],
            topic["state"],
            str(row.get("partition", "unknown")),
            str(row.get("copiedOffset", "unknown")),
            str(row.get("sourceEndOffset", "unknown")),
            str(row.get("lag", "unknown")),
            row.get("observedAt", "-"),
            row["problem"]["reason"] if "problem" in row else "-",
        )
        for topic in topics
        for row in topic["partitions"]
    ]
    return format_table(
        ("TOPIC", "STATE", "PARTITION", "COPIED", "SOURCE-END", "LAG", "AS-OF", "PROBLEM"), rows
    )


def _problem_lines(problems: Iterable[Json]) -> list[str]:
    """Return one line for each distinct problem, grouped by reason, with a limit for each reason."""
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
