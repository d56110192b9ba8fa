"""What the user must know after a restore to an earlier time, for `report`. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from strandline_cli.restore.access import declared_groups
from strandline_cli.restore.copy import Copy
from strandline_cluster import topic_config
from strandline_cluster.suspension import RETENTION_PAUSE_MS
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.status.conditions import first_names
from strandline_tiered.restore.plan import TopicPlan

_DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
_HORIZON_MS = 100 * 365 * 86_400_000
"""A later expiry means never, and may not fit into a date."""


def as_of_warnings(copy: Copy, *, is_temporary: bool) -> Iterator[str]:
    """Yield nothing for a restore of the present."""
    if copy.source.as_of is None:
        return
    yield from copy.source.as_of.warnings
    topics, now_ms = copy.topics.topics, copy.started_at_ms
    expiries = sorted(
        (expiry_ms, topic.keys.topic)
        for topic in topics
        if (expiry_ms := _first_expiry_ms(topic, now_ms)) is not None and expiry_ms < now_ms + _HORIZON_MS
    )
    if is_temporary:
        yield "this cluster is temporary and applies no retention; copy its topics, and then remove it"
    elif topics:
        yield (
            f"retention is paused until {format_time(now_ms + RETENTION_PAUSE_MS)}, because a wrong retention.ms or "
            "retention.bytes may have been restored too; check these settings before then"
        )
    if expiries and not is_temporary:
        times = [f"{name} at {format_time(expiry_ms)}" for expiry_ms, name in expiries]
        yield f"retention.ms begins to delete the restored records of {first_names(times)}"
    restored = {topic.keys.topic for topic in topics}
    declared = declared_groups(copy.source.contents)
    if declared:
        yield f"these groups have the newest configs that their Users declared: {first_names(sorted(declared))}"
    configs = {
        **copy.source.contents.group_configs,
        **{name: group.config for name, group in declared.items()},
    }
    blocked = []
    for group in copy.offsets.share_groups:
        letters = configs.get(group.group, {}).get(_DEAD_LETTER_TOPIC)
        if group.restored and letters and letters not in restored:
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
