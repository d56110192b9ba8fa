"""Writes the metadata files of an Iceberg snapshot that appends data files.

A snapshot has one *manifest list*, which names all its *manifest files*, and each of those names data files. `stage_append`
writes these files, but the snapshot becomes a part of the table only when the caller commits it.

Each commit adds a manifest, so the list would grow with every commit. To prevent that, small manifests are merged. They
are sorted into *tiers* by their number of data files, and when a tier has 16 manifests, a commit merges them into one:

    tier   data files in each manifest
    1      fewer than 16
    2      16 to 255
    3      256 to 4,095

A manifest with more files is never merged again. A file's entry is thus rewritten three times at most, and the list
grows by one manifest for every 4,096 files.
"""

import secrets
import uuid
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from pyiceberg.manifest import (
    DataFile,
    ManifestContent,
    ManifestEntry,
    ManifestEntryStatus,
    ManifestFile,
    ManifestWriter,
    read_manifest_list,
    write_manifest,
    write_manifest_list,
)
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.snapshots import Operation, Snapshot, Summary, update_snapshot_summaries

_FORMAT_VERSION: Final = 2
_MERGE_COUNT: Final = 16
"""A tier is full when it has this many manifests."""
_TIER_LIMITS: Final = (16, 256, 4_096)
"""The manifests of each tier have fewer files than this."""
_MAX_MERGED_MANIFEST_BYTES: Final = 1 << 20
"""A larger manifest is final, whatever its number of files."""
_COMPRESSION: Final = "deflate"


class StagedSnapshot(NamedTuple):
    """A snapshot that is not yet committed."""

    snapshot: Snapshot
    metadata_files: Sequence[str]
    """The manifests and the manifest list that were written for it."""


def read_manifests(table: Table, snapshot: Snapshot) -> list[ManifestFile]:
    """Return the manifests of a snapshot."""
    return list(read_manifest_list(table.io.new_input(snapshot.manifest_list)))


def stage_append(
    table: Table, columns: Schema, files: Sequence[DataFile], summary: Mapping[str, str], now_ms: int
) -> StagedSnapshot:
    """Write a child of the table's current snapshot that adds the files, which may be none.

    `summary` has additional entries for the snapshot's summary. The caller must commit the snapshot, or delete its
    `metadata_files`.
    """
    parent = table.current_snapshot()
    # A snapshot id is a random, positive number that fits a signed 64-bit integer.
    snapshot_id = secrets.randbits(62) + 1
    parent_id = None if parent is None else parent.snapshot_id
    written: list[ManifestFile] = []
    if files:
        written.append(_write_added(table, columns, snapshot_id, files))
    inherited = _inherited_manifests(table, parent)
    merged = _choose_merge(inherited, table.metadata.default_spec_id)
    if merged:
        written.append(_write_merged(table, columns, snapshot_id, merged))
        inherited = [manifest for manifest in inherited if manifest not in merged]

    sequence_number = table.metadata.next_sequence_number()
    location = table.location_provider().new_metadata_location(f"snap-{snapshot_id}-0-{uuid.uuid4()}.avro")
    with write_manifest_list(
        _FORMAT_VERSION, table.io.new_output(location), snapshot_id, parent_id, sequence_number, _COMPRESSION
    ) as output:
        output.add_manifests(written + inherited)
    snapshot = Snapshot.model_validate(
        {
            "snapshot-id": snapshot_id,
            "parent-snapshot-id": parent_id,
            "sequence-number": sequence_number,
            # Iceberg's Java library rejects a snapshot that is older than the metadata, as from a slower clock.
            "timestamp-ms": max(now_ms, table.metadata.last_updated_ms),
            "manifest-list": location,
            "summary": _summarize(files, summary, parent),
            "schema-id": columns.schema_id,
        }
    )
    return StagedSnapshot(snapshot, [location, *(manifest.manifest_path for manifest in written)])


def _inherited_manifests(table: Table, parent: Snapshot | None) -> list[ManifestFile]:
    """Return the parent's manifests, except those that only list deleted files."""
    if parent is None:
        return []
    manifests = read_manifests(table, parent)
    return [manifest for manifest in manifests if manifest.has_added_files() or manifest.has_existing_files()]


def _write_added(table: Table, columns: Schema, snapshot_id: int, files: Sequence[DataFile]) -> ManifestFile:
    """Write the manifest of the new data files."""
    with _new_manifest(table, columns, snapshot_id) as writer:
        for file in files:
            writer.add(ManifestEntry.from_args(status=ManifestEntryStatus.ADDED, data_file=file))
    return writer.to_manifest_file()


def _write_merged(
    table: Table, columns: Schema, snapshot_id: int, manifests: Sequence[ManifestFile]
) -> ManifestFile:
    """Write one manifest with the entries of several."""
    with _new_manifest(table, columns, snapshot_id) as writer:
        for manifest in manifests:
            for entry in manifest.fetch_manifest_entry(table.io):
                writer.existing(entry)
    return writer.to_manifest_file()


def _new_manifest(table: Table, columns: Schema, snapshot_id: int) -> ManifestWriter:
    location = table.location_provider().new_metadata_location(f"{uuid.uuid4()}-m0.avro")
    return write_manifest(
        _FORMAT_VERSION, table.spec(), columns, table.io.new_output(location), snapshot_id, _COMPRESSION
    )


def _choose_merge(manifests: Sequence[ManifestFile], spec_id: int) -> list[ManifestFile]:
    """Return the manifests to merge, which come from the lowest full tier. The list is empty if no tier is full.

    Manifests of delete files or of another partition spec cannot share a manifest with the writer's, so they are
    skipped.
    """
    tiers: dict[int, list[ManifestFile]] = {limit: [] for limit in _TIER_LIMITS}
    for manifest in manifests:
        is_ordinary = manifest.content == ManifestContent.DATA and manifest.partition_spec_id == spec_id
        if not is_ordinary or manifest.manifest_length > _MAX_MERGED_MANIFEST_BYTES:
            continue
        file_count = (manifest.added_files_count or 0) + (manifest.existing_files_count or 0)
        for limit in _TIER_LIMITS:
            if file_count < limit:
                tiers[limit].append(manifest)
                break
    for tier in tiers.values():
        if len(tier) >= _MERGE_COUNT:
            return tier[:_MERGE_COUNT]
    return []


def _summarize(files: Sequence[DataFile], extra: Mapping[str, str], parent: Snapshot | None) -> Summary:
    """Return the summary of the new snapshot, whose totals continue those of its parent."""
    added = {
        "added-data-files": str(len(files)),
        "added-records": str(sum(file.record_count for file in files)),
        "added-files-size": str(sum(file.file_size_in_bytes for file in files)),
    }
    return update_snapshot_summaries(
        Summary(Operation.APPEND, **added, **extra), parent.summary if parent else None
    )
