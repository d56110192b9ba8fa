"""A digest that tells a restore whether the bucket still has exactly the data of the last flush.

If nothing was written during a flush (docs/design/backup.md#flush), the bucket is a consistent image of the cluster, but
only until the next upload. The flush therefore stores a digest of what it has uploaded. A restore computes the digest
again from the bucket, and a difference shows that the data has changed since.

The digest covers the end offset of every partition and the committed offsets of every group, but not the records
themselves. Each partition, and each group's offsets in one topic, is hashed separately, and the hashes are added up. A
sum does not depend on the order or the grouping of its terms. Each broker can thus add up the partitions that it leads,
and the total is the same whichever broker leads which partition.
"""

import hashlib
from collections.abc import Iterable
from uuid import UUID

from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsSnapshot, encode_topic

DIGEST_BYTES = 16


def combine(digests: Iterable[int]) -> int:
    """Return the digest of several parts together, given the digest of each. No part may be included twice."""
    return sum(digests) % (1 << 8 * DIGEST_BYTES)


def partition_digest(topic_id: UUID, partition: int, end_offset: int) -> int:
    """Return the digest of a partition whose records in the bucket end at `end_offset`.

    A partition that has never had a record gets 0, so it does not change the sum.
    """
    return _hash(b"P%s%d:%d" % (topic_id.bytes, partition, end_offset)) if end_offset else 0


def offsets_digest(group: str, encoded_topic: bytes) -> int:
    """Return the digest of a group's offsets in one topic, given the result of `encode_topic`."""
    name = group.encode(errors="surrogatepass")
    # The letter G keeps this input distinct from that of a partition, and the length marks where the group's name ends.
    return _hash(b"G%d:%s%s" % (len(name), name, encoded_topic))


def contents_digest(ends: Iterable[tuple[UUID, int, int]], snapshots: Iterable[OffsetsSnapshot]) -> str:
    """Return the digest of a whole cluster in its stored form, computed from what the bucket has.

    `ends` has the topic id, the partition number and the end offset of each uploaded partition. `snapshots` has the
    groups' committed offsets.
    """
    digests = [partition_digest(*end) for end in ends]
    for snapshot in snapshots:
        for group, offsets in snapshot.groups.items():
            topics: dict[str, dict[int, CommittedOffset]] = {}
            for topic_partition, committed in offsets.items():
                topics.setdefault(topic_partition.topic, {})[topic_partition.partition] = committed
            for topic, by_partition in topics.items():
                digests.append(offsets_digest(group, encode_topic(topic, by_partition)))
    return format_digest(combine(digests))


def format_digest(digest: int) -> str:
    """Return a digest as it is stored: in hexadecimal, with leading zeros."""
    return f"{digest:0{2 * DIGEST_BYTES}x}"


def _hash(data: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest())
