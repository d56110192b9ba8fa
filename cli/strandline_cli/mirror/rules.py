"""The copier's decisions (design section 6.9). Pure: no request, no clock and no state.

| section | decides |
|---|---|
| settings | which topic settings the target gets |
| batches | which batches of a fetch response continue the target's log |
| history | whether the source still has the records that were copied, and those that come next |
| promotion | what a promotion waits for, and what a forced one gives up |
| ACLs | which rules to create and to delete in the target |

A `position` is the end offset of the target's log. A `cut` is the offset at which a topic copy ends. The target is never
truncated, so a partition *stalls* (stops copying, and reports a problem) whenever the source's history is in doubt.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import Enum
from typing import Final, NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.wire import batch
from strandline_broker.wire.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_broker.wire.compression import Compression
from strandline_broker.wire.primitives import Buffer
from strandline_cli.mirror.checkpoint import INCOMPLETE_MS, Checkpoint
from strandline_cli.mirror.spec import MirrorSpec, Selector
from strandline_cli.mirror.status import PartitionStatus, Problem, Reason, format_time
from strandline_cluster.acl import (
    IMPLIED_BY,
    WILDCARD,
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    check_rule,
    placeholder,
)
from strandline_cluster.topic_config import TOPIC_CONFIGS, InvalidTopicConfig

QUIET_S: Final = 10.0
"""A guarded promotion waits until the source has received nothing for this long."""
COPY_AGAIN: Final = "delete the topic in the target to copy it again, or promote it with force"
CHANGED_HISTORY: Final = (Reason.DIVERGED, Reason.SOURCE_TRUNCATED)
_LENGTH: Final = slice(batch.LENGTH_OFFSET, batch.LOG_OVERHEAD)
_CLOCK_SKEW_MS: Final = 300_000
"""How far the clock of the target's brokers may be ahead of the copier's."""

# -- settings -----------------------------------------------------------------------------------------------------------

# These decide which records exist or are accepted, so they are copied even if the source has them from a broker default.
_ALWAYS_COPIED: Final = (
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
)
# Storage and replication are the target cluster's choice.
_NEVER_COPIED: Final = ("mirror.", "remote.", "local.", "leader.", "follower.", "min.insync.", "unclean.")


class Setting(NamedTuple):
    """The effective value of a topic setting."""

    value: str
    is_explicit: bool
    """Whether the topic sets it, as opposed to a default."""


def is_copied(name: str) -> bool:
    """Return whether a setting is copied if the source topic sets it."""
    config = TOPIC_CONFIGS.get(name)
    return config is not None and config.supported and not name.startswith(_NEVER_COPIED)


def copied_settings(source: Mapping[str, Setting]) -> dict[str, str]:
    """Return the settings that the target topic gets, in canonical form."""
    settings = {}
    for name, (value, is_explicit) in source.items():
        if is_copied(name) and (is_explicit or name in _ALWAYS_COPIED):
            try:
                settings[name] = TOPIC_CONFIGS[name].normalise(value)
            except InvalidTopicConfig:
                if name in _ALWAYS_COPIED:
                    settings[name] = value  # the target rejects it, which is safer than a default
    return settings


def changed_settings(wanted: Mapping[str, str], target: Mapping[str, Setting]) -> dict[str, str]:
    """Return the settings to change in the target. `max.message.bytes` only grows, because old batches may need it."""
    changes = {
        name: value for name, value in wanted.items() if name not in target or target[name].value != value
    }
    size = "max.message.bytes"
    if size in changes and size in target:
        would_shrink = changes[size].isdigit() and int(changes[size]) < int(target[size].value)
        if would_shrink:
            del changes[size]
    return changes


def is_repartition_topic(name: str, settings: Mapping[str, str]) -> bool:
    """Return whether Kafka Streams deletes this topic's records as soon as it has processed them.

    No copier can keep ahead of that, and no application needs those records. Retention could delete unprocessed ones.
    """
    has_retention = any(settings.get(limit) != "-1" for limit in ("retention.ms", "retention.bytes"))
    return name.endswith("-repartition") and settings.get("cleanup.policy") == "delete" and not has_retention


# -- batches ------------------------------------------------------------------------------------------------------------


class Chunk(NamedTuple):
    """Whole batches to append."""

    records: Buffer
    end: int
    """The target's log end after the append."""
    epoch: int | None = None
    """The source's leader epoch of the last batch."""
    epoch_start: int | None = None
    first_gap: int | None = None
    """The first offset that has no record."""
    is_empty: bool = False
    """Whether compaction has removed the records of all these batches."""


