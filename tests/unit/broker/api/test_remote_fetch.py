"""Consumer fetches of records that are only in the bucket, including during a bucket outage."""

from typing import Any, cast

import pytest
from tests.harness.api.remote_fetch import (
    LOCAL_START,
    MAX_WAIT_MS,
    NOW_MS,
    Broker,
    Consumer,
    scenario,
    settle,
)

from strandline_broker.log.state.transactions import AbortedTransaction
from strandline_broker.replica import remote_reads
from strandline_broker.replica.remote import (
    NotRemote,
    RemoteCorrupt,
    RemoteError,
    RemoteGone,
    RemoteLost,
    RemoteUnavailable,
)
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode


def test_a_fetch_waits_for_the_bucket_and_gets_its_bytes() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1}, min_bytes=1000)
        await settle()
        assert consumer.turn() is None
        assert broker.remote.asked == [(1, 1 << 16)]
        await broker.remote.answer(b"batches")
        rows = consumer.turn()
        assert rows is not None
        assert (rows[0].error_code, bytes(rows[0].records)) == (0, b"batches")
        assert (rows[0].log_start_offset, rows[0].high_watermark) == (0, 5)
        assert broker.tiered.bytes_out == len(b"batches")
        consumer.fetch({0: 1})
        await settle()
        assert len(broker.remote.asked) == 2, "what was fetched is not kept"

    scenario(test)


def test_a_late_remote_read_is_kept_for_the_next_fetch() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1})
        await settle()
        rows = consumer.turn(MAX_WAIT_MS / 1000)
        assert rows is not None
        assert (rows[0].error_code, bytes(rows[0].records)) == (0, b"")
        await broker.remote.answer(b"batches")
        consumer.fetch({0: 1})
        assert consumer.rows is not None
        assert bytes(consumer.rows[0].records) == b"batches"
        assert len(broker.remote.asked) == 1

    scenario(test)


def test_uncollected_results_stop_optional_reads_but_not_the_first_read_of_a_fetch() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        reads = broker.handler.remote_reads
        consumer.fetch({0: 1})
        await settle()
        consumer.turn(MAX_WAIT_MS / 1000)
        assert reads.has_room(1 << 20)
        await broker.remote.answer(bytes(remote_reads.MAX_CACHED_BYTES))
        assert not reads.has_room(1 << 20)
        Consumer(broker).fetch({0: 0})
        await settle()
        assert len(broker.remote.asked) == 2
        consumer.fetch({0: 1})
        assert reads.has_room(1 << 20)

    scenario(test)


def test_abandoned_results_stop_optional_reads_only_until_they_expire() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        reads = broker.handler.remote_reads
        consumer.fetch({0: 1})
        await settle()
        consumer.turn(MAX_WAIT_MS / 1000)
        await broker.remote.answer(bytes(remote_reads.MAX_CACHED_BYTES))
        consumer.turn(remote_reads.CACHE_TTL_S - 1)
        assert not reads.has_room(1 << 20)
        consumer.turn(2)
        assert reads.has_room(1 << 20)

    scenario(test)


def test_local_partitions_do_not_wait_for_the_bucket() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1, 1: 0})
        assert consumer.rows is not None
        assert len(consumer.rows[0].records or b"") == 0
        assert len(consumer.rows[1].records) > 0
        await settle()
        await broker.remote.answer(b"batches")
        consumer.fetch({0: 1, 1: 5})
        assert consumer.rows is not None
        assert bytes(consumer.rows[0].records) == b"batches"

    scenario(test)


def test_local_offsets_are_not_read_from_the_bucket() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: LOCAL_START})
        assert consumer.rows is not None
        assert len(consumer.rows[0].records) > 0
        assert broker.remote.asked == []
        consumer.fetch({0: 9})
        assert consumer.rows[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE

    scenario(test)


def test_several_consumers_share_a_read() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        other = Consumer(broker)
        consumer.fetch({0: 1})
        other.fetch({0: 1})
        await settle()
        await broker.remote.answer(b"batches")
        for one in (consumer, other):
            rows = one.turn()
            assert rows is not None
            assert bytes(rows[0].records) == b"batches"
        assert len(broker.remote.asked) == 1

    scenario(test)


def test_a_leader_without_its_manifest_returns_no_records() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        assert broker.tiered.tier is not None
        broker.tiered.tier.begin_leading()
        consumer.fetch({0: 1})
        rows = consumer.turn(MAX_WAIT_MS / 1000)
        assert rows is not None
        assert (rows[0].error_code, rows[0].log_start_offset) == (0, 0)

    scenario(test)


@pytest.mark.parametrize("error", [RemoteUnavailable("away"), RuntimeError("a bug")], ids=repr)
def test_a_bucket_outage_returns_empty_rows_and_later_a_storage_error(error: Exception) -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        codes = []
        for _ in range(3):
            consumer.fetch({0: 1})
            await settle()
            await broker.remote.answer(error)
            rows = consumer.turn(MAX_WAIT_MS / 1000)
            assert rows is not None, "never before the client's time is up, never after"
            codes.append(ErrorCode(rows[0].error_code))
            broker.clock.advance(remote_reads.FAILURE_TIMEOUT_S * 0.6)
        assert codes == [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR]
        assert broker.handler.remote_reads.failures == 3
        await settle()
        await broker.remote.answer(b"batches")
        consumer.fetch({0: 1})
        assert consumer.rows is not None
        assert bytes(consumer.rows[0].records) == b"batches", "it heals by itself"

    scenario(test)


@pytest.mark.parametrize(
    ("error", "log_start", "code"),
    [
        (RemoteCorrupt("broken"), 0, ErrorCode.CORRUPT_MESSAGE),
        (RemoteGone("named by the manifest"), 0, ErrorCode.KAFKA_STORAGE_ERROR),
        (RemoteLost("the oldest", is_first=True), 0, ErrorCode.OFFSET_OUT_OF_RANGE),
        (RemoteLost("some", is_first=False), 0, ErrorCode.CORRUPT_MESSAGE),
        (NotRemote("gone"), 2, ErrorCode.OFFSET_OUT_OF_RANGE),
        (NotRemote("a hole"), 0, ErrorCode.KAFKA_STORAGE_ERROR),
    ],
)
def test_errors_are_returned_immediately(error: RemoteError, log_start: int, code: ErrorCode) -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1})
        await settle()
        assert broker.tiered.tier is not None
        broker.tiered.tier.raise_log_start(log_start)
        await broker.remote.answer(error)
        rows = consumer.turn()
        assert rows is not None
        assert rows[0].error_code == code

    scenario(test)


