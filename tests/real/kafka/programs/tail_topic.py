"""Prints the value of every record, until it is killed: LIBRARY BOOTSTRAP TOPIC."""

import asyncio
import os
import sys


def show(value):
    os.write(sys.stdout.fileno(), value + b"\n")


def tail_with_confluent(bootstrap, topic, protocol):
    from confluent_kafka import Consumer

    group = {"group.id": topic, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": bootstrap, **group})
    consumer.subscribe([topic])
    while True:
        message = consumer.poll(1)
        if message is not None:
            assert message.error() is None, message.error()
            show(message.value())


def tail_with_kafka_python(bootstrap, topic):
    from kafka import KafkaConsumer

    for record in KafkaConsumer(topic, bootstrap_servers=bootstrap, auto_offset_reset="earliest"):
        show(record.value)


async def tail_with_aiokafka(bootstrap, topic):
    from aiokafka import AIOKafkaConsumer

    async with AIOKafkaConsumer(topic, bootstrap_servers=bootstrap, auto_offset_reset="earliest") as consumer:
        async for record in consumer:
            show(record.value)


def main(library, bootstrap, topic):
    if library == "aiokafka":
        asyncio.run(tail_with_aiokafka(bootstrap, topic))
    elif library == "kafka-python":
        tail_with_kafka_python(bootstrap, topic)
    else:
        tail_with_confluent(bootstrap, topic, "consumer" if library == "confluent-kafka-848" else "classic")


if __name__ == "__main__":
    main(*sys.argv[1:])