def take_batches(name: str, records: Buffer, position: int, cut: int | None) -> Chunk | Problem | None:
    """Return the part of a fetch response that continues a log which ends at `position`, or None if there is none.

    Nothing from `cut` on is taken. Empty batches after the last record are left for the next chunk, because the target
    merges them with the gap that follows. A problem is returned once the batches before it are copied.
    """
    view = memoryview(records)
    start = stop = 0  # The batches that are taken so far are `view[start:stop]`.
    end = position  # The target's log end after these batches.
    epoch: int | None = None
    epoch_start: int | None = None
    first_gap: int | None = None
    chunk: Chunk | None = None
    while end != cut:
        header = _read_header(name, view[stop:], end)
        if header is None:
            break
        if isinstance(header, Problem):
            return chunk or header
        if header.next_offset <= position and stop == start:
            # The target already has this batch.
            start = stop = stop + header.size
            continue
        if header.base_offset < end:
            return Problem(
                Reason.DIVERGED, f"{name}: the target ends inside a batch, at offset {end}; {COPY_AGAIN}"
            )
        # Offsets without a record can precede the batch, or lie inside it.
        if first_gap is None and (
            header.base_offset > end or header.record_count <= header.last_offset_delta
        ):
            first_gap = end
        if header.leader_epoch != epoch:
            epoch, epoch_start = header.leader_epoch, header.base_offset
        if cut is not None and header.next_offset > cut:
            try:
                tail = _truncated(view[stop : stop + header.size], header, cut)
            except DecodeError as error:
                return chunk or damaged(name, end, str(error))
            return Chunk(bytes(view[start:stop]) + tail, cut, epoch, epoch_start, first_gap)
        stop, end = stop + header.size, header.next_offset
        # An empty batch extends the chunk only while the chunk has no records either.
        if header.record_count or chunk is None or chunk.is_empty:
            chunk = Chunk(
                view[start:stop], end, epoch, epoch_start, first_gap, is_empty=not header.record_count
            )
    return chunk


def _read_header(name: str, records: memoryview, offset: int) -> batch.BatchHeader | Problem | None:
    """Return the header of the first batch if that is intact, or None if it is incomplete."""
    if len(records) <= batch.MAGIC_OFFSET:
        return None
    # The checksum does not cover the format version, so a correct checksum reveals a damaged version.
    magic = records[batch.MAGIC_OFFSET]
    size = batch.LOG_OVERHEAD + int.from_bytes(records[_LENGTH], signed=True)
    is_intact = batch.HEADER_SIZE <= size <= len(records) and batch.crc_ok(records[:size])
    if magic < batch.MAGIC and not is_intact:
        return Problem(
            Reason.OLD_MESSAGE_FORMAT,
            f"{name}: the source has records in a format of before Kafka 0.11; copy this topic with MirrorMaker, "
            "or copy it again after they have expired",
        )
    if magic != batch.MAGIC:
        return damaged(name, offset, f"format version {magic}")
    if size > len(records):
        return None
    return batch.read_header(records) if is_intact else damaged(name, offset, "wrong checksum")


def damaged(name: str, offset: int, cause: str) -> Problem:
    """Return the problem of a partition whose source returns a damaged batch."""
    return Problem(
        Reason.SOURCE_DAMAGED,
        f"{name}: the source's batch at offset {offset} is damaged ({cause}); the copy continues once the source has "
        "repaired it, or once an intact replica leads the partition",
    )


def filler(end: int) -> bytes:
    """Return a batch without records that moves a log's end to `end`."""
    return batch.build_batch([], base_offset=end - 1, last_offset=end - 1)


def _truncated(data: memoryview, header: batch.BatchHeader, cut: int) -> bytes:
    """Rebuild a batch that ends after `cut` with only its records below `cut`. Raises DecodeError."""
    if header.base_offset >= cut:
        return filler(cut)
    return batch.build_batch(
        [record for record in batch.iter_records(data) if record.offset < cut],
        base_offset=header.base_offset,
        last_offset=cut - 1,
        compression=Compression(header.compression),
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        transactional=header.is_transactional,
        log_append_time_ms=header.max_timestamp if header.is_log_append_time else None,
    )


def may_lack_tombstones(complete_ms: int | None, now_ms: int, settings: Mapping[str, str]) -> bool:
    """Return whether a source with these settings may have removed a tombstone that was written after `complete_ms`."""
    if complete_ms == INCOMPLETE_MS:
        return True
    if "compact" not in settings.get("cleanup.policy", ""):
        return False
    return complete_ms is None or now_ms - complete_ms > int(settings.get("delete.retention.ms", 0))


