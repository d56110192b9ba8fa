"""Finds the selected topics in both clusters, and gives the target the source's topics, partitions and settings.

`Topics` has three steps, which the copier repeats:

    survey     reads one cluster's topics and settings, and pairs them with those of the other cluster
    load       reads the checkpoints of the mirrored topics that a survey has found
    maintain   creates topics and partitions in the target, and changes their settings

A target topic *follows* the source topic that its setting `mirror.source` names, as `<cluster id>/<topic id>`, until it
is *promoted* and accepts producers.

Each cluster is surveyed on its own, so that a copier which starts without its source still finds its topics. Most surveys
only refresh the leaders of known topics. Every `_DISCOVERY_S`, a *complete* survey also looks for new topics and reads
all settings again.
"""

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from strandline_client.kafka.cluster import Cluster, for_each
from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.model import Setting
from strandline_client.kafka.requests import ADMIN_TIMEOUT_MS, ADMIN_TIMEOUT_S
from strandline_client.kafka.requests.configs import alter_settings, describe_settings
from strandline_client.kafka.requests.groups import fetch_offsets
from strandline_client.kafka.requests.topics import create_topic
from strandline_client.reading.history import INCOMPLETE_MS
from strandline_cluster.settings.mirroring import (
    MIRROR_PROMOTED,
    MIRROR_SOURCE,
    checkpoint_group,
    is_following,
    mirror_source,
)
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import older_sources, rules
from strandline_workers.mirror.checkpoint import Checkpoint
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.state import Mirror, Topic, logger, read_checkpoint
from strandline_workers.mirror.status import UNAVAILABLE, Problem, Reason

_DISCOVERY_S: Final = 10.0
"""How often the copier lists all topics and reads their settings."""
_RETRY_REJECTED_S: Final = 10.0
_APPLY_S: Final = 5.0
"""How long a setting that the target has accepted may take to appear. After that, it counts as overridden."""
_RETENTION_SETTINGS: Final[tuple[str, ...]] = ("cleanup.policy", "retention.ms", "retention.bytes")
"""The settings that a tenant's limits apply to. Together they decide what is deleted, so they change together."""


