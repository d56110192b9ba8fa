"""Mutants that show the limits of the simulator's excuses.

Each schedule injects a fault that excuses an outcome in one place, or for some time. The mutant causes that outcome just
outside these limits. `excuses.py` names the mutants of each excuse.
"""

import asyncio
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from tests.harness.mutation.patching import Patch, patched
from tests.simulation import alarms, fetch_errors
from tests.simulation.combined import transactional_offsets
from tests.simulation.combined.compaction import COMPACTED, compacted_config
from tests.simulation.combined.deletion import DELETABLE, LOCAL_CONFIG
from tests.simulation.combined.mutants import COMBINED_MUTANTS, CombinedMutant, delete_topic
from tests.simulation.combined.rollback_mutants import restore_store
from tests.simulation.combined.share_mutants import SHARE_MUTANTS, start_workers
from tests.simulation.combined.tiering import QUIET_TOPIC, TIERED, tiered_config
from tests.simulation.mutant import step
from tests.simulation.schedule import Step, TopicPlan
from tests.simulation.tiering_mutants import TieringMutant

from strandline_backup.restore import plan as restore_planning
from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.group.offsets import OffsetStore
from strandline_broker.log.compaction import cleaner_worker
from strandline_broker.log.compaction.cleaner_worker import InlineWorker, TransactionTracker
from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.replica.partition import Partition
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.server import volume
from strandline_broker.server.problem_watch import ProblemWatch
from strandline_broker.share_delivery.dead_letters import DeadLetterWriter
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_cluster.model import BrokerLease

_TIERED = TopicPlan(TIERED, 1, tiered_config())
_COMPACTED = TopicPlan(COMPACTED, 1, compacted_config())
_EARLY_PURGE = COMBINED_MUTANTS["operator-trusts-its-clock"]
_RECREATED_BY_S = 7.0


@dataclass(frozen=True)
class _TieringEdgeMutant(TieringMutant):
    """A mutant of a tiering schedule whose steps must break `rule`."""

    rule: str = ""


def _leak_timeout() -> list[Patch]:
    check = ProblemWatch._check

    async def mutated(watch: ProblemWatch) -> None:
        if not watch._is_writable():
            raise TimeoutError
        await check(watch)

    return [(ProblemWatch, "_check", mutated)]


def _reject_fetches(code: ErrorCode, applies: Callable[[Partition, int], bool]) -> list[Patch]:
    """Return `code` for the fetches whose partition and offset `applies` accepts."""
    records = FetchHandler._records

    def mutated(handler: FetchHandler, partition: Partition, target: Any, *rest: Any, **keywords: Any) -> Any:
        if applies(partition, target.fetch_offset):
            raise KafkaError(code)
        return records(handler, partition, target, *rest, **keywords)

    return [(FetchHandler, "_records", mutated)]


def _is_only_in_bucket(partition: Partition, offset: int) -> bool:
    return partition.tier is not None and partition.tier.holds(offset)


def _reset_to_local_start() -> list[Patch]:
    def local_start(tier: PartitionTier) -> int:
        return max(tier.log_start, tier._log.start_offset)

    return [(PartitionTier, "readable_from", property(local_start))]


def _lose_every_log() -> list[Patch]:
    add_partition = ReplicaManager._add_partition

    def mutated(replicas: ReplicaManager, topic: Any, index: int, log: Any) -> None:
        add_partition(replicas, topic, index, log)
        if replicas._logs.catalog.losses():
            replicas.old_logs.note_lost((topic.topic_id, index))

    return [(ReplicaManager, "_add_partition", mutated)]


def _blame_the_volume() -> list[Patch]:
    def differs(volume_id: str, stamp: int, lease: BrokerLease) -> bool:
        return lease.volume_id == volume_id and stamp - lease.stamp not in (0, 1)

    return [(volume, "is_volume_older", differs)]


def _load_no_offsets() -> list[Patch]:
    return [(OffsetStore, "replay", lambda *args: None)]


