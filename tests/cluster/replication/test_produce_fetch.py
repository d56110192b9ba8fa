"""Produce and Fetch through a whole broker: bursts, long polls, sessions and errors."""

import asyncio
import struct
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import cluster, leads, running, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce, row, values

from strandline_broker.replica.partition import NEW_LEADER_MS
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode


@pytest.mark.parametrize("flush", ["Fsync", "Replicated"])
@pytest.mark.parametrize("acks", [1, -1])
async def test_produced_records_can_be_fetched(tmp_path: Path, flush: str, acks: int) -> None:
    async with cluster(tmp_path) as made, running(made, flush=flush) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        client = await made.connect(broker)
        for number in range(3):
            answer = await client.ask(
                ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"a%d" % number, b"b")}, acks=acks)
            )
            assert (row(answer).error_code, row(answer).base_offset) == (ErrorCode.NONE, 2 * number)
        answer = await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 2}))
        assert row(answer).high_watermark == 6
        assert values(row(answer)) == [(2, b"a1"), (3, b"b"), (4, b"a2"), (5, b"b")]
        await client.close()


async def test_pipelined_requests_are_appended_and_completed_in_order(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t", 2)
        await leads(broker, "t", 2)
        client = await made.connect(broker)
        for number in range(50):
            client.send(ApiKey.PRODUCE, PRODUCE_V, produce("t", {number % 2: batch(b"%d" % number)}))
        offsets = [row(await client.receive(ApiKey.PRODUCE, PRODUCE_V)).base_offset for _ in range(50)]
        assert offsets == [number // 2 for number in range(50)]
        await client.close()


async def test_a_long_poll_returns_on_new_data_or_empty_at_its_timeout(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        reader, writer = await made.connect(broker), await made.connect(broker)
        reader.send(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}, max_wait_ms=9_000))
        await until(lambda: broker.handlers.fetch.parked_count > 0)
        await writer.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"x")}))
        assert values(row(await reader.receive(ApiKey.FETCH, FETCH_V))) == [(0, b"x")]
        answer = await reader.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 1}, max_wait_ms=20))
        assert values(row(answer)) == []
        assert row(answer).high_watermark == 1
        # min_bytes holds the answer back although there is data.
        reader.send(ApiKey.FETCH, FETCH_V, fetch("t", {0: 1}, max_wait_ms=9_000, min_bytes=150))
        await until(lambda: broker.handlers.fetch.parked_count > 0)
        for _ in range(3):
            await writer.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"y")}))
        assert len(values(row(await reader.receive(ApiKey.FETCH, FETCH_V)))) >= 2
        # The poll of 20 ms was not slow: nothing was there to answer.
        durations = broker.server.metrics.durations
        assert sum(durations[ApiKey.FETCH].counts) == 3
        assert sum(durations[ApiKey.PRODUCE].counts) == 4
        assert durations[ApiKey.FETCH].total_s < 0.02
        await reader.close()
        await writer.close()


async def test_a_long_poll_of_a_lost_connection_is_forgotten(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        client = await made.connect(broker)
        client.send(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}, max_wait_ms=9_000))
        await until(lambda: broker.handlers.fetch.parked_count > 0)
        connection = next(iter(broker.server.connections))
        connection.close("the test cuts it")
        assert broker.handlers.fetch.parked_count == 0
        partition = broker.partition("t", 0)
        assert not partition.fetch_waiters
        await client.close()


async def test_an_incremental_session_sends_only_what_changed(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t", 2)
        await leads(broker, "t", 2)
        client = await made.connect(broker)
        await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {1: batch(b"x")}))
        full = await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0, 1: 0}, session_epoch=0))
        assert full.session_id > 0
        assert len(full.responses[0].partitions) == 2
        body = fetch("t", {1: 1}, session_id=full.session_id, session_epoch=1)
        nothing = await client.ask(ApiKey.FETCH, FETCH_V, body)
        assert list(nothing.responses) == []
        await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"z")}))
        body = {**body, "session_epoch": 2, "topics": []}
        changed = await client.ask(ApiKey.FETCH, FETCH_V, body)
        assert [p.partition_index for p in changed.responses[0].partitions] == [0]
        stale = await client.ask(ApiKey.FETCH, FETCH_V, body)
        assert stale.error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH
        await client.close()