class Topics:
    """Keeps `Mirror.topics` up to date."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # When the last complete survey of each cluster began. Minus infinity makes the next survey a complete one.
        self._discovered_at: dict[str, float] = dict.fromkeys(Side, -math.inf)
        # Each topic's settings, or the error from reading them. The key is the topic's name and id, so that a topic which
        # is created again does not inherit the settings of its predecessor.
        self._settings: dict[str, dict[tuple[str, bytes], Mapping[str, Setting] | RequestError]] = {
            side: {} for side in Side
        }
        # When the target last rejected a change, by topic. The next attempt waits for `_RETRY_REJECTED_S`.
        self._rejected_at: dict[str, float] = {}

    def rediscover(self, side: Side) -> None:
        """Make the next survey of a cluster a complete one, and start it soon."""
        self._discovered_at[side] = -math.inf
        (self._mirror.source if side is Side.SOURCE else self._mirror.target).stale.set()

    async def survey(self, cluster: Cluster) -> None:
        """Read a cluster's leaders, and from time to time all its topics and their settings. Raises RequestError."""
        mirror, now = self._mirror, self._mirror.clock.monotonic()
        is_complete = now >= self._discovered_at[cluster.side] + _DISCOVERY_S
        if is_complete:
            self._discovered_at[cluster.side] = now
        names = {entry.text for entry in mirror.spec.topics if not entry.is_prefix}
        names |= {name for name in mirror.topics if mirror.selects(name)}
        is_selected: Callable[[str], bool] = mirror.selects
        if cluster.side is Side.TARGET and mirror.spec.copy is not None:
            names = {mirror.spec.copy.name}
            is_selected = names.__contains__
        lists_all = is_complete and any(entry.is_prefix for entry in mirror.spec.topics)
        try:
            await cluster.refresh(None if lists_all else names | set(cluster.topics), is_selected, names)
            cached = self._settings[cluster.side]
            keys = {name: (name, topic.id) for name, topic in cluster.topics.items()}
            names_to_describe = [
                name for name, key in keys.items() if is_complete or not isinstance(cached.get(key), Mapping)
            ]
            described = await describe_settings(cluster, names_to_describe)
        except RequestError:
            if is_complete:
                self._discovered_at[cluster.side] = -math.inf
            raise
        # A concurrent survey may have replaced the cached settings during the requests.
        cached = self._settings[cluster.side]
        still_listed = {key: cached[key] for key in keys.values() if key in cached}
        refreshed = {keys[name]: settings for name, settings in described.items() if name in keys}
        self._settings[cluster.side] = still_listed | refreshed
        self._pair_topics()

    def _pair_topics(self) -> None:
        """Rebuild `Mirror.topics` from the last surveys of both clusters, and wake the loop that copies records.

        A `Topic` object is kept as long as the id of its target topic is the same. If that topic is created, deleted or
        replaced, a new object starts without any progress.
        """
        mirror = self._mirror
        if mirror.target.id is None:
            return
        names = {entry.text for entry in mirror.spec.topics if not entry.is_prefix} | set(
            mirror.source.topics
        )
        if mirror.spec.copy is None:
            names |= self._possible_mirrors()
        mirror.promoted_names |= mirror.promoted_by_target.pop(mirror.target.id, set())
        mirror.promoted_names |= {name for name, topic in mirror.topics.items() if topic.promoted}
        topics = {}
        for name in sorted(filter(mirror.selects, names | mirror.promoted_names)):
            target = mirror.target.topics.get(mirror.target_name(name))
            topic = mirror.topics.get(name)
            if topic is None and name not in mirror.source.topics:
                mirror.source.stale.set()  # only a request by name shows why the source does not list it
            target_id = target.id if target else None
            known_id = topic.target.id if topic and topic.target else None
            if topic is None or known_id != target_id:
                topic = Topic(name, mirror.target_name(name), target)
                # A promoted topic that a user has deleted stays promoted, so that it is not copied again.
                topic.promoted = target is None and name in mirror.promoted_names
            # A topic never loses partitions, so metadata with fewer partitions is stale.
            if target and (topic.target is None or len(target.leaders) >= len(topic.target.leaders)):
                topic.target = target
            self._apply_surveys(topic)
            if topic.follows and not topic.promoted:
                mirror.promoted_names.discard(name)  # another copier has begun a new copy
            topics[name] = topic
        mirror.topics = topics
        mirror.work.set()

    def _possible_mirrors(self) -> set[str]:
        """Return the target's topics that follow another cluster, and those whose settings could not be read."""
        # `strandline topics copy` also sets `mirror.source`, but to a topic of the target itself.
        own_prefix = f"{self._mirror.target.id}/"
        names = set()
        for (name, _), settings in self._settings[Side.TARGET].items():
            if isinstance(settings, RequestError):
                names.add(name)
                continue
            follows = settings.get(MIRROR_SOURCE)
            if follows is not None and not follows.value.startswith(own_prefix):
                names.add(name)
        return names

    def _apply_surveys(self, topic: Topic) -> None:
        """Apply the results of the last surveys to a topic."""
        mirror, now = self._mirror, self._mirror.clock.monotonic()
        source = mirror.source.topics.get(topic.source_name)
        source_settings = self._settings[Side.SOURCE].get((topic.source_name, source.id)) if source else None
        target_settings = (
            self._settings[Side.TARGET].get((topic.name, topic.target.id)) if topic.target else None
        )
        origin = mirror_source(mirror.source_id or "", source.id_text) if source else ""
        # If the source topic has appeared, disappeared or been replaced, its old settings and verifications no longer
        # apply.
        if origin != topic.origin:
            topic.origin, topic.source_settings = origin, None
            for partition in topic.partitions:
                partition.verified_epoch = None
        if isinstance(source_settings, Mapping):
            topic.source_settings = older_sources.translate_settings(source_settings)
            replaced = mirror.spec.copy.settings if mirror.spec.copy else {}
            topic.want_settings({**rules.copied_settings(topic.source_settings), **replaced}, now)
        if isinstance(target_settings, Mapping):
            topic.target_settings = target_settings
            topic.mark_incomplete(mirror.clock.now_ms())
            if MIRROR_PROMOTED in target_settings and target_settings[MIRROR_PROMOTED].value == "true":
                topic.promoted = True
        errors = (
            source_settings,
            target_settings,
            mirror.source.topic_errors.get(topic.source_name),
            mirror.target.topic_errors.get(topic.name),
        )
        error = next((error for error in errors if isinstance(error, RequestError)), None)
        topic.note("describe", problem_of(error, topic.name) if error and not topic.promoted else None, now)
        topic.mismatch.set(self._mismatch(topic), now)
        topic.source = source if topic.mismatch.problem is None else None
        if _has_conflict(topic):
            topic.partitions = []
        elif topic.partitions:
            self._track_new_partitions(topic)

    def _mismatch(self, topic: Topic) -> Problem | None:
        """Return why the source topic cannot be copied to the target topic of its name, or None."""
        name, source_id = topic.name, self._mirror.source_id
        follows_other_cluster = source_id is not None and topic.follows.rpartition("/")[0] != source_id
        if topic.target_settings is not None and (not topic.follows or follows_other_cluster):
            return Problem(Reason.TARGET_EXISTS, _explain_conflict(topic, source_id, self._mirror.target.id))
        if source_id is None or topic.source_name in self._mirror.source.topic_errors:
            return None  # The source topic is unknown, which does not prove that it is gone.
        if not topic.origin and topic.target is None and not topic.promoted:
            return Problem(
                Reason.TOPIC_NOT_FOUND, f"the source has no topic {topic.source_name}; check the name"
            )
        if not topic.origin and not topic.promoted:
            return Problem(
                Reason.SOURCE_DELETED,
                f"{name}: the source topic was deleted, or the copier may no longer describe it; delete the topic in "
                "the target, or promote it with force",
            )
        if topic.origin and topic.follows and older_sources.is_other_topic(topic.follows, topic.origin):
            if topic.promoted:
                message = (
                    f"{name}: the source topic was created again after the promotion; move its producers"
                )
                return Problem(Reason.SOURCE_STILL_WRITTEN, message)
            message = f"{name}: the source topic was deleted and created again; {rules.COPY_AGAIN}"
            return Problem(Reason.SOURCE_RECREATED, message)
        return None

    def partition_count(self, topic: Topic) -> int:
        """Return how many partitions the target topic should have."""
        existing = len(topic.target.leaders) if topic.target else 0
        if self._mirror.spec.copy is not None:
            return existing or len(self._mirror.spec.copy.ends)
        return max(existing, len(topic.source.leaders) if topic.source else 0)

    def _track_new_partitions(self, topic: Topic) -> None:
        """Add a `Partition` object for each partition that the target should have. This sends no request."""
        topic.partitions += [
            self._mirror.new_partition(topic, index)
            for index in range(len(topic.partitions), self.partition_count(topic))
        ]

    async def load(self) -> None:
        """Read the checkpoints of mirrored topics that are new to this copier."""
        unloaded = [
            topic
            for topic in self._mirror.topics.values()
            if topic.follows and not topic.partitions and not _has_conflict(topic)
        ]
        await for_each(unloaded, self._load)

    async def _load(self, topic: Topic) -> None:
        """Create a topic's `Partition` objects from the checkpoints in the target, or record why that failed."""
        mirror = self._mirror
        group = checkpoint_group(topic.name)
        try:
            offsets = await fetch_offsets(mirror.target, group)
        except RequestError as error:
            topic.note("load", problem_of(error, f"group {group}"), mirror.clock.monotonic())
            return
        topic.note("load", None, 0)
        if topic.partitions:
            return  # another step has loaded them meanwhile
        self._track_new_partitions(topic)
        for partition in topic.partitions:
            partition.saved = read_checkpoint(offsets, topic, partition.index)
            partition.state = partition.saved or Checkpoint()
            # A topic copy takes its range from the plan, unless an interrupted run has stored one.
            if mirror.spec.copy is not None and partition.state.cut is None:
                cut = mirror.spec.copy.ends.get(partition.index, 0)
                start = mirror.spec.copy.starts.get(partition.index)
                first = None if start is None else min(start, cut)
                partition.state = partition.state._replace(cut=cut, first_offset=first)
        topic.mark_incomplete(mirror.clock.now_ms())
        mirror.work.set()

    async def maintain(self) -> None:
        """Create topics and partitions in the target, and change their settings."""
        mirror, now = self._mirror, self._mirror.clock.monotonic()
        self._rejected_at = {
            name: at for name, at in self._rejected_at.items() if now < at + _RETRY_REJECTED_S
        }
        due = [topic for topic in mirror.handled() if self._may_maintain(topic)]
        await for_each(due, self._maintain)

    def _may_maintain(self, topic: Topic) -> bool:
        """Return whether the copier may now create this topic in the target, or change its settings and partitions."""
        if topic.source is None or topic.source_settings is None:
            return False
        if topic.promoted or topic.name in self._rejected_at:
            return False
        # A topic is created after its ACLs, so that it is never more open than in the source.
        if topic.target is None and (topic.has_acls or not self._mirror.spec.acls):
            return True
        return topic.is_following and not topic.frozen and _is_original_source(topic)

    async def _maintain(self, topic: Topic) -> None:
        """Create or alter one target topic, and record the outcome. A rejected change is retried after a pause."""
        problem = None
        try:
            if topic.target is None:
                problem = await self._create(topic)
            else:
                await self._alter(topic)
        except RequestError as error:
            problem = problem_of(error, topic.name)
            if problem.reason is Reason.TARGET_REJECTED and topic.target is not None:
                problem = Problem(Reason.SETTINGS_DIFFER, self._explain_differences(topic, error))
            if problem.reason not in UNAVAILABLE:
                self._rejected_at[topic.name] = self._mirror.clock.monotonic()
        topic.note("maintain", problem, self._mirror.clock.monotonic())

    async def _create(self, topic: Topic) -> Problem | None:
        """Create the target topic as a mirror. Return a problem if that is not possible yet. Raises RequestError."""
        request = self._mirror.request(topic)
        if request is not None and request.force:
            # The new topic would be promoted at once, without its records.
            message = (
                f"{topic.name}: only the source has this topic; remove force from the promotion to copy it"
            )
            return Problem(Reason.TOPIC_NOT_FOUND, message)
        settings = {**topic.settings, MIRROR_SOURCE: topic.origin}
        try:
            await create_topic(self._mirror.target, topic.name, self.partition_count(topic), settings)
            logger.info("%s: created in the target", topic.name)
        except RequestError as error:
            if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
            return Problem(
                Reason.TARGET_UNAVAILABLE, f"{topic.name}: the target cannot create it yet: {error}"
            )
        finally:
            self._mirror.target.stale.set()
        return None

    async def _alter(self, topic: Topic) -> None:
        """Apply every change that the target accepts, and raise the first failure.

        A tenant's limit can reject one change permanently, which must not hold back the others.
        """
        changes = rules.changed_settings(topic.settings, topic.target_settings or {})
        retention_changes = {name: changes.pop(name) for name in _RETENTION_SETTINGS if name in changes}
        failures = []
        for step in (
            partial(self._change_settings, topic, changes),
            partial(self._change_retention, topic, retention_changes),
            partial(self._add_partitions, topic),
            partial(self._remove_settings, topic),
        ):
            try:
                await step()
            except RequestError as error:
                failures.append(error)
        if failures:
            raise failures[0]

    async def _change_settings(self, topic: Topic, changes: Mapping[str, str | None]) -> None:
        """Change settings of the target topic. A value of None removes the setting. Raises RequestError."""
        if changes:
            if any(entry.state.complete_ms == INCOMPLETE_MS for entry in topic.existing):
                # The target's current settings are the evidence that tombstones may be missing. The checkpoints must
                # record that before the settings change, or the next copier could not tell.
                await self._mirror.save(topic)
            await alter_settings(self._mirror.target, topic.name, changes)
            logger.info("%s: changed %s", topic.name, ", ".join(changes))
            self.rediscover(Side.TARGET)

    async def _remove_settings(self, topic: Topic) -> None:
        """Remove the settings that the source has removed, unless a user has given the target another value."""
        await self._change_settings(topic, dict.fromkeys(_obsolete_settings(topic)))
        topic.removed_settings = {}

    async def _change_retention(self, topic: Topic, changes: Mapping[str, str]) -> None:
        """Change the retention settings of the target topic, and detect a change that has no effect.

        The target accepts the value -1 (unlimited), but applies the tenant's limit instead. If a later call still has
        the same changes after `_APPLY_S`, this method therefore raises RequestError, as if the target had rejected
        them.
        """
        now = self._mirror.clock.monotonic()
        if changes != topic.accepted:
            await self._change_settings(topic, changes)
            topic.accepted, topic.accepted_at = changes, now
        elif changes and now > topic.accepted_at + _APPLY_S:
            # The target accepted these changes earlier, but still has other values.
            await alter_settings(self._mirror.target, topic.name, changes)
            actual = ", ".join(f"{name}={(topic.target_settings or {})[name].value}" for name in changes)
            message = f"it applies {actual}; check the limits of the topic's tenant"
            raise RequestError(Side.TARGET, message, ErrorCode.POLICY_VIOLATION)

    async def _add_partitions(self, topic: Topic) -> None:
        target, count = self._mirror.target, self.partition_count(topic)
        if count <= len(topic.existing):
            return
        body = {
            "topics": [{"name": topic.name, "count": count, "assignments": None}],
            "timeout": ADMIN_TIMEOUT_MS,
        }
        target.stale.set()
        response = await target.send(ApiKey.CREATE_PARTITIONS, body, None, ADMIN_TIMEOUT_S)
        for result in response.results:
            # INVALID_PARTITIONS means that the metadata was stale.
            if result.error_code != ErrorCode.INVALID_PARTITIONS:
                check(Side.TARGET, result)

    def _explain_differences(self, topic: Topic, error: RequestError) -> str:
        """Describe the changes that the target has rejected with `error`."""
        changes = rules.changed_settings(topic.settings, topic.target_settings or {})
        wanted = [f"{name}={value}" for name, value in changes.items()]
        wanted += [f"no {name}" for name in _obsolete_settings(topic)]
        count = self.partition_count(topic)
        if count > len(topic.existing):
            wanted.append(f"{count} partitions")
        message = (
            f"{topic.name}: the source has {', '.join(wanted)}, but the target rejects the change: {error}"
        )
        if changes.keys().isdisjoint(_RETENTION_SETTINGS):
            return message
        return f"{message.rstrip('.')}. Records that the target deletes meanwhile are not copied again"


