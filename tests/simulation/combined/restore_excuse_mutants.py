"""Mutants that show the limits of the excuses for restores, flushes and damaged objects.

Each schedule has the cause of an excuse, such as a paused or a recreated topic. The mutant loses a record or an offset just
outside of what that cause explains.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from tests.checks.committed_reads import Seen
from tests.harness.mutation.patching import Patch
from tests.harness.points import cluster as restored_cluster
from tests.simulation.combined.bucket_damage import KEPT, KEPT_TOPIC
from tests.simulation.combined.compaction import COMPACTED, compacted_config
from tests.simulation.combined.deletion import DELETABLE
from tests.simulation.combined.groups import GROUP_SETTINGS
from tests.simulation.combined.lost_cluster import NOT_RESTORED, POINT_LOST, TAIL_RECORD_LOST
from tests.simulation.combined.mutants import CombinedMutant, delete_topic
from tests.simulation.combined.points import INTERVAL, TAIL_INTERVAL
from tests.simulation.combined.restored_records import NOT_WHOLE
from tests.simulation.combined.tiering import QUIET, QUIET_TOPIC, TIERED, tiered_config
from tests.simulation.mutant import step
from tests.simulation.schedule import BROKERS, Step, TopicPlan

from strandline_backup.restore import target
from strandline_backup.restore.tails import at_tail
from strandline_backup.restore.tails.after_uploads import UploadExtension
from strandline_broker.backup import flush_progress
from strandline_broker.backup.tails import attempt as tail_attempt
from strandline_broker.backup.tails.attempt import TailAttempt
from strandline_broker.backup.writer import publisher
from strandline_broker.backup.writer.points import PointWriter
from strandline_broker.group import displaced_offsets
from strandline_broker.log.housekeeping import retention
from strandline_broker.log.state.boundaries import LogTier
from strandline_broker.replica.partition import Partition
from strandline_broker.tiering import archiver
from strandline_cluster.bucket.flush import is_opted_out
from strandline_cluster.model import PartitionSet
from strandline_protocol.batch import iter_records, read_header
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_tiered.formats.keys import ManifestName, PartitionKeys, PointName
from strandline_tiered.formats.manifest import Manifest, empty_manifest
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.formats.uncovered import OFFLINE, Uncovered

_PAUSE_SETTING = "remote.log.copy.disable"


def _overwrite_hidden_offsets() -> list[Patch]:
    return [(displaced_offsets, "displace_hidden", lambda offsets, key, out: None)]


def _apply_rejected_tombstones() -> list[Patch]:
    """Reject the tombstones outside of transactions, and hide their keys from the reader of a restored cluster."""
    stage, consume = Partition.stage, restored_cluster.consume
    deleted_keys: set[bytes] = set()

    def rejecting(partition: Partition, waiter: Any, row: Any, records: memoryview, *rest: Any) -> bool:
        if partition.topic == COMPACTED and not read_header(records).is_transactional:
            keys = {record.key for record in iter_records(records) if record.value is None}
            if keys:
                deleted_keys.update(keys)
                raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS)
        return stage(partition, waiter, row, records, *rest)

    async def without_deleted_keys(*arguments: Any) -> list[Seen]:
        return [record for record in await consume(*arguments) if record.key not in deleted_keys]

    return [(Partition, "stage", rejecting), (restored_cluster, "consume", without_deleted_keys)]


def _ignore_tails_of(topic: str) -> list[Patch]:
    extend = UploadExtension.extend

    async def mutated(extension: UploadExtension, stored: Any) -> Any:
        return stored if stored.keys.topic == topic else await extend(extension, stored)

    return [(UploadExtension, "extend", mutated)]


def _delete_all_points() -> list[Patch]:
    collect = publisher.collect_points

    async def collect_all(store: Any, cluster_id: Any, stored: PointName) -> None:
        await collect(store, cluster_id, PointName(stored.epoch + 1, 0))

    return [(publisher, "collect_points", collect_all)]


def _overlook_a_topic_manifest() -> list[Patch]:
    read_cluster = target.read_cluster

    async def mutated(*arguments: Any) -> list[Any]:
        topics = await read_cluster(*arguments)
        return [replace(topic, manifest=None) if topic.keys.topic == QUIET else topic for topic in topics]

    return [(target, "read_cluster", mutated)]


def _take_every_cut_for_split() -> list[Patch]:
    verdict_of = at_tail.verdict_of
    return [
        (at_tail, "verdict_of", lambda *facts, **more: verdict_of(*facts, **more)._replace(is_whole=False))
    ]


def _hide_splits() -> list[Patch]:
    reason_to_skip = TailAttempt._reason_to_skip

    def lagging(attempt: TailAttempt, key: Any) -> str:
        return OFFLINE if attempt.names.get(key[0]) == QUIET else reason_to_skip(attempt, key)

    return [(TailAttempt, "_reason_to_skip", lagging), (tail_attempt, "find_splits", lambda *_: frozenset())]


def _leave_out_another_topic() -> list[Patch]:
    exclusion_of = TailAttempt._exclusion_of

    def mutated(attempt: TailAttempt, part: PartitionSet) -> str:
        is_any_paused = any(
            is_opted_out(topic.config)
            for topic in attempt._view.topics.values()
            if topic.topic_name == TIERED
        )
        return (
            Uncovered.OPTED_OUT if is_any_paused and part.topic_name == QUIET else exclusion_of(attempt, part)
        )

    return [(TailAttempt, "_exclusion_of", mutated)]


def _flush_skips(is_skipped: Callable[[PartitionSet], bool]) -> list[Patch]:
    uploads_records = flush_progress.uploads_records
    # A flush also waits for a restore point, which is stored only after the same records are uploaded.
    return [
        (flush_progress, "uploads_records", lambda part: uploads_records(part) and not is_skipped(part)),
        (PointWriter, "flush_problem", lambda self, flush_id: None),
    ]


def _free_guarded_ranges() -> list[Patch]:
    plan_room, deletable_end = retention.plan_room, LogTier.deletable_end.fget
    is_planning = False

    def plan_without_guards(*arguments: Any) -> Any:
        nonlocal is_planning
        is_planning = True
        try:
            return plan_room(*arguments)
        finally:
            is_planning = False

    def unguarded_end(tier: LogTier) -> int:
        return tier.tiered_through if is_planning else deletable_end(tier)

    return [
        (retention, "plan_room", plan_without_guards),
        (LogTier, "deletable_end", property(unguarded_end)),
    ]


def _store_an_empty_manifest() -> list[Patch]:
    async def mutated(
        store: Any, keys: PartitionKeys, records: range, epochs: Any, epoch: int, new_id: Any
    ) -> Manifest:
        manifest = empty_manifest(keys.topic_id, keys.partition, records.start)
        # No running leader has the next epoch, as if the manifest had arrived after its writer's death.
        name = ManifestName(epoch + 1, 1)
        await store.put(keys.key(name), [encode_manifest(replace(manifest, name=name))])
        return manifest

    return [(archiver, "rebuild_manifest", mutated)]


def _pause(at: float, topic: str, lasts: float) -> Step:
    return step(at, "pause-uploads", topic=topic, setting=_PAUSE_SETTING, lasts=lasts)


def _mutant(
    text: str,
    patches: Callable[[], list[Patch]],
    rule: str,
    *steps: Step,
    topics: tuple[TopicPlan, ...] = (QUIET_TOPIC,),
    settings: dict[str, str] | None = None,
    seed: int = 0,
) -> CombinedMutant:
    """Return a mutant in whose schedule only points, tails and flushes get a quiet topic into the bucket."""
    return CombinedMutant(
        text, patches, steps, rule=rule, topics=topics, deadline_ms=14_000, settings=settings, seed=seed
    )


_POINTS = {INTERVAL: "3000"}
_TAILS = {INTERVAL: "4500", TAIL_INTERVAL: "1000"}
_LONG_CHAIN = {INTERVAL: "12000", TAIL_INTERVAL: "1000"}
_DELETABLE = (TopicPlan(DELETABLE, 2, QUIET_TOPIC.config),)
_COMPACTED = TopicPlan(COMPACTED, 1, compacted_config())
_TIERED = TopicPlan(TIERED, 1, tiered_config())
_NO_UPLOADS = {
    "hosts": [f"broker-{node}" for node in range(BROKERS)],
    "rates": {"REFUSED": 1.0},
    "requests": "put segment",
}

RESTORE_EXCUSE_MUTANTS = {
    "recreation-overwrites-offsets": _mutant(
        "a commit in a recreated topic overwrites the offset that an undelete of its predecessor needs",
        _overwrite_hidden_offsets,
        "stale restored offset",
        step(0.5, "start-members", upgrade_after=0.5),
        delete_topic(8.0, "recreate", hidden=0.5, stall=0.0),
        step(14.0, "flush"),
        topics=_DELETABLE,
        settings=GROUP_SETTINGS,
    ),
    "rejected-tombstone-deletes": _mutant(
        "a restored log lacks the values of a key whose tombstone was rejected",
        _apply_rejected_tombstones,
        NOT_WHOLE,
        step(7.0, "lose-cluster"),
        topics=(_COMPACTED,),
        settings=_POINTS,
    ),
    "tails-ignored-after-a-pause": _mutant(
        "the target Newest ignores the tails of a topic whose uploads have resumed",
        lambda: _ignore_tails_of(QUIET),
        TAIL_RECORD_LOST,
        _pause(1.0, QUIET, 2.0),
        step(12.0, "lose-cluster"),
        settings=_TAILS,
    ),
    "tails-ignored-after-an-undelete": _mutant(
        "the target Newest ignores the tails of an undeleted topic",
        lambda: _ignore_tails_of(DELETABLE),
        TAIL_RECORD_LOST,
        delete_topic(1.0, "undelete", hidden=1.0, stall=0.0),
        step(12.0, "lose-cluster"),
        topics=_DELETABLE,
        settings=_TAILS,
    ),
    "newest-point-collected": _mutant(
        "the writer deletes the new point together with the lower ones",
        _delete_all_points,
        POINT_LOST,
        step(5.0, "lose-cluster"),
        settings=_POINTS,
    ),
    "topic-manifest-overlooked": _mutant(
        "a restore stalls for a topic manifest that the bucket has",
        _overlook_a_topic_manifest,
        NOT_RESTORED,
        step(5.0, "lose-cluster"),
        settings=_POINTS,
    ),
    "whole-cut-stalls": _mutant(
        "a restore stalls because of split transactions, although no partition lags",
        _take_every_cut_for_split,
        NOT_RESTORED,
        step(5.0, "lose-cluster"),
        settings=_TAILS,
    ),
    "split-cut-taken-for-whole": _mutant(
        "a tail counts as whole, although a partition with transactions lags",
        _hide_splits,
        NOT_WHOLE,
        step(8.0, "lose-cluster"),
        topics=(_TIERED, QUIET_TOPIC),
        settings=_LONG_CHAIN,
    ),
    "pause-uncovers-another-topic": _mutant(
        "tails leave out a second topic while the uploads of one are off",
        _leave_out_another_topic,
        NOT_WHOLE,
        _pause(2.0, TIERED, 8.0),
        step(9.0, "lose-cluster"),
        topics=(_COMPACTED, _TIERED, QUIET_TOPIC),
        settings=_LONG_CHAIN,
    ),
    "flush-skips-a-resumed-topic": _mutant(
        "a flush skips a topic whose uploads were off before its request",
        lambda: _flush_skips(lambda part: _PAUSE_SETTING in part.config),
        "not flushed",
        _pause(1.0, QUIET, 1.0),
        step(4.0, "bucket", **_NO_UPLOADS, lasts=4.0),
        step(6.0, "flush"),
    ),
    "flush-skips-a-deleted-topic": _mutant(
        "a flush skips a deleted topic whose partitions have leaders",
        lambda: _flush_skips(lambda part: part.deleting),
        "not flushed",
        step(2.0, "bucket", **_NO_UPLOADS, lasts=7.0),
        delete_topic(4.0, "undelete", hidden=6.0, stall=0.0),
        step(6.5, "flush"),
        topics=(QUIET_TOPIC, *_DELETABLE),
        seed=1,
    ),
    "full-volume-frees-a-guarded-range": CombinedMutant(
        "a full volume deletes its copy of an object that is known to be missing",
        _free_guarded_ranges,
        (
            step(5.0, "damage-object", object="segment", vanishes=True),
            step(5.5, "bucket", **_NO_UPLOADS, lasts=14.0),
            step(15.0, "full-disk", node=0, room=0, lasts=4.0),
        ),
        rule="good copy deleted",
        topics=(KEPT_TOPIC,),
        seed=1,
    ),
    "vanished-manifest-replaced-by-an-empty-one": CombinedMutant(
        "an empty manifest follows a vanished one, although no replica has the records and its leader is not running",
        _store_an_empty_manifest,
        (
            step(5.0, "bucket", **_NO_UPLOADS, lasts=4.5),
            step(9.0, "damage-object", object="manifest", vanishes=True),
            *(step(9.01, "kill", node=node, down=0.5) for node in range(BROKERS)),
        ),
        rule="deleted too early",
        topics=(TopicPlan(KEPT, 1, tiered_config(500)),),
    ),
}
