"""The checksum of the small text files on a volume.

The CRC-32C of a file follows its last field as white space, which Kafka's tools and earlier versions skip. The file thus
keeps its format, and one rename replaces both the content and the checksum:

    <content without its final newline> <two tabs> <32 bits, highest first: a space for 0, a tab for 1> [<newline>]

No earlier version writes a tab, so a file without one has no checksum. One flipped bit cannot remove both tabs.
"""

from __future__ import annotations

from typing import Final

from crc32c import crc32c

MAX_CORRECTED_BYTES: Final = 4096
"""One flipped bit is corrected in files up to this size. Other damage passes for such a bit once in 130,000 cases."""
_MARK: Final = b"\t\t"
_BITS: Final = 32
_TO_BLANKS: Final = bytes.maketrans(b"01", b" \t")
_TABLE: Final = [crc32c(bytes([byte]), 0xFFFFFFFF) ^ 0xFFFFFFFF for byte in range(256)]
"""The effect of each byte on a CRC register that is 0."""
_BIT_OF: Final = {_TABLE[1 << bit]: 1 << bit for bit in range(8)}
"""Maps the effect of a byte that has one bit set to that byte."""
_BYTE_OF: Final = {effect >> 24: byte for byte, effect in enumerate(_TABLE)}
"""Maps the highest byte of an effect to the byte that causes it, which lets a CRC run backwards."""


class ChecksumError(ValueError):
    """A small file does not match its checksum, and cannot be corrected."""


def with_checksum(content: bytes) -> bytes:
    """Return the bytes of a file with this content, which must not contain a tab."""
    return content.removesuffix(b"\n") + _trailer(content)


def _trailer(content: bytes) -> bytes:
    """Return what follows the last field of a file with this content."""
    blanks = f"{crc32c(content):032b}".encode().translate(_TO_BLANKS)
    return _MARK + blanks + _final_newline(content)


def _final_newline(data: bytes) -> bytes:
    return b"\n" if data.endswith(b"\n") else b""


def has_checksum(data: bytes) -> bool:
    """Return whether a file was written with a checksum."""
    return b"\t" in data


def is_intact(data: bytes) -> bool:
    """Return whether a file has a checksum and matches it exactly."""
    newline = _final_newline(data)
    trailer_size = len(_MARK) + _BITS + len(newline)
    content = data[:-trailer_size] + newline
    return data == with_checksum(content)


def verified(data: bytes) -> bytes:
    """Return the content of a file, with one flipped bit corrected. Raises ChecksumError.

    A file without a checksum is returned as it is.
    """
    if not has_checksum(data):
        return data
    content = _intact_content(data)
    if content is None:
        content = _corrected_content(data)
    if content is None:
        raise ChecksumError("wrong checksum")
    return content


def _intact_content(data: bytes) -> bytes | None:
    """Return the content if the trailer matches it except for at most one bit, and otherwise None."""
    # The flipped bit may be in the final newline, so try the trailer with and without one.
    for newline in (b"\n", b""):
        body_size = max(len(data) - len(_MARK) - _BITS - len(newline), 0)
        content, trailer = data[:body_size] + newline, data[body_size:]
        expected_trailer = _trailer(content)
        if len(trailer) != len(expected_trailer):
            continue
        wrong_bits = int.from_bytes(trailer) ^ int.from_bytes(expected_trailer)
        if wrong_bits.bit_count() <= 1:
            return content
    return None


def _corrected_content(data: bytes) -> bytes | None:
    """Return the content with the one bit flipped that makes it match the trailer, or None if there is no such bit."""
    newline = _final_newline(data)
    line = data.removesuffix(newline)
    body, blanks = line[:-_BITS], line[-_BITS:]
    is_trailer_well_formed = body.endswith(_MARK) and not blanks.strip(b" \t")
    if not is_trailer_well_formed or len(data) > MAX_CORRECTED_BYTES:
        return None
    checksum = int(blanks.replace(b" ", b"0").replace(b"\t", b"1"), 2)
    return find_flipped_bit(body.removesuffix(_MARK) + newline, checksum)


def find_flipped_bit(data: bytes, checksum: int) -> bytes | None:
    """Return `data` with the one bit flipped that gives it this CRC-32C, or None if there is no such bit."""
    # A CRC is linear, so the difference of the checksums is the CRC of the error. Undo one trailing zero byte at a time.
    difference = crc32c(data) ^ checksum
    for position in reversed(range(len(data))):
        mask = _BIT_OF.get(difference)
        if mask is not None:
            return data[:position] + bytes([data[position] ^ mask]) + data[position + 1 :]
        byte = _BYTE_OF[difference >> 24]
        difference = ((difference ^ _TABLE[byte]) << 8) | byte
    return None
