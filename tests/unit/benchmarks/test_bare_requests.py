"""The benchmarks' hand-written codecs agree with Kafka's schemas."""

import pytest
from tests.real.clients import requests

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey, decode_request_header
from strandline_protocol.fetch import decode_fetch

FETCH_V = 11


def test_the_hand_encoded_fetch_decodes_correctly() -> None:
    sent = requests.fetch(
        b"t", {0: 5, 3: 1 << 40}, 7, max_wait_ms=500, max_bytes=1000, partition_max_bytes=100
    )
    frame = memoryview(sent)[4:]
    header = decode_request_header(frame)
    request = decode_fetch(frame, header.body_offset, header.api_version)
    assert (header.api_key, header.api_version) == (ApiKey.FETCH, FETCH_V)
    assert (request.replica_id, request.max_wait_ms, request.min_bytes, request.max_bytes) == (
        -1,
        500,
        1,
        1000,
    )
    assert (request.session_id, request.session_epoch) == (0, -1)
    assert request.topics == [("t", [(0, -1, 5, -1, -1, 100), (3, -1, 1 << 40, -1, -1, 100)])]


def test_a_reassignment_by_hand_is_what_was_meant() -> None:
    frame = memoryview(requests.alter_reassignments(b"t", {0: [2, 1]}, 7))[4:]
    header = decode_request_header(frame)
    request = cold.decode_request(header.api_key, header.api_version, frame, header.body_offset)
    assert header.api_key == ApiKey.ALTER_PARTITION_REASSIGNMENTS
    assert [
        (topic.name, [(row.partition_index, row.replicas) for row in topic.partitions])
        for topic in request.topics
    ] == [("t", [(0, (2, 1))])]


@pytest.mark.parametrize(("whole", "row", "expected"), [(0, 0, 0), (41, 0, 41), (0, 37, 37)])
def test_a_refused_reassignment_is_noticed(whole: int, row: int, expected: int) -> None:
    body = {
        "throttle_time": 0,
        "error_code": whole,
        "error_message": "no" if whole else None,
        "responses": [
            {"name": "t", "partitions": [{"partition_index": 0, "error_code": row, "error_message": None}]}
        ],
    }
    frame = cold.encode_response(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, 7, body)
    assert requests.alter_reassignments_error(bytes(frame)[4:]) == expected


def test_the_hand_encoded_sasl_requests_match_the_codec() -> None:
    client = requests.CLIENT_ID.decode()
    assert requests.sasl_handshake(b"SCRAM-SHA-512") == cold.encode_request(
        ApiKey.SASL_HANDSHAKE, 1, 0, client, {"mechanism": "SCRAM-SHA-512"}
    )
    assert requests.sasl_authenticate(b"n,,n=u,r=x") == cold.encode_request(
        ApiKey.SASL_AUTHENTICATE, 0, 0, client, {"auth_bytes": b"n,,n=u,r=x"}
    )
