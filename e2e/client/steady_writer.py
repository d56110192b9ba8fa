"""Writes four records a second to each partition with librdkafka, until it is killed.

    steady_writer.py TOPIC PARTITION,PARTITION... SETTING=VALUE...

It prints `acknowledged PARTITION VALUE` or `failed ERROR` for each record. All values differ.
"""

import itertools
import os
import sys
import time

from confluent_kafka import KafkaError, Message, Producer

INTERVAL_S = 0.25


def report(error: KafkaError | None, message: Message) -> None:
    """Print the outcome of a write."""
    if error is None:
        print("acknowledged", message.partition(), (message.value() or b"").decode(), flush=True)
    else:
        print("failed", error, flush=True)


def main(topic: str, partitions: str, *settings: str) -> None:
    """Write forever."""
    producer = Producer(dict(setting.split("=", 1) for setting in settings))
    for round_number in itertools.count():
        for partition in partitions.split(","):
            value = f"{os.getpid()}-{partition}-{round_number}"
            producer.produce(topic, value.encode(), partition=int(partition), on_delivery=report)
        time.sleep(INTERVAL_S)
        producer.poll(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
