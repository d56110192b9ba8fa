"""Merges the objects of a random log, and compares fetches, time lookups and restores to a point before and after.

The logs have aborted transactions, clipped entries, names without a time, and batches without a time.
"""

import random
from dataclasses import replace
from itertools import pairwise
from uuid import UUID

from crc32c import crc32c
from tests.harness.replica.archiver_world import World
from tests.harness.replica.merging import Quiet
from tests.harness.replica.tiered_support import KEYS, NOW_MS
from tests.harness.replica.transactional import end, read_committed, read_committed_remote, write

from strandline_backup.restore.plan import FoundPartition
from strandline_backup.restore.point_restore import cut_manifest
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_protocol.batch import ATTRIBUTES_OFFSET, HEADER, Record, build_batch, read_header
from strandline_tiered.formats.keys import ManifestName
from strandline_tiered.formats.manifest import Stamped, Uploaded, apply, empty_manifest
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.formats.point_cut import Cut, OpenTransaction
from strandline_tiered.formats.point_objects import derive
from strandline_tiered.formats.segment_object import build
from strandline_tiered.reading.segment_check import check_deeply
from strandline_tiered.stores.object_store import PartsSource


def append_with_hidden_time(quiet, timestamp):
    """Append a batch whose header has no largest timestamp, as a mirror or an earlier version stores it."""
    batch = bytearray(build_batch([Record(value=b"hidden", timestamp=timestamp)]))
    header = read_header(batch)._replace(base_offset=quiet.log.end_offset, leader_epoch=1, max_timestamp=-1)
    HEADER.pack_into(batch, 0, *header)
    HEADER.pack_into(batch, 0, *header._replace(crc=crc32c(batch[ATTRIBUTES_OFFSET:])))
    quiet.log.append_follower(memoryview(batch))


async def store_objects(quiet, boundaries, rng, timeless_share):
    """Store an object between each two boundaries of the log's only segment, and let a new leader load them."""
    world, partition = quiet.world, quiet.partition
    await quiet.archiver.close()
    quiet.roll()
    manifest = empty_manifest(KEYS.topic_id, 0, 0)
    for start, stop in pairwise(boundaries):
        earlier = [offset for offset in boundaries if offset <= start]
        base = rng.choice(earlier[-3:]) if rng.random() < 0.2 else start
        entry = await world.uploader.upload_again(partition, KEYS, base, stop)
        if rng.random() < timeless_share:
            content = world.bucket.objects.pop(entry.key(KEYS))
            entry = replace(entry, name=entry.name._replace(object_id=UUID(int=start)))
            world.bucket.objects[entry.key(KEYS)] = content
        manifest = apply(manifest, Uploaded(entry.clipped(start), quiet.archiver.local_epochs))
    manifest = apply(manifest, Stamped(ManifestName(1, 1), manifest.end_offset, NOW_MS))
    world.bucket.objects[KEYS.key(manifest.name)] = encode_manifest(manifest)
    await quiet.reelect()


def _write_log(quiet, rng):
    """Write random batches, and return the cut after each."""
    partition, log = quiet.partition, quiet.log
    sequences, cuts = dict.fromkeys((1, 2, 3), 0), []
    for _ in range(rng.randint(35, 50)):
        producer, chance = rng.choice((1, 2, 3)), rng.random()
        values = [rng.randbytes(rng.randrange(40)) for _ in range(rng.randint(1, 3))]
        timestamp = NOW_MS + rng.randrange(1000)
        if chance < 0.1:
            append_with_hidden_time(quiet, rng.choice((timestamp, -1)))
        elif chance < 0.3:
            write(partition, values, timestamp=timestamp)
        elif chance < 0.6 and any(
            state.producer_id == producer for state in log.producers.open_transactions()
        ):
            end(partition, producer, 0, commit=rng.random() < 0.5)
        else:
            write(partition, values, (producer, 0, sequences[producer]), timestamp=timestamp)
            sequences[producer] += len(values)
        states = log.producers.open_transactions()
        transactions = tuple(
            OpenTransaction(state.producer_id, 0, state.txn_first_offset) for state in states
        )
        cuts.append(Cut(log.end_offset, None, transactions))
    for transaction in cuts[-1].open_transactions:
        end(partition, transaction.producer_id, 0, commit=rng.random() < 0.5)
    write(partition, [b"last"])
    return cuts


async def restored_at(quiet, manifest, cut):
    """Store the objects that a restore to a cut derives, and return a reader of the result."""
    bucket = quiet.world.bucket
    restored = await cut_manifest(bucket, FoundPartition(KEYS, 0, manifest), cut)
    assert not restored.problem
    for derivation in restored.derived.values():
        source_key = derivation.source.key(KEYS)
        derived = await derive(bucket, source_key, derivation)
        log = PartsSource([bucket.objects[source_key][: derived.entry.log_bytes]])
        await bucket.put(derived.entry.key(KEYS), build(derived.info, log, derived.companions))
    return quiet.cold_log(restored.manifest)


async def _observe(quiet, cuts, seed):
    """Return the results of the lookups that the seed selects."""
    rng, remote, results = random.Random(seed), quiet.cold_log(), []
    for offset in rng.sample(range(remote.end_offset), 12):
        data, aborted = await remote.read_with_aborts(offset, 1)
        batch_end = read_header(data).next_offset
        results.append((bytes(data), [abort for abort in aborted if abort.first_offset < batch_end]))
    for log in (remote, await restored_at(quiet, quiet.manifest, rng.choice(cuts))):
        results.append(await read_committed_remote(log, 0, rng.choice((200, 1 << 20))))
        results.append(await log.max_timestamp(log.end_offset))
        results += [
            await log.offset_for_timestamp(NOW_MS + age, log.end_offset)
            for age in rng.sample(range(600, 1000), 4)
        ]
    return results


async def check_merge(world: World, seed: int) -> None:
    """Check one random log, and leave its merged objects in the world's bucket."""
    rng, quiet = random.Random(seed), Quiet(world)
    cuts = _write_log(quiet, rng)
    boundaries = sorted(cut.end_offset for cut in rng.sample(cuts, rng.randint(24, 30)))
    await store_objects(quiet, [0, *boundaries, quiet.log.end_offset], rng, timeless_share=0.3)
    before = await _observe(quiet, cuts, seed)
    await quiet.merge()
    assert world.merges.stored_objects > 0
    assert not quiet.archiver._merger._barriers, "all inputs can be joined"
    assert await _observe(quiet, cuts, seed) == before
    assert await read_committed_remote(quiet.cold_log(), 0) == read_committed(
        quiet.log, 0, quiet.log.end_offset
    )
    for entry in quiet.manifest.entries:
        await check_deeply(world.bucket, KEYS, entry, BatchCheck, with_indexes=True)
