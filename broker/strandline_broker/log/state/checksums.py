"""Adds a checksum to the small text files on a volume, without changing their format.

Files such as `leader-epoch-checkpoint` and `log-start-offset` decide which records a broker keeps, so one flipped bit in
them can do much harm. Kafka's formats have no field for a checksum, and a separate file could not be replaced atomically
together with the content. The CRC-32C of the content is therefore written as white space after the last field, where
Kafka's tools and earlier versions of Strandline skip it. This white space is the *trailer*:

    <content without its final newline> <two tabs> <32 bits, highest first: a space for 0, a tab for 1> [<newline>]

A writer calls `with_checksum`, and a reader calls `verified`, which also corrects a single flipped bit.

Earlier versions never write a tab, so a file without tabs is an old file and is accepted unchecked. The trailer begins
with two tabs so that one flipped bit cannot make a new file look like an old one.
"""

from typing import Final

from crc32c import crc32c

MAX_CORRECTED_BYTES: Final = 4096
"""The largest file in which a flipped bit of the content is corrected.

A larger file has more bits that could explain a wrong checksum by chance. At this size, other damage is mistaken for one
flipped bit once in 130,000 cases.
"""
_TRAILER_START: Final = b"\t\t"
_CRC_BITS: Final = 32
_TO_BLANKS: Final = bytes.maketrans(b"01", b" \t")

# The next three tables serve `find_flipped_bit`. A CRC is computed in a 32-bit register, one byte at a time. The *effect*
# of a byte is the value that the register has after that byte, if it was 0 before.
_EFFECT_OF_BYTE: Final = [crc32c(bytes([byte]), 0xFFFFFFFF) ^ 0xFFFFFFFF for byte in range(256)]
"""The effect of each byte. The two masks cancel the inversions that `crc32c` applies at its start and end."""
_SINGLE_BIT_BY_EFFECT: Final = {_EFFECT_OF_BYTE[1 << bit]: 1 << bit for bit in range(8)}
"""Maps the effect of a byte that has one bit set to that byte."""
_BYTE_BY_TOP_OF_EFFECT: Final = {effect >> 24: byte for byte, effect in enumerate(_EFFECT_OF_BYTE)}
"""Maps the highest byte of an effect to the byte that causes it, which lets a CRC run backwards."""


class ChecksumError(ValueError):
    """A small file does not match its checksum, and cannot be corrected."""


def with_checksum(content: bytes) -> bytes:
    """Return the bytes of a file with this content, which must not contain a tab."""
    return content.removesuffix(b"\n") + _trailer(content)


def _trailer(content: bytes) -> bytes:
    """Return what follows the last field of a file with this content."""
    blanks = f"{crc32c(content):032b}".encode().translate(_TO_BLANKS)
    return _TRAILER_START + blanks + _final_newline(content)


def _final_newline(data: bytes) -> bytes:
    return b"\n" if data.endswith(b"\n") else b""


def has_checksum(data: bytes) -> bool:
    """Return whether a file was written with a checksum."""
    return b"\t" in data


def is_intact(data: bytes) -> bool:
    """Return whether a file has a checksum and matches it exactly. Unlike `verified`, this tolerates no flipped bit."""
    newline = _final_newline(data)
    trailer_size = len(_TRAILER_START) + _CRC_BITS + len(newline)
    content = data[:-trailer_size] + newline
    return data == with_checksum(content)


def verified(data: bytes) -> bytes:
    """Return the content of a file, with one flipped bit corrected. Raises ChecksumError.

    A file without a checksum is returned as it is.
    """
    if not has_checksum(data):
        return data
    # A single flipped bit is either in the trailer, which leaves the content intact, or in the content.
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
        body_size = max(len(data) - len(_TRAILER_START) - _CRC_BITS - len(newline), 0)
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
    body, blanks = line[:-_CRC_BITS], line[-_CRC_BITS:]
    is_trailer_well_formed = body.endswith(_TRAILER_START) and not blanks.strip(b" \t")
    if not is_trailer_well_formed or len(data) > MAX_CORRECTED_BYTES:
        return None
    checksum = int(blanks.replace(b" ", b"0").replace(b"\t", b"1"), 2)
    return find_flipped_bit(body.removesuffix(_TRAILER_START) + newline, checksum)


def find_flipped_bit(data: bytes, checksum: int) -> bytes | None:
    """Return `data` with the one bit flipped that gives it this CRC-32C, or None if there is no such bit."""
    # Trying every bit would need one CRC per bit. But a CRC is linear, so the XOR of the two checksums is the register's
    # value for the error pattern alone: one byte with one bit set, followed by zero bytes up to the end of the data. The
    # loop runs the CRC backwards over one zero byte at a time, until the value is the effect of a byte with one bit set.
    difference = crc32c(data) ^ checksum
    for position in reversed(range(len(data))):
        mask = _SINGLE_BIT_BY_EFFECT.get(difference)
        if mask is not None:
            return data[:position] + bytes([data[position] ^ mask]) + data[position + 1 :]
        byte = _BYTE_BY_TOP_OF_EFFECT[difference >> 24]
        difference = ((difference ^ _EFFECT_OF_BYTE[byte]) << 8) | byte
    return None
