"""Records against bytes that Apache Kafka 4.2's own classes wrote (`data/records.txt`: name, key, value in hex)."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strandline_broker.txn import records
from strandline_broker.txn.records import decode_key, decode_value, encode_key, encode_value
from strandline_broker.txn.transaction import ProducerEpoch, Transaction, TransactionState
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.errors import DecodeError, EncodeError

_KAFKA = {
    name: (bytes.fromhex(key), bytes.fromhex(value) if value != "null" else None)
    for name, key, value in (
        line.split() for line in (Path(__file__).parent / "data" / "records.txt").read_text().splitlines()
    )
}
_IDLE = Transaction(4000, epoch=7, timeout_ms=60_000, updated_ms=1_700_000_000_123)
_ONGOING = _IDLE._replace(
    state=TransactionState.ONGOING,
    partitions=frozenset(
        {TxnPartition("__consumer_offsets", 12), TxnPartition("orders", 0), TxnPartition("orders", 3)}
    ),
    started_ms=1_700_000_000_001,
)
_WRITTEN = {
    "written-empty": ("orders-1", _IDLE),
    "written-ongoing": ("orders-1", _ONGOING._replace(previous_id=4000, client_version=2)),
    "written-prepared": (
        "orders-1",
        _ONGOING._replace(
            state=TransactionState.PREPARE_COMMIT, previous_id=4000, next_id=5000, client_version=2
        ),
    ),
    "written-complete": ("grüße", _IDLE._replace(state=TransactionState.COMPLETE_ABORT, previous_id=3999)),
}


@pytest.mark.parametrize("name", _WRITTEN)
def test_records_are_written_and_read_as_by_kafka(name: str) -> None:
    transactional_id, transaction = _WRITTEN[name]
    key, value = _KAFKA[name]
    assert (encode_key(transactional_id), encode_value(transaction)) == (key, value)
    assert value is not None
    assert (decode_key(key), decode_value(value)) == (transactional_id, transaction)


def test_the_next_coordinator_recognizes_a_retried_init_producer_id() -> None:
    expected = ProducerEpoch(_IDLE.producer_id, _IDLE.epoch)
    first = _IDLE.initialized(60_000, expected, -1, 1)
    retried = decode_value(encode_value(first)).initialized(60_000, expected, -1, 1)
    assert retried == first


def test_version_0_is_read() -> None:
    empty, ongoing = _KAFKA["v0-empty"][1], _KAFKA["v0-ongoing"][1]
    assert empty is not None
    assert ongoing is not None
    assert decode_value(empty) == _IDLE
    assert decode_value(ongoing) == _ONGOING


def test_unknown_records_are_skipped_and_broken_ones_rejected() -> None:
    assert decode_key(b"\x00\x01whatever") is None
    with pytest.raises(DecodeError):
        decode_key(b"\x00\x00\x00\x09short")
    with pytest.raises(DecodeError, match="unknown version 2"):
        decode_value(b"\x00\x02")
    with pytest.raises(EncodeError):
        encode_key("x" * 40_000)


@given(st.binary(max_size=80))
def test_no_bytes_do_worse_than_to_be_rejected(data: bytes) -> None:
    for decode in (decode_key, decode_value, lambda rest: decode_value(b"\x00\x01" + rest)):
        try:
            decode(data)
        except DecodeError:
            pass


def outcome(decode, data: bytes) -> Transaction | None:
    try:
        return decode(data)
    except DecodeError:
        return None


@pytest.mark.parametrize("state", [TransactionState.EMPTY, TransactionState.COMPLETE_COMMIT])
@pytest.mark.parametrize(
    "optional", [(), ("previous_id", "client_version"), ("previous_id", "client_version", "last_epoch")]
)
def test_the_fast_path_agrees_with_the_general_decoder_also_for_damaged_values(state, optional) -> None:
    value = Transaction(7, 3, timeout_ms=60_000, state=state, started_ms=10, updated_ms=20)
    value = value._replace(**{name: number for number, name in enumerate(optional, start=1)})
    data = encode_value(value)
    assert records._decode_idle_value(data) == value
    variants = [encode_value(value._replace(next_id=9)), data + b"\x00\x08" + bytes(8)]
    for position in range(len(data)):
        variants.append(data[:position])
        variants += (data[:position] + bytes([byte]) + data[position + 1 :] for byte in range(256))
    for variant in variants:
        assert outcome(decode_value, variant) == outcome(records._decode_any_value, variant), variant