def test_a_read_that_races_with_retention_logs_no_error(caplog: pytest.LogCaptureFixture) -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1})
        await settle()
        broker.remote.log_start = 2  # the manifest is stored, but not confirmed yet
        await broker.remote.answer(NotRemote("expired"))
        assert consumer.turn()[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE
        assert "ERROR" not in caplog.text

    scenario(test)


def test_lost_records_return_out_of_range_with_the_next_available_offset() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1})
        await settle()
        assert broker.tiered.tier is not None
        broker.tiered.tier.require_leading().lost_until = 2  # below what is here
        await broker.remote.answer(RemoteLost("the oldest", is_first=True))
        rows = consumer.turn()
        assert rows is not None
        # librdkafka asks nobody else where that is.
        assert (rows[0].error_code, rows[0].log_start_offset) == (ErrorCode.OFFSET_OUT_OF_RANGE, 2)

    scenario(test)


def test_records_over_the_size_limit_come_with_the_next_response() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        consumer.fetch({0: 1}, max_bytes=100)
        await settle()
        consumer.turn(MAX_WAIT_MS / 1000)
        await broker.remote.answer(bytes(90))
        consumer.fetch({1: 4, 0: 1}, max_bytes=100)
        assert consumer.rows is not None
        assert [len(consumer.rows[index].records or b"") for index in (1, 0)] == [69, 0]
        consumer.fetch({0: 1}, max_bytes=100)
        assert len(consumer.rows[0].records) == 90

    scenario(test)


def test_remote_reads_are_limited_and_skip_disconnected_clients() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        broker.handler.remote_reads = remote_reads.RemoteReads(
            broker.clock, cast("Any", broker.loop), concurrency=1, max_waiting=1
        )
        others = [consumer, Consumer(broker), Consumer(broker)]
        for offset, one in enumerate(others):
            one.fetch({0: offset})
        await settle()
        assert [offset for offset, _ in broker.remote.asked] == [0]
        broker.handler.connection_lost(others[1].connection)
        await broker.remote.answer(b"x")
        assert [offset for offset, _ in broker.remote.asked] == [0], "the third was not queued"
        rows = others[2].turn(MAX_WAIT_MS / 1000)
        assert rows is not None
        assert rows[0].error_code == 0

    scenario(test)


def test_unclaimed_remote_reads_are_dropped() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        for offset in (0, 1):
            consumer.fetch({0: offset})
            await settle()
            consumer.turn(MAX_WAIT_MS / 1000)
            broker.clock.advance(remote_reads.CACHE_TTL_S)
            await broker.remote.answer(b"x")
            broker.clock.advance(remote_reads.CACHE_TTL_S / 2)
        consumer.fetch({0: 0})
        await settle()
        assert [offset for offset, _ in broker.remote.asked] == [0, 1, 0]

    scenario(test)


def test_a_follower_sends_consumers_to_the_leader() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        broker.tiered.resign(7, 2)
        consumer.fetch({0: 1})
        assert consumer.rows is not None
        assert (consumer.rows[0].error_code, consumer.rows[0].preferred_read_replica) == (0, 7)
        consumer.fetch({0: LOCAL_START})
        assert consumer.rows[0].preferred_read_replica == -1
        assert len(consumer.rows[0].records) > 0

    scenario(test)


def test_a_remote_read_committed_fetch_lists_aborted_transactions() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        batch = build_batch([Record(value=b"0", timestamp=NOW_MS)], producer_id=7, transactional=True)
        # The marker of the first lies in the next object, the second begins behind what is read.
        broker.remote.aborted = [AbortedTransaction(7, 0, 9, 10), AbortedTransaction(8, 1, 2, 10)]
        for committed in (True, False):
            consumer.fetch({0: 0}, committed=committed)
            await settle()
            await broker.remote.answer(batch)
            consumer.turn()
            assert consumer.rows is not None
            found = consumer.rows[0].aborted_transactions
            expected = [(7, 0)] if committed else None
            assert expected == (
                [(one.producer_id, one.first_offset) for one in found] if committed else found
            )

    scenario(test)