def check_tombstones(
    name: str, gap: int | None, complete_ms: int | None, now_ms: int, settings: Mapping[str, str]
) -> Problem | None:
    """Return a problem if compaction may have removed a tombstone or a marker for a record that the target has.

    The source keeps both for `delete.retention.ms`, and their removal leaves a gap.
    """
    if gap is None or not may_lack_tombstones(complete_ms, now_ms, settings):
        return None
    return Problem(
        Reason.TOMBSTONES_MAY_BE_MISSING,
        f"{name}: the copy is further behind than delete.retention.ms, and the source has compacted records from offset "
        f"{gap} on, so deleted keys could return; {COPY_AGAIN}",
    )


# -- history ------------------------------------------------------------------------------------------------------------


class Comparison(Enum):
    """How the target's last batch relates to the source's batch at the same offset."""

    SAME = "same"
    DIFFERENT = "different"
    UNKNOWN = "unknown"
    """Retention or compaction has removed the records on one side."""


def compare_batches(target_batch: Buffer | None, source_batch: Buffer | None) -> Comparison:
    """Compare two batches, apart from what the target's leader or a cleaner changes. Raises DecodeError."""
    if target_batch is None or source_batch is None:
        return Comparison.UNKNOWN
    target, source = batch.read_header(target_batch), batch.read_header(source_batch)
    do_overlap = target.base_offset < source.next_offset and source.base_offset < target.next_offset
    if not source.record_count or not do_overlap:
        return Comparison.UNKNOWN
    if not target.record_count:
        # A batch that the cleaner has emptied keeps its timestamp. A leader with an incomplete log writes one without.
        return Comparison.DIFFERENT if target.max_timestamp == batch.NO_TIMESTAMP else Comparison.UNKNOWN
    if _identity(target) != _identity(source):
        return Comparison.DIFFERENT
    if (
        target.base_timestamp == source.base_timestamp
        and target_batch[batch.HEADER_SIZE :] == source_batch[batch.HEADER_SIZE :]
    ):
        return Comparison.SAME
    # A cleaner may have removed records on either side, so only the offsets that both batches have are compared.
    target_records = {record.offset: record for record in batch.iter_records(target_batch)}
    shared_records = [
        record for record in batch.iter_records(source_batch) if record.offset in target_records
    ]
    if not shared_records:
        return Comparison.UNKNOWN
    if all(target_records[record.offset] == record for record in shared_records):
        return Comparison.SAME
    return Comparison.DIFFERENT


def _identity(header: batch.BatchHeader) -> tuple[int, ...]:
    """Return the header fields that must be equal in a batch and its copy."""
    producer = header.producer_id | MIRRORED_PRODUCER_BIT
    return header.base_offset, producer, header.producer_epoch, header.base_sequence, header.is_control


class EpochEnd(NamedTuple):
    """A leader epoch, and the offset after its last record. Both are -1 if the leader knows no such epoch."""

    epoch: int
    end_offset: int


class Evidence(NamedTuple):
    """What the two clusters report about a partition whose target ends at `position`."""

    position: int
    source_end: int
    comparison: Comparison
    ends_with_marker: bool = False
    """Whether the target's last batch is a transaction marker. A recovery from the bucket can write one."""
    epoch_end: EpochEnd | None = None
    """The source's newest epoch up to the checkpoint's, and that epoch's end offset (OffsetForLeaderEpoch)."""


def check_history(name: str, stored: Checkpoint, evidence: Evidence) -> Problem | None:
    """Return a problem unless the source's log continues the target's.

    Equal batches are proof. The epoch decides only if the batches cannot be compared, because a second copier or a restore
    can leave an old checkpoint.
    """
    position = evidence.position
    if evidence.comparison is Comparison.SAME or position == 0:
        return None
    if stored.problem is not None and stored.problem.reason in CHANGED_HISTORY:
        return stored.problem
    common_end = _common_end(stored, evidence)
    # A marker beyond the last known end of the source was written by the target, and was not lost by the source.
    is_own_marker = evidence.ends_with_marker and position > (stored.source_end or 0)
    if common_end < position and not is_own_marker:
        return Problem(
            Reason.SOURCE_TRUNCATED,
            f"{name}: the source has lost or replaced offsets {common_end} to {position - 1}, which the target has; "
            f"{COPY_AGAIN}",
        )
    if common_end < position or evidence.comparison is Comparison.DIFFERENT:
        return Problem(
            Reason.DIVERGED,
            f"{name}: the source and the target differ at offset {position - 1}; {COPY_AGAIN}",
        )
    return None


