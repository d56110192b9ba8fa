"""Converts manifests and their pages to bytes and back. `manifest` explains what they mean.

Decoding does not trust the bucket. It checks the checksum, every count and the consistency of the result, and raises
FormatError instead of returning a manifest that would mislead a reader. docs/formats.md describes every field.

Each object starts with the `envelope` header. Integers are big-endian and UUIDs take 16 bytes. A *string* is a u16
length followed by UTF-8. The encoding is canonical, so decoding and re-encoding yields the same bytes.

    manifest  topic id, partition i32, epoch i32, sequence i32, log start i64, end i64, high watermark i64,
              written at i64 (ms), counts: origins u16, epochs u32, parts u32; then origins (strings),
              epochs (epoch i32, start offset i64), parts; in version 2, copied at i64 (ms)
    page      count of origins u16, count of entries u32, origins, entries
    part      kind u8 (0 entry, 1 page reference), then one of these
    entry     start i64, end i64, base offset i64, epoch i32, object UUID, bytes of the object i64, bytes of log i64,
              start position i64, base timestamp i64, max timestamp i64, flags u8 (bit 0: aborted transactions),
              origin u16
    page ref  start i64, end i64, epoch i32, object UUID, count u32, bytes of log i64, bytes of objects i64,
              max timestamp i64, bytes of the page u32, CRC-32C of the page u32, origin u16

Only the manifests of compacted partitions have version 2. A release that knows only version 1 rejects them. This is
intended, because it would otherwise delete local records that a compacted partition must keep.

An *origin* is the key prefix of another partition that owns an object, as in a restored cluster. Each origin is stored
once, in a list. A part stores the number n for the n-th origin of that list, or 0 if its own partition owns the object.
"""

import struct
from collections.abc import Iterable
from dataclasses import replace
from typing import Any
from uuid import UUID

from crc32c import crc32c

from strandline_tiered.formats.envelope import FormatError, seal, unseal, version_of
from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.keys import (
    ManifestName,
    PageName,
    SegmentName,
    parse_partition_prefix,
)
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part, check, check_sequence, page_ref

MANIFEST_MAGIC = b"SLMF"
PAGE_MAGIC = b"SLPG"
VERSION = 1
COMPACTED_VERSION = 2

