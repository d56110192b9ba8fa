"""The warnings that a restore to an earlier time adds to its report. This module does no I/O.

Such a restore brings back old records together with old settings, which can surprise the user in two ways:

- Retention may soon delete the restored records again. Brokers pause retention after the restore, and the warnings say
  when the pause ends and when each topic begins to lose records.
- A share group's config may name a dead-letter topic that did not exist at the chosen time, and so is not restored.
"""

from collections.abc import Iterator, Sequence

from strandline_backup.restore.access import declared_groups
from strandline_backup.restore.plan import TopicPlan
from strandline_backup.restore.planning import RestorePlan
from strandline_cluster.lifecycle.suspension import RETENTION_PAUSE_MS
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings import topic_config
from strandline_cluster.validation.quantity import format_time

_DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
_HORIZON_MS = 100 * 365 * 86_400_000
"""An expiry more than 100 years away is not reported. It means "never", and may be too large to format as a date."""


def as_of_warnings(plan: RestorePlan, *, is_temporary: bool) -> Iterator[str]:
    """Yield the warnings for a restore to an earlier time, or nothing for any other restore.

    `is_temporary` means that the new cluster exists only so that the user can copy single topics out of it.
    """
    if plan.source.as_of is None:
        return
    yield from plan.source.as_of.warnings
    if is_temporary:
        yield "this cluster is temporary and applies no retention; copy its topics, and then remove it"
    else:
        yield from _retention_warnings(plan.topics.topics, plan.request.started_at_ms)
    yield from _group_warnings(plan)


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


def _group_warnings(plan: RestorePlan) -> Iterator[str]:
    """Warn about group configs that are newer than the records, and about dead-letter topics that are missing."""
    declared = declared_groups(plan.source.contents)
    if declared:
        yield f"these groups have the newest configs that their Users declared: {first_names(sorted(declared))}"
    configs = {
        **plan.source.contents.group_configs,
        **{name: group.config for name, group in declared.items()},
    }
    restored_topics = {topic.keys.topic for topic in plan.topics.topics}
    without_letter_topic = []
    for group in plan.offsets.share_groups:
        letter_topic = configs.get(group.group, {}).get(_DEAD_LETTER_TOPIC)
        if group.restored and letter_topic and letter_topic not in restored_topics:
            without_letter_topic.append(group.group)
    if without_letter_topic:
        names = first_names(without_letter_topic)
        yield f"these share groups stop at a failed record until their dead-letter topics exist: {names}"


def _first_expiry_ms(topic: TopicPlan, now_ms: int) -> int | None:
    """Return when retention by time deletes the topic's oldest segment, or None if it never does."""
    config = topic_config.effective(topic.manifest.config)
    retention_ms = int(config["retention.ms"])
    timestamps = [
        partition.copies[0].entry.max_timestamp for partition in topic.partitions if partition.copies
    ]
    if retention_ms < 0 or "delete" not in config["cleanup.policy"] or not timestamps:
        return None
    # A segment expires `retention.ms` after its newest record, but not before the pause of retention has ended.
    return max(min(timestamps) + retention_ms, now_ms + RETENTION_PAUSE_MS)