def _common_end(stored: Checkpoint, evidence: Evidence) -> int:
    """Return the highest offset up to which the source may still have the history that was copied."""
    common_end = evidence.source_end
    if evidence.epoch_end is None or stored.epoch is None:
        return common_end
    epoch, epoch_end_offset = evidence.epoch_end
    if epoch_end_offset >= 0:
        common_end = min(common_end, epoch_end_offset)
    if epoch < stored.epoch and stored.epoch_start is not None:
        # The source no longer has the copied epoch, so all records of that epoch are lost or replaced.
        common_end = min(common_end, stored.epoch_start)
    return common_end


def check_retention(name: str, position: int, stored: Checkpoint, available_from: int) -> Problem | None:
    """Return a problem if the source has deleted records that the target needs."""
    if position == 0 and stored.first_offset is None:
        return None  # The copy has not begun, so it starts wherever the source does.
    needed_from = max(position, stored.first_offset or 0)
    deleted_below = available_from if stored.cut is None else min(available_from, stored.cut)
    if deleted_below <= needed_from:
        return None
    return Problem(
        Reason.RECORDS_EXPIRED,
        f"{name}: the source deleted offsets {needed_from} to {deleted_below - 1} before they were copied; {COPY_AGAIN}",
    )


def retained_since_ms(settings: Mapping[str, str], now_ms: int) -> int | None:
    """Return the oldest timestamp that `retention.ms` certainly keeps, or None if it keeps all."""
    age_ms = _retention_limit(settings, "retention.ms")
    return None if age_ms > now_ms else now_ms - int(age_ms) + _CLOCK_SKEW_MS


def _retention_limit(settings: Mapping[str, str], name: str) -> float:
    """Return the value of `retention.ms` or `retention.bytes`, or infinity if that setting deletes nothing."""
    value = settings.get(name, "")
    if not value.isdigit() or "delete" not in settings.get("cleanup.policy", ""):
        return math.inf
    return int(value)


def judge_log_start(
    stored: Checkpoint, start: int, retained_from: int, source: Mapping[str, str], target: Mapping[str, str]
) -> Checkpoint:
    """Return the checkpoint for a target whose log begins at `start`. `source` and `target` are the topic's settings.

    `retained_from` is the source's first record that has not expired by time. Offsets do not show whether a size limit or
    compaction has removed later ones, so these explain a deletion unless the target's retention is shorter.
    """
    expired_below = stored.expired_below or 0
    if max(retained_from, expired_below) < start:
        is_sized = _retention_limit(source, "retention.bytes") < math.inf
        is_compacted = "compact" in source.get("cleanup.policy", "")
        keeps_less = any(
            _retention_limit(target, name) < _retention_limit(source, name)
            for name in ("retention.ms", "retention.bytes")
        )
        if keeps_less or not (is_sized or is_compacted):
            return stored._replace(missing_below=start)
        if retained_from < (stored.missing_below or 0):
            return stored  # corrected settings bring no record back
    return stored._replace(expired_below=max(expired_below, start), missing_below=None)


def deleted_in_target(name: str, stored: Checkpoint) -> Problem | None:
    """Return a problem if the target has deleted records that the source retains."""
    if stored.missing_below is None:
        return None
    return Problem(
        Reason.DELETED_IN_TARGET,
        f"{name}: the target has deleted records below offset {stored.missing_below} that the source retains; correct "
        f"the target's retention or its tenant's limit and {COPY_AGAIN}",
    )


# -- promotion ----------------------------------------------------------------------------------------------------------


def blockers(topic: str, partitions: Iterable[tuple[PartitionStatus, float]]) -> list[Problem]:
    """Return what a guarded promotion waits for, once per reason. Each partition comes with its source's idle time."""
    by_reason: dict[Reason, list[Problem]] = {}
    for partition, quiet_s in partitions:
        problem = _blocker(f"{topic}-{partition.partition}", partition, quiet_s)
        if problem is not None:
            by_reason.setdefault(problem.reason, []).append(problem)
    return [
        first._replace(message=f"{first.message} (and {len(others)} more)") if others else first
        for first, *others in by_reason.values()
    ]


