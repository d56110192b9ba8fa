"""A compacted topic on three in-process brokers with a bucket, and its restore into a new cluster."""

import contextlib
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from uuid import UUID

from tests.checks.committed_reads import replay_local
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, Trio, patch_spec, trio
from tests.virtual.memory_store import MemoryStore

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.objects import make_objects, tiers
from strandline_backup.restore.plan import Choice, OffsetsPlan, plan_topics
from strandline_backup.restore.restorer import BucketRestore
from strandline_broker.replica.partition import Alignment, Partition
from strandline_cluster import model
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.keys import ManifestName, SegmentName, parse_key
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.formats.manifest_format import decode_manifest
from strandline_tiered.stores.object_store import ObjectStore

CONFIG = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "0",
    "min.cleanable.dirty.ratio": "0",
    "min.insync.replicas": "1",
    "unclean.leader.election.enable": "true",
}
SETTINGS = {"log_cleaner_backoff_ms": "3600000", "log_retention_check_interval_ms": "1000"}
"""The tests decide when a cleaner runs."""
FILLER = b"filler"
_SOURCE = UUID(int=77)


class Table:
    """The compacted partition. `view` leaves out the key that `clean` writes."""

    def __init__(self, three: Trio, bucket: MemoryStore, index: int = 0) -> None:
        self.three = three
        self.index = index
        self.bucket = bucket
        self._sequences: dict[int, int] = {}

    @property
    def leader_id(self) -> int:
        return self.three.leader(self.index).config.broker_id

    @property
    def leader(self) -> Partition:
        return self.three.partition(self.leader_id, self.index)

    @property
    def archiver(self):
        tiering = self.three.leader(self.index).tiering
        (archiver,) = (archiver for archiver in tiering if archiver.keys.partition == self.index)
        return archiver

    @property
    def manifest(self) -> Manifest | None:
        """The highest manifest in the bucket."""
        keys = [key for key in self.bucket.objects if isinstance(_name(key, self.index), ManifestName)]
        return decode_manifest(self.bucket.objects[max(keys)]) if keys else None

    def segment_keys(self) -> list[str]:
        return sorted(key for key in self.bucket.objects if isinstance(_name(key, self.index), SegmentName))

    async def put_batch(self, *keys: bytes, deleted: Iterable[bytes] = ()) -> None:
        """Append one batch with a record for each key, and a tombstone for each key in `deleted`."""
        now_ms = self.three.leader(self.index).clock.now_ms()
        records = [Record(timestamp=now_ms, key=key, value=b"1") for key in keys]
        batch = build_batch(records + [Record(timestamp=now_ms, key=key, value=None) for key in deleted])
        self.leader.log.stage(memoryview(bytearray(batch)), self.leader.leader_epoch, now_ms)
        await self._commit()

    async def put(self, key: bytes, value: bytes | None, *, producer_id: int | None = None) -> None:
        """Append one record, in a transaction if there is a producer, and wait until it is committed."""
        partition, now_ms = self.leader, self.three.leader(self.index).clock.now_ms()
        records = [Record(timestamp=now_ms, key=key, value=value)]
        if producer_id is None:
            batch, verification = build_batch(records), None
        else:
            sequence = self._sequences[producer_id] = self._sequences.get(producer_id, -1) + 1
            verification = partition.verify(producer_id, 0, sequence)
            batch = build_batch(
                records, producer_id=producer_id, producer_epoch=0, base_sequence=sequence, transactional=True
            )
        partition.log.stage(memoryview(bytearray(batch)), partition.leader_epoch, now_ms, None, verification)
        await self._commit()

    async def end_transaction(self, producer_id: int, *, committed: bool) -> None:
        self.leader.log.stage_marker(
            self.leader.leader_epoch,
            self.three.leader(self.index).clock.now_ms(),
            producer_id=producer_id,
            producer_epoch=0,
            coordinator_epoch=0,
            committed=committed,
            transaction_version=1,
        )
        await self._commit()

    async def _commit(self) -> None:
        partition = self.leader
        partition.write_staged()
        partition.log.sync_soon()
        partition.advance_high_watermark()
        for follower, key in tuple(partition.replica_waiters.items()):
            follower.data_arrived(key)
        await until(lambda: partition.high_watermark == partition.log.end_offset)

    async def roll(self, broker_id: int | None = None) -> None:
        broker_id = self.leader_id if broker_id is None else broker_id
        log = self.three.partition(broker_id, self.index).log
        log.roll(self.three.brokers[broker_id].clock.now_ms())
        await until(lambda: log.active.size == 0)
        log.sync_soon()

    async def upload(self) -> None:
        """Seal the leader's active segment and wait until the bucket has all records."""
        await self.roll()
        end = self.leader.log.end_offset
        await until(
            lambda: (confirmed := self.archiver.state.confirmed) is not None and confirmed.end_offset >= end
        )

    async def clean(self, broker_id: int | None = None, rounds: int = 3) -> None:
        """Clean a replica. Three rounds remove records, then set delete horizons, then remove what has expired."""
        broker_id = self.leader_id if broker_id is None else broker_id
        partition = self.three.partition(broker_id, self.index)
        for _ in range(rounds):
            await self.put(FILLER, b"x")
            await until(lambda: partition.high_watermark == self.leader.log.end_offset)
            await self.roll(broker_id)
            await until(lambda: partition.log.synced_end == partition.log.end_offset)
            await self.three.brokers[broker_id].cleaning.cleaner.clean_once()

    async def configure(self, config: dict[str, str]) -> None:
        """Replace the topic's settings, and wait until every replica has them."""
        before = {
            n: p.log.config
            for n in self.three.brokers
            if (p := self.three.partition(n, self.index)) is not None
        }
        await patch_spec(self.three.made.store, model.TOPIC, TOPIC, "config", config)
        await until(
            lambda: all(self.three.partition(n, self.index).log.config != old for n, old in before.items())
        )

    def has_tombstone(self, broker_id: int | None = None) -> bool:
        partition = self.leader if broker_id is None else self.three.partition(broker_id, self.index)
        return any(seen.value is None for seen in replay_local(partition))

    def view(self, broker_id: int | None = None) -> dict[bytes, bytes]:
        """Replay a replica's local log as a `read_committed` consumer does."""
        partition = self.leader if broker_id is None else self.three.partition(broker_id, self.index)
        assert partition.last_stable_offset == partition.log.end_offset, "a transaction looks open"
        values = {seen.key: seen.value for seen in replay_local(partition)}
        return {key: value for key, value in values.items() if value is not None and key != FILLER}

    async def serving(self, in_sync: int = 3) -> None:
        """Wait until the leader has recovered and that many replicas have all its records."""
        await until(
            lambda: self.three.leader(self.index) is not None and self.leader.alignment is Alignment.NONE
        )
        await self.three.in_sync(in_sync, self.index)
        await until(
            lambda: all(
                (one := self.three.partition(n, self.index)) is not None
                and one.high_watermark == self.leader.log.end_offset
                for n in self.three.isr(self.index)
            )
        )

    async def assert_views(self, expected: dict[bytes, bytes], in_sync: int = 3) -> None:
        await self.serving(in_sync)
        await until(
            lambda: (
                len(
                    {self.three.partition(n, self.index).log_start_offset for n in self.three.isr(self.index)}
                )
                == 1
            )
        )
        views = {n: self.view(n) for n in self.three.isr(self.index)}
        assert views == dict.fromkeys(views, expected), views


