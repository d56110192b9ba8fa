"""Topic ids in transaction records and in inter-broker requests."""

from uuid import UUID

import pytest

from strandline_broker.txn import records
from strandline_broker.txn.transaction import Transaction, TransactionState
from strandline_broker.txn_partition import TxnPartition

PARTITIONS = frozenset(
    {TxnPartition("t", 0, UUID(int=1)), TxnPartition("t", 0, UUID(int=2)), TxnPartition("u", 3)}
)
ONGOING = Transaction(
    7, epoch=1, state=TransactionState.ONGOING, partitions=PARTITIONS, started_ms=5, client_version=2
)


def test_a_record_keeps_two_topics_of_one_name_apart():
    assert records.decode_value(records.encode_value(ONGOING)) == ONGOING


def test_a_reader_that_does_not_know_the_tag_gets_the_names(monkeypatch):
    value = records.encode_value(ONGOING)
    monkeypatch.setattr(records, "_TOPIC_ID_TAG", -1)
    assert records.decode_value(value) == ONGOING._replace(
        partitions={TxnPartition("t", 0), TxnPartition("u", 3)}
    )


@pytest.mark.parametrize("partition", [*sorted(PARTITIONS), TxnPartition("t+not-an-id", 0)])
def test_a_qualified_name_identifies_the_partition(partition):
    assert TxnPartition.parse(partition.qualified_name, partition.partition) == partition
