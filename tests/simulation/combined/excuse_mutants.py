"""Mutants that show the limits of the simulator's excuses.

Each schedule injects a fault that excuses an error in one place. The mutant raises that error in another place.
"""

from typing import TYPE_CHECKING, Any

from tests.harness.mutation.patching import Patch
from tests.simulation import alarms, fetch_errors
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.rollback_mutants import restore_store
from tests.simulation.combined.tiering import QUIET_TOPIC, TIERED, tiered_config
from tests.simulation.mutant import step
from tests.simulation.schedule import Step, TopicPlan

from strandline_broker.api.handlers.fetch import FetchHandler
from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.server import volume
from strandline_broker.server.problem_watch import ProblemWatch
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_cluster.model import BrokerLease

_TIERED = TopicPlan(TIERED, 1, tiered_config())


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
}
