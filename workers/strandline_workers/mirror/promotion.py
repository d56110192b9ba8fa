"""Promotes topics. A promotion ends the copy of a topic, and makes the topic writable in the target.

A *guarded* promotion waits until the source is idle and completely copied. A *forced* promotion also works without the
source, and gives up the records that are not copied. A *request* is a `Selector` for a topic name or prefix. All topics
of one request wait for each other, because a transaction or an application may span them.

Both kinds end with these steps:

1. Stop appending records.
2. Copy the group offsets a last time.
3. Compare both clusters, to tell the user what differs.
4. Store each partition's *final checkpoint*, which records the state at the promotion, in `PROMOTIONS_GROUP`.
5. Commit the end of the copied records as the offsets of the group `cut-over`.
6. Set the topic setting `mirror.promoted`, which makes the topic writable.

Only the last step has an effect on clients. If a copier is killed earlier, the next copier simply starts again.

Step 2 covers the groups that either cluster lists, because one listing may omit a coordinator that is moving. It deletes
no offsets, because a group may have moved to the target. In a forced promotion the source may still be written, so the
copier reads the target's ends again before and after it stores them. Only `mirror.promoted` fences other copiers.
"""

import asyncio
import contextlib
import math
from collections.abc import Mapping, Sequence
from typing import Final

from strandline_client.kafka.cluster import for_each
from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.requests.configs import alter_settings
from strandline_client.kafka.requests.groups import Committed, commit_offsets, delete_committed, fetch_offsets
from strandline_client.text import printable
from strandline_cluster.settings.mirroring import CUT_OVER_GROUP, MIRROR_PROMOTED, PROMOTIONS_GROUP
from strandline_protocol.append_mirrored import MAX_PARTITIONS, QUERY, AppendMirroredRequest
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import comparison, offsets, progress
from strandline_workers.mirror.checkpoint import Checkpoint
from strandline_workers.mirror.clusters import is_promoted
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.groups import Groups
from strandline_workers.mirror.spec import Selector
from strandline_workers.mirror.state import Mirror, Partition, Topic, logger, read_checkpoint
from strandline_workers.mirror.status import Problem, Reason
from strandline_workers.mirror.topics import Topics

_RETRY_S: Final = 1.0
_RETRY_REJECTED_S: Final = 10.0
_FORCED_SOURCE_TIMEOUT_S: Final = 5.0
"""How long a forced promotion tries to get newer offsets from the source."""
_OPTIONAL_COMPARISON_S: Final = 10.0
"""The time for the comparison of a forced promotion or a topic copy, neither of which needs the source."""
_DIFFERENCES_CHARACTERS: Final = 2800
"""The room for differences in a checkpoint, given the default `offset.metadata.max.bytes` of 4,096."""
_COPY_SETTINGS_S: Final = 2.0
"""How long a promotion lets the copier apply a new setting of the source. Afterwards it only names a difference."""
# Requests and final checkpoints are group offsets, which older brokers expire. They are committed again at this age.
_RECOMMIT_MS: Final = 3_600_000
_POLL_S: Final = 0.02
_TARGET_CHANGED: Final = Problem(Reason.LAGGING, "the target has changed during the promotion")


