"""Writes and verifies whole bucket objects in one call. Brokers encode snapshots in slices and read segments in chunks."""

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot, encode_offsets
from strandline_tiered.formats.segment_object import FOOTER_BYTES, Trailer, parse_footer, parse_trailer
from strandline_tiered.stores.object_store import ObjectStore, Source, pieces, read_exactly


async def write_offsets(store: ObjectStore, keys: PartitionKeys, snapshot: OffsetsSnapshot) -> None:
    """Store a snapshot of group offsets."""
    assert snapshot.partition == keys.partition, "these are its keys"
    await store.put(keys.key(snapshot.name), (encode_offsets(snapshot),))


def verify_segment(content: Source) -> Trailer:
    """Verify every byte of an object and return its trailer. Blocks, and raises FormatError or SourceFailed."""
    if content.size < FOOTER_BYTES:
        raise FormatError(f"{content.size} bytes are no segment object")
    end = read_exactly(content, content.size - FOOTER_BYTES, FOOTER_BYTES)
    footer = parse_footer(end, content.size)
    trailer = parse_trailer(
        read_exactly(content, footer.log_bytes, content.size - footer.log_bytes), content.size
    )
    for start in range(0, footer.log_bytes, footer.block_bytes):
        length = min(footer.block_bytes, footer.log_bytes - start)
        trailer.check(start, b"".join(pieces(content, start, length)))
    return trailer