def _blocker(name: str, partition: PartitionStatus, quiet_s: float) -> Problem | None:
    if partition.problem is not None:
        return partition.problem
    if partition.lag is None:
        return Problem(Reason.LAGGING, f"{name}: the lag is unknown")
    if partition.lag:
        return Problem(Reason.LAGGING, f"{name}: the lag is {partition.lag}")
    if quiet_s < QUIET_S:
        return Problem(
            Reason.SOURCE_ACTIVE,
            f"{name}: the source has not been idle for {QUIET_S:.0f} s; stop its producers",
        )
    if partition.open_transaction is not None:
        return Problem(
            Reason.TRANSACTION_OPEN,
            f"{name}: a transaction is open from offset {partition.open_transaction}; end it in the source",
        )
    return None


def losses(topic: str, partitions: Iterable[PartitionStatus]) -> Iterator[str]:
    """Describe what a forced promotion gives up in each partition."""
    for partition in partitions:
        name, time = f"{topic}-{partition.partition}", format_time(partition.observed_ms)
        if partition.lag is None or partition.copied is None or time is None:
            yield f"{name}: the lag is unknown"
        else:
            missing = f" (offsets {partition.copied} to {partition.copied + partition.lag - 1})"
            lag = f"{partition.lag}{missing if partition.lag else ''}"
            yield f"{name}: the lag was {lag} at {time}; later records are unknown"
        yield from aborted(topic, [partition])
        if partition.problem is not None and partition.problem.reason is Reason.DELETED_IN_TARGET:
            yield without_advice(partition.problem)


def without_advice(problem: Problem) -> str:
    """Return the part of a problem's message that says what has happened."""
    return problem.message.partition(";")[0]


def aborted(topic: str, partitions: Iterable[PartitionStatus]) -> Iterator[str]:
    """Describe the transactions that a promotion aborts."""
    for partition in partitions:
        if partition.open_transaction is not None:
            yield (
                f"{topic}-{partition.partition}: open transactions are aborted; the oldest begins at offset "
                f"{partition.open_transaction}"
            )


# -- ACLs ---------------------------------------------------------------------------------------------------------------


def narrow(rule: AclRule, spec: MirrorSpec) -> set[AclRule]:
    """Return rules that have the effect of `rule` on the selected names, and none on other names.

    A transactional id counts as selected if a selector of topics or groups matches it.
    """
    selectors = {
        ResourceType.TOPIC: spec.topics,
        ResourceType.GROUP: spec.groups,
        ResourceType.TRANSACTIONAL_ID: spec.topics + spec.groups,
    }.get(rule.resource_type, ())
    rule_pattern = pattern_of(rule)
    narrowed = set()
    for selector in selectors:
        if _covers(selector, rule_pattern):
            narrowed.add(rule)
        elif _covers(rule_pattern, selector) and selector.text != WILDCARD:
            kind = PatternType.PREFIXED if selector.is_prefix else PatternType.LITERAL
            narrowed.add(rule._replace(resource_name=selector.text, pattern_type=kind))
    return narrowed


def rejection_of(rule: AclRule) -> str | None:
    """Return why the target rejects a rule. Kafka stores any text as a host, for example."""
    try:
        check_rule(rule)
    except ValueError as error:
        return str(error)
    return None


def may_omit(rule: AclRule) -> bool:
    """Return whether a target without a rule still denies everything that the rule denies in the source.

    Kafka compares a rule's host with the client's address, so a host name never matches. An address range may.
    """
    is_host_name = "/" not in rule.host and rejection_of(rule._replace(host=WILDCARD)) is None
    return rule.permission is Permission.ALLOW or (is_host_name and rejection_of(rule) is not None)


def wanted_rules(selected: Iterable[AclRule]) -> set[AclRule]:
    """Return the rules that the target needs for the source's narrowed rules.

    A placeholder stands in for a rule that the target rejects, because a name without any rule may be open to everyone.
    """
    wanted = set()
    for rule in selected:
        is_rejected = rejection_of(rule) is not None
        if is_rejected and rejection_of(placeholder(rule)) is None:
            wanted.add(placeholder(rule))
        if not (is_rejected and may_omit(rule)):
            wanted.add(rule)
    return wanted