def _has_conflict(topic: Topic) -> bool:
    """Return whether the target has a topic of this name that does not follow this source."""
    problem = topic.mismatch.problem
    return problem is not None and problem.reason is Reason.TARGET_EXISTS


def _is_original_source(topic: Topic) -> bool:
    """Return whether the source's settings are known to belong to the same topic that the target has copied.

    A lost source topic is often created again with default settings. If the copier applied those, their retention could
    delete the only remaining copy of the records. Topic ids reveal a recreated topic. An older source has no ids, so
    each partition must have been verified or fetched since the settings changed, without a sign of another history.
    """
    if older_sources.have_ids(topic.follows, topic.origin):
        return True
    for partition in topic.existing:
        problem = partition.state.problem
        has_other_history = problem is not None and problem.reason in rules.CHANGED_HISTORY
        if has_other_history or partition.continued_at <= topic.settings_changed_at:
            return False
    return True


def _obsolete_settings(topic: Topic) -> list[str]:
    """Return the settings that the source has removed, and for which the target still has the copied value."""
    target_settings = topic.target_settings or {}
    return [
        name
        for name, value in topic.removed_settings.items()
        if target_settings.get(name) == Setting(value, is_explicit=True)
    ]


def _explain_conflict(topic: Topic, source_id: str | None, target_id: str | None) -> str:
    """Describe a target topic that does not follow this source. A mirror of a lost cluster may be the only copy."""
    name, followed_cluster = topic.name, topic.follows.rpartition("/")[0]
    # In these two cases, the target topic is the original, so the message must not advise its deletion.
    if not followed_cluster and source_id == target_id:
        return f"{name}: the source and the target are the same cluster; check their addresses"
    source_settings = {key: setting.value for key, setting in (topic.source_settings or {}).items()}
    if is_following(source_settings) and source_settings[MIRROR_SOURCE].rpartition("/")[0] == target_id:
        return f"{name}: the source's topic is an unpromoted mirror of the target's; swap the two clusters"
    if not followed_cluster:
        return f"{name}: the target has a topic of this name, and it is not a mirror; delete it or do not select it"
    message = (
        f"{name}: the topic is a copy from cluster {followed_cluster}, but the source is cluster {source_id}"
    )
    if topic.promoted:
        return f"{message}; check the address, or do not select this promoted topic"
    return f"{message}; check the address. If {followed_cluster} is lost, set {MIRROR_PROMOTED}=true on the topic"