def _name(key: str, index: int) -> object:
    parsed = parse_key(key)
    is_own = parsed is not None and parsed.topic.topic == TOPIC and parsed.topic.cluster_id != _SOURCE
    return parsed.name if is_own and parsed.partition == index else None


@contextlib.asynccontextmanager
async def table(
    directory: Path,
    bucket: MemoryStore,
    config: dict[str, str] = CONFIG,
    *,
    store: ObjectStore | None = None,
    replicas: int = 3,
    **settings: str,
) -> AsyncIterator[Table]:
    """A new cluster with the topic. `store` wraps `bucket`, for example to inject faults."""
    async with trio(directory, bucket=store or bucket, **(SETTINGS | settings)) as three:
        await three.made.create_topic(TOPIC, config=config, replicas=replicas)
        await three.in_sync(replicas)
        yield Table(three, bucket)


@contextlib.asynccontextmanager
async def restored(directory: Path, lost: MemoryStore, **settings: str) -> AsyncIterator[Table]:
    """A new cluster into which the topics of `lost` are restored. Its leader may still be recovering."""
    bucket = MemoryStore()
    # Simulated clusters all draw the same id, so the old cluster's objects move to another prefix.
    for key, data in list(lost.objects.items()):
        if parse_key(key) is not None:
            await bucket.put(f"{_SOURCE}/{key.partition('/')[2]}", (data,))
    async with trio(directory, bucket=bucket, **(SETTINGS | settings)) as three:
        target = three.brokers[0].tiering.cluster_id
        plan = plan_topics(await read_cluster(bucket, _SOURCE), target=target, choice=Choice(), tiers=tiers)
        assert not plan.problems
        await BucketRestore(bucket).topics(plan.topics)
        objects = make_objects(plan.topics, OffsetsPlan(), source=_SOURCE, cluster="test", brokers=3)
        for one in (*objects.partition_sets, *objects.topics):
            await three.made.store.create(one["kind"], one)
        yield Table(three, bucket)
