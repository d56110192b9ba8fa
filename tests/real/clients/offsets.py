"""Reads a group's committed offsets from a cluster whose leaderships may be moving, as they do after a start."""

import logging
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

_COORDINATOR_ERRORS = (
    KafkaError.NOT_COORDINATOR,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
)
_MAX_MOVE_S = 30.0
_RETRY_INTERVAL_S = 0.2
_log = logging.getLogger(__name__)


def committed_offsets(
    consumer: Consumer, partitions: list[TopicPartition], timeout_s: float
) -> dict[int, int]:
    """Return the offsets of one topic by partition. Raises KafkaException.

    Kafka's protocol tells a client to retry when the coordinator has moved. The Java client does so, but librdkafka leaves
    that to the caller of `committed`. Each retry is logged, so that a slow move is visible.
    """
    deadline = time.monotonic() + _MAX_MOVE_S
    while True:
        try:
            positions = consumer.committed(partitions, timeout_s)
        except KafkaException as error:
            if error.args[0].code() not in _COORDINATOR_ERRORS or time.monotonic() > deadline:
                raise
            _log.warning("reading the committed offsets again after %s", error.args[0].name())
            time.sleep(_RETRY_INTERVAL_S)
        else:
            return {position.partition: position.offset for position in positions}