async def test_a_replica_fetch_on_a_client_listener_is_rejected(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        client = await made.connect(broker)
        answer = await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}, replica_id=1))
        assert answer.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        await client.close()


async def test_a_leader_that_waits_for_the_bucket_does_not_hint_at_itself(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        broker.replicas.find("t", 0).await_alignment()
        client = await made.connect(broker)
        rejected = row(await client.ask(ApiKey.PRODUCE, 10, produce("t", {0: batch(b"x")})))
        assert rejected.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert rejected.current_leader.leader_id == -1


async def test_wrong_brokers_epochs_topics_and_offsets_get_their_error_codes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as zero, running(made, broker_id=1) as one:
        await made.create_topic("t", 2)
        brokers = {0: zero, 1: one}
        await until(lambda: zero.view.partition("t", 1) is not None)
        state = zero.view.partition("t", 0)
        assert state is not None
        leader, other = brokers[state.leader], brokers[1 - state.leader]
        await leads(leader, "t")
        client = await made.connect(other)
        refused = row(await client.ask(ApiKey.PRODUCE, 10, produce("t", {0: batch(b"x")})))
        assert refused.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert refused.current_leader.leader_id == state.leader
        refused = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0})))
        assert refused.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        await client.close()

        client = await made.connect(leader)
        unknown = row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("no-such", {0: batch(b"x")})))
        assert unknown.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        beyond = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 5})))
        assert beyond.error_code == ErrorCode.OFFSET_OUT_OF_RANGE
        body = fetch("t", {0: 0})
        body["topics"][0]["partitions"][0]["current_leader_epoch"] = state.leader_epoch + 1
        newer = row(await client.ask(ApiKey.FETCH, FETCH_V, body))
        assert newer.error_code == ErrorCode.UNKNOWN_LEADER_EPOCH
        corrupt = bytearray(batch(b"x"))
        corrupt[-1] ^= 1
        refused = row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: bytes(corrupt)})))
        assert refused.error_code == ErrorCode.CORRUPT_MESSAGE
        refused = row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"x")}, acks=2)))
        assert refused.error_code == ErrorCode.INVALID_REQUIRED_ACKS
        await client.close()


async def test_idempotence_over_the_wire(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        client = await made.connect(broker)

        async def send(sequence: int) -> tuple[int, int]:
            data = batch(b"x", producer_id=7, producer_epoch=0, base_sequence=sequence)
            answer = row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: data})))
            return int(answer.error_code), int(answer.base_offset)

        assert await send(0) == (0, 0)
        assert await send(1) == (0, 1)
        assert await send(0) == (0, 0), "a repeated batch is answered with its first offset"
        await asyncio.sleep(NEW_LEADER_MS / 1000)  # until then, a gap gets a retriable error
        assert (await send(3))[0] == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
        assert await send(2) == (0, 2)
        await client.close()


async def test_acks_0_gets_no_response_and_an_error_closes_the_connection(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")
        client = await made.connect(broker)
        client.send(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"x")}, acks=0))
        answer = await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"y")}))
        assert row(answer).base_offset == 1
        client.send(ApiKey.PRODUCE, PRODUCE_V, produce("no-such", {0: batch(b"x")}, acks=0))
        assert await client.closed()
        await client.close()


async def test_a_rejected_batch_names_its_bad_records(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("t", config={"cleanup.policy": "compact"})
        await leads(broker, "t")
        client = await made.connect(broker)
        records = [Record(-1, -1, None if number == 1 else b"k", b"v", ()) for number in range(3)]
        for version in (8, 9, 12):
            answer = await client.ask(ApiKey.PRODUCE, version, produce("t", {0: bytes(build_batch(records))}))
            assert row(answer).error_code == ErrorCode.INVALID_RECORD
            (error,) = row(answer).record_errors
            assert (error.batch_index, "key" in error.batch_index_error_message) == (1, True)


async def test_an_unsupported_version_is_reported_as_such(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        host, port = broker.server.address("PLAINTEXT")
        for api_key, version, expected in (
            (int(ApiKey.FETCH), 3, "Fetch v3, but only v4 to"),
            (999, 0, "API 999, which is not supported"),
        ):
            reader, writer = await made.machines.connect(host, port)
            writer.write(struct.pack(">ihhih", 10, api_key, version, 1, -1))
            assert await reader.read() == b""
            writer.close()
            assert expected in caplog.text
        assert "malformed" not in caplog.text
