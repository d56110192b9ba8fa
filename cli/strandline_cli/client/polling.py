"""Takes many records from a consumer at once, for `consume` and the console.

Python needs longer to examine one record than librdkafka needs to fetch it. A reader therefore takes all records that
are ready, and splits them into *runs*: records of one partition with consecutive offsets. The first offset and the
length of a run tell whether the reader has passed a gap or reached its end.
"""

from collections.abc import Iterator
from itertools import groupby, pairwise
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message

MAX_MESSAGES: Final = 1000
"""The most messages that are taken at once. The consumer's queue limits their size."""


def take_ready(consumer: Consumer, wait_s: float) -> list[Message]:
    """Return the messages that are ready. If there are none, wait up to `wait_s` for one, but never for a second one."""
    if messages := consumer.consume(MAX_MESSAGES, 0):
        return messages
    message = consumer.poll(wait_s)
    return [] if message is None else [message]


def split_runs(messages: list[Message]) -> Iterator[list[Message]]:
    """Yield the messages of one topic as runs, in their order. An error event is a run of its own."""
    from confluent_kafka import Message

    start = 0
    for index, error in enumerate(map(Message.error, messages)):
        if error is not None:
            yield from _split_records(messages[start:index])
            yield [messages[index]]
            start = index + 1
    yield from _split_records(messages[start:])


def _split_records(records: list[Message]) -> Iterator[list[Message]]:
    from confluent_kafka import Message

    for _, group in groupby(records, Message.partition):
        yield from _split_at_gaps(list(group))


def _split_at_gaps(records: list[Message]) -> Iterator[list[Message]]:
    offsets = [record.offset() or 0 for record in records]
    if offsets == list(range(offsets[0], offsets[0] + len(offsets))):
        yield records
        return
    starts = [index for index in range(1, len(offsets)) if offsets[index] != offsets[index - 1] + 1]
    for start, stop in pairwise([0, *starts, len(records)]):
        yield records[start:stop]