_MANIFEST = struct.Struct(">16siiiqqqqHII")
_PAGE = struct.Struct(">HI")
_EPOCH = struct.Struct(">iq")
_ENTRY = struct.Struct(">qqqi16sqqqqqBH")
_PAGE_REF = struct.Struct(">qqi16sIqqqIIH")
_TIME = struct.Struct(">q")
_LENGTH = struct.Struct(">H")
_KIND = struct.Struct(">B")
_KIND_ENTRY, _KIND_PAGE = 0, 1
_ABORTED_TRANSACTIONS = 1
"""The only bit that is defined in the flags of an entry."""
_MAX_ORIGINS = 0xFFFF
"""The number of origins is stored as a u16."""


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest. Raises ValueError if it is inconsistent."""
    check(manifest)
    origins = _Origins(part.origin for part in manifest.parts)
    body = bytearray(
        _MANIFEST.pack(
            manifest.topic_id.bytes,
            manifest.partition,
            *manifest.name,
            manifest.log_start,
            manifest.end_offset,
            manifest.high_watermark,
            manifest.written_at_ms,
            len(origins.names),
            len(manifest.epochs),
            len(manifest.parts),
        )
    )
    body += origins.encoded()
    for epoch in manifest.epochs:
        body += _EPOCH.pack(*epoch)
    for part in manifest.parts:
        if isinstance(part, Entry):
            body.append(_KIND_ENTRY)
            body += _encode_entry(part, origins)
        else:
            body.append(_KIND_PAGE)
            body += _encode_page_ref(part, origins)
    if manifest.compacted:
        body += _TIME.pack(manifest.copied_at_ms)
    return seal(MANIFEST_MAGIC, COMPACTED_VERSION if manifest.compacted else VERSION, bytes(body))


def decode_manifest(data: bytes) -> Manifest:
    """Decode a manifest. Raises FormatError or its subclass UnsupportedVersion."""
    reader = _Reader(unseal(MANIFEST_MAGIC, COMPACTED_VERSION, data))
    try:
        header = reader.unpack(_MANIFEST)
        topic_id, partition, epoch, sequence, *offsets, origin_count, epoch_count, part_count = header
        log_start, end_offset, high_watermark, written_at_ms = offsets
        reader.read_origins(origin_count)
        history = tuple([EpochStart(*reader.unpack(_EPOCH)) for _ in reader.counted(epoch_count, _EPOCH)])
        manifest = Manifest(
            UUID(bytes=topic_id),
            partition,
            ManifestName(_not_negative(epoch), _not_negative(sequence)),
            log_start=log_start,
            end_offset=end_offset,
            high_watermark=high_watermark,
            written_at_ms=written_at_ms,
            epochs=history,
            # A page reference is the smaller of the two kinds of part.
            parts=tuple([_decode_part(reader) for _ in reader.counted(part_count, _PAGE_REF)]),
        )
        if version_of(data) == COMPACTED_VERSION:
            manifest = replace(manifest, compacted=True, copied_at_ms=reader.unpack(_TIME)[0])
        reader.end()
        check(manifest)
    except FormatError:
        raise
    except ValueError as error:
        raise FormatError(f"inconsistent partition manifest: {error}") from error
    return manifest


def encode_page(entries: tuple[Entry, ...]) -> bytes:
    """Encode a page. Raises ValueError if the entries are empty or out of order."""
    _check_page(entries)
    origins = _Origins(entry.origin for entry in entries)
    body = _PAGE.pack(len(origins.names), len(entries)) + origins.encoded()
    body += b"".join(_encode_entry(entry, origins) for entry in entries)
    return seal(PAGE_MAGIC, VERSION, body)


def decode_page(data: bytes) -> tuple[Entry, ...]:
    """Decode a page. Raises FormatError. Use `load_page` to also check it against its reference."""
    reader = _Reader(unseal(PAGE_MAGIC, VERSION, data))
    try:
        origin_count, count = reader.unpack(_PAGE)
        reader.read_origins(origin_count)
        entries = tuple([_decode_entry(reader) for _ in reader.counted(count, _ENTRY)])
        reader.end()
        _check_page(entries)
    except FormatError:
        raise
    except ValueError as error:
        raise FormatError(f"inconsistent page: {error}") from error
    return entries


def make_page(entries: tuple[Entry, ...], leader_epoch: int, object_id: UUID) -> tuple[PageRef, bytes]:
    """Return the reference to a page of these entries, and the page's bytes. Raises ValueError as `encode_page`."""
    data = encode_page(entries)
    name = PageName(entries[0].start_offset, leader_epoch, object_id)
    return page_ref(entries, name, len(data), crc32c(data)), data


def load_page(page: PageRef, data: bytes) -> tuple[Entry, ...]:
    """Decode the page that a manifest references. Raises FormatError if the data does not match the reference.

    Entries without an origin inherit the origin of the page.
    """
    if len(data) != page.page_bytes or crc32c(data) != page.checksum:
        raise FormatError(
            f"{page.name}: its size ({len(data)} bytes) or checksum differs from the partition manifest"
        )
    entries = decode_page(data)
    if not page.holds(entries):
        raise FormatError(f"{page.name} has entries that do not match the partition manifest")
    if page.origin:
        return tuple(entry if entry.origin else replace(entry, origin=page.origin) for entry in entries)
    return entries


def _check_page(entries: tuple[Entry, ...]) -> None:
    if not entries:
        raise ValueError("the page has no entries")
    # A page does not record the log start, so any gap is accepted.
    check_sequence(entries, log_start=entries[-1].start_offset)


class _Origins:
    """Numbers the origins of the parts that are being encoded, so that each long key prefix is stored only once.

    The empty origin has number 0 and is not stored. The others are numbered from 1, in the order of first use.
    """

    def __init__(self, origins: Iterable[str]) -> None:
        self.names = [name for name in dict.fromkeys(origins) if name]
        if len(self.names) > _MAX_ORIGINS:
            raise ValueError(f"{len(self.names)} origins are too many")
        self._numbers = {"": 0} | {name: number for number, name in enumerate(self.names, 1)}

    def encoded(self) -> bytes:
        texts = [name.encode() for name in self.names]
        return b"".join(_LENGTH.pack(len(text)) + text for text in texts)

    def __getitem__(self, origin: str) -> int:
        return self._numbers[origin]


def _encode_entry(entry: Entry, origins: _Origins) -> bytes:
    return _ENTRY.pack(
        entry.start_offset,
        entry.end_offset,
        entry.name.base_offset,
        entry.name.leader_epoch,
        entry.name.object_id.bytes,
        entry.object_bytes,
        entry.log_bytes,
        entry.start_position,
        entry.base_timestamp,
        entry.max_timestamp,
        _ABORTED_TRANSACTIONS if entry.has_aborted_transactions else 0,
        origins[entry.origin],
    )


