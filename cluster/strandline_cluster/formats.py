"""The released versions of stored and inter-broker formats (docs/formats.md, "Format versions").

Code that writes something which an older broker cannot handle compares the cluster's format version with one of these.
"""

from __future__ import annotations

from typing import Final

FORMAT_2: Final = 2
"""Assumed for a broker that announces no version, or one of the unreleased versions 3 and 4."""
FORMAT_5: Final = 5
"""Hidden partitions, compaction offsets, the flush, compacted topics in the bucket, tenants, consumer and share groups."""
FORMAT_6: Final = 6
"""Restore points, blocked flushes in the cluster record, and three more configs of share groups."""
FORMAT_7: Final = 7
"""Dead letters, counts of lost records, stamps that expose older copies, and the recovery from an older store."""
FORMAT_8: Final = 8
"""The retention grace period, declared group configs, counts of skipped records, and the write-back of lost slices."""
FORMAT_9: Final = 9
"""The journal, merged objects, join offsets, and the demotion of slow brokers."""
FORMAT_10: Final = 10
"""Tails between restore points."""

FORMAT_VERSION: Final = FORMAT_10
"""The version that this broker announces."""


def released_format(announced: int) -> int:
    """Return the format version that applies to a broker which announces `announced`."""
    return announced if announced >= FORMAT_5 else FORMAT_2
