"""A share consumer of confluent-kafka in a known state, for tests of what commands and pages show."""

import contextlib
import time
from collections.abc import Iterator

from confluent_kafka import AcknowledgeType, ShareConsumer

_DEADLINE_S = 60


@contextlib.contextmanager
def holding_first_record(server: str, group: str, topic: str, count: int) -> Iterator[None]:
    """Receive `count` records of one batch, release the first and accept the others. The member stays in the group."""
    settings = {"bootstrap.servers": server, "group.id": group, "client.id": "worker"}
    with ShareConsumer({**settings, "share.acknowledgement.mode": "explicit"}) as consumer:
        consumer.subscribe([topic])
        deadline = time.monotonic() + _DEADLINE_S
        while not (messages := list(consumer.poll(0.5))):
            assert time.monotonic() < deadline, "the share consumer received no record"
        assert len(messages) == count
        for index, message in enumerate(messages):
            consumer.acknowledge(message, AcknowledgeType.ACCEPT if index else AcknowledgeType.RELEASE)
        assert not any(consumer.commit_sync().values())
        yield
