"""Fuzz targets for AppendMirrored. A log must store, read and recover whatever the leader's validation accepts."""

from contextlib import suppress

from tests.fuzz.target import Target
from tests.harness.log.checks import corrupt_batches
from tests.harness.mirror.mirrored import SOURCE, data, in_transaction, marker
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.batches import mirrored
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_protocol import append_mirrored as wire
from strandline_protocol.batch import iter_batches, set_crc
from strandline_protocol.compression import Compression
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError

_CONFIG = LogConfig(segment_bytes=1500, cleanup_policy=frozenset({"compact"}))
_BATCHES = (
    data(2, b"a", b"b", key=b"k") + in_transaction(4, b"c") + marker(1 << 33, commit=False),
    data(0, b"a" * 99, compression=Compression.GZIP, producer_id=4) + data(1, last_offset=9),
)


def request(body: bytes) -> None:
    decoded = wire.decode_request(memoryview(body), 0)
    assert wire.decode_request(memoryview(wire.encode_request_body(decoded)), 0) == decoded


def response(body: bytes) -> None:
    decoded = wire.decode_response_body(body)
    assert len(wire.decode_response_body(wire.encode_response(1, decoded)[8:]).results) == len(
        decoded.results
    )


def batches(body: bytes) -> None:
    """With the right checksums, since a fuzzer does not guess them."""
    records = memoryview(bytearray(body))
    with suppress(DecodeError):
        for position, header in iter_batches(records):
            set_crc(records[position : position + header.size])
    accepted = mirrored.validate_batches(records, 0, _CONFIG)
    mirrored.validate_records(accepted, _CONFIG)
    joined = mirrored.join_batches(accepted, 0, accepted[-1].header.next_offset if accepted else 0, 1)
    disk = SimDisk()
    try:
        log = Log.open(disk, "t-0", _CONFIG, now_ms=0, clean=False)
        log.append_follower(joined, 1, gaps_below=0)
        log.sync()
        recovered = Log.open(disk, "t-0", _CONFIG, now_ms=0, clean=False)
    except KafkaError as error:
        raise AssertionError("the log rejects validated batches") from error
    assert (recovered.end_offset, recovered.damage, corrupt_batches(recovered)) == (log.end_offset, [], [])


_REQUEST = wire.AppendMirroredRequest(100, [wire.MirroredAppend(bytes(16), 0, SOURCE, 0, 2, _BATCHES[0])])
_RESPONSE = wire.AppendMirroredResponse(
    0, [wire.MirroredResult(bytes(16), 0, ErrorCode.NONE, error_message="x")]
)

MIRROR_TARGETS = (
    Target("append-mirrored-request", request, (DecodeError,), (wire.encode_request_body(_REQUEST),)),
    Target("append-mirrored-response", response, (DecodeError,), (wire.encode_response(1, _RESPONSE)[8:],)),
    Target("append-mirrored-batches", batches, (KafkaError,), _BATCHES),
)
