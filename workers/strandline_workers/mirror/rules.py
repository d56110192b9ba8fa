"""The decisions of the copier, which copies topics from a *source* cluster to the same offsets of a *target* cluster.

The other modules of this package send the requests, and call these functions with the results. The functions send no
request, read no clock and keep no state. See docs/design/tools.md#the-copier.

| section | decides |
|---|---|
| settings | which topic settings the target gets |
| batches | which batches of a fetch response continue the target's log |
| history | whether the source still has the records that were copied, and those that come next |
| promotion | what a promotion waits for, and what a forced one gives up |
| ACLs | which rules to create and to delete in the target |

These terms are used throughout:

- The *position* is the end offset of the target's log, where the next append begins.
- The *cut* is the offset at which `strandline topics copy` stops. An ordinary mirror has no cut.
- The *checkpoint* (the parameter `stored`) is what the copier remembers about a partition across restarts.
- A partition *stalls* when it stops copying and reports a `Problem`. The target is never truncated, so a partition
  stalls whenever the source's history is in doubt.
- A *guarded* promotion waits until nothing can be lost, and a *forced* one does not wait.

A parameter `name` that is used only in messages is the name of the partition, such as "orders-0".
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from strandline_client.kafka.model import EpochEnd, Setting
from strandline_client.reading.batches import OldFormatError
from strandline_client.reading.history import Comparison, find_common_end, may_lack_tombstones
from strandline_cluster.access.acl import (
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
from strandline_cluster.settings.topic_config import TOPIC_CONFIGS, InvalidTopicConfig
from strandline_cluster.validation.quantity import format_time
from strandline_protocol import batch
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_protocol.compression import Compression
from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import Buffer
from strandline_workers.mirror.checkpoint import Checkpoint
from strandline_workers.mirror.spec import MirrorSpec, Selector
from strandline_workers.mirror.status import PartitionStatus, Problem, Reason

QUIET_S: Final = 10.0
"""A guarded promotion waits until the source has received nothing for this long."""
COPY_AGAIN: Final = "delete the topic in the target to copy it again, or promote it with force"
"""The advice at the end of a stalled partition's message."""
CHANGED_HISTORY: Final = (Reason.DIVERGED, Reason.SOURCE_TRUNCATED)
"""The reasons which mean that the source no longer has the records that were copied from it."""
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
    """Return the wanted settings that the target does not have yet.

    A reduction of `max.message.bytes` is left out, because the source may still have older, larger batches to be
    copied.
    """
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
    """Return whether this is a repartition topic of Kafka Streams, whose deleted records the copier may skip.

    Kafka Streams deletes these records as soon as it has processed them. No copier can keep ahead of that, and no
    application needs them again. A topic with a retention limit does not qualify, because retention could also delete
    records that were never processed.
    """
    has_retention = any(settings.get(limit) != "-1" for limit in ("retention.ms", "retention.bytes"))
    return name.endswith("-repartition") and settings.get("cleanup.policy") == "delete" and not has_retention


# -- batches ------------------------------------------------------------------------------------------------------------


class Chunk(NamedTuple):
    """Consecutive whole batches from one fetch response, which the copier appends to the target."""

    records: Buffer
    end: int
    """The target's log end after the append."""
    epoch: int | None = None
    """The source's leader epoch of the last batch."""
    epoch_start: int | None = None
    """The offset of the first batch in this chunk that has that epoch."""
    first_gap: int | None = None
    """Where the first gap in the offsets may begin, or None if there is no gap. A gap can hide a removed tombstone."""
    is_empty: bool = False
    """Whether compaction has removed the records of all these batches."""


def take_batches(name: str, records: Buffer, position: int, cut: int | None) -> Chunk | Problem | None:
    """Select the fetched batches that continue the target's log, which ends at `position`.

    The result is one of:

    - A `Chunk` to append. It has nothing from `cut` on; a batch that spans the cut is rebuilt without its later records.
    - A `Problem`, if the next batch cannot be copied.
    - None, if the target already has all the batches.

    Compaction can leave batches without records. Such batches after the last record are left for the next chunk,
    because the target merges them with the gap that follows.
    """
    view = memoryview(records)
    start = stop = 0  # The batches that are taken so far are `view[start:stop]`.
    end = position  # The target's log end after these batches.
    epoch: int | None = None
    epoch_start: int | None = None
    first_gap: int | None = None
    has_records = False
    until_last_record: Chunk | None = None  # Set while only empty batches have followed the last record.

    def taken() -> Chunk | None:
        if start == stop:
            return None
        return until_last_record or Chunk(
            view[start:stop], end, epoch, epoch_start, first_gap, is_empty=not has_records
        )

    for _, header in batch.iter_batches(view):
        if end == cut:
            break
        next_offset = header.next_offset
        if next_offset <= position and stop == start:
            # The target already has this batch.
            start = stop = stop + header.size
            continue
        if header.base_offset < end:
            return Problem(
                Reason.DIVERGED, f"{name}: the target ends inside a batch, at offset {end}; {COPY_AGAIN}"
            )
        tail = None
        if cut is not None and next_offset > cut:
            try:
                tail = _truncated(view[stop : stop + header.size], header, cut)
            except DecodeError as error:
                return taken() or damaged(name, end, str(error))
            next_offset = cut
        if header.record_count:
            has_records, until_last_record = True, None
        elif has_records:
            until_last_record = taken()
        # Offsets without a record can precede the batch, or lie inside it.
        if first_gap is None and (
            header.base_offset > end or header.record_count <= header.last_offset_delta
        ):
            first_gap = end
        if header.leader_epoch != epoch:
            epoch, epoch_start = header.leader_epoch, header.base_offset
        if tail is not None:
            return Chunk(bytes(view[start:stop]) + tail, next_offset, epoch, epoch_start, first_gap)
        stop, end = stop + header.size, next_offset
    return taken()


