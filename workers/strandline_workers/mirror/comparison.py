"""The one comparison of a mirror's two clusters: offsets, settings, groups and ACLs (docs/design/tools.md#the-copier).

Before users move their clients from the source to the target, they need to know how the two differ. Promotions,
`status` and `topics copy` all get that list from `compare`. It reads both clusters instead of trusting what the copier
has done, so it also finds what the source has removed or reset. It changes neither cluster.

The comparison consists of *parts*, such as records, settings, groups and ACLs, which run concurrently. A part that
cannot be read is reported as a difference too, so an empty result means that the two sides are equal.

A *final* comparison belongs to a promotion, which ends the copy. It also reports the lag, because nothing will copy the
remainder later. Other comparisons leave out what the running copier is about to copy.

The comparison reads no whole log, so it does not see which records each cluster's cleaner has removed. It leaves out
the skipped settings, and the ACLs of Users and of the copier's user.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from strandline_client.kafka.cluster import for_each
from strandline_client.kafka.errors import RequestError, result_of
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.configs import describe_settings
from strandline_client.kafka.requests.offsets import LATEST, list_extents, list_offsets, list_ranges
from strandline_cluster.access.acl import AclRule, ResourceType
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings.mirroring import mirror_source
from strandline_workers.mirror import differences, older_sources, rules
from strandline_workers.mirror.acls import read_acls
from strandline_workers.mirror.errors import problem_of
from strandline_workers.mirror.groups import BothOffsets, Groups
from strandline_workers.mirror.resume import resume
from strandline_workers.mirror.spec import Selector
from strandline_workers.mirror.state import Mirror, Partition, Topic
from strandline_workers.mirror.status import UNAVAILABLE, Problem, Reason

_MAX_PARTITIONS_PER_GROUP: Final = 5
_METADATA_WAIT_S: Final = 1.0
_TIMED_OUT: Final = Problem(Reason.SOURCE_UNAVAILABLE, "no response in time")


@dataclass
class Result:
    """The outcome of a comparison."""

    differences: dict[Topic, list[str]]
    """One sentence for each difference. Every compared topic has an entry."""
    blockers: list[Problem] = field(default_factory=list)
    """What a promotion without `force` waits for: an unavailable cluster, and records that are not deleted yet."""


async def compare(
    mirror: Mirror, groups: Groups, topics: Iterable[Topic], *, final: bool, timeout_s: float | None = None
) -> Result:
    """Compare these topics, with their groups and ACLs. Only a `final` comparison includes the lag."""
    selected = list(topics)
    first = _Comparison(mirror, groups, selected, final=final)
    result = await first.run(timeout_s)
    if not (final and first.may_succeed_later):
        return result
    # A forced promotion stores its first result permanently. Retry once with new metadata, in case a leader has changed.
    mirror.source.stale.set()
    mirror.target.stale.set()
    await asyncio.sleep(_METADATA_WAIT_S)
    return await _Comparison(mirror, groups, selected, final=final).run(timeout_s)


class _Comparison:
    """One attempt to compare. Each part adds its differences and failures to the shared `_result`."""

    def __init__(self, mirror: Mirror, groups: Groups, topics: list[Topic], *, final: bool) -> None:
        self._mirror, self._groups, self._final = mirror, groups, final
        self._result = Result({topic: [] for topic in topics})
        # The topics whose source can be read. Only these are compared, although `_result` has an entry for every topic.
        self._topics = [
            topic for topic in topics if topic.source is not None and not mirror.problem("source")
        ]
        self._partitions = {
            partition.source_key: partition for topic in self._topics for partition in topic.existing
        }

    @property
    def may_succeed_later(self) -> bool:
        """Whether a request has failed as it does with stale metadata."""
        failures = [problem for problem in self._result.blockers if problem.reason in UNAVAILABLE]
        return bool(self._topics and failures) and _TIMED_OUT not in failures

    async def run(self, timeout_s: float | None) -> Result:
        for topic in self._result.differences:
            self._add_known_differences(topic)
        parts = {
            "records": self._compare_records,
            "settings": self._compare_settings,
            "groups": self._compare_groups,
        }
        if self._final and self._mirror.spec.copy is None:
            parts["partitions"] = self._compare_partitions
        if self._mirror.spec.acls:
            parts["ACLs"] = self._compare_acls
        if self._topics:
            await for_each(parts, lambda name: self._attempt(name, parts[name], timeout_s))
        for texts in self._result.differences.values():
            texts[:] = sorted(set(texts))
        return self._result

    async def _attempt(self, part: str, work: Callable[[], Awaitable[None]], timeout_s: float | None) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                await work()
        except TimeoutError:
            self._fail(self._topics, part, _TIMED_OUT)
        except RequestError as error:
            self._fail(self._topics, part, problem_of(error))

    def _add_differences(self, topic: Topic, *texts: str) -> None:
        self._result.differences[topic] += texts

    def _fail(self, topics: Iterable[Topic], part: str, problem: Problem) -> None:
        """Report that a part of the comparison could not be read for these topics."""
        if problem.reason in UNAVAILABLE or part == "records":
            self._result.blockers.append(problem)
        for topic in topics:
            cause = rules.without_advice(problem).removeprefix(f"{topic.name}: ")
            self._add_differences(topic, f"{topic.name}: {part} not compared: {cause}")

    def _add_known_differences(self, topic: Topic) -> None:
        """Add the differences that need no request. Until a promotion, the status shows them as problems or as lag."""
        if not self._final:
            return
        if topic not in self._topics:
            unknown = Problem(Reason.SOURCE_UNAVAILABLE, "the source topic cannot be read")
            cause = topic.mismatch.problem or self._mirror.problem("source") or unknown
            self._fail([topic], "records, settings, groups and ACLs", cause)
        for partition in topic.existing:
            if (gap := partition.state.tombstone_gap) is not None:
                self._add_differences(
                    topic,
                    f"{partition.name}: the copy took longer than delete.retention.ms, so keys that were deleted at "
                    f"offset {gap} or later may have a value",
                )

    async def _compare_partitions(self) -> None:
        in_source = await self._mirror.source.describe([topic.source_name for topic in self._topics])
        in_target = await self._mirror.target.describe([topic.name for topic in self._topics])
        for topic in self._topics:
            source, target = in_source.get(topic.source_name), in_target.get(topic.name)
            origin = mirror_source(self._mirror.source_id or "", source.id_text) if source else ""
            if not origin or older_sources.is_other_topic(topic.follows, origin):
                self._add_differences(topic, f"{topic.name}: the source topic was deleted or created again")
            elif source and target and len(source.leaders) != len(target.leaders):
                counts = f"{len(source.leaders)} in the source and {len(target.leaders)} in the target"
                self._add_differences(topic, f"{topic.name}: the number of partitions is {counts}")
            # Another copier may have added partitions that this one has not seen yet.
            target_count = len(target.leaders) if target else 0
            for index in range(len(topic.existing), target_count):
                self._fail([topic], "records", Problem(Reason.LAGGING, f"{topic.name}-{index} is new"))

    async def _compare_records(self) -> None:
        mirror, partitions = self._mirror, self._partitions
        if self._final and mirror.spec.copy is None:
            await for_each(partitions.values(), self._compare_history)
        # The target is read first, because a copier only moves it towards the source.
        target_ranges = await list_ranges(mirror.target, [partition.key for partition in partitions.values()])
        source_extents = await list_extents(mirror.source, list(partitions))
        follows_deletions = "log start" in mirror.attempted and mirror.problem("log start") is None

        async def compare_log(partition: Partition) -> None:
            try:
                source = result_of(source_extents[partition.source_key])
                logs = differences.Logs(source, result_of(target_ranges[partition.key]), partition.state.cut)
            except RequestError as error:
                self._fail([partition.topic], "records", problem_of(error, partition.name))
                return
            is_copying = follows_deletions and partition.verified_epoch is not None
            texts = differences.of_records(partition.name, logs, final=self._final, is_copying=is_copying)
            self._add_differences(partition.topic, *texts)
            if logs.purged:
                message = f"{partition.name}: the records below offset {logs.purged.stop} are not deleted yet"
                self._result.blockers.append(Problem(Reason.LAGGING, message))

        await for_each(partitions.values(), compare_log)

    async def _compare_history(self, partition: Partition) -> None:
        """Report a partition whose records may differ although its offsets are equal.

        A new source leader may have truncated the log and written other records at the same offsets. If the leader
        epoch has changed since the last verification, `resume` verifies the partition again and updates its state.
        """
        if partition.topic.promoted:
            return
        if partition.verified_epoch != self._mirror.source.leader(partition.source_key).epoch:
            await resume(self._mirror, partition)
        if partition.state.problem is not None:
            self._add_differences(partition.topic, rules.without_advice(partition.state.problem))
        elif partition.verified_epoch is None and partition.tracked.problem is not None:
            self._fail([partition.topic], "records", partition.tracked.problem)

    async def _compare_settings(self) -> None:
        mirror = self._mirror
        in_source = await describe_settings(mirror.source, [topic.source_name for topic in self._topics])
        in_target = await describe_settings(mirror.target, [topic.name for topic in self._topics])
        for topic in self._topics:
            source, target = in_source[topic.source_name], in_target[topic.name]
            if isinstance(source, RequestError):
                self._fail([topic], "settings", problem_of(source))
            elif isinstance(target, RequestError):
                self._fail([topic], "settings", problem_of(target))
            else:
                source = older_sources.translate_settings(source)
                wanted = {
                    **rules.copied_settings(source),
                    **(mirror.spec.copy.settings if mirror.spec.copy else {}),
                }
                self._add_differences(topic, *differences.of_settings(topic.name, source, wanted, target))

    async def _compare_groups(self) -> None:
        groups, problems = await self._groups.read_both(self._partitions)
        for problem in problems:
            self._fail(self._topics, "groups", problem)
        # The ends are read last, so that a consumer's progress cannot look like an offset beyond the end.
        committed_keys = [
            key for key in self._partitions if any(key in offsets.in_source for offsets in groups.values())
        ]
        ends = await list_offsets(self._mirror.source, committed_keys, LATEST)
        for key, end in ends.items():
            if isinstance(end, RequestError):
                self._fail([self._partitions[key].topic], "groups", problem_of(end))
        known_ends = {key: end for key, end in ends.items() if isinstance(end, int)}
        source_keys = {partition.key: key for key, partition in self._partitions.items()}
        for name, offsets in groups.items():
            keys = offsets.in_source.keys() | {
                source_keys[key] for key in offsets.in_target if key in source_keys
            }
            self._compare_group(name, offsets, sorted(keys), known_ends)

    def _compare_group(
        self, name: str, offsets: BothOffsets, keys: list[Key], ends: Mapping[Key, int]
    ) -> None:
        """Report how a group's offsets differ. The partitions of a topic that differ in the same way share a sentence."""
        partitions_by_difference: dict[tuple[Topic, str], list[str]] = {}
        for key in keys:
            partition = self._partitions[key]
            source, target = offsets.in_source.get(key), offsets.in_target.get(partition.key)
            if source and target:
                is_at_end_of_copy = target.offset == partition.state.cut
                if is_at_end_of_copy and target.offset < source.offset <= ends.get(key, 0):
                    continue  # The group has read the whole topic copy, and later records in the source.
            template = differences.of_group(source, target, ends.get(key), final=self._final)
            if not template:
                continue
            sides = (("source", source), ("target", target))
            values = ", ".join(f"{side} {committed.offset}" for side, committed in sides if committed)
            partitions_by_difference.setdefault((partition.topic, template), []).append(
                f"{partition.name} ({values})"
            )
        for (topic, template), partitions in partitions_by_difference.items():
            listed = first_names(partitions, _MAX_PARTITIONS_PER_GROUP)
            self._add_differences(topic, f"group {name} {template.format(listed)}")

    async def _compare_acls(self) -> None:
        for rule, text in differences.of_acls(await read_acls(self._mirror)):
            if (topic := self._topic_of(rule)) is not None:
                self._add_differences(topic, text)

    def _topic_of(self, rule: AclRule | None) -> Topic | None:
        """Return the topic whose differences should list a rule, or None if the rule concerns only other topics.

        Differences are stored by topic. A rule that matches no mirrored topic, such as a group's rule, goes to the
        first compared topic so that it is still reported.
        """
        if rule is not None and rule.resource_type is ResourceType.TOPIC:
            for topic in (*self._topics, *self._mirror.topics.values()):
                if rules.overlaps(rule, [Selector(topic.name)]):
                    return topic if topic in self._topics else None
        return self._topics[0]
