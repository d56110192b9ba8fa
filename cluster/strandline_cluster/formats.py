"""The released versions of stored and inter-broker formats (docs/formats.md, "Format versions").

A release runs beside the previous release, and can return to it. Stored data of any version opens.

Code that writes something which the previous release cannot handle waits behind a *gate*, which is one comparison:

    if view.format_version >= FORMAT_N:  # `world.format_version` in the controller

The cluster's format version is never below `MIN_FORMAT`, so raising that constant opens the gates of that version
permanently, and they are then deleted. The earlier constants only describe stored data, such as a stopped broker's Lease.
"""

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
FORMAT_11: Final = 11
"""Partitions that lag in tails, the pieces of restore points, offsets as changes, and lists of exhausted records."""

FORMAT_VERSION: Final = FORMAT_11
"""The version that this broker announces."""

MIN_FORMAT: Final = FORMAT_11
"""The format version of the previous release. A broker does not start while a broker of a lower version is running."""
MIN_RELEASE: Final = "0.8.0"
"""The previous release, which messages name as the step between an older release and this one."""


def released_format(announced: int) -> int:
    """Return the format version that applies to a broker which announces `announced`."""
    return announced if announced >= FORMAT_5 else FORMAT_2
