"""Keeps the blocks of a checked file in memory, so that `strandline produce` need not parse the file again to send it.

The blocks are compressed, because Python's objects for a record take several times the size of its row. A spool that
outgrows its limit drops everything, and the file is then read a second time.
"""

import marshal
from collections.abc import Callable, Iterator
from typing import Final

from strandline_cli.loading.model import Block, Line, records_of

SPOOL_BYTES: Final = 64 << 20
"""The limit for the spools of all files of one command together."""


class Spool:
    """The blocks of one source, in their order."""

    def __init__(self, locate: Callable[[int], Line], limit_bytes: int) -> None:
        self._locate = locate
        self._free_bytes = limit_bytes
        self._packed_blocks: list[bytes] = []

    @property
    def has_overflowed(self) -> bool:
        """Whether the limit was exceeded, so that the spool has no blocks."""
        return self._free_bytes < 0

    def add(self, block: Block) -> None:
        """Append a block, or drop all blocks if it does not fit."""
        import cramjam

        if self.has_overflowed:
            return
        # `marshal` writes only built-in types, so the records become one tuple for each of their fields.
        columns = list(zip(*block.records, strict=True))
        packed = bytes(cramjam.lz4.compress_block(marshal.dumps((block.numbers, block.texts, columns))))
        if len(packed) <= self._free_bytes:
            self._packed_blocks.append(packed)
        else:
            self._packed_blocks.clear()
        self._free_bytes -= len(packed)

    def blocks(self) -> Iterator[Block]:
        """Yield the blocks that were added. The spool must not have overflowed."""
        import cramjam

        assert not self.has_overflowed
        for packed in self._packed_blocks:
            data = bytes(cramjam.lz4.decompress_block(packed))
            numbers, texts, columns = marshal.loads(data)  # noqa: S302 - `add` has written the data
            yield Block(self._locate, numbers, texts, list(records_of(*columns)))
