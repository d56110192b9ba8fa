"""Change a PostgreSQL table and print each change event as it arrives. `run` starts this with its dependencies.

It needs `pip install confluent-kafka`.
"""

import atexit
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from typing import Any
from urllib.request import Request, urlopen

from confluent_kafka import Consumer, KafkaError, KafkaException

if "CONNECT_PORT" not in os.environ:
    sys.exit("start this with examples/change-data-capture/run")
SETUP = """CREATE TABLE orders (id int PRIMARY KEY, item text, status text);
ALTER TABLE orders REPLICA IDENTITY FULL; -- to know what a row was before
INSERT INTO orders VALUES (1, 'storm lantern', 'new'), (2, 'sea boots', 'new')"""
STATEMENTS = (
    "INSERT INTO orders VALUES (3, 'tide clock', 'new')",
    "UPDATE orders SET status = 'paid' WHERE id IN (1, 3)",
    "UPDATE orders SET status = 'shipped', item = 'brass tide clock' WHERE id = 3",
    "DELETE FROM orders WHERE status = 'new'",
)
TOPIC = "shop.public.orders"  # Debezium's naming scheme: prefix, schema, table
CONNECTOR = {
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "plugin.name": "pgoutput",
    "topic.prefix": "shop",
    "table.include.list": "public.orders",
    "database.hostname": os.environ["PGHOST"],
    "database.port": os.environ["PGPORT"],
    "database.user": os.environ["PGUSER"],
    "database.password": os.environ["PGPASSWORD"],
    "database.dbname": os.environ["PGDATABASE"],
}


def sql(statement: str) -> int:
    """Run a statement as any database client would, and return the number of changed rows."""
    said = subprocess.check_output(["psql", "--no-psqlrc", "--command", statement], text=True)
    return int(said.split()[-1])  # the output looks like `UPDATE 2`


def connect(method: str, path: str, body: object = None) -> None:
    """Send a request to Kafka Connect's REST API."""
    url = f"http://127.0.0.1:{os.environ['CONNECT_PORT']}/connectors/{path}"
    request = Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
    urlopen(request, timeout=60).close()


def changes(consumer: Consumer, since_ms: float) -> Iterator[dict[str, Any]]:
    """Yield Debezium's change event for each changed row."""
    while True:
        message = consumer.poll(60)
        if message is None:
            sys.exit("nothing arrived for a minute")
        if message.error():
            if message.error().code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                continue  # Debezium creates the topic with the first row, unless topics.yaml was applied
            raise KafkaException(message.error())
        # Skip the tombstone that follows each deletion, and older records from an interrupted run.
        if message.value() is not None and message.timestamp()[1] >= since_ms:
            yield json.loads(message.value())


def describe(before: dict[str, Any] | None, after: dict[str, Any] | None) -> str:
    if after is None:
        return f"order {before['id']} is gone"
    if before is None:
        return f"order {after['id']}: {after['item']}, {after['status']}"
    changed = (f"{name} {before[name]} → {value}" for name, value in after.items() if value != before[name])
    return f"order {after['id']}: {', '.join(changed)}"


def main() -> None:
    group = {"group.id": "order-changes", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": os.environ["STRANDLINE_SERVER"], **group})
    started_ms = time.time() * 1000
    name = f"orders-{started_ms:.0f}"  # a new name, because Connect keeps the position from the previous run's database
    with closing(consumer):
        consumer.subscribe([TOPIC])
        arriving = changes(consumer, started_ms)
        for statement in (SETUP, *STATEMENTS):
            print(statement)
            rows = sql(statement)
            if statement == SETUP:
                connect("PUT", f"{name}/config", CONNECTOR)
                atexit.register(connect, "DELETE", name)
            for change in islice(arriving, rows):
                print("    " + describe(change["before"], change["after"]))
            consumer.commit()  # commit only after the changes are printed


if __name__ == "__main__":
    main()