def _find_nothing_after_an_election() -> list[Patch]:
    offset_for_timestamp = Partition.offset_for_timestamp

    async def mutated(partition: Partition, timestamp: int, end: int) -> Any:
        return None if partition.leader_epoch else await offset_for_timestamp(partition, timestamp, end)

    return [(Partition, "offset_for_timestamp", mutated)]


def _let_aborted_records_replace_values() -> list[Patch]:
    build, is_aborted = InlineWorker.build, TransactionTracker.is_aborted

    def is_never_aborted(tracker: TransactionTracker, header: Any) -> bool:
        is_aborted(tracker, header)  # The tracker must see every batch.
        return False

    def mutated(worker: InlineWorker, job: Any) -> Any:
        with patched([(TransactionTracker, "is_aborted", is_never_aborted)]):
            return build(worker, job)

    return [(InlineWorker, "build", mutated)]


def remove_last_values() -> list[Patch]:
    """Let the cleaner take the last record of each key for a replaced one."""
    select_records = cleaner_worker.select_records

    def mutated(latest: dict[bytes, int], *rest: Any, **keywords: Any) -> Any:
        return select_records({key: offset + 1 for key, offset in latest.items()}, *rest, **keywords)

    return [(cleaner_worker, "select_records", mutated)]


def _is_in_another_topic(partition: Partition, offset: int) -> bool:
    is_recreated = asyncio.get_running_loop().time() > _RECREATED_BY_S
    return is_recreated and partition.topic == QUIET_TOPIC.name and offset > 0


def _omit_payloads() -> list[Patch]:
    check_target = DeadLetterWriter._check_target

    def mutated(writer: DeadLetterWriter) -> Any:
        target = check_target(writer)
        return target and target._replace(has_payloads=False)

    return [(DeadLetterWriter, "_check_target", mutated)]


def _restore_store_under_killed_brokers() -> Step:
    restore = restore_store(3.0, "etcd")
    return Step(restore.at, restore.kind, restore.details | {"brokers": "kill", "age": 6.0})