def safe_revocations(in_target: set[AclRule], missing: set[AclRule], surplus: set[AclRule]) -> list[AclRule]:
    """Return the surplus Allow rules to delete although the `missing` rules cannot be created.

    A rule stays if it may be the last one for a name that has rules in the source.
    """
    revoked = [rule for rule in surplus if rule.permission is Permission.ALLOW]
    remaining = {(rule.resource_type, pattern_of(rule)) for rule in in_target.difference(revoked)}

    def has_other_rule(rule: AclRule) -> bool:
        return any(kind is rule.resource_type and _covers(wide, pattern_of(rule)) for kind, wide in remaining)

    unprotected = {(rule.resource_type, pattern_of(rule)) for rule in missing if not has_other_rule(rule)}
    return [
        rule
        for rule in revoked
        if has_other_rule(rule)
        or not overlaps(rule, (pattern for kind, pattern in unprotected if kind is rule.resource_type))
    ]


def surplus_rules(
    in_target: set[AclRule], wanted: set[AclRule], spec: MirrorSpec, user: str | None
) -> set[AclRule]:
    """Return the target's rules within the selection that the source lacks, except those of the copier's own user."""
    return {
        rule for rule in in_target - wanted if rule in narrow(rule, spec) and rule.principal != f"User:{user}"
    }


def covered_rules(candidates: Iterable[AclRule], declared: Iterable[AclRule]) -> set[AclRule]:
    """Return the Allow rules among `candidates` that allow no more than one of the `declared` rules does."""
    allowing: dict[tuple[str, ResourceType], list[AclRule]] = {}
    for rule in declared:
        if rule.permission is Permission.ALLOW:
            allowing.setdefault((rule.principal, rule.resource_type), []).append(rule)
    covered = set()
    for rule in candidates:
        if rule.permission is not Permission.ALLOW:
            continue
        same_principal_and_type = allowing.get((rule.principal, rule.resource_type), ())
        if any(_allows_as_much(wide, rule) for wide in same_principal_and_type):
            covered.add(rule)
    return covered


def _allows_as_much(wide: AclRule, rule: AclRule) -> bool:
    """Return whether `wide` includes the operation, the host and the names of `rule`."""
    has_operation = wide.operation in (Operation.ALL, rule.operation, *IMPLIED_BY.get(rule.operation, ()))
    has_host = wide.host in (WILDCARD, rule.host)
    return has_operation and has_host and _covers(pattern_of(wide), pattern_of(rule))


def pattern_of(rule: AclRule) -> Selector:
    """Return the names that a rule applies to."""
    if rule.pattern_type is PatternType.LITERAL and rule.resource_name == WILDCARD:
        return Selector("", is_prefix=True)
    return Selector(rule.resource_name, rule.pattern_type is PatternType.PREFIXED)


def _covers(wide: Selector, other: Selector) -> bool:
    """Return whether `wide` selects every name that `other` selects."""
    return wide.matches(other.text) and (wide.is_prefix or not other.is_prefix)


def is_frozen(rule: AclRule, promoted: Collection[Selector]) -> bool:
    """Return whether a requested or completed promotion has ended the copying of a rule."""
    if rule.resource_type is not ResourceType.TOPIC:
        return bool(promoted)
    return overlaps(rule, promoted)


def overlaps(rule: AclRule, selectors: Iterable[Selector]) -> bool:
    """Return whether a rule applies to any selected name."""
    rule_pattern = pattern_of(rule)
    return any(_covers(rule_pattern, selector) or _covers(selector, rule_pattern) for selector in selectors)


def acl_changes(
    missing: set[AclRule], surplus: set[AclRule], promoted: Collection[Selector]
) -> tuple[set[AclRule], set[AclRule]]:
    """Return the rules to create and the rules to delete.

    A rule is *frozen* if a promotion has ended its copying. A frozen rule with a prefix can also cover topics that are not
    promoted. If a change that would restrict those topics is frozen, the changes that widen their access must wait too.
    Otherwise, the target could allow what neither the old nor the new rules allow.
    """
    frozen = {rule for rule in missing | surplus if is_frozen(rule, promoted)}
    # Rules of other resource types are either all frozen, or none is.
    on_topics = {rule for rule in frozen if rule.resource_type is ResourceType.TOPIC}
    denied = {pattern_of(rule) for rule in on_topics & missing if rule.permission is Permission.DENY}
    revoked = {pattern_of(rule) for rule in on_topics & surplus if rule.permission is Permission.ALLOW}
    restricted = denied | revoked
    to_create = {
        rule for rule in missing - frozen if rule.permission is Permission.DENY or not overlaps(rule, denied)
    }
    to_delete = {
        rule
        for rule in surplus - frozen
        if rule.permission is Permission.ALLOW or not overlaps(rule, restricted)
    }
    return to_create, to_delete
