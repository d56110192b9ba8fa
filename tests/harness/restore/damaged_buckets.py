"""Damages the directory bucket of one stopped cluster. Each of `DAMAGES` returns the text that a drill must print."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_protocol.batch import HEADER_SIZE
from strandline_tiered.formats.cluster_record import ClusterRecord, decode_record, encode_record
from strandline_tiered.formats.restore_point import load_newest_point, load_parts
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.reading.inspection import read_manifest
from strandline_tiered.stores.directory_store import DirectoryStore


def edit_record(bucket: Path, edit: Callable[[ClusterRecord], ClusterRecord]) -> None:
    path = max(bucket.glob("*/cluster/*.cluster"))
    path.write_bytes(encode_record(edit(decode_record(path.read_bytes()))))


async def _first_segment(bucket: Path, topic: str) -> str:
    """Return the key of the first segment that the restore point needs for partition 0."""
    store = DirectoryStore(bucket)
    (cluster_id,) = (cluster.cluster_id for cluster in await read_clusters(store))
    (stored,) = (stored for stored in await read_cluster(store, cluster_id) if stored.keys.topic == topic)
    keys = stored.keys.partition(0)
    cuts, _ = await load_parts(store, cluster_id, await load_newest_point(store, cluster_id))
    manifest = await read_manifest(store, keys, cuts[keys.topic_id, 0].manifest)
    return manifest.entries[0].key(keys)


def _flip_bit(path: Path, position: int) -> None:
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


def remove_segment(bucket: Path, topic: str) -> str:
    key = asyncio.run(_first_segment(bucket, topic))
    (bucket / key).unlink()
    return key


def flip_record_bit(bucket: Path, topic: str) -> str:
    key = asyncio.run(_first_segment(bucket, topic))
    _flip_bit(bucket / key, HEADER_SIZE + 8)
    return f"{key}: the log's bytes"


def damage_snapshot(bucket: Path, _topic: str) -> str:
    path = max(bucket.glob("*/topics/__consumer_offsets-*/*/offsets/*.offsets"))
    _flip_bit(path, -2)
    return str(path.relative_to(bucket))


def damage_point_offsets(bucket: Path, _topic: str) -> str:
    path = max(max(bucket.glob("*/points/*.point")).with_suffix("").iterdir())
    _flip_bit(path, -2)
    return str(path.relative_to(bucket))


def backdate_record(bucket: Path, _topic: str) -> str:
    edit_record(bucket, lambda record: replace(record, written_at_ms=record.written_at_ms - 3_600_000))
    return "uploads stopped"


DAMAGES = {
    "a missing object": remove_segment,
    "a flipped bit in a record": flip_record_bit,
    "a damaged snapshot of offsets": damage_snapshot,
    "damaged offsets in the restore point": damage_point_offsets,
    "uploads that stopped an hour ago": backdate_record,
}