EXCUSE_MUTANTS = {
    "timeout-escapes-on-full-disk": CombinedMutant(
        "a periodic task fails with a TimeoutError, which is an OSError, while the disk is full",
        _leak_timeout,
        (step(3.0, "full-disk", node=0, room=0, lasts=8.0), step(9.0, "elect-preferred")),
        rule="logged error",
        topics=(QUIET_TOPIC,),
    ),
    "storage-error-in-another-topic": CombinedMutant(
        "reads from the bucket fail with KAFKA_STORAGE_ERROR, after damage to the local files of another topic",
        lambda: _reject_fetches(ErrorCode.KAFKA_STORAGE_ERROR, _is_only_in_bucket),
        (
            step(2.0, "flip-file", topic=QUIET_TOPIC.name, seed=1, kind="leader-epoch-checkpoint", then=""),
            step(14.0, "elect-preferred"),
        ),
        rule=fetch_errors.UNEXPLAINED_ERROR,
        topics=(_TIERED, QUIET_TOPIC),
    ),
    "tiered-offset-out-of-range": CombinedMutant(
        "an offset that is only in the bucket is out of range",
        lambda: _reject_fetches(ErrorCode.OFFSET_OUT_OF_RANGE, _is_only_in_bucket),
        (step(14.0, "elect-preferred"),),
        rule=fetch_errors.OUT_OF_RANGE,
        topics=(_TIERED,),
    ),
    "reset-skips-the-bucket": CombinedMutant(
        "a consumer of deleted records is sent to the start of the local log",
        _reset_to_local_start,
        (step(10.0, "delete-oldest", topic=TIERED, share=0.5), step(24.0, "elect-preferred")),
        rule=fetch_errors.OUT_OF_RANGE,
        topics=(_TIERED,),
    ),
    "one-lost-log-loses-all": CombinedMutant(
        "a broker with one restored directory takes its other logs for lost too",
        _lose_every_log,
        (
            step(
                3.0,
                "restore-directories",
                node=1,
                age=1.5,
                how="stop",
                others_down=0,
                topics=[QUIET_TOPIC.name],
                remove=True,
            ),
        ),
        rule=alarms.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "old-store-taken-for-old-volume": CombinedMutant(
        "a broker takes its volume for the older copy if the stamp in its Lease is lower",
        _blame_the_volume,
        (_restore_store_under_killed_brokers(),),
        rule=alarms.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "successor-lacks-offsets": CombinedMutant(
        "the successor of an isolated group coordinator has none of its offsets",
        _load_no_offsets,
        (
            step(0.5, transactional_offsets.STEP, retention_ms=2_000),
            step(4.0, "isolate", node=1, store="too", lasts=8.0),
            step(10.0, "elect-preferred"),
        ),
        rule=transactional_offsets.LOST_RULE,
        topics=(QUIET_TOPIC,),
    ),
    "successor-finds-no-record": _TieringEdgeMutant(
        "the successor of an isolated leader finds no record in a lookup by time",
        _find_nothing_after_an_election,
        (step(2.0, "isolate", node=0, store="too", lasts=6.0),),
        rule="wrong lookup",
    ),
    "aborted-write-replaces-value": CombinedMutant(
        "the cleaner removes a value because of an aborted write, as if the outcome of that write were unknown",
        _let_aborted_records_replace_values,
        (step(10.0, "elect-preferred"),),
        rule="wrong value",
        topics=(_COMPACTED,),
    ),
    "last-value-compacted": CombinedMutant(
        "the cleaner removes a value that no write has replaced",
        remove_last_values,
        (step(8.0, "elect-preferred"),),
        rule="transaction not whole",
        topics=(_COMPACTED,),
    ),
    "purge-before-the-disk-is-full": replace(
        _EARLY_PURGE,
        text="a deleted topic is purged early, and a disk becomes full only afterwards",
        steps=(*_EARLY_PURGE.steps, step(12.0, "full-disk", node=0, room=0, lasts=1.0)),
    ),
    "out-of-range-beside-a-recreated-topic": CombinedMutant(
        "after one topic was recreated, the positions in another topic are out of range",
        lambda: _reject_fetches(ErrorCode.OFFSET_OUT_OF_RANGE, _is_in_another_topic),
        (delete_topic(2.0, "recreate", hidden=0.5, stall=0.0, grace="1s"), step(8.0, "elect-preferred")),
        rule=fetch_errors.OUT_OF_RANGE,
        topics=(QUIET_TOPIC, TopicPlan(DELETABLE, 2, LOCAL_CONFIG)),
    ),
    "letter-without-its-payload": CombinedMutant(
        "a dead letter lacks the payload of a record that stays in the log, while older records are deleted",
        _omit_payloads,
        (step(0.6, "add-dead-letters"), start_workers(), step(4.0, "delete-oldest", topic=TIERED, share=0.5)),
        rule="missing dead letter",
        topics=(_TIERED,),
    ),
    "letters-dropped-after-a-reset": CombinedMutant(
        "records that fail after a reset get no dead letter, and are then deleted",
        SHARE_MUTANTS["archived-without-letter"].patches,
        (
            step(0.6, "add-dead-letters"),
            start_workers(),
            step(1.6, "reset-share-offset", topic=TIERED, share=0.0),
            step(6.0, "block-dead-letters", lasts=5.0),
            step(12.0, "delete-oldest", topic=TIERED, share=1.0),
        ),
        rule="missing dead letter",
        topics=(_TIERED,),
    ),
    "flushed-offsets-not-restored": CombinedMutant(
        "a restore omits the group offsets although a flush has followed their commit",
        lambda: [(restore_planning, "_restored_ends", lambda topics: {})],
        (step(4.0, "flush"),),
        rule="stale restored offset",
        topics=(QUIET_TOPIC,),
    ),
}
