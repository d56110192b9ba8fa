"""Reads dead letters from a partition's leader."""

from typing import NamedTuple

from strandline_broker.replica.partition import Partition
from strandline_protocol.batch import iter_batches, iter_records

HEADERS = [
    f"__dlq.errors.{name}" for name in ("topic", "partition", "offset", "group", "delivery.count", "message")
]


class Letter(NamedTuple):
    """The headers and the payload of a dead letter."""

    topic: str
    partition: int
    offset: int
    group: str
    delivery_count: int
    message: str
    key: bytes | None
    value: bytes | None


def letters_in(leader: Partition) -> list[Letter]:
    """Return the committed letters in the local log."""
    letters, next_offset = [], leader.log.start_offset
    while (chunk := leader.read(next_offset, 1, min_one_batch=True, committed=True)) is not None:
        data = chunk.read()
        _, header = next(iter_batches(data))
        for record in iter_records(data[: header.size]):
            names, values = zip(*record.headers[: len(HEADERS)], strict=True)
            assert list(names) == HEADERS
            topic, index, offset, group, count, message = (value.decode() for value in values)
            letters.append(
                Letter(topic, int(index), int(offset), group, int(count), message, record.key, record.value)
            )
        next_offset = header.next_offset
    return letters
