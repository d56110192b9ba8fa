"""The copier of the crash test never continues after a batch that it has aborted."""

from unittest import mock

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from tests.crash.transaction_worker import SEEK_ATTEMPTS, WRITTEN, seek_back

POSITION = TopicPartition(WRITTEN, 1, 20)
OUTDATED = KafkaException(KafkaError(KafkaError._OUTDATED))
NOT_FETCHING = KafkaException(KafkaError(KafkaError._STATE))


def consumer_with(seek_results, assigned_partition=1):
    consumer = mock.Mock()
    consumer.seek.side_effect = seek_results
    consumer.assignment.return_value = [TopicPartition(WRITTEN, assigned_partition)]
    return consumer


def test_a_seek_that_meets_a_rebalance_is_repeated():
    consumer = consumer_with([OUTDATED, OUTDATED, None])
    seek_back(consumer, POSITION)
    assert consumer.seek.call_args_list == [mock.call(POSITION)] * 3


@pytest.mark.parametrize("errors", [[NOT_FETCHING], [OUTDATED] * SEEK_ATTEMPTS])
def test_a_failed_seek_in_an_assigned_partition_is_fatal(errors):
    with pytest.raises(KafkaException):
        seek_back(consumer_with(errors), POSITION)


def test_a_revoked_partition_needs_no_seek():
    consumer = consumer_with([NOT_FETCHING], assigned_partition=0)
    seek_back(consumer, POSITION)
    assert consumer.seek.call_count == 1
