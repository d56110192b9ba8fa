"""Copies the cluster `OLD` as a restore does, and reads the copy without a broker."""

import functools
from dataclasses import dataclass
from typing import NamedTuple

from tests.harness.tiered.bucket_support import NEW, OLD, WRITTEN_MS
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_backup.restore.access import RestoredAccess
from strandline_backup.restore.cluster_reader import read_partition
from strandline_backup.restore.copy import Copied, copy_plan
from strandline_backup.restore.plan import Choice
from strandline_backup.restore.planning import RestorePlan, RestoreRequest, plan_restore
from strandline_backup.restore.report import Report
from strandline_backup.restore.restorer import Progress
from strandline_backup.restore.source import Source
from strandline_broker.log.producers import decode as decode_producers
from strandline_broker.log.state.transactions import decode_aborted
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_protocol.batch import iter_batches, iter_records
from strandline_tiered.formats.manifest import Manifest, check
from strandline_tiered.formats.segment_object import parse_trailer
from strandline_tiered.reading.cluster_catalog import read_stored_cluster
from strandline_tiered.reading.segment_check import check_deeply
from strandline_tiered.stores.object_store import ObjectStore

POINT, NEWEST = RecoveryTarget.POINT, RecoveryTarget.NEWEST


class CopiedLog(NamedTuple):
    """One partition of the copy."""

    manifest: Manifest
    values: list[bytes]
    """What a `read_committed` consumer gets if it trusts each object's own list of aborted transactions."""
    aborted: list
    """The entries of all those lists, without repetitions."""
    open_producers: list[int]
    """The producers whose transactions the new leader must end."""

    @property
    def offsets(self):
        return [int(value.partition(b"@")[0]) for value in self.values]


def on_loop(test):
    """Make an asynchronous test run on virtual time, with its threads' jobs on the loop."""
    return functools.wraps(test)(lambda *args, **kwargs: run_with_virtual_threads(test(*args, **kwargs)))


@dataclass
class Copy:
    """A plan, the bucket into which `run` copies it, and the result."""

    plan: RestorePlan
    bucket: ObjectStore
    deep: bool = False
    result: Copied | None = None

    async def run(self):
        self.result = await copy_plan(self.plan, self.bucket, Progress(), deep=self.deep)
        self.plan = self.result.plan


async def planned(
    store, target=POINT, *, into=None, point_time="", choice=None, attempt=1, deep=False, **options
) -> Copy:
    """Plan a copy within `store`, or into the bucket `into`."""
    stored = await read_stored_cluster(store, OLD)
    source = Source(store, stored, stored.record, is_elsewhere=into is not None, point_time=point_time)
    request = RestoreRequest(source, NEW, choice or Choice(), attempt, WRITTEN_MS, target, **options)
    return Copy(await plan_restore(request), store if into is None else into, deep)


async def copied(store, target=POINT, **options) -> Copy:
    copy = await planned(store, target, **options)
    await copy.run()
    return copy


def report_of(copy: Copy) -> Report:
    return Report(copy.plan, RestoredAccess(0, 0, 0, ()), 3, copy.result)


async def copy_of(copy: Copy, log) -> CopiedLog:
    """Verify every object of a `BuiltLog`'s copy, and read it."""
    keys = log.keys._replace(cluster_id=NEW)
    manifest = (await read_partition(copy.bucket, keys)).manifest
    check(manifest)
    values, all_aborted, producers = [], set(), []
    for entry in manifest.entries:
        await check_deeply(copy.bucket, keys, entry, BatchCheck, with_indexes=True)
        content = await copy.bucket.get(entry.key(keys))
        companions = parse_trailer(content, len(content)).companions
        aborted = decode_aborted(companions.aborted_transactions)
        batches = list(iter_batches(content[: entry.log_bytes]))
        assert batches[-1][1].next_offset == entry.end_offset, "a reader needs a batch for the last offset"
        assert batches[-1][1].leader_epoch < manifest.name.leader_epoch
        for position, header in batches:
            if not header.is_control and not any(_aborts(abort, header) for abort in aborted):
                records = iter_records(content[position : position + header.size])
                first_offset = max(entry.start_offset, manifest.log_start)
                values += [record.value.rstrip() for record in records if record.offset >= first_offset]
        all_aborted.update(aborted)
        producers = decode_producers(companions.producers) if companions.producers else []
    open_producers = [producer.producer_id for producer in producers if producer.txn_first_offset >= 0]
    return CopiedLog(manifest, values, sorted(all_aborted), open_producers)


def _aborts(abort, header):
    return (
        abort.producer_id == header.producer_id
        and abort.first_offset <= header.base_offset <= abort.last_offset
    )
