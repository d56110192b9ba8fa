"""The ShareFetch and ShareAcknowledge codecs agree with kio."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.search import examples
from tests.harness.wire import oracle

from strandline_protocol import share
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError

DECODERS = {
    ApiKey.SHARE_FETCH: share.decode_share_fetch,
    ApiKey.SHARE_ACKNOWLEDGE: share.decode_share_acknowledge,
}


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("key", DECODERS)
@examples(200)
@given(data=st.data())
def test_requests_decode_as_in_kio_and_truncated_ones_are_rejected(key, version, data):
    entity = data.draw(oracle.entities(oracle.request_schema(key, version)))
    frame = oracle.body_frame(entity)
    request = DECODERS[key](frame, 0, version)
    partitions = {}
    for topic in entity.topics:
        for row in topic.partitions:
            partitions.setdefault((oracle.topic_id(topic.topic_id), row.partition_index), []).extend(
                (
                    batch.first_offset,
                    batch.last_offset,
                    bytes(kind & 0xFF for kind in batch.acknowledge_types),
                )
                for batch in row.acknowledgement_batches
            )
    is_renewal = getattr(entity, "is_renew_ack", False)
    assert request[:5] == (
        entity.group_id,
        entity.member_id,
        entity.share_session_epoch,
        is_renewal,
        partitions,
    )
    if key is ApiKey.SHARE_FETCH:
        topics = entity.forgotten_topics_data
        assert request[5:] == (
            [(oracle.topic_id(topic.topic_id), index) for topic in topics for index in topic.partitions],
            entity.max_wait // timedelta(milliseconds=1),
            entity.min_bytes,
            entity.max_bytes,
            entity.max_records,
            entity.batch_size,
            getattr(entity, "share_acquire_mode", 0) & 0xFF,
        )
    with pytest.raises(DecodeError):
        DECODERS[key](frame[: data.draw(st.integers(0, len(frame) - 1))], 0, version)


def test_a_request_with_too_many_elements_is_rejected():
    count = share.MAX_ELEMENTS + 1
    topics = share.encode_uvarint(count + 1) + (bytes(16) + b"\x01\x00") * count
    with pytest.raises(DecodeError, match="more than"):
        share.decode_share_acknowledge(memoryview(b"\x02g\x02m\0\0\0\1" + topics + b"\0"), 0, 1)


def test_the_acknowledge_types_of_a_request_are_limited():
    count = 3_000_000
    batch = bytes(16) + share.encode_uvarint(count + 1) + b"\1" * count + b"\0"
    topics = b"\x02" + bytes(16) + b"\x02" + bytes(4) + b"\x03" + 2 * batch + b"\0\0"
    with pytest.raises(DecodeError, match="acknowledge types"):
        share.decode_share_acknowledge(memoryview(b"\x02g\x02m\0\0\0\1" + topics + b"\0"), 0, 1)


@pytest.mark.parametrize("version", [1, 2])
def test_kio_reads_the_responses(version):
    served, moved = share.PartitionResult(), share.PartitionResult()
    served.records, served.acquired = [b"ab", memoryview(b"c" * 200)], [(1, 2, 3), (7, 7, 1)]
    moved.error = KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    moved.acknowledge_error, moved.leader = KafkaError(ErrorCode.INVALID_RECORD_STATE, "é"), (4, 9)
    partitions = {(b"a" * 16, 0): served, (b"b" * 16, 1): served, (b"a" * 16, 2): moved}
    body = share.ShareResponse(partitions, 30_000, 250, [(4, "host", 9092, None)])
    frame = b"".join(share.encode_share_fetch_response(version, 7, body))
    fetched = oracle.read_response(ApiKey.SHARE_FETCH, version, frame)
    frame = share.encode_share_acknowledge_response(version, 7, body)
    acknowledged = oracle.read_response(ApiKey.SHARE_ACKNOWLEDGE, version, frame)
    for response in (fetched, acknowledged):
        assert [[row.partition_index for row in topic.partitions] for topic in response.responses] == [
            [0, 2],
            [1],
        ]
        leader = response.responses[0].partitions[1].current_leader
        assert (leader.leader_id, leader.leader_epoch, response.node_endpoints[0].host) == (4, 9, "host")
        assert response.throttle_time == timedelta(milliseconds=250)
    (_, failed), (row,) = (topic.partitions for topic in fetched.responses)
    assert (row.records, [found.last_offset for found in row.acquired_records]) == (
        b"ab" + b"c" * 200,
        [2, 7],
    )
    assert (failed.error_code, failed.acknowledge_error_code, failed.acknowledge_error_message) == (
        6,
        121,
        "é",
    )
    assert acknowledged.responses[0].partitions[1].error_code == 121
