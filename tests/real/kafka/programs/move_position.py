"""Moves the position of a librdkafka consumer in every way while it reads from a follower: BOOTSTRAP TOPIC FOLLOWER_ID.

The topic has one empty partition. The program fails if a move stalls, or continues at a wrong offset.
"""

import json
import sys
import time

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    Producer,
    TopicPartition,
    libversion,
)

RECORD_COUNT = 10
HANG_TIMEOUT_S = 90
"""Shorter than the five minutes after which a stalled consumer returns to the leader."""


class Reader:
    """A consumer that knows from its statistics which broker it fetches from."""

    def __init__(self, bootstrap, topic):
        self._topic = topic
        self._broker_id = None
        self.consumer = Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": topic,
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "auto.offset.reset": "earliest",
                "statistics.interval.ms": 500,
                "stats_cb": self._note_broker,
            }
        )

    def _note_broker(self, text):
        partitions = json.loads(text)["topics"].get(self._topic, {}).get("partitions", {})
        self._broker_id = partitions.get("0", {}).get("broker")

    def wait_for_broker(self, broker_id):
        self._broker_id = None
        deadline = time.monotonic() + HANG_TIMEOUT_S
        while self._broker_id != broker_id:
            assert time.monotonic() < deadline, f"the consumer stays with broker {self._broker_id}"
            self.consumer.poll(0.1)

    def read_to_end(self):
        offsets = []
        while True:
            message = self.consumer.poll(HANG_TIMEOUT_S)
            assert message is not None, "the consumer stalls"
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                return offsets
            offsets.append(message.offset())


def main(bootstrap, topic, follower_id):
    sys.stdout.write(f"librdkafka {libversion()[0]}\n")
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    first_ms = int(time.time() * 1000)
    for offset in range(RECORD_COUNT):
        producer.produce(topic, b"record", timestamp=first_ms + offset)
    assert producer.flush(HANG_TIMEOUT_S) == 0
    reader = Reader(bootstrap, topic)
    consumer = reader.consumer

    def at(offset):
        return TopicPartition(topic, 0, offset)

    def assign_again():
        consumer.unassign()
        consumer.assign([TopicPartition(topic, 0)])

    def commit_and_assign_again():
        consumer.commit(offsets=[at(4)], asynchronous=False)
        assign_again()

    def seek_to_time():
        consumer.seek(consumer.offsets_for_times([at(first_ms + 6)], HANG_TIMEOUT_S)[0])

    def seek_while_paused():
        consumer.pause(consumer.assignment())
        consumer.seek(at(5))
        consumer.resume(consumer.assignment())

    moves = [
        ("an assignment without a commit", assign_again, 0),
        ("an assignment with a commit", commit_and_assign_again, 4),
        ("a seek to the beginning", lambda: consumer.seek(at(OFFSET_BEGINNING)), 0),
        ("a seek to the end", lambda: consumer.seek(at(OFFSET_END)), RECORD_COUNT),
        ("a seek to an offset", lambda: consumer.seek(at(3)), 3),
        ("a seek to a time", seek_to_time, 6),
        ("a seek while paused", seek_while_paused, 5),
        ("a reset from beyond the end", lambda: consumer.seek(at(RECORD_COUNT + 100)), 0),
    ]
    consumer.assign([at(0)])
    reader.read_to_end()
    for name, move, first_offset in moves:
        reader.wait_for_broker(int(follower_id))
        move()
        offsets = reader.read_to_end()
        assert offsets == list(range(first_offset, RECORD_COUNT)), f"after {name}: {offsets}"
        sys.stdout.write(f"{name}: continues at {first_offset}\n")
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
