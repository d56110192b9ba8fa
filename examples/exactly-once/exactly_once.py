"""Book each money transfer exactly once despite crashes: `python examples/exactly-once/exactly_once.py`.

It needs `pip install confluent-kafka`.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter
from contextlib import closing
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

TRANSFERS, BOOKINGS = "transfers", "bookings"
COUNT = 100
ACCOUNTS = ("ann", "ben", "cleo", "dan")
START = 1_000  # the initial balance of each account
CRASHES = 0.04  # the fraction of transfers that crash the clerk


def book(client: dict[str, Any], rng: random.Random) -> None:
    """Debit one account and credit the other for each transfer, atomically."""
    producer = Producer({**client, "transactional.id": "clerk"})
    producer.init_transactions()  # aborts any transaction that a crashed clerk left open
    group = {"group.id": "clerk", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer({**client, **group, "enable.partition.eof": True})) as consumer:
        consumer.assign([TopicPartition(TRANSFERS, 0)])  # resumes after the last booked transfer
        while message := consumer.poll(30):
            if message.error():
                if message.error().code() == KafkaError._PARTITION_EOF:
                    return
                raise KafkaException(message.error())
            transfer = json.loads(message.value())
            producer.begin_transaction()
            producer.produce(BOOKINGS, key=transfer["from"], value=str(-transfer["amount"]))
            if rng.random() < CRASHES:
                producer.flush()
                os.kill(os.getpid(), signal.SIGKILL)
            producer.produce(BOOKINGS, key=transfer["to"], value=str(transfer["amount"]))
            # The consumer's position is committed in the same transaction.
            done = consumer.position(consumer.assignment())
            producer.send_offsets_to_transaction(done, consumer.consumer_group_metadata())
            producer.commit_transaction()
    sys.exit("no response for 30 seconds")


def ends(client: dict[str, Any]) -> list[TopicPartition]:
    """Return the end offsets of the bookings, including those of unfinished transactions."""
    reader = {"group.id": "auditor", "isolation.level": "read_uncommitted"}
    with closing(Consumer({**client, **reader})) as consumer:
        partitions = consumer.list_topics(BOOKINGS, timeout=10).topics[BOOKINGS].partitions
        places = [TopicPartition(BOOKINGS, number) for number in partitions]
        return [
            TopicPartition(place.topic, place.partition, consumer.get_watermark_offsets(place)[1])
            for place in places
        ]


def balances(client: dict[str, Any], since: list[TopicPartition], isolation: str) -> Counter[str]:
    """Return the account balances that a consumer with this isolation level computes from the bookings."""
    found = Counter(dict.fromkeys(ACCOUNTS, START))
    reader = {"group.id": "auditor", "isolation.level": isolation, "enable.partition.eof": True}
    # A commit returns before its records are visible to `read_committed`, so the first end of a partition may be too early.
    left = {place.partition: place.offset for place in ends(client)}
    with closing(Consumer({**client, **reader, "enable.auto.commit": False})) as consumer:
        consumer.assign(since)
        while left:
            for message in consumer.consume(1000, timeout=0.1):
                if not message.error():
                    found[message.key().decode()] += int(message.value())
                elif message.error().code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(message.error())
                elif message.offset() >= left.get(message.partition(), 0):
                    left.pop(message.partition(), None)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default=os.environ.get("STRANDLINE_SERVER", "localhost:9092"))
    parser.add_argument("--seed", default="1")
    parser.add_argument(
        "--clerk", action="store_true", help="book transfers until there are none left, or crash"
    )
    options = parser.parse_args()
    client = {"bootstrap.servers": options.server, "log_level": 2}  # log only critical errors
    if options.clerk:
        return book(client, random.Random(options.seed))
    try:
        since = ends(client)
    except KafkaException:
        sys.exit(f"no response from {options.server}: is `make run` running in another terminal?")
    if not since:
        sys.exit(f"there is no topic {BOOKINGS}: `strandline apply -f examples` makes it")
    rng = random.Random(options.seed)
    expected = Counter(dict.fromkeys(ACCOUNTS, START))
    producer = Producer({**client, "enable.idempotence": True})
    for _ in range(COUNT):
        giver, taker = rng.sample(ACCOUNTS, 2)
        amount = rng.randint(1, 100)
        expected.update({giver: -amount, taker: amount})
        producer.produce(TRANSFERS, json.dumps({"from": giver, "to": taker, "amount": amount}))
    producer.flush()
    print(f"{COUNT} transfers, made from seed {options.seed}")
    crashes = 0
    clerk = [sys.executable, __file__, "--clerk", "--server", options.server]
    while status := subprocess.run([*clerk, "--seed", f"{options.seed}:{crashes}"], check=False).returncode:
        if status != -signal.SIGKILL:
            sys.exit("the clerk gave up")
        crashes += 1
    print(f"the clerk crashed {crashes} times, with half a transfer booked")
    booked, seen = (balances(client, since, f"read_{kind}") for kind in ("committed", "uncommitted"))
    print("account  expected  committed  uncommitted")
    for account in ACCOUNTS:
        print(f"{account:7}{expected[account]:10,}{booked[account]:11,}{seen[account]:13,}")
    print(f"all    {expected.total():10,}{booked.total():11,}{seen.total():13,}")
    sys.exit(0 if booked == expected else "the accounts are wrong")


if __name__ == "__main__":
    main()
