"""Monitor the latency of four web servers and raise an alarm: `python examples/metrics-alarm/metrics_alarm.py`.

It needs `pip install confluent-kafka rich`.
"""

import argparse
import json
import math
import os
import random
import sys
from collections.abc import Iterator
from contextlib import closing

import rich
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

LATENCIES, ALARMS = "latencies", "latency-alarms"
SERVERS = ("web-1", "web-2", "web-3", "web-4")
DAY = 24 * 60
LEAK = range(14 * 60 + 20, 15 * 60)  # minutes of the day


def measurements(rng: random.Random) -> Iterator[tuple[str, int, float]]:
    """Yield (server, minute, latency in ms), with a daily cycle, noise, occasional spikes, and a memory leak on web-3."""
    for minute in range(DAY):
        for server in SERVERS:
            usual = 120 - 40 * math.cos((minute / DAY - 1 / 6) * math.tau)  # lowest at four in the morning
            slow = 100 if rng.random() < 0.002 else 0
            leaked = 6 * (minute - LEAK.start) if server == "web-3" and minute in LEAK else 0
            yield server, minute, round(rng.gauss(usual, 4) + slow + leaked, 1)


class Watch:
    """Tracks a server's normal latency as the mean and the deviation of roughly the last 30 minutes."""

    def __init__(self) -> None:
        self.mean = self.deviation = 100.0  # start with a wide range, so that early samples raise no alarm
        self.strange = 0

    def is_alarm(self, latency: float) -> bool:
        """Return whether this is the third consecutive minute that is much slower than normal."""
        if latency > self.mean + 4 * self.deviation:
            self.strange += 1
            return self.strange == 3
        self.strange = 0
        self.mean += (latency - self.mean) / 30
        self.deviation += (abs(latency - self.mean) - self.deviation) / 30
        return False


def up_to_now(consumer: Consumer) -> Iterator[Message]:
    """Yield the group's unread records, up to the current end of each partition."""
    ended: set[int] = set()
    while not ended or len(ended) < len(consumer.assignment()):
        message = consumer.poll(1)
        if message is None:
            continue
        if not message.error():
            yield message
        elif message.error().code() == KafkaError._PARTITION_EOF:
            ended.add(message.partition())
        else:
            raise KafkaException(message.error())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default=os.environ.get("STRANDLINE_SERVER", "localhost:9092"))
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    client = {"bootstrap.servers": options.server, "log_level": 2}  # log only critical errors
    sure = {
        "enable.idempotence": True,
        "message.timeout.ms": 0,
    }  # retry until the record is written, without duplicates
    producer = Producer({**client, **sure})
    print(f"a day of four servers, made from seed {options.seed}; web-3 leaks memory from 14:20 to 15:00")
    for server, minute, latency in measurements(random.Random(options.seed)):
        # The server is the key, so its measurements stay in order in one partition.
        producer.produce(LATENCIES, key=server, value=json.dumps({"minute": minute, "ms": latency}))
    if producer.flush(10):
        sys.exit(f"no response from {options.server}: is `make run` running in another terminal?")
    group = {"group.id": "latency-watch", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({**client, **group, "enable.partition.eof": True})
    watches = {server: Watch() for server in SERVERS}
    slowest = {server: [70.0] * 72 for server in SERVERS}  # the maximum per 20 minutes; charts start at 70 ms
    with closing(consumer):
        consumer.subscribe([LATENCIES])
        for message in up_to_now(consumer):
            server, measured = message.key().decode(), json.loads(message.value())
            minute, latency, watch = measured["minute"], measured["ms"], watches[server]
            slowest[server][minute // 20] = max(slowest[server][minute // 20], latency)
            if watch.is_alarm(latency):
                text = f"{minute // 60:02}:{minute % 60:02} {server}: {latency:.0f} ms, usual are {watch.mean:.0f}"
                producer.produce(ALARMS, key=server, value=text)
                rich.print(f"[red]{text}")
        producer.flush()
        consumer.commit()  # commit after writing the alarms, so that an interrupted run loses none
    for server in SERVERS:
        print(f"{server}  " + "".join("▁▂▃▄▅▆▇█"[min(7, int(ms - 70) // 30)] for ms in slowest[server]))


if __name__ == "__main__":
    main()
