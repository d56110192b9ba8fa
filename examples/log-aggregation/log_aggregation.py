"""Collect the logs of all hosts, and search them: `python examples/log-aggregation/log_aggregation.py [FILE...]`.

It needs `pip install confluent-kafka rich`.
"""

import argparse
import fileinput
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from rich.console import Console
from rich.text import Text

TOPIC = "logs"
SAMPLES = sorted(Path(__file__).parent.glob("logs/*.log"))
# As rsyslog writes it: 2025-03-14T09:13:04.094845+00:00 db1 postgres[1839]: ...
SYSLOG = re.compile(r"(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:?\d\d)) (\S+) (.*)")


def collect(producer: Producer, files: Sequence[str]) -> int:
    """Write the lines of log files to the topic, and return their number."""
    with fileinput.input(files, encoding="utf-8-sig", errors="replace") as lines:
        for line in lines:
            found = SYSLOG.match(line)
            time_ms = (
                int(datetime.fromisoformat(found[1]).timestamp() * 1000) if found else 0
            )  # 0 means the current time
            host, text = found.group(2, 3) if found else (lines.filename(), line.rstrip())
            # The host is the key, so its lines stay in order in one partition.
            producer.produce(TOPIC, key=host, value=text, timestamp=time_ms)
            if lines.lineno() % 10_000 == 0:
                producer.flush()  # keeps the producer's queue from filling up
        producer.flush()
        return lines.lineno()


def read(consumer: Consumer, since_ms: int) -> Iterator[tuple[int, str, str]]:
    """Yield (time, host, text) for the lines since a time. The brokers look up that time's offset in each partition."""
    unread = set(consumer.list_topics(TOPIC).topics[TOPIC].partitions)
    consumer.assign(
        consumer.offsets_for_times([TopicPartition(TOPIC, number, since_ms) for number in unread])
    )
    while unread:
        for message in consumer.consume(1000, timeout=0.1):
            if not message.error():
                yield message.timestamp()[1], (message.key() or b"").decode(), message.value().decode()
            elif message.error().code() == KafkaError._PARTITION_EOF:
                unread.discard(message.partition())
            else:
                raise KafkaException(message.error())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", metavar="FILE", default=SAMPLES, help="- is standard input")
    parser.add_argument(
        "--search", default=" 500 ", help="regular expression; by default, failures of the web servers"
    )
    parser.add_argument("--server", default=os.environ.get("STRANDLINE_SERVER", "localhost:9092"))
    options = parser.parse_args()
    client = {"bootstrap.servers": options.server, "log_level": 2}  # log only critical errors
    producer = Producer({**client, "enable.idempotence": True})
    try:
        producer.list_topics(TOPIC, timeout=10)
        print(f"{collect(producer, options.files)} lines collected")
    except KafkaException:
        sys.exit(f"no response from {options.server}: is `make run` running in another terminal?")
    except OSError as error:
        sys.exit(str(error))
    reader = {"group.id": "log-search", "enable.auto.commit": False, "enable.partition.eof": True}
    with closing(Consumer({**client, **reader})) as consumer:
        # A set removes lines that were collected twice.
        found = {line for line in read(consumer, 0) if re.search(options.search, line[2])}
        print(f"{len(found)} lines with {options.search!r} found")
        if not found:
            return
        first_ms = min(found)[0]
        around = {line for line in read(consumer, first_ms - 1000) if first_ms - 1000 <= line[0] <= first_ms}
    print("What all hosts logged in the second before the first of them:")
    for time_ms, host, text in sorted(around):
        at = datetime.fromtimestamp(time_ms / 1000, UTC).time().isoformat("milliseconds")
        shown = Text(f"{at} {host} {text}")
        shown.highlight_regex(options.search, "bold red")
        Console(soft_wrap=True).print(shown)


if __name__ == "__main__":
    main()