def unreadable(name: str, offset: int, cause: DecodeError) -> Problem:
    """Return the problem of a partition whose next batch is damaged or has an old format."""
    if not isinstance(cause, OldFormatError):
        return damaged(name, offset, str(cause))
    return Problem(
        Reason.OLD_MESSAGE_FORMAT,
        f"{name}: the source has records in a format of before Kafka 0.11; copy this topic with MirrorMaker, "
        "or copy it again after they have expired",
    )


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


def check_tombstones(
    name: str, gap: int | None, complete_ms: int | None, now_ms: int, settings: Mapping[str, str]
) -> Problem | None:
    """Return a problem if compaction may have removed a tombstone or a transaction marker that the target needs.

    Without the tombstone, a deleted key would keep its old value in the target. A removal always leaves a gap in the
    offsets, so there is no problem if `gap`, the first such offset in the fetched batches, is None.
    """
    if gap is None or not may_lack_tombstones(complete_ms, now_ms, settings):
        return None
    return Problem(
        Reason.TOMBSTONES_MAY_BE_MISSING,
        f"{name}: the copy is further behind than delete.retention.ms, and the source has compacted records from offset "
        f"{gap} on, so deleted keys could return; {COPY_AGAIN}",
    )


# -- history ------------------------------------------------------------------------------------------------------------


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
    # The target's leader sets this bit in every copied producer id, so it is set on both sides for the comparison.
    producer = header.producer_id | MIRRORED_PRODUCER_BIT
    return header.base_offset, producer, header.producer_epoch, header.base_sequence, header.is_control


class Evidence(NamedTuple):
    """What the two clusters report about a partition whose target ends at `position`."""

    position: int
    source_end: int
    comparison: Comparison
    ends_with_marker: bool = False
    """Whether the target's last batch is a transaction marker. A recovery from the bucket can write one."""
    epoch_end: EpochEnd | None = None
    """The source's response to OffsetForLeaderEpoch for the checkpoint's epoch, or None if no request was sent. It
    names the newest epoch that is not later than the requested one, and the offset at which that epoch ends.
    """


def check_history(name: str, stored: Checkpoint, evidence: Evidence) -> Problem | None:
    """Return a problem if the source no longer has the history that the target has copied.

    That happens, for example, after an unclean leader election in the source. If the target's last batch equals the
    source's batch at that offset, the logs match. The checkpoint's leader epoch is consulted only otherwise, because a
    second copier or a restore can leave an old checkpoint.
    """
    position = evidence.position
    if evidence.comparison is Comparison.SAME or position == 0:
        return None
    # The logs were found to differ earlier. Only equal batches can refute that, so the partition remains stalled.
    if stored.problem is not None and stored.problem.reason in CHANGED_HISTORY:
        return stored.problem
    common_end = evidence.source_end
    if evidence.epoch_end is not None and stored.epoch is not None:
        common_end = find_common_end(common_end, stored.epoch, stored.epoch_start, evidence.epoch_end)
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


