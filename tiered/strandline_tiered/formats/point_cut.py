"""Where a restore point ends in one partition (docs/design/backup.md#restore-points). Pure."""

from typing import NamedTuple

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import ManifestName
from strandline_tiered.formats.manifest import Entry

_MAX_PRODUCER_EPOCH = (1 << 15) - 1
"""Kafka stores a producer epoch as an i16."""


class OpenTransaction(NamedTuple):
    """A transaction that has records below a cut, and no marker there."""

    producer_id: int
    producer_epoch: int
    first_offset: int


class Cut(NamedTuple):
    """Where a point ends in one partition.

    `manifest` reaches `end_offset`, and is None if no record is left below it. If the point has pieces of the partition,
    `manifest` only reaches those, and is None if they start at the log start.
    """

    end_offset: int
    manifest: ManifestName | None = None
    open_transactions: tuple[OpenTransaction, ...] = ()


def check_cut(cut: Cut) -> None:
    """Raise FormatError if a decoded cut lists a transaction that cannot be open there."""
    for transaction in cut.open_transactions:
        if transaction.first_offset >= cut.end_offset or transaction.producer_epoch > _MAX_PRODUCER_EPOCH:
            raise FormatError(f"{transaction} cannot be open at offset {cut.end_offset}")


class Derivation(NamedTuple):
    """The entry of a stored object, and the cut to apply to it."""

    source: Entry
    cut: Cut
