"""The requests of a producer: InitProducerId and Produce."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_client.kafka.errors import ResponseError
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster

_RESPONSE_TIMEOUT_FACTOR: Final = 1.5
"""The client waits longer than the leader may, so that the leader's error can arrive."""


class Identity(NamedTuple):
    """The result of InitProducerId."""

    producer_id: int
    epoch: int


async def init_producer_id(
    cluster: Cluster, broker: int, transactional_id: str | None = None, transaction_timeout_ms: int = 60_000
) -> Identity | ResponseError:
    """Return a new identity, or the broker's error. For a transactional id, this aborts its open transaction."""
    body = {"transactional_id": transactional_id, "transaction_timeout": transaction_timeout_ms}
    response = await cluster.send(ApiKey.INIT_PRODUCER_ID, body, broker)
    if response.error_code:
        return ResponseError(cluster.side, response)
    return Identity(response.producer_id, response.producer_epoch)


async def produce(
    cluster: Cluster, leader: int, topic: str, batches: Mapping[int, bytes], timeout_ms: int, acks: int = -1
) -> dict[int, int | ResponseError]:
    """Write one batch to each of some partitions of a leader. Return each base offset, or the error.

    The leader may wait for its replicas for `timeout_ms`.
    """
    rows = [{"index": partition, "records": batch} for partition, batch in batches.items()]
    body = {
        "transactional_id": None,
        "acks": acks,
        "timeout": timeout_ms,
        "topic_data": [{"name": topic, "partition_data": rows}],
    }
    response = await cluster.send(ApiKey.PRODUCE, body, leader, _RESPONSE_TIMEOUT_FACTOR * timeout_ms / 1000)
    return {
        row.index: ResponseError(cluster.side, row) if row.error_code else row.base_offset
        for topic_row in response.responses
        for row in topic_row.partition_responses
    }
