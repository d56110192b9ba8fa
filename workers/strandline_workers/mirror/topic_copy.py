"""Implements `strandline topics copy`, which copies a topic as it was at some time into a new topic.

A typical use is to recover the state from before an application wrote bad records. The source may be in the same
cluster or in another. The copy keeps all offsets, and ends in each partition at the *cut*, the first offset that is not
copied.

The records are moved by the `Copier` of mirrors. This module decides what to copy, and whether the result is usable:

1. `TopicCopier.plan` finds the cut and the settings of the copy, and rejects a copy that would be incomplete.
2. `TopicCopier.run` runs a copier up to the cut. It then *promotes* the copy, which opens it to producers.
3. `TopicCopier.result_warnings` describes what the finished copy may lack.

The copier stores the cut in its checkpoints in the target, so an interrupted command resumes with the same cut.

Compaction is the main danger. If a key has one record before the cut and one after it, the source's log cleaner may
have removed the first, and the copy would lack the key. The command therefore looks for missing offsets below the cut
of a compacted topic. See docs/design/tools.md#the-copier.

The command never resumes a topic whose checkpoints have no cut, because that topic belongs to a Mirror.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from strandline_broker.seams.clock import Clock
from strandline_broker.seams.network import Network
from strandline_client.errors import CommandError
from strandline_client.kafka.cluster import Cluster, Leader
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError, result_of
from strandline_client.kafka.model import Key, Setting
from strandline_client.kafka.requests.access import describe_acls
from strandline_client.kafka.requests.configs import topic_settings
from strandline_client.kafka.requests.groups import delete_group, fetch_offsets
from strandline_client.kafka.requests.offsets import (
    EARLIEST,
    LATEST,
    MAX_OFFSET,
    ListedOffset,
    list_extents,
    list_offsets_at,
)
from strandline_client.kafka.requests.topics import create_topic
from strandline_client.kafka.retry import RetryPolicy, retry
from strandline_client.offsets import LOOKAHEAD_OFFSETS, describe_lost_partitions, name_offsets
from strandline_client.reading import gaps
from strandline_client.reading.fetch import Batches, Empty, fetch_one
from strandline_cluster.access.acl import AclRule, ResourceType
from strandline_cluster.settings.mirroring import MIRROR_SOURCE, checkpoint_group, is_following, mirror_source
from strandline_cluster.validation.quantity import duration_in_words, format_time
from strandline_protocol import batch
from strandline_protocol.errors import DecodeError, ErrorCode
from strandline_protocol.primitives import Buffer
from strandline_workers.mirror import checkpoint, groups, older_sources, rules
from strandline_workers.mirror.clusters import connect
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.records import FETCH_BYTES
from strandline_workers.mirror.spec import MirrorSpec, Selector, TopicCopy
from strandline_workers.mirror.status import UNAVAILABLE, MirrorStatus, Problem, Reason

_POLL_S: Final = 0.1
# The command gives up after this long without progress, not counting the throttle that follows progress. Running it
# again resumes the copy.
_GIVE_UP_S: Final = 120.0
_RETRIES: Final = RetryPolicy(timeout_s=30.0)
# A checkpoint may have the problem of an earlier run, so the copier gets this long to make progress.
_STALLED_S: Final = 3.0
# The problems that may end by themselves, so the command continues to wait. Any other problem ends the command.
_RETRIED_REASONS: Final = (*UNAVAILABLE, Reason.SETTINGS_DIFFER, Reason.SOURCE_DAMAGED, Reason.LAGGING)
# What the metadata shows for a partition whose PartitionSet, the resource that records its leader, is lost. A partition
# that merely waits for an election also has no leader, but keeps its epoch.
_LOST_LEADER: Final = Leader(broker=-1, epoch=-1)
_RETENTION: Final = "retention.ms"
_UPLOADS: Final = "remote.storage.enable"
_MAX_RETENTION_MS: Final = (1 << 63) - 1
# The command warns about a source whose retention is shorter than this. Such a value may be the very mistake that the
# user wants to undo, and the copy would inherit it.
_SHORT_RETENTION_MS: Final = 3_600_000
_PERMISSIONS: Final = (
    "Read and DescribeConfigs on the source; Create, Read, Write, Delete, DescribeConfigs and AlterConfigs on the new "
    "topic; and Read on the group <new topic>.mirror"
)


@dataclass(frozen=True)
class CopyRequest:
    """The arguments of the command."""

    source: str
    name: str
    """The name of the new topic."""
    until_ms: int | None
    """Each partition is copied up to its first record at or after this time. None copies everything."""
    groups: Mapping[str, str] = field(default_factory=dict)
    """The new name of each group whose offsets are copied."""
    allow_incomplete: bool = False
    """Whether to accept a copy that lacks compacted records, or oldest records that are unavailable."""
    restored_id: str = ""
    """Set if the source is a temporary cluster that was restored from a bucket, and whose records never change.

    Each run has another such cluster, so `mirror.source` has this id of the restored state instead of the cluster's id.
    """
    groups_without_offsets: int = 0
    """How many of `groups` the caller has already reported as having no offsets in the source."""


class CopyPlan(NamedTuple):
    """What will be copied."""

    ends: Mapping[int, int]
    """The first offset of each partition that is not copied."""
    starts: Mapping[int, int]
    """The first offset of each partition that must be copied."""
    is_resumed: bool
    """Whether an interrupted run has begun this copy."""
    cut_ms: int | None
    """No record at or after `ends` was written before this time. None if an earlier run chose other ends."""
    settings: Mapping[str, str]
    """The topic settings that replace those of the source."""
    warnings: list[str]


class TopicCopier:
    """Performs one copy. Call `plan`, `run`, `result_warnings` and `close` in this order. Failures raise CommandError."""

    def __init__(
        self,
        request: CopyRequest,
        endpoint: Endpoint,
        network: Network,
        clock: Clock,
        rng: random.Random,
        source_endpoint: Endpoint | None = None,
    ) -> None:
        """`endpoint` is the cluster of the copy. It also has the source, unless `source_endpoint` is given."""
        self._request = request
        self._target_endpoint, self._source_endpoint = endpoint, source_endpoint or endpoint
        self._network, self._clock, self._rng = network, clock, rng
        self._source = connect(Side.SOURCE, lambda: self._source_endpoint, network, clock, rng)
        self._target = connect(Side.TARGET, lambda: self._target_endpoint, network, clock, rng)

    @property
    def _is_one_cluster(self) -> bool:
        return self._source.id == self._target.id

    def close(self) -> None:
        """Close the connections."""
        self._source.connections.close()
        self._target.connections.close()

    async def check_name(self) -> dict[str, str] | None:
        """Return the settings of the topic that has the copy's name. If there is none, check that it may be created.

        This does not use the source, so a caller can find a mistake before it prepares an expensive one.
        """
        name = self._request.name

        async def check() -> dict[str, str] | None:
            await _refresh_topic(self._target, name)
            if name in self._target.topics:
                return {key: setting.value for key, setting in (await self._copy_settings()).items()}
            await create_topic(self._target, name, 1, {}, validate_only=True)
            return None

        try:
            return await retry(self._target, _RETRIES, check)
        except RequestError as error:
            raise self._explain(error) from None

    async def has_checkpoints(self) -> bool:
        """Return whether the group that holds the copy's progress has offsets. Raises RequestError."""
        group = checkpoint_group(self._request.name)
        return bool(await retry(self._target, _RETRIES, lambda: fetch_offsets(self._target, group)))

    async def has_offsets(self, group: str) -> bool:
        """Return whether a group of the target has offsets in the copy. Raises RequestError."""
        read = partial(groups.has_offsets, self._target, group, self._request.name)
        return await retry(self._target, _RETRIES, read)

    async def delete_checkpoints(self) -> list[str]:
        """Delete the checkpoints of a complete copy. Return a warning if they remain."""
        name, group = self._request.name, checkpoint_group(self._request.name)

        async def delete() -> None:
            await _refresh_topic(self._target, name)
            await delete_group(self._target, group)

        try:
            await retry(self._target, _RETRIES, delete)
        except RequestError as error:
            return [f"the copy is complete, but the group {group}, which held its progress, remains: {error}"]
        return []

    async def plan(self) -> CopyPlan:
        """Find the cut and check that the copy is possible. This changes nothing."""
        plan = await self._retrying(self._plan)
        await self._check_compaction(plan)
        return plan

    async def run(self, plan: CopyPlan, show_progress: Callable[[MirrorStatus], None]) -> MirrorStatus:
        """Copy the records, make the copy writable, and return its status."""
        request = self._request
        selected = (Selector(request.source),)
        copy = TopicCopy(
            request.name,
            plan.ends,
            request.groups,
            plan.settings,
            plan.starts,
            request.allow_incomplete,
            request.restored_id,
        )
        spec = MirrorSpec(selected, copy=copy)
        copier = Copier(
            spec,
            lambda: self._source_endpoint,
            lambda: self._target_endpoint,
            network=self._network,
            clock=self._clock,
            rng=self._rng,
        )
        task = asyncio.create_task(copier.run())
        try:
            await self._wait_for_copier(copier, task, lambda status: status.lag == 0, show_progress)
            # The cleaner may have run since the plan. If the source is still complete, it was complete for the copier.
            await self._check_compaction(plan)
            copier.update(replace(spec, promote=selected))
            await self._wait_for_copier(copier, task, lambda status: status.promoted, show_progress)
            return await copier.outcome()
        except CommandError as error:
            raise CommandError(
                f"{error.message}. {request.name} is not writable, if it was created. Run this command again to "
                f"resume, or remove it with: strandline topics delete {request.name}"
            ) from None
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def result_warnings(self, plan: CopyPlan) -> list[str]:
        """Describe what a complete copy may lack or lose."""
        checks: dict[str, Callable[[], Awaitable[list[str]]]] = {
            "a shortened retention": self._retention_warnings,
            "older records after the cut": lambda: self._order_warnings(plan),
            "earlier compaction": lambda: self._compaction_warnings(plan),
        }
        warnings = []
        for subject, run_check in checks.items():
            try:
                warnings += await run_check()
            except (CommandError, DecodeError) as error:
                # The copy is complete, even if its source is gone or unreadable by now.
                warnings.append(f"the copy is complete, but could not be checked for {subject}: {error}")
        return warnings

    async def _order_warnings(self, plan: CopyPlan) -> list[str]:
        """Warn if records from before the requested time lie shortly after the cut.

        Producers choose timestamps, so an older record can follow a newer one. The copy is a prefix of the log, so it
        cannot include such a record. Only the first `LOOKAHEAD_OFFSETS` offsets after the cut are searched.
        """
        source, until_ms = self._request.source, self._request.until_ms
        if until_ms is None or plan.cut_ms is None:
            return []
        ends = await self._retrying(lambda: self._list_offsets(LATEST))
        older = {}
        for index, cut in plan.ends.items():
            offsets = range(cut, ends[index].offset)[:LOOKAHEAD_OFFSETS]
            offset = await self._find_older_record(index, offsets, plan.cut_ms)
            if offset is not None:
                older[source, index] = offset
        warning = (
            f"timestamps are out of order, so some records from before --until are not copied: {name_offsets(older)}; "
            "a later time includes them"
        )
        return [warning] if older else []

    async def _find_older_record(self, index: int, offsets: range, time_ms: int) -> int | None:
        """Return the first of these offsets whose record is from before a time, or None."""
        position = offsets.start
        while position < offsets.stop:
            batches = await self._retrying(partial(self._fetch, index, position))
            for data in batches:
                header = batch.read_header(data)
                if not header.is_control:
                    for record in batch.iter_records(data):
                        if record.offset in offsets and record.timestamp < time_ms:
                            return record.offset
                position = max(position, header.next_offset)
                if position >= offsets.stop:
                    break
        return None

    async def _compaction_warnings(self, plan: CopyPlan) -> list[str]:
        """Warn about missing offsets that `_check_compaction` has not looked for.

        That check trusts the source's current settings. But a user may have changed them after the cleaner ran, so a
        gap may still mean that keys are missing.
        """
        if self._request.allow_incomplete:
            return []
        settings = await self._retrying(self._source_settings)
        if self._may_compact_after_cut(plan, settings):
            return []  # `_check_compaction` covers this case.
        gap = await self._describe_compaction_gap(plan, settings)
        if gap is None:
            return []
        return [
            (
                f"compaction has removed {gap}; if cleanup.policy or min.compaction.lag.ms has changed since the time of "
                "the copy, keys may be missing or have an older value"
            )
        ]

    async def _retention_warnings(self) -> list[str]:
        """Describe each unlimited retention setting of the source that a tenant's limit has replaced in the copy."""
        name = self._request.name
        in_source = await self._retrying(self._source_settings)
        in_copy = await self._retrying(self._copy_settings)
        warnings = []
        for key in (_RETENTION, "retention.bytes"):
            is_replaced = in_source[key].value == "-1" and in_copy[key].value != "-1"
            if is_replaced and "delete" in in_copy["cleanup.policy"].value:
                warnings.append(
                    f"{name} has {key}={in_copy[key].value} instead of -1, its tenant's limit, so old records may expire "
                    "at once"
                )
        return warnings

    async def _wait_for_copier(
        self,
        copier: Copier,
        task: asyncio.Task[None],
        is_done: Callable[[MirrorStatus], bool],
        show_progress: Callable[[MirrorStatus], None],
    ) -> MirrorStatus:
        """Return the copier's status once `is_done` accepts it. Raises CommandError if the copy makes no progress."""
        lag, progressed_at = None, self._clock.monotonic()
        resumes_at = progressed_at
        while True:
            finished, _ = await asyncio.wait([task], timeout=_POLL_S)
            if finished:
                break
            status, now = copier.status(), self._clock.monotonic()
            if copier.ready and is_done(status):
                return status
            show_progress(status)
            if status.lag != lag:
                lag, progressed_at = status.lag, now
                resumes_at = max([now, *copier.mirror.throttled_until.values()])
            problems = status.all_problems()
            if now > progressed_at + _STALLED_S:
                self._raise_permanent_problem(problems)
            if now > resumes_at + _GIVE_UP_S:
                problems += [blocker for topic in status.topics for blocker in topic.blockers]
                cause = f": {problems[0].message}" if problems else ""
                raise CommandError(f"no progress for {_GIVE_UP_S:.0f} s{cause}")
        task.result()
        raise AssertionError("the copier runs until it is cancelled")

    def _raise_permanent_problem(self, problems: list[Problem]) -> None:
        """Raise CommandError for the first problem that a retry cannot solve, with advice that suits this command."""
        for reason, message in problems:
            if reason is Reason.SOURCE_DELETED:
                raise CommandError(f"{self._request.source} was deleted during the copy")
            if reason is Reason.ACCESS_DENIED:
                raise CommandError(f"{message.rpartition(';')[0]}; the copy needs {_PERMISSIONS}")
            if reason is Reason.TOMBSTONES_MAY_BE_MISSING and not self._request.allow_incomplete:
                raise CommandError(
                    message.replace(rules.COPY_AGAIN, "pass --allow-incomplete to accept that")
                )
            if reason not in _RETRIED_REASONS:
                raise CommandError(message.removesuffix(f"; {rules.COPY_AGAIN}"))

    async def _retrying[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `work`, which is repeated with new metadata after a failure such as an election."""

        async def attempt() -> T:
            await self._refresh()
            return await work()

        try:
            return await retry(self._source, _RETRIES, attempt)
        except RequestError as error:
            raise self._explain(error) from None

    def _explain(self, error: RequestError) -> CommandError:
        is_remote = self._source_endpoint is not self._target_endpoint
        message = f"the {error.side} cluster: {error}" if is_remote else str(error)
        if problem_of(error).reason is Reason.ACCESS_DENIED:
            return CommandError(f"{message}; the copy needs {_PERMISSIONS}")
        return CommandError(message)

    async def _refresh(self) -> None:
        """Read the metadata of the source and of the copy. Raises RequestError or CommandError."""
        source = self._request.source
        await _refresh_topic(self._source, source)
        await _refresh_topic(self._target, self._request.name)
        if source not in self._source.topics:
            option = "" if self._is_one_cluster else f" --server {self._source_endpoint.servers}"
            raise CommandError(f"there is no topic {source}; list topics with: strandline topics{option}")

    async def _plan(self) -> CopyPlan:
        """Make one attempt to plan the copy, with the current metadata. Raises RequestError or CommandError."""
        request, now_ms = self._request, self._clock.now_ms()
        if self._is_one_cluster and request.source == request.name:
            raise CommandError(
                "the source and the target are the same cluster, so the copy needs a name of its own"
            )
        leaders = self._source.topics[request.source].leaders
        lost = [index for index, leader in leaders.items() if leader == _LOST_LEADER]
        if lost:
            raise CommandError(describe_lost_partitions(request.source, lost))
        source_id = request.restored_id or self._source.id or ""
        origin = mirror_source(source_id, self._source.topics[request.source].id_text)
        stored_ends = await self._stored_ends(origin)
        ends = await self._requested_ends()
        cut_ms = now_ms if request.until_ms is None else min(request.until_ms, now_ms)
        is_same_cut = not stored_ends or stored_ends == ends
        if stored_ends:
            # An interruption can leave the checkpoints of only some partitions. The others have no records yet.
            ends = {
                index: stored_ends.get(index, ends[index])
                for index in self._target.topics[request.name].leaders
            }
        starts = await self._find_starts(ends, is_resumed=bool(stored_ends))
        # A search for timestamp 0 returns each partition's first record, and that record's timestamp.
        first_records = await self._list_offsets(0)
        first_timestamps = [
            row.timestamp_ms for index, row in first_records.items() if row.offset < ends.get(index, 0)
        ]
        if not first_timestamps and not stored_ends:
            before = f" from before {format_time(request.until_ms)}" if request.until_ms is not None else ""
            raise CommandError(f"{request.source} has no records{before}, so there is nothing to copy")
        source_settings = await self._source_settings()
        settings = rules.copied_settings(source_settings) | {MIRROR_SOURCE: origin}
        oldest_ms = min(first_timestamps, default=now_ms)
        warnings = [*await self._access_warnings(), *self._expiry_warnings(settings, now_ms - oldest_ms)]
        plan = CopyPlan(ends, starts, bool(stored_ends), cut_ms if is_same_cut else None, {}, warnings)
        plan = await self._with_retention(plan, settings, oldest_ms)
        # Records that the source keeps out of the bucket must not get there through a copy.
        if source_settings.get(_UPLOADS) == Setting("false", is_explicit=True):
            return plan._replace(settings={**plan.settings, _UPLOADS: "false"})
        return plan

    async def _requested_ends(self) -> dict[int, int]:
        """Return the cut of each partition: its first record at or after `--until`, or otherwise its end."""
        # The end is read first, so that a record which arrives meanwhile cannot get below the cut unchecked.
        latest = await self._list_offsets(LATEST)
        ends = {index: row.offset for index, row in latest.items()}
        if self._request.until_ms is not None:
            at_time = await self._list_offsets(self._request.until_ms)
            ends |= {index: row.offset for index, row in at_time.items() if row.offset != MAX_OFFSET}
        return ends

    async def _find_starts(self, ends: Mapping[int, int], *, is_resumed: bool) -> dict[int, int]:
        """Return where the copy of each partition starts. Raises CommandError if that would omit unavailable records."""
        source, allow_incomplete = self._request.source, self._request.allow_incomplete
        keys = [(source, index) for index in self._source.topics[source].leaders]
        starts = {}
        extents = await list_extents(self._source, keys)
        for (_, index), result in sorted(extents.items()):
            extent = result_of(result)
            gap = gaps.unavailable_in(range(ends.get(index, 0)), extent)
            # An earlier run may have copied these records. Otherwise the copier stalls at them.
            if gap is not None and not allow_incomplete and not is_resumed:
                step = (
                    "find the cause with `strandline status`, or pass --allow-incomplete to copy what remains"
                )
                raise gaps.MissingRecordsError(source, index, gap, step)
            starts[index] = (
                max(extent.log_start, extent.readable_from) if allow_incomplete else extent.log_start
            )
        return starts

    def _expiry_warnings(self, settings: Mapping[str, str], oldest_age_ms: int) -> list[str]:
        """Warn if a source in another cluster has records that its retention may delete during the copy.

        Such records are common in a cluster that was restored to an earlier time.
        """
        has_expired = (
            "delete" in settings["cleanup.policy"] and 0 <= int(settings[_RETENTION]) < oldest_age_ms
        )
        warning = (
            f"{self._request.source} has records older than its retention.ms, which the source cluster may delete "
            "during the copy; unless it is a temporary cluster of `tier restore`, raise retention.ms there"
        )
        may_delete = not self._is_one_cluster and not self._request.restored_id
        return [warning] if has_expired and may_delete else []

    async def _stored_ends(self, origin: str) -> dict[int, int]:
        """Return the cut that an interrupted run has stored, by partition, or an empty dict if there is none.

        `origin` is the value of `mirror.source` that a copy of this source has. Raises CommandError if a topic with the
        name of the copy exists and is not such an unfinished copy.
        """
        name = self._request.name
        existing = self._target.topics.get(name)
        if existing is None:
            return {}
        settings = {key: setting.value for key, setting in (await self._copy_settings()).items()}
        if not is_following(settings) or settings[MIRROR_SOURCE] != origin:
            raise CommandError(f"the topic {name} exists already; choose another name")
        offsets = await fetch_offsets(self._target, checkpoint_group(name))
        cuts = {}
        for (_, index), committed in offsets.items():
            stored = checkpoint.decode(committed.offset, committed.metadata, existing.id_text)
            if stored is None:
                continue
            # A checkpoint without a cut was written by a Mirror. This command must not adopt that topic, because it would
            # promote the topic and so end the mirroring.
            if stored.cut is None:
                raise CommandError(
                    f"the topic {name} exists already and belongs to a Mirror; choose another name"
                )
            cuts[index] = stored.cut
        return cuts

    async def _with_retention(self, plan: CopyPlan, settings: Mapping[str, str], oldest_ms: int) -> CopyPlan:
        """Return the plan with the copy's `retention.ms`, and check that the target would create the copy.

        Copied records keep their timestamps, so the oldest ones would expire soon. The copy's retention is therefore longer
        than the source's by the age of the oldest record, unless a tenant's limit forbids that.
        """
        retention_ms = int(settings[_RETENTION])
        if retention_ms < 0 or "delete" not in settings["cleanup.policy"]:
            await self._validate_creation(plan, settings)
            return plan
        name, age_ms = self._request.name, max(self._clock.now_ms() - oldest_ms, 0)
        if name in self._target.topics:
            # An interrupted run has created the copy, which keeps the retention that it got then.
            return plan._replace(settings={_RETENTION: (await self._copy_settings())[_RETENTION].value})
        raised = {_RETENTION: str(min(retention_ms + age_ms, _MAX_RETENTION_MS))}
        try:
            await self._validate_creation(plan, {**settings, **raised})
        except RequestError as error:
            if error.code != ErrorCode.POLICY_VIOLATION:
                raise
            await self._validate_creation(plan, settings)
            expiry = format_time(max(oldest_ms + retention_ms, self._clock.now_ms()))
            warning = f"records of {name} begin to expire at {expiry}, because its retention cannot be raised: {error}"
            return plan._replace(warnings=[*plan.warnings, warning])
        if retention_ms < _SHORT_RETENTION_MS:
            source = self._request.source
            step = (
                "make a new copy with --as-of a time before that setting"
                if self._request.restored_id
                else f"raise retention.ms of {source} and make a new copy"
            )
            warning = (
                f"{source} has a retention of only {duration_in_words(retention_ms)}, after which the copied records "
                f"begin to expire too; to keep them, {step}"
            )
            plan = plan._replace(warnings=[*plan.warnings, warning])
        return plan._replace(settings=raised)

    async def _validate_creation(self, plan: CopyPlan, settings: Mapping[str, str]) -> None:
        """Raise RequestError if the target would not create the copy with these settings. This creates nothing."""
        if self._request.name not in self._target.topics:
            await create_topic(self._target, self._request.name, len(plan.ends), settings, validate_only=True)

    async def _access_warnings(self) -> list[str]:
        """Warn if the copy may be less protected than the source, because the command copies no ACLs."""
        source, name = self._request.source, self._request.name
        effect = "With allowEveryoneIfNoAclFound, a topic without ACLs is open to all clients"
        try:
            acls = await describe_acls(self._target)
        except RequestError as error:
            if error.code != ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
                raise
            return [f"ACLs are not copied, so only wildcard and prefixed ACLs apply to {name}. {effect}"]
        if not self._is_one_cluster:
            is_uncovered = acls is not None and not any(_acl_applies_to(acl, name) for acl in acls)
            return [f"ACLs are not copied, and none applies to {name}. {effect}"] if is_uncovered else []
        lost = [acl for acl in acls or () if _acl_applies_to(acl, source) and not _acl_applies_to(acl, name)]
        return [f"{len(lost)} of the ACLs of {source} do not apply to {name}. {effect}"] if lost else []

    async def _check_compaction(self, plan: CopyPlan) -> None:
        """Raise CommandError if a record after the cut may have replaced one before it."""
        if self._request.allow_incomplete:
            return
        settings = await self._retrying(self._source_settings)
        if not self._may_compact_after_cut(plan, settings):
            return
        gap = await self._describe_compaction_gap(plan, settings)
        if gap is not None:
            raise CommandError(
                f"compaction has removed {gap}, so keys that changed later may be missing from the copy or have an "
                "older value; pass --allow-incomplete to copy what remains"
            )

    def _may_compact_after_cut(self, plan: CopyPlan, settings: Mapping[str, Setting]) -> bool:
        """Return whether the source's settings let the cleaner replace a record below the cut with a later one."""
        is_compacted = "compact" in settings["cleanup.policy"].value
        # The cleaner does not read records that are younger than this lag, so none after the cut has replaced another.
        lag_ms = int(settings["min.compaction.lag.ms"].value)
        is_protected = plan.cut_ms is not None and self._clock.now_ms() < plan.cut_ms + lag_ms
        return is_compacted and not is_protected

    async def _describe_compaction_gap(self, plan: CopyPlan, settings: Mapping[str, Setting]) -> str | None:
        """Describe the first gap below the cut that compaction may have left in a source with these settings."""
        source = self._request.source
        ends = await self._retrying(lambda: self._list_offsets(LATEST))
        starts = await self._retrying(lambda: self._list_offsets(EARLIEST))
        has_retention = "delete" in settings["cleanup.policy"].value
        for index, cut in plan.ends.items():
            if ends[index].offset <= cut:
                continue  # Without a later record, compaction has left the last value of every key.
            start = starts[index].offset
            # Whatever the policy is now, earlier compaction may have left a gap anywhere below the cut.
            offset = await self._first_missing_offset(index, start, cut, has_retention=has_retention)
            if offset is not None:
                return f"records of {source}-{index} at offset {offset}"
            # The cleaner can move the log start of a topic without retention, which also leaves offsets missing.
            if start and not has_retention:
                return f"records of {source}-{index}"
        return None

    async def _first_missing_offset(
        self, index: int, position: int, cut: int, *, has_retention: bool
    ) -> int | None:
        """Read a source partition from `position` up to `cut`, and return the first offset that has no record, or None.

        If the topic has retention, offsets that expire during the scan are skipped, because compaction has not removed
        them.
        """
        while position < cut:
            try:
                batches = await self._retrying(partial(self._fetch, index, position))
            except CommandError:
                # Scanning a large topic takes so long that retention can overtake the scan.
                starts = await self._retrying(lambda: self._list_offsets(EARLIEST))
                if not has_retention or starts[index].offset <= position:
                    raise
                position = starts[index].offset
                continue
            for data in batches:
                header = batch.read_header(data)
                has_every_offset = header.record_count > header.last_offset_delta
                if has_every_offset and header.base_offset <= position:
                    position = max(position, header.next_offset)
                    continue
                for record in batch.iter_records(data):
                    if record.offset == position:
                        position += 1
                if position < min(cut, header.next_offset):
                    return position
        return None

    async def _fetch(self, index: int, offset: int) -> list[Buffer]:
        """Return at least one batch of a source partition. Raises RequestError."""
        source = self._request.source
        result = await fetch_one(self._source, (source, index), offset, FETCH_BYTES)
        if isinstance(result, Empty):
            raise RequestError(
                Side.SOURCE, f"{source}-{index}: the leader returns no records at offset {offset}"
            )
        if not isinstance(result, Batches):
            raise result.error
        return [result.data[start : start + header.size] for start, header in batch.iter_batches(result.data)]

    async def _source_settings(self) -> Mapping[str, Setting]:
        return older_sources.translate_settings(await topic_settings(self._source, self._request.source))

    async def _copy_settings(self) -> Mapping[str, Setting]:
        return await topic_settings(self._target, self._request.name)

    async def _list_offsets(self, which: int) -> dict[int, ListedOffset]:
        """Return an offset of each source partition. See `list_offsets`."""
        cluster, source = self._source, self._request.source
        keys = [(source, index) for index in cluster.topics[source].leaders]
        results: dict[Key, ListedOffset | RequestError] = {}
        for broker, led_keys in cluster.by_leader(keys).items():
            results |= await list_offsets_at(cluster, broker, led_keys, which)
        return {index: result_of(result) for (_, index), result in results.items()}


async def _refresh_topic(cluster: Cluster, name: str) -> None:
    """Read the metadata of a topic, which need not exist. Raises RequestError."""
    await cluster.refresh([name])
    if error := cluster.topic_errors.get(name):
        raise RequestError(cluster.side, f"{name}: {error}", error.code)


def _acl_applies_to(acl: AclRule, topic: str) -> bool:
    return acl.resource_type is ResourceType.TOPIC and rules.overlaps(acl, [Selector(topic)])