def check_retention(name: str, position: int, stored: Checkpoint, available_from: int) -> Problem | None:
    """Return a problem if the source has deleted records that the target needs.

    `available_from` is the first offset that the source still serves.
    """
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
    """Decide whether the target has deleted records that the source retains, and return the checkpoint with the result.

    The target's log begins at `start`. `retained_from` is the source's first record that has not expired by time.
    `source` and `target` are the topic's settings in the two clusters.

    A deletion up to `retained_from` is expected, and moves `expired_below`. A deletion beyond it is also accepted if
    the source has a size limit or compaction, because offsets do not show what those have removed. That excuse does not
    apply if the target's retention is shorter than the source's. An unexplained deletion sets `missing_below`, which
    blocks a guarded promotion.
    """
    expired_below = stored.expired_below or 0
    if max(retained_from, expired_below) < start:
        has_size_limit = _retention_limit(source, "retention.bytes") < math.inf
        is_compacted = "compact" in source.get("cleanup.policy", "")
        target_keeps_less = any(
            _retention_limit(target, name) < _retention_limit(source, name)
            for name in ("retention.ms", "retention.bytes")
        )
        if target_keeps_less or not (has_size_limit or is_compacted):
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
    """Return what a guarded promotion of a topic waits for. An empty list means that no partition blocks it.

    Each element of `partitions` is a partition's status and the seconds for which its source has received no records.
    Problems with the same reason are merged into the first one, whose message then counts the others.
    """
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
        name = f"{topic}-{partition.partition}"
        if partition.lag is None or partition.copied is None or partition.observed_ms is None:
            yield f"{name}: the lag is unknown"
        else:
            time = format_time(partition.observed_ms)
            missing = f" (offsets {partition.copied} to {partition.copied + partition.lag - 1})"
            lag = f"{partition.lag}{missing if partition.lag else ''}"
            yield f"{name}: the lag was {lag} at {time}; later records are unknown"
        yield from aborted(topic, [partition])
        if partition.problem is not None and partition.problem.reason is Reason.DELETED_IN_TARGET:
            yield without_advice(partition.problem)


def without_advice(problem: Problem) -> str:
    """Return the part of a message that says what has happened. The advice follows the first semicolon."""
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
    """Restrict an ACL of the source to the names that the mirror selects, and return the resulting rules.

    For example, if the mirror selects the prefix "shop.", a rule for all topics becomes a rule for the prefix "shop.".
    A rule for "shop.orders" is unchanged, and a rule for "billing" yields nothing. The spec has no selectors for
    transactional ids, so an id counts as selected if a selector of topics or groups matches it.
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
    """Return why the target would reject a rule, or None if it accepts the rule.

    The source can have such rules because Kafka validates less. It stores any text as a host, for example.
    """
    try:
        check_rule(rule)
    except ValueError as error:
        return str(error)
    return None


def may_omit(rule: AclRule) -> bool:
    """Return whether the target can do without a rule and still deny everything that the source denies.

    Omitting an Allow rule never grants access. A Deny rule may be omitted only if its sole fault is that its host is a
    host name. Kafka compares the host with the client's address, so that rule never matches in the source either. A
    rule with an address range may match, so it must not be omitted.
    """
    is_host_name = "/" not in rule.host and rejection_of(rule._replace(host=WILDCARD)) is None
    return rule.permission is Permission.ALLOW or (is_host_name and rejection_of(rule) is not None)


def wanted_rules(selected: Iterable[AclRule]) -> set[AclRule]:
    """Return the rules that the target should have, given the source's rules as `narrow` returns them.

    A name without any rule may be open to everyone, so a placeholder rule stands in for a rule that the target rejects.
    A rejected rule that is not safe to omit remains in the result, so that the failure to create it is reported.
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
    """Return the Allow rules among `surplus` that can be deleted although the `missing` rules could not be created.

    Access that the source has revoked should end in the target even then. But a name without any rule may be open to
    everyone, so an Allow rule stays if it may be the last rule for a name that has rules in the source.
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
    """Return the target's rules that apply only to selected names and are not wanted, so that they can be deleted.

    The rules of `user`, as which the copier connects, are never returned, so the copier cannot revoke its own access.
    """
    return {
        rule for rule in in_target - wanted if rule in narrow(rule, spec) and rule.principal != f"User:{user}"
    }


def covered_rules(candidates: Iterable[AclRule], declared: Iterable[AclRule]) -> set[AclRule]:
    """Return the Allow rules among `candidates` that allow no more than one of the `declared` rules does.

    The `declared` rules are those of User resources. The copier keeps no copy of access that they already grant.
    """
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
    """Return whether the copier must leave a rule alone because of a requested or completed promotion.

    To prepare a promotion, a user may deny writes in the source, and such a rule must not reach the target. A rule for
    topics is frozen if it applies to any topic in `promoted`. Rules for groups and transactional ids are frozen by any
    promotion.
    """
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
    frozen_on_topics = {rule for rule in frozen if rule.resource_type is ResourceType.TOPIC}
    frozen_denials = {
        pattern_of(rule) for rule in frozen_on_topics & missing if rule.permission is Permission.DENY
    }
    frozen_revocations = {
        pattern_of(rule) for rule in frozen_on_topics & surplus if rule.permission is Permission.ALLOW
    }
    frozen_restrictions = frozen_denials | frozen_revocations
    # A new Deny rule and the removal of an Allow rule only restrict access, so they never have to wait.
    to_create = {
        rule
        for rule in missing - frozen
        if rule.permission is Permission.DENY or not overlaps(rule, frozen_denials)
    }
    to_delete = {
        rule
        for rule in surplus - frozen
        if rule.permission is Permission.ALLOW or not overlaps(rule, frozen_restrictions)
    }
    return to_create, to_delete
