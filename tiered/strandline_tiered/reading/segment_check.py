"""Checks that a segment object in the bucket is the one that a manifest describes.

A segment object begins with the *log*, which is the record batches. The *trailer* follows with the indexes and a checksum
for each block of the log, and ends in a *footer* that summarizes the segment. Verification checks stored objects with
this module, and a restore checks its copies.

`check_segment` compares the object's size and footer with its manifest entry, using one small request. `check_deeply`
reads every byte and verifies all sections and block checksums. It holds `READ_BYTES` of the log in memory at a time.

This package does not parse record batches, so a caller that wants them verified supplies a `LogCheck`.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Protocol

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys, parse_partition_prefix
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.segment_object import (
    FOOTER_BYTES,
    Buffer,
    Footer,
    Trailer,
    parse_footer,
    parse_trailer,
)
from strandline_tiered.stores.object_store import ObjectStore

READ_BYTES = 4 << 20
"""Number of log bytes that a deep check reads at a time."""


class WrongIndex(FormatError):  # noqa: N818 - names what was found
    """An object's batches are intact, but its offset index or time index contradicts them."""


class LogCheck(Protocol):
    """Validates the log of one segment incrementally."""

    def expect_indexes(self, trailer: Trailer) -> None:
        """Also compare the batches with the object's indexes. Call it before `feed`."""
        ...

    def feed(self, data: memoryview) -> None:
        """Consume the next bytes. Raises FormatError for an invalid batch."""
        ...

    def end(self) -> None:
        """Finish the check. Raises FormatError if the log ends within a batch, and WrongIndex."""
        ...


MakeLogCheck = Callable[[Entry], LogCheck]
"""Creates the check for an entry's segment."""


def contradictions(entry: Entry, keys: PartitionKeys, footer: Footer) -> Iterator[str]:
    """Yield the differences between a footer and its entry in the manifest of `keys`."""
    # The footer names the partition that wrote the object. An entry has an `origin` if that was another partition than
    # the one whose manifest lists the object.
    owner = parse_partition_prefix(entry.origin) if entry.origin else keys
    assert owner is not None, "decoded manifests have origins that parse"
    info = footer.info
    for field_name, in_footer, in_manifest in (
        ("topic id", info.topic_id, owner.topic_id),
        ("partition", info.partition, owner.partition),
        ("leader epoch", info.leader_epoch, entry.name.leader_epoch),
        ("base offset", info.base_offset, entry.name.base_offset),
        # If a repair has replaced the last records of an object, the entry ends before the object does. Only an object
        # that ends too early is therefore a contradiction.
        ("end offset", min(info.end_offset, entry.end_offset), entry.end_offset),
        ("first timestamp", info.base_timestamp, entry.base_timestamp),
        ("largest timestamp", info.max_timestamp, entry.max_timestamp),
        ("bytes of log", footer.log_bytes, entry.log_bytes),
        ("aborted transactions", footer.has_aborted, entry.has_aborted_transactions),
    ):
        if in_footer != in_manifest:
            yield f"its {field_name}: {in_footer} in the footer, {in_manifest} in the partition manifest"


async def check_segment(store: ObjectStore, keys: PartitionKeys, entry: Entry, *, key: str = "") -> None:
    """Check an object's size and footer against its entry, without reading its records.

    By default, the object is read from the key that the entry names. Pass `key` to check a copy under another key.
    Raises FormatError if the object does not match. Also raises NoSuchObject, Rejected, Unavailable.
    """
    key = key or entry.key(keys)
    start = max(entry.object_bytes - FOOTER_BYTES, 0)
    # Request one extra byte to detect an object that is too long.
    data = await store.get(key, start, entry.object_bytes + 1)
    _expect_size(entry, start + len(data))
    _expect_footer(entry, keys, parse_footer(data, entry.object_bytes))


async def check_deeply(
    store: ObjectStore,
    keys: PartitionKeys,
    entry: Entry,
    make_check: MakeLogCheck | None,
    *,
    key: str = "",
    with_indexes: bool = False,
) -> int:
    """Read a whole object, verify it against its entry and its checksums, and return the number of bytes read.

    Without `make_check`, the batches are not parsed. A wrong index makes reads slower but loses no record, so the
    indexes are checked only if `with_indexes` is set. Raises FormatError, NoSuchObject, Rejected, Unavailable.
    """
    key = key or entry.key(keys)
    data = await store.get(key, entry.log_bytes, entry.object_bytes + 1)
    _expect_size(entry, entry.log_bytes + len(data))
    trailer = parse_trailer(data, entry.object_bytes)
    _expect_footer(entry, keys, trailer.footer)
    # An entry ends before its object if a repair has replaced the object's last records.
    untruncated_entry = replace(entry, end_offset=trailer.footer.info.end_offset)
    check = make_check(untruncated_entry) if make_check is not None else None
    if check is not None and with_indexes:
        check.expect_indexes(trailer)
    # Checksums cover whole blocks, so each read is a whole number of blocks.
    step_bytes = max(1, READ_BYTES // trailer.footer.block_bytes) * trailer.footer.block_bytes
    for start in range(0, entry.log_bytes, step_bytes):
        end = min(start + step_bytes, entry.log_bytes)
        piece = await store.get(key, start, end)
        if len(piece) != end - start:
            raise FormatError(f"it ends within its log, at {start + len(piece)}")
        trailer.check(start, piece)
        if check is not None:
            check.feed(memoryview(piece))
    if check is not None:
        check.end()
    return entry.object_bytes


def check_content(keys: PartitionKeys, entry: Entry, content: bytes) -> Trailer:
    """Verify an object in memory against its entry and its checksums, and return its trailer. Raises FormatError."""
    view = memoryview(content)
    return check_parts(keys, entry, view[: entry.log_bytes], view[entry.log_bytes :])


def check_parts(keys: PartitionKeys, entry: Entry, log: Buffer, trailer_bytes: Buffer) -> Trailer:
    """Like `check_content`, for an object whose log and trailer are in separate buffers."""
    _expect_size(entry, len(log) + len(trailer_bytes))
    trailer = parse_trailer(trailer_bytes, entry.object_bytes)
    _expect_footer(entry, keys, trailer.footer)
    trailer.check(0, log)
    return trailer


def _expect_size(entry: Entry, size: int) -> None:
    if size < entry.object_bytes:
        raise FormatError(f"it is shorter than the {entry.object_bytes} bytes in the partition manifest")
    if size > entry.object_bytes:
        raise FormatError(f"it is longer than the {entry.object_bytes} bytes in the partition manifest")


def _expect_footer(entry: Entry, keys: PartitionKeys, footer: Footer) -> None:
    differences = list(contradictions(entry, keys, footer))
    if differences:
        raise FormatError("; ".join(differences))
