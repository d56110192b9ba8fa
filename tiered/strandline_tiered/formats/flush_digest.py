"""A digest of the flushed data, which covers the end offset of every partition and all group offsets (design 7.6).

The digest is a sum of hashes. Each broker therefore digests only the partitions that it leads, and the result does not
depend on the leaders. A restore computes the same digest from the bucket to see whether anything was uploaded later.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from uuid import UUID

from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsSnapshot, encode_topic

DIGEST_BYTES = 16


def combine(digests: Iterable[int]) -> int:
    """Return the digest of the union of disjoint parts."""
    return sum(digests) % (1 << 8 * DIGEST_BYTES)


def partition_digest(topic_id: UUID, partition: int, end_offset: int) -> int:
    """Return the digest of a partition whose next upload begins at `end_offset`. An empty partition contributes nothing."""
    return _hash(b"P%s%d:%d" % (topic_id.bytes, partition, end_offset)) if end_offset else 0


def offsets_digest(group: str, encoded_topic: bytes) -> int:
    """Return the digest of a group's offsets in one topic, given the result of `encode_topic`."""
    name = group.encode(errors="surrogatepass")
    return _hash(b"G%d:%s%s" % (len(name), name, encoded_topic))


def contents_digest(ends: Iterable[tuple[UUID, int, int]], snapshots: Iterable[OffsetsSnapshot]) -> str:
    """Return a cluster's digest. `ends` has the arguments of `partition_digest` for each partition that is uploaded."""
    digests = [partition_digest(*end) for end in ends]
    for snapshot in snapshots:
        for group, offsets in snapshot.groups.items():
            topics: dict[str, dict[int, CommittedOffset]] = {}
            for where, committed in offsets.items():
                topics.setdefault(where.topic, {})[where.partition] = committed
            for topic, by_partition in topics.items():
                digests.append(offsets_digest(group, encode_topic(topic, by_partition)))
    return format_digest(combine(digests))


def format_digest(digest: int) -> str:
    """Return a digest as it is stored."""
    return f"{digest:0{2 * DIGEST_BYTES}x}"


def _hash(data: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest())
