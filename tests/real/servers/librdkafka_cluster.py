"""librdkafka's mock cluster, in which a test decides the exact moment of an election.

confluent-kafka can start this cluster, but has no methods to control it, so this module calls the C functions.
"""

import contextlib
from collections.abc import Iterator
from ctypes import CDLL, c_char_p, c_size_t, c_void_p

from confluent_kafka import cimpl

NO_LEADER = -1
_PRODUCER = 0

_library = CDLL(cimpl.__file__)  # The lookup of a symbol includes the librdkafka that the module links to.
_library.rd_kafka_new.restype = c_void_p
_library.rd_kafka_mock_cluster_new.restype = c_void_p
_library.rd_kafka_mock_cluster_bootstraps.restype = c_char_p


class MockCluster:
    """Brokers on the loopback interface, whose ids begin at 1."""

    def __init__(self, handle: c_void_p) -> None:
        self._handle = handle
        self.bootstrap = _library.rd_kafka_mock_cluster_bootstraps(handle).decode()

    def create_topic(self, topic: str, partitions: int, replicas: int) -> None:
        assert _library.rd_kafka_mock_topic_create(self._handle, topic.encode(), partitions, replicas) == 0

    def elect(self, topic: str, partition: int, leader: int) -> None:
        error = _library.rd_kafka_mock_partition_set_leader(self._handle, topic.encode(), partition, leader)
        assert error == 0

    def stop(self, broker: int) -> None:
        assert _library.rd_kafka_mock_broker_set_down(self._handle, broker) == 0


@contextlib.contextmanager
def mock_cluster(brokers: int) -> Iterator[MockCluster]:
    owner = c_void_p(_library.rd_kafka_new(_PRODUCER, None, None, c_size_t(0)))
    handle = c_void_p(_library.rd_kafka_mock_cluster_new(owner, brokers))
    try:
        yield MockCluster(handle)
    finally:
        _library.rd_kafka_mock_cluster_destroy(handle)
        _library.rd_kafka_destroy(owner)
