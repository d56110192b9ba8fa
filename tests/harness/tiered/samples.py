"""Sample bucket objects and the golden files that hold their encodings."""

import re
from dataclasses import replace
from pathlib import Path

from tests.harness.tiered.manifest_support import (
    CLUSTER,
    NOW_MS,
    TOPIC_ID,
)

from strandline_tiered.formats.keys import (
    OffsetsName,
    TopicKeys,
    TopicManifestName,
)
from strandline_tiered.formats.offsets_snapshot import (
    CommittedOffset,
    OffsetsSnapshot,
    TopicPartition,
)
from strandline_tiered.formats.topic_manifest import (
    TopicManifest,
)

GOLDEN = Path(__file__).parent / "golden"


def golden(name: str) -> bytes:
    """Return the bytes of a golden file, which holds hexadecimal digits and comments."""
    text = (GOLDEN / name).read_text(encoding="utf-8")
    return bytes.fromhex(re.sub(r"#.*", "", text))


SNAPSHOT = OffsetsSnapshot(
    partition=17,
    name=OffsetsName(4, 2),
    end_offset=123,
    groups={
        "billing": {
            TopicPartition("orders", 0): CommittedOffset(1000, 4, "", NOW_MS, -1, TOPIC_ID),
            TopicPartition("orders", 11): CommittedOffset(0, -1, "m", NOW_MS, NOW_MS + 1),
        },
        "a/b c": {TopicPartition("x", 2): CommittedOffset(1 << 60, 0, "\u00e9", NOW_MS)},
    },
    written_at_ms=NOW_MS,
)


TOPIC = TopicKeys(CLUSTER, "orders", TOPIC_ID)
MANIFEST = TopicManifest(
    topic="orders",
    topic_id=TOPIC_ID,
    name=TopicManifestName(4, 2),
    topic_epoch=7,
    partitions=12,
    replicas=3,
    config={"retention.ms": "-1", "min.insync.replicas": "2"},
    written_at_ms=NOW_MS,
)
TOMBSTONE = replace(MANIFEST, name=TopicManifestName(4, 3), deleted_at_ms=NOW_MS)
