import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kio.schema.request_header import v1, v2
from tests.harness.wire import oracle

from strandline_protocol.apis import decode_request_header, request_header_version
from strandline_protocol.errors import DecodeError

INT16 = st.integers(-(2**15), 2**15 - 1)
INT32 = st.integers(-(2**31), 2**31 - 1)


@given(st.integers(0, 100), INT16, INT32, st.none() | oracle.TEXT, st.binary(max_size=5))
def test_headers_are_read_as_kio_wrote_them(
    key: int, version: int, correlation_id: int, client_id: str | None, body: bytes
) -> None:
    flexible = request_header_version(key, version) == 2
    schema = v2.RequestHeader if flexible else v1.RequestHeader
    data = oracle.write(
        schema(
            request_api_key=key,  # type: ignore[arg-type]
            request_api_version=version,  # type: ignore[arg-type]
            correlation_id=correlation_id,  # type: ignore[arg-type]
            client_id=client_id,
        )
    )
    header = decode_request_header(memoryview(data + body))
    assert (header.api_key, header.api_version, header.correlation_id) == (key, version, correlation_id)
    assert (header.client_id, header.body_offset) == (client_id, len(data))


@pytest.mark.parametrize("length", [245, 246, 247, 32_767])
def test_a_header_may_be_longer_than_the_part_that_is_copied_first(length: int) -> None:
    data = b"\0\0\0\x0d\0\0\0\x07" + length.to_bytes(2) + b"c" * length + b"\0"
    header = decode_request_header(memoryview(data + b"body"))
    assert (header.client_id, header.body_offset) == ("c" * length, len(data))
    for missing in (1, 2):
        with pytest.raises(DecodeError):
            decode_request_header(memoryview(data[:-missing]))


def test_tagged_fields_of_the_header_are_skipped() -> None:
    data = struct.pack(">hhih", 0, 9, 1, -1) + b"\x02" + b"\x00\x03abc" + b"\x05\x01x"
    assert decode_request_header(memoryview(data + b"body")).body_offset == len(data)


def test_a_client_id_that_is_not_utf8_is_a_label_all_the_same() -> None:
    data = struct.pack(">hhih", 3, 0, 1, 2) + b"\xff\xfe"
    assert decode_request_header(memoryview(data)).client_id == "\ufffd\ufffd"


@pytest.mark.parametrize(
    "data",
    [
        b"",
        bytes(9),
        struct.pack(">hhih", 3, 0, 1, 5) + b"abcd",
        struct.pack(">hhih", 3, 0, 1, -2),
        struct.pack(">hhih", 3, 0, 1, -32768),
        struct.pack(">hhih", 3, 9, 1, -1),
        struct.pack(">hhih", 3, 9, 1, -1) + b"\x01",
        struct.pack(">hhih", 3, 9, 1, -1) + b"\x01\x00\x05abcd",
        struct.pack(">hhih", 3, 9, 1, -1) + b"\xff\xff\xff\xff\x0f",
        struct.pack(">hhih", 3, 9, 1, -1) + b"\xff\xff\xff\xff\xff\x00",
    ],
)
def test_broken_headers_are_decode_errors(data: bytes) -> None:
    with pytest.raises(DecodeError):
        decode_request_header(memoryview(data))