def _encode_page_ref(page: PageRef, origins: _Origins) -> bytes:
    return _PAGE_REF.pack(
        page.start_offset,
        page.end_offset,
        page.name.leader_epoch,
        page.name.object_id.bytes,
        page.count,
        page.size,
        page.object_bytes,
        page.max_timestamp,
        page.page_bytes,
        page.checksum,
        origins[page.origin],
    )


class _Reader:
    """A cursor over an untrusted body. Reading past the end raises FormatError."""

    def __init__(self, data: memoryview) -> None:
        self._data = data
        self._position = 0
        self._origins = [""]
        # The highest origin number that a part has used so far.
        self._highest_origin = 0

    def unpack(self, layout: struct.Struct) -> tuple[Any, ...]:
        return layout.unpack(self._take(layout.size))

    def counted(self, count: int, smallest: struct.Struct) -> range:
        """Return `range(count)` for a loop that reads `count` items, each at least as large as `smallest`.

        Raises FormatError at once if the remaining bytes cannot hold that many items.
        """
        if count * smallest.size > len(self._data) - self._position:
            raise FormatError(f"{count} items in {len(self._data) - self._position} bytes")
        return range(count)

    def read_origins(self, count: int) -> None:
        """Read the list of origins, in which `origin` later looks up the number that each part stores."""
        for _ in self.counted(count, _LENGTH):
            (length,) = self.unpack(_LENGTH)
            try:
                origin = str(self._take(length), "utf-8")
            except UnicodeDecodeError as error:
                raise FormatError(f"an origin is not valid UTF-8: {error}") from error
            if parse_partition_prefix(origin) is None or origin in self._origins:
                raise FormatError(f"{origin!r} is an invalid or duplicate origin")
            self._origins.append(origin)

    def origin(self, number: int) -> str:
        """Return the origin with this number.

        The encoder numbers origins in the order of first use, so a number that skips ahead raises FormatError.
        """
        if number > self._highest_origin + 1 or number >= len(self._origins):
            raise FormatError(f"origin {number} of {len(self._origins) - 1}")
        self._highest_origin = max(self._highest_origin, number)
        return self._origins[number]

    def end(self) -> None:
        """Raise FormatError if bytes are left or an origin was never used, because the encoder produces neither."""
        if self._position != len(self._data) or self._highest_origin != len(self._origins) - 1:
            raise FormatError(f"{len(self._data) - self._position} trailing bytes, or an unused origin")

    def _take(self, size: int) -> memoryview:
        start = self._position
        self._position += size
        if self._position > len(self._data):
            raise FormatError(f"truncated at byte {len(self._data)}, in the field at byte {start}")
        return self._data[start : self._position]


def _decode_part(reader: _Reader) -> Part:
    (kind,) = reader.unpack(_KIND)
    if kind == _KIND_ENTRY:
        return _decode_entry(reader)
    if kind != _KIND_PAGE:
        raise FormatError(f"unknown part kind {kind}")
    start, end, epoch, object_id, count, size, object_bytes, max_timestamp, page_bytes, checksum, origin = (
        reader.unpack(_PAGE_REF)
    )
    return PageRef(
        start_offset=start,
        end_offset=end,
        name=PageName(start, _not_negative(epoch), UUID(bytes=object_id)),
        count=count,
        size=size,
        object_bytes=object_bytes,
        max_timestamp=max_timestamp,
        page_bytes=page_bytes,
        checksum=checksum,
        origin=reader.origin(origin),
    )


def _decode_entry(reader: _Reader) -> Entry:
    start, end, base_offset, epoch, object_id, *sizes, base_timestamp, max_timestamp, flags, origin = (
        reader.unpack(_ENTRY)
    )
    object_bytes, log_bytes, start_position = sizes
    if flags & ~_ABORTED_TRANSACTIONS:
        raise FormatError(f"unknown flags {flags:#x}")
    return Entry(
        start_offset=start,
        end_offset=end,
        name=SegmentName(base_offset, _not_negative(epoch), UUID(bytes=object_id)),
        object_bytes=object_bytes,
        log_bytes=log_bytes,
        start_position=start_position,
        base_timestamp=base_timestamp,
        max_timestamp=max_timestamp,
        has_aborted_transactions=bool(flags & _ABORTED_TRANSACTIONS),
        origin=reader.origin(origin),
    )


def _not_negative(number: int) -> int:
    if number < 0:
        raise FormatError(f"an epoch or sequence is negative: {number}")
    return number