class Promotions:
    """Reads, stores and carries out requests for promotions."""

    def __init__(self, mirror: Mirror, topics: Topics, groups: Groups) -> None:
        self._mirror = mirror
        self._topics = topics
        self._groups = groups
        # The earliest time of the next attempt for each request, on the monotonic clock.
        self._retry_at: dict[Selector, float] = {}
        # Held while `Partition.record` is loaded or stored, so that a slow read cannot overwrite a newer final checkpoint.
        self._stored_state_lock = asyncio.Lock()

    async def read_requests(self) -> None:
        """Read the stored requests and final checkpoints. Raises RequestError."""
        mirror = self._mirror
        if mirror.spec.copy is not None:
            return
        async with self._stored_state_lock:
            await self._topics.load()
            stored = await fetch_offsets(mirror.target, PROMOTIONS_GROUP)
            for topic in mirror.topics.values():
                for partition in topic.partitions:
                    partition.record = read_checkpoint(stored, topic, partition.index)

    async def store_requests(self, requests: Mapping[Topic, Selector]) -> None:
        """Store requests for any copier of these topics. Raises RequestError."""
        entries = {topic.partitions[0]: Checkpoint(request=request) for topic, request in requests.items()}
        await self._mirror.store(PROMOTIONS_GROUP, entries)

    async def cancel_requests(self, topics: Sequence[Topic]) -> None:
        """Delete stored requests. Raises RequestError."""
        keys = [partition.key for topic in topics for partition in topic.existing]
        try:
            await delete_committed(self._mirror.target, PROMOTIONS_GROUP, keys)
        except RequestError as error:
            if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:  # The first request creates the group.
                raise

    async def advance(self) -> None:
        """Promote the topics that are requested and ready. Raises RequestError."""
        mirror = self._mirror
        await self.read_requests()
        await for_each(mirror.following(), self._notice_promotion)
        topics_by_request: dict[Selector, list[Topic]] = {}
        for topic in mirror.topics.values():
            request = None if topic.promoted else mirror.request(topic)
            if request is None:
                topic.step_problems.pop("promote", None)
                continue
            is_mirrored = bool(topic.partitions or topic.follows)
            if request.force and not is_mirrored:
                continue  # A forced promotion does not wait for a topic whose copy has not begun.
            topics_by_request.setdefault(request, []).append(topic)
        self._retry_at = {
            request: at for request, at in self._retry_at.items() if request in topics_by_request
        }
        for request, topics in topics_by_request.items():
            is_due = mirror.clock.monotonic() >= self._retry_at.get(request, -math.inf)
            if is_due and self._is_ready(request, topics):
                await self._attempt(request, topics)
        await self._renew_stored_entries()

    async def _notice_promotion(self, topic: Topic) -> None:
        """Find out whether another copier or a user has completed a promotion that has begun."""
        first = topic.partitions[0]
        if first.record is not None and first.record.final:
            with contextlib.suppress(RequestError):  # the next survey finds out as well
                if await is_promoted(self._mirror.target, first.key):
                    topic.promoted = True

    def _is_ready(self, request: Selector, topics: list[Topic]) -> bool:
        mirror = self._mirror
        if request.force:
            return "source" in mirror.attempted and all(topic.is_following for topic in topics)
        return "acls" in mirror.attempted and not any(progress.blockers(mirror, topic) for topic in topics)

    async def _attempt(self, request: Selector, topics: list[Topic]) -> None:
        """Try a promotion once, and record its problem and the time of the next attempt."""
        mirror = self._mirror
        try:
            if request.force:
                problem = await self._promote_with_force(request, topics)
            else:
                problem = await self._promote_guarded(request, topics)
        except RequestError as error:
            problem = problem_of(error, "promotion")
            self._topics.rediscover(Side.TARGET)
        finally:
            for topic in topics:
                topic.frozen = False
        is_rejected = problem is not None and problem.reason in (
            Reason.TARGET_REJECTED,
            Reason.PROMOTION_NOT_APPLIED,
        )
        self._retry_at[request] = mirror.clock.monotonic() + (_RETRY_REJECTED_S if is_rejected else _RETRY_S)
        for topic in topics:
            topic.note("promote", problem, mirror.clock.monotonic())

    async def _promote_guarded(self, request: Selector, topics: list[Topic]) -> Problem | None:
        """Promote completely copied topics, or return the problem that prevents it. Raises RequestError."""
        mirror = self._mirror
        partitions = await _stop_appending(topics)
        has_target_moved = await self._refresh_target_ends(partitions)
        if has_target_moved:
            return _TARGET_CHANGED
        problem = await self._copy_remainder(topics)
        if problem is not None:
            return problem

        # A topic copy has a fixed end, so its source need not be idle or available.
        is_topic_copy = mirror.spec.copy is not None
        timeout_s = _OPTIONAL_COMPARISON_S if is_topic_copy else None
        compared = await comparison.compare(mirror, self._groups, topics, final=True, timeout_s=timeout_s)
        if not is_topic_copy:
            if compared.blockers:
                return min(compared.blockers)
            problem = await self._check_idle(request, topics)
            if problem is not None:
                return problem

        # Another copier may have appended or promoted meanwhile, and its final checkpoints must stay.
        has_target_moved = await self._refresh_target_ends(partitions)
        if has_target_moved:
            return _TARGET_CHANGED
        await self._store_final_checkpoints(partitions, compared, forced=False, groups_copied=True)
        return await self._set_promoted(request, compared)

    async def _promote_with_force(self, request: Selector, topics: list[Topic]) -> Problem | None:
        """Promote topics with the records that they have. The source may be lost. Raises RequestError."""
        mirror = self._mirror
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FORCED_SOURCE_TIMEOUT_S):
                await offsets.watch_source(mirror, topics)
        partitions = await _stop_appending(topics)
        await self._refresh_target_ends(partitions)

        groups_copied = False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FORCED_SOURCE_TIMEOUT_S):
                has_source = all(topic.source for topic in topics)
                groups_problem = await self._groups.copy(topics)
                groups_copied = has_source and groups_problem is None
        compared = await comparison.compare(
            mirror, self._groups, topics, final=True, timeout_s=_OPTIONAL_COMPARISON_S
        )

        # Another copier may have appended or promoted meanwhile, and its final checkpoints must stay.
        await self._refresh_target_ends(partitions)
        await self._store_final_checkpoints(partitions, compared, forced=True, groups_copied=groups_copied)
        # The final checkpoints are wrong if another copier has appended while they were stored.
        await self._refresh_target_ends(partitions)
        for partition in partitions:
            if partition.record is None or partition.record.offset != partition.copied:
                return _TARGET_CHANGED
        return await self._set_promoted(request, compared)

    async def _set_promoted(self, request: Selector, compared: comparison.Result) -> Problem | None:
        """Make the compared topics writable, and return a problem if that fails for any topic."""
        mirror = self._mirror
        problems: list[Problem] = []

        async def set_promoted(topic: Topic) -> None:
            try:
                await alter_settings(mirror.target, topic.name, {MIRROR_PROMOTED: "true"})
            except RequestError as error:
                self._topics.rediscover(Side.TARGET)
                if error.code == ErrorCode.POLICY_VIOLATION:
                    # A Topic resource declares the settings, so the user must change them there.
                    message = f"{topic.name}: ready; set {MIRROR_PROMOTED} to true in its Topic: {error}"
                    problems.append(Problem(Reason.PROMOTION_NOT_APPLIED, message))
                else:
                    problems.append(problem_of(error, topic.name))
                return
            topic.promoted = True
            logger.info("%s: promoted%s", topic.name, " with force" if request.force else "")
            for text in compared.differences[topic]:
                logger.info("difference at the promotion: %s", printable(text))

        await for_each(compared.differences, set_promoted)
        return min(problems, default=None)

    async def _refresh_target_ends(self, partitions: list[Partition]) -> bool:
        """Record the target's current offsets in the partitions. Return whether any end has moved. Raises RequestError.

        The request is an AppendMirrored without records. Unlike ListOffsets, it fails if another copier has promoted the
        topic, so the records of new producers are never counted as copied.
        """
        target = self._mirror.target
        by_key = {partition.key: partition for partition in partitions}
        has_moved = False
        for broker, keys in target.by_leader(by_key).items():
            for first in range(0, len(keys), MAX_PARTITIONS):
                queried = [by_key[key] for key in keys[first : first + MAX_PARTITIONS]]
                request = AppendMirroredRequest(0, [partition.to_append(QUERY) for partition in queried])
                response = await target.append(broker, request)
                for partition, result in zip(queried, response.results, strict=True):
                    is_promoted = result.error_code == ErrorCode.POLICY_VIOLATION
                    is_replicating = result.high_watermark != result.log_end
                    if is_promoted or is_replicating:
                        raise RequestError(Side.TARGET, f"{partition.name} is being replicated or promoted")
                    check(Side.TARGET, result)
                    if result.log_end != partition.copied:
                        has_moved = True
                        partition.verified_epoch = None
                    partition.observe_target(result.log_end, result.last_stable_offset, result.log_start)
        return has_moved

    async def _copy_remainder(self, topics: list[Topic]) -> Problem | None:
        """Copy the last group offsets and deletions, and look for new settings. Raises RequestError."""
        mirror, started_at = self._mirror, self._mirror.clock.monotonic()
        if problem := await self._groups.copy(topics, final=True):
            return problem
        await offsets.follow_log_start(mirror, topics)
        if mirror.spec.copy is not None:
            return None
        self._topics.rediscover(Side.SOURCE)
        await self._topics.survey(mirror.source)
        if any(topic.settings_changed_at > started_at - _COPY_SETTINGS_S for topic in topics):
            return Problem(Reason.LAGGING, "the source's settings have changed during the promotion")
        return None

    async def _check_idle(self, request: Selector, topics: list[Topic]) -> Problem | None:
        """Return a problem unless the source is still idle and completely copied. Raises RequestError."""
        mirror = self._mirror
        failures = await offsets.compare_log_starts(mirror, topics)
        if not failures:
            failures = await offsets.watch_source(mirror, topics)
        if failures:
            raise failures[0]
        # The survey may have found another topic or partition, and the user may have cancelled the request.
        await self.read_requests()
        requested_topics = [
            topic
            for topic in mirror.topics.values()
            if not topic.promoted and mirror.request(topic) == request
        ]
        if requested_topics != topics:
            return Problem(Reason.LAGGING, "the selected topics have changed during the promotion")
        for topic in topics:
            blockers = progress.blockers(mirror, topic)
            if blockers:
                return blockers[0]
        return None

    async def _store_final_checkpoints(
        self, partitions: list[Partition], compared: comparison.Result, *, forced: bool, groups_copied: bool
    ) -> None:
        """Store the final checkpoints. If the target rejects their size, store only the number of the differences."""
        mirror = self._mirror
        finals = {
            partition: partition.state._replace(
                final=True,
                forced=forced,
                groups_copied=groups_copied,
                open_transaction=partition.stable if partition.stable != partition.copied else None,
                request=partition.record.request if partition.record else None,
                saved_ms=mirror.clock.now_ms(),
            )
            for partition in partitions
        }

        def with_differences(max_characters: int) -> dict[Partition, Checkpoint]:
            checkpoints = {}
            for partition, final in finals.items():
                # Partition 0 stores the differences of the whole topic.
                differences = compared.differences[partition.topic] if partition.index == 0 else []
                checkpoints[partition] = final.with_differences(differences, max_characters)
            return checkpoints

        try:
            await self._commit(with_differences(_DIFFERENCES_CHARACTERS))
        except RequestError as error:
            if error.code != ErrorCode.OFFSET_METADATA_TOO_LARGE:
                raise
            await self._commit(with_differences(0))

    async def _commit(self, finals: Mapping[Partition, Checkpoint]) -> None:
        mirror = self._mirror
        if mirror.spec.copy is not None:
            # A topic copy uses its own checkpoint group, because a tenant may use only the groups of its prefix.
            for partition, final in finals.items():
                partition.state = final
            await mirror.save(next(iter(finals)).topic)
            return
        async with self._stored_state_lock:
            await mirror.store(PROMOTIONS_GROUP, finals)
            for partition, final in finals.items():
                partition.record = final
        ends = {partition.key: Committed(final.offset) for partition, final in finals.items()}
        await commit_offsets(mirror.target, CUT_OVER_GROUP, ends)

    async def _renew_stored_entries(self) -> None:
        """Commit the entries of `PROMOTIONS_GROUP` again before they expire."""
        now_ms = self._mirror.clock.now_ms()
        expiring = {
            partition: partition.record
            for topic in self._mirror.topics.values()
            for partition in topic.existing
            if partition.record is not None and now_ms - (partition.record.saved_ms or 0) > _RECOMMIT_MS
        }
        if expiring:
            await self._mirror.store(PROMOTIONS_GROUP, expiring)


async def _stop_appending(topics: list[Topic]) -> list[Partition]:
    """Freeze the topics, wait for the appends in flight, and return the partitions that the target has."""
    for topic in topics:
        topic.frozen = True
    partitions = [partition for topic in topics for partition in topic.existing]
    while any(partition.appending for partition in partitions):  # noqa: ASYNC110 - every append has a timeout
        await asyncio.sleep(_POLL_S)
    return partitions
