"""Takes compressed Fetch responses apart, for tests, mutants and fuzz targets."""

import struct
import tracemalloc

from crc32c import crc32c

from strandline_protocol.errors import DecodeError
from strandline_protocol.fetch_compression import ResponseCompressor, ResponseDecompressor
from strandline_protocol.fetch_tags import COMPRESSION_TAG
from strandline_protocol.primitives import read_tagged_fields


def field_of(body):
    """Return the header's tagged field for a body."""
    return struct.pack(">II", len(body), crc32c(body))


def split_response(response):
    """Return the tagged field and the compressed body of a response."""
    assert struct.unpack_from(">i", response) == (len(response) - 4,)
    tags, body_start = read_tagged_fields(response, 8)
    return bytes(tags[COMPRESSION_TAG]), memoryview(response)[body_start:]


def assert_output_is_limited():
    """Check that a tiny response which expands to 8 MiB is rejected before it takes that memory."""
    _, compressed = split_response(ResponseCompressor().compress(1, bytes(8 << 20)))
    tracemalloc.start()
    try:
        ResponseDecompressor().decompress(field_of(bytes(100)), compressed)
    except DecodeError:
        _, peak_bytes = tracemalloc.get_traced_memory()
    else:
        raise AssertionError("the response is accepted")
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1 << 20, "the output is unlimited"
