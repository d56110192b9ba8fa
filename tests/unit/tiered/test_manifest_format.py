import struct
from dataclasses import replace
from uuid import UUID

import pytest
from crc32c import crc32c
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.search import examples
from tests.harness.tiered.manifest_support import FOREIGN, Drawn, entry, histories, manifest_of
from tests.harness.tiered.samples import golden

from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion, seal
from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.manifest import LogStartRaised, Spilled, apply
from strandline_tiered.formats.manifest_format import (
    MANIFEST_MAGIC,
    decode_manifest,
    decode_page,
    encode_manifest,
    encode_page,
    load_page,
    make_page,
)

ENTRIES = (
    entry(0, 10, max_timestamp=-1),
    entry(10, 25, epoch=4, origin=FOREIGN),
    entry(25, 30, base=20, position=400, aborted=True),
    entry(30, 31, epoch=7),
)
WHOLE = manifest_of(*ENTRIES, epochs=(EpochStart(4, 0), EpochStart(7, 28)))
PAGE, PAGE_BYTES = make_page(WHOLE.entries[:2], 7, UUID(int=77))
GOLDEN_MANIFEST = apply(apply(WHOLE, Spilled(PAGE)), LogStartRaised(3))


def test_the_bytes_of_a_manifest_never_change() -> None:
    data = golden("manifest-v1.hex")
    assert decode_manifest(data) == GOLDEN_MANIFEST
    assert encode_manifest(GOLDEN_MANIFEST) == data


def test_the_bytes_of_a_page_never_change() -> None:
    data = golden("page-v1.hex")
    assert decode_page(data) == ENTRIES[:2]
    assert encode_page(ENTRIES[:2]) == data == PAGE_BYTES


@examples(40)
@given(histories())
def test_manifests_and_pages_round_trip(drawn: Drawn) -> None:
    data = encode_manifest(drawn.manifest)
    assert decode_manifest(data) == drawn.manifest
    for page, content in drawn.pages.items():
        entries = load_page(page, content)
        assert encode_page(decode_page(content)) == content
        assert [e.start_offset for e in entries] == sorted(e.start_offset for e in entries)


@examples(60)
@given(st.data())
def test_any_changed_byte_is_noticed(data: st.DataObject) -> None:
    sound = encode_manifest(GOLDEN_MANIFEST)
    position = data.draw(st.integers(0, len(sound) - 1))
    damaged = bytearray(sound)
    damaged[position] ^= data.draw(st.integers(1, 255))
    with pytest.raises(FormatError):
        decode_manifest(bytes(damaged))


@examples(60)
@given(st.integers(0, 1000))
def test_any_cut_is_noticed(length: int) -> None:
    sound = encode_manifest(GOLDEN_MANIFEST)
    with pytest.raises(FormatError):
        decode_manifest(sound[: length % len(sound)])
    with pytest.raises(FormatError):
        decode_manifest(sound + b"\0" * (1 + length))


@examples(60)
@given(st.data())
def test_meaningless_content_with_a_right_checksum_is_rejected_or_canonical(data: st.DataObject) -> None:
    body = bytearray(encode_manifest(GOLDEN_MANIFEST)[16:])
    for _ in range(data.draw(st.integers(1, 3))):
        body[data.draw(st.integers(0, len(body) - 1))] = data.draw(st.integers(0, 255))
    sealed = seal(MANIFEST_MAGIC, 1, bytes(body))
    try:
        manifest = decode_manifest(sealed)
    except FormatError:
        return
    assert encode_manifest(manifest) == sealed


def test_a_later_version_says_what_to_do() -> None:
    later = seal(MANIFEST_MAGIC, 3, b"whatever comes")
    with pytest.raises(
        UnsupportedVersion, match="SLMF of version 3: this release reads up to 2; upgrade first"
    ):
        decode_manifest(later)


def test_other_object_types_are_rejected() -> None:
    with pytest.raises(FormatError, match="begins with b'SLPG' where SLMF should be"):
        decode_manifest(PAGE_BYTES)
    with pytest.raises(FormatError, match="0 bytes are too few"):
        decode_page(b"")


def test_a_page_is_the_one_that_its_manifest_means() -> None:
    assert load_page(PAGE, PAGE_BYTES) == ENTRIES[:2]
    other = encode_page(ENTRIES[2:])
    with pytest.raises(FormatError, match="checksum"):
        load_page(PAGE, other)
    with pytest.raises(FormatError, match="entries that do not match"):
        load_page(replace(PAGE, page_bytes=len(other), checksum=crc32c(other)), other)


def test_entries_of_a_page_of_another_cluster_are_of_that_cluster() -> None:
    loaded = load_page(replace(PAGE, origin=FOREIGN), PAGE_BYTES)
    assert [e.origin for e in loaded] == [FOREIGN, FOREIGN]


def test_an_impossible_count_is_rejected() -> None:
    body = bytearray(encode_manifest(GOLDEN_MANIFEST)[16:])
    struct.pack_into(">I", body, 66, 0xFFFFFFFF)  # parts
    with pytest.raises(FormatError, match="4294967295 items in"):
        decode_manifest(seal(MANIFEST_MAGIC, 1, bytes(body)))
