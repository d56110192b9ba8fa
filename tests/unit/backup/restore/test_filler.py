"""The object that takes the place of lost records."""

from dataclasses import replace

from tests.harness.tiered.bucket_support import ORDERS

from strandline_backup.restore.filler import ObjectEnd, build_filler
from strandline_protocol.batch import iter_batches
from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.keys import ManifestName
from strandline_tiered.formats.manifest import empty_manifest


def test_a_filler_is_named_after_the_highest_epoch_of_its_batches():
    """Tails can extend a manifest with records of later leaders. A scrub rejects a batch above its object's epoch."""
    keys = ORDERS.partition(0)
    manifest = replace(
        empty_manifest(keys.topic_id, 0, 0),
        name=ManifestName(2, 1),
        written_at_ms=1000,
        end_offset=30,
        epochs=(EpochStart(2, 0), EpochStart(4, 15), EpochStart(5, 20)),
    )
    entry, content = build_filler(keys, manifest, range(10, 20), {}, ObjectEnd())
    assert [header.leader_epoch for _, header in iter_batches(content[: entry.log_bytes])] == [2, 4]
    assert entry.name.leader_epoch == 4
