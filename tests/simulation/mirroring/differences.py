"""Checks that a promotion has named every difference between the clusters, and no other.

The facts are read after the promotion, without the copier's comparison. A promotion cannot name a later change, so a fact
is left out if the source has changed it since the request. That never happens in the promotion that ends a schedule,
except through retention.
"""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.simulation.excuses import Excuse
from tests.simulation.mirroring.changes import Fact
from tests.simulation.mirroring.checks import Finding, has_time_retention
from tests.simulation.mirroring.schedule import UNCLEAN

if TYPE_CHECKING:
    from tests.simulation.mirroring.world import World

    from strandline_workers.mirror.status import TopicStatus

PROPAGATION_S = 0.3
"""The time until every broker of the source reports a change."""
# For each kind of fact: the part of the comparison, and a pattern for the sentence that names a difference.
_SENTENCES = {
    "start": ("records", "^{}: the (source|target) has deleted offsets"),
    "end": ("records", "^{}: (only the (source|target) has|the source deleted) offsets"),
    "history": ("records", "^{}: the source (has lost or replaced|and the target differ)"),
    "partitions": ("partitions", "the number of partitions"),
    "setting": ("settings", ": {} is "),
    "group": ("groups", "^group {} "),
    "acl": ("ACLs", "^ACLs: only the .* to '{}'"),
}


def check_differences(
    world: World, topic: TopicStatus, theirs: dict[Fact, Any] | None, ours: dict[Fact, Any]
) -> Iterator[Finding]:
    """Compare a promoted topic's facts with its named differences. `theirs` is None if the source is lost."""
    named, journal = "\n".join(topic.differences), world.journal
    is_excused = topic.forced and world.requested_at < world.schedule.duration_s
    if theirs is None or (topic.name == UNCLEAN and world.is_recreated):
        is_replaced = world.requested_at > world.schedule.duration_s and not world.observer.continues(
            (UNCLEAN, 0)
        )
        if (theirs is None or is_replaced) and not re.search("not compared|created again", named):
            yield "difference not named", f"{topic.name} has lost its source: {topic}"
        return
    if "not compared" in named and is_excused:
        journal.excuse(Excuse.FORCED_PROMOTION_REPORT)
    elif "not compared" in named:
        yield "not compared", f"both clusters were available: {topic}"
    for fact, (in_source, in_target, changed_at) in _facts(world, topic.name, theirs, ours).items():
        part, pattern = _SENTENCES[fact.kind]
        is_named = re.search(pattern.format(re.escape(fact.name)), named, re.MULTILINE)
        text = f"{fact} is {in_source} in the source and {in_target} in the target: {topic}"
        if changed_at + PROPAGATION_S >= world.requested_at:
            if (in_source != in_target) != bool(is_named):
                journal.excuse(Excuse.LATE_SOURCE_CHANGE)
            continue
        journal.count("facts compared")
        if in_source == in_target:
            if not is_named or fact.kind == "start":
                continue
            if is_excused:
                journal.excuse(Excuse.FORCED_PROMOTION_REPORT)
            else:
                yield "false difference", text
        elif fact.kind == "start" and in_source > in_target and not topic.forced:
            yield "purged records kept", text
        elif is_named:
            journal.count(f"differences in {part}")
        elif re.search(f"({part}|and ACLs) not compared", named):
            journal.count("differences in parts that were not compared")
        else:
            yield "difference not named", text


class _Compared(NamedTuple):
    """Both values of a fact, and when the source last changed it."""

    in_source: Any
    in_target: Any
    changed_at: float


def _facts(world: World, topic: str, theirs: dict[Fact, Any], ours: dict[Fact, Any]) -> dict[Fact, _Compared]:
    """Return the facts of a topic."""
    observer, changed_at = world.observer, world.administrator.changed_at.copy()
    values = {
        fact: (theirs.get(fact), ours.get(fact))
        for fact in sorted(theirs | ours)
        if fact.topic == topic and fact.kind != "start"
    }
    for index in range(ours[Fact(topic, "partitions")]):
        key = (topic, index)
        start, end, history = (Fact(topic, kind, f"{topic}-{index}") for kind in ("start", "end", "history"))
        source, copied = observer.current(key), observer.copies[key].end
        # The target's own retention continues after the promotion.
        if ours[start] < min(theirs[start], copied) or not has_time_retention(world, key):
            values[start] = min(theirs[start], copied), ours[start]
        if theirs[start] < len(source.entries) or copied:
            values[end] = len(source.entries), copied
        values[history] = True, observer.continues(key)
        changed_at[end] = changed_at[history] = max(source.times, default=0)
        if topic == UNCLEAN and world.requested_at < world.schedule.duration_s:
            del values[history]  # an election may have truncated the source later
            values.pop(end, None)
    return {fact: _Compared(*both, changed_at[fact]) for fact, both in values.items()}
