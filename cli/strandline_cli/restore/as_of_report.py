"""The warnings in the report of a restore to an earlier time. Pure.

Such a restore brings back old records with old settings. Retention may soon delete the records again, and a group's config
may name a dead-letter topic that did not exist yet.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from strandline_cli.restore.access import declared_groups
from strandline_cli.restore.copy import Copy
from strandline_cluster import topic_config
from strandline_cluster.suspension import RETENTION_PAUSE_MS
from strandline_cluster.validation.quantity import format_time
from strandline_cluster.wording import first_names
from strandline_tiered.restore.plan import TopicPlan

_DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
_HORIZON_MS = 100 * 365 * 86_400_000
"""A later expiry means never, and may not fit into a date."""


def as_of_warnings(copy: Copy, *, is_temporary: bool) -> Iterator[str]:
    """Yield the warnings. A restore of the present has none."""
    if copy.source.as_of is None:
        return
    yield from copy.source.as_of.warnings
    if is_temporary:
        yield "this cluster is temporary and applies no retention; copy its topics, and then remove it"
    else:
        yield from _retention_warnings(copy.topics.topics, copy.started_at_ms)
    yield from _group_warnings(copy)


def _retention_warnings(topics: Sequence[TopicPlan], now_ms: int) -> Iterator[str]:
    if not topics:
        return
    yield (
        f"retention is paused until {format_time(now_ms + RETENTION_PAUSE_MS)}, because a wrong retention.ms or "
        "retention.bytes may have been restored too; check these settings before then"
    )
    expiries = []
    for topic in topics:
        expiry_ms = _first_expiry_ms(topic, now_ms)
        if expiry_ms is not None and expiry_ms < now_ms + _HORIZON_MS:
            expiries.append((expiry_ms, topic.keys.topic))
    if expiries:
        times = [f"{name} at {format_time(time_ms)}" for time_ms, name in sorted(expiries)]
        yield f"retention.ms begins to delete the restored records of {first_names(times)}"


def _group_warnings(copy: Copy) -> Iterator[str]:
    declared = declared_groups(copy.source.contents)
    if declared:
        yield f"these groups have the newest configs that their Users declared: {first_names(sorted(declared))}"
    configs = {
        **copy.source.contents.group_configs,
        **{name: group.config for name, group in declared.items()},
    }
    restored_topics = {topic.keys.topic for topic in copy.topics.topics}
    blocked = []
    for group in copy.offsets.share_groups:
        letter_topic = configs.get(group.group, {}).get(_DEAD_LETTER_TOPIC)
        if group.restored and letter_topic and letter_topic not in restored_topics:
            blocked.append(group.group)
    if blocked:
        yield f"these share groups stop at a failed record until their dead-letter topics exist: {first_names(blocked)}"


def _first_expiry_ms(topic: TopicPlan, now_ms: int) -> int | None:
    """Return when retention by time deletes the topic's oldest segment, or None if it never does."""
    config = topic_config.effective(topic.manifest.config)
    retention_ms = int(config["retention.ms"])
    timestamps = [
        partition.copies[0].entry.max_timestamp for partition in topic.partitions if partition.copies
    ]
    if retention_ms < 0 or "delete" not in config["cleanup.policy"] or not timestamps:
        return None
    return max(min(timestamps) + retention_ms, now_ms + RETENTION_PAUSE_MS)
