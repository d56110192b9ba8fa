"""Summarizes the committed records of a range of offsets in a few bytes, so that a drill never keeps records."""

import hashlib
import struct
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from strandline_client.reading.committed import committed_batches
from strandline_client.reading.source import Abort, Excerpt
from strandline_protocol.batch import HEADER_SIZE, BatchHeader, iter_batches
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.segment_object import Trailer, parse_trailer
from strandline_tiered.reading.segment_check import READ_BYTES
from strandline_tiered.stores.object_store import ObjectStore

_HASH_BYTES: Final = 16
_MODULUS: Final = (1 << 127) - 1
_BASE: Final = 0x9E3779B97F4A7C15F39CC0605CEDC835 % _MODULUS
_ABORTED: Final = struct.Struct(">2xqqq8x")
"""From an entry of Kafka's transaction index: the producer id, the first offset and the last offset."""


class Span(NamedTuple):
    """The offsets of one of the source's segment objects that a restore must bring back."""

    key: str
    entry: Entry
    offsets: range
    open_transactions: tuple[Abort, ...] = ()
    """The transactions that were open at the restore point. Their records must not come back as committed."""


@dataclass(slots=True)
class Digest:
    """A summary of a sequence of batches, which can grow at either end."""

    records: int = 0
    polynomial: int = 0
    """The sum of each batch's hash times `_BASE` to the power of its position, so the order matters."""
    next_factor: int = 1

    def add(self, header: BatchHeader, batch: memoryview) -> None:
        """Append a batch whose checksum is verified. Its header has that checksum, so it stands for the records."""
        if header.record_count:
            self.records += header.record_count
            self.polynomial = (self.polynomial + _hash_of(batch) * self.next_factor) % _MODULUS
            self.next_factor = self.next_factor * _BASE % _MODULUS

    def prepend(self, header: BatchHeader, batch: memoryview) -> None:
        """Like `add`, for a batch that comes before all others."""
        if header.record_count:
            self.records += header.record_count
            self.polynomial = (self.polynomial * _BASE + _hash_of(batch)) % _MODULUS
            self.next_factor = self.next_factor * _BASE % _MODULUS


def _hash_of(batch: memoryview) -> int:
    return int.from_bytes(hashlib.blake2b(batch[:HEADER_SIZE], digest_size=_HASH_BYTES).digest())


async def read_aborts(store: ObjectStore, span: Span) -> list[Abort]:
    """Return the aborted transactions that a span's object lists. Raises FormatError, ObjectStoreError."""
    return _aborts_of(await _read_trailer(store, span))


async def _read_trailer(store: ObjectStore, span: Span) -> Trailer:
    entry = span.entry
    return parse_trailer(await store.get(span.key, entry.log_bytes, entry.object_bytes), entry.object_bytes)


def _aborts_of(trailer: Trailer) -> list[Abort]:
    return [
        Abort(first_offset, producer_id, last_offset)
        for producer_id, first_offset, last_offset in _ABORTED.iter_unpack(trailer.aborted_transactions)
    ]


async def digest_span(store: ObjectStore, span: Span) -> Digest:
    """Return the digest of what a `read_committed` consumer must get. Raises FormatError, ObjectStoreError."""
    digest = Digest()
    try:
        trailer = await _read_trailer(store, span)
        aborts = [*_aborts_of(trailer), *span.open_transactions]
        async for batches in _read_batches(store, span.key, trailer):
            excerpt = Excerpt(trailer.footer.info.partition, batches, span.offsets, aborts)
            for header, batch in committed_batches(excerpt):
                digest.add(header, batch)
    except (FormatError, DecodeError) as error:
        raise FormatError(f"{span.key}: {error}") from error
    return digest


async def _read_batches(store: ObjectStore, key: str, trailer: Trailer) -> AsyncIterator[memoryview]:
    """Yield an object's verified log in runs of whole batches."""
    log_bytes, block_bytes = trailer.footer.log_bytes, trailer.footer.block_bytes
    step_bytes = max(1, READ_BYTES // block_bytes) * block_bytes
    incomplete_batch = b""
    for start in range(0, log_bytes, step_bytes):
        piece = await store.get(key, start, min(start + step_bytes, log_bytes))
        trailer.check(start, piece)
        data = memoryview(incomplete_batch + piece)
        complete_bytes = sum(header.size for _, header in iter_batches(data))
        yield data[:complete_bytes]
        incomplete_batch = bytes(data[complete_bytes:])
    if incomplete_batch:
        raise FormatError("its log ends within a batch")
