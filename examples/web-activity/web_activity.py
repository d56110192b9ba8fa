"""Count the page views of a shop while its visitors click: `python examples/web-activity/web_activity.py`.

It needs `pip install confluent-kafka rich`. The query at the end also needs `pip install ".[arrow]" duckdb` in your clone.
"""

import argparse
import os
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime

from confluent_kafka import Consumer, KafkaException, Producer
from rich.live import Live
from rich.table import Table

TOPIC = "page-views"
VIEWS = 5_000
VISITORS = 50  # concurrent visitors
EXIT = ""
# Where visitors of a page go next, in percent.
LINKS = {
    "/": {"/search": 50, "/boots": 20, EXIT: 30},
    "/search": {"/boots": 30, "/raincoats": 25, "/tide-clocks": 5, "/search": 20, EXIT: 20},
    "/boots": {"/basket": 20, "/search": 30, "/raincoats": 15, EXIT: 35},
    "/raincoats": {"/basket": 15, "/search": 30, "/boots": 10, EXIT: 45},
    "/tide-clocks": {"/basket": 50, "/": 10, EXIT: 40},
    "/basket": {"/checkout": 55, "/search": 15, EXIT: 30},
    "/checkout": {EXIT: 100},
}
# `lead` finds the next view of the same visitor. A visitor's views are in one partition, so their offsets order them.
STEPS_QUERY = """
    select page, next_page, count(*) as times
    from (select value as page, lead(value) over (partition by key order by "offset") as next_page from views)
    where next_page is not null
    group by all order by times desc limit 3
"""


def page_views(rng: random.Random) -> Iterator[tuple[str, str]]:
    """Yield (visitor, page). A new visitor replaces each one who leaves."""
    online = [(f"visitor-{number}", "/") for number in range(VISITORS)]
    for number in range(VISITORS, VISITORS + VIEWS):
        visitor, page = online.pop(rng.randrange(VISITORS))
        yield visitor, page
        (page,) = rng.choices(list(LINKS[page]), list(LINKS[page].values()))
        online.append((visitor, page) if page != EXIT else (f"visitor-{number}", "/"))


def serve_pages(producer: Producer, seed: int) -> None:
    """Record each page view, as the shop's web servers would."""
    for number, (visitor, page) in enumerate(page_views(random.Random(seed))):
        # The visitor is the key, so each visitor's views stay in order in one partition.
        producer.produce(TOPIC, key=visitor, value=page)
        if number % 50 == 0:
            time.sleep(0.04)
    producer.flush()


def chart(views: Counter[str], last_page: dict[bytes, str]) -> Table:
    """Return the pages, most viewed first, with the number of visitors who left on each."""
    table = Table("page", "views", "left here", "", box=None, padding=(0, 2, 0, 0))
    left = Counter(last_page.values())
    for page, count in views.most_common():
        table.add_row(page, f"{count:,}", f"{left[page]:,}", "█" * round(count * 40 / max(views.values())))
    return table


def show_common_steps(server: str, since: datetime) -> None:
    """Answer a new question with SQL. The topic still has every view, although the counters have read them."""
    try:
        import duckdb

        import strandline

        views = strandline.read(TOPIC, server=server, start=since, keys="text", values="text")
    except ModuleNotFoundError:
        print('\nto query the views with SQL, run: .venv/bin/pip install ".[arrow]" duckdb')
        return
    duckdb.register("views", views)
    print("\nthe most common steps, from DuckDB:")
    for page, next_page, times in duckdb.sql(STEPS_QUERY).fetchall():
        print(f"{times:5}  {page} -> {next_page}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default=os.environ.get("STRANDLINE_SERVER", "localhost:9092"))
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    client = {"bootstrap.servers": options.server, "log_level": 2}  # log only critical errors
    producer = Producer({**client, "enable.idempotence": True})
    try:
        producer.list_topics(TOPIC, timeout=10)
    except KafkaException:
        sys.exit(f"no response from {options.server}: is `make run` running in another terminal?")
    print(f"{VIEWS:,} page views, made from seed {options.seed}")
    started_at = datetime.now(UTC).replace(microsecond=0)
    shop = threading.Thread(target=serve_pages, args=(producer, options.seed), daemon=True)
    shop.start()
    views: Counter[str] = Counter()
    last_page: dict[bytes, str] = {}
    group = {"group.id": "page-counts", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({**client, **group})
    with suppress(KeyboardInterrupt), closing(consumer), Live(chart(views, last_page)) as live:
        consumer.subscribe([TOPIC])
        while views.total() < VIEWS:
            messages = consumer.consume(VIEWS - views.total(), timeout=0.1)
            for message in messages:
                if message.error():
                    raise KafkaException(message.error())
                page = message.value().decode()
                views[page] += 1
                last_page[message.key()] = page
            live.update(chart(views, last_page))
            if messages:
                consumer.commit()
        shop.join()
    show_common_steps(options.server, started_at)


if __name__ == "__main__":
    main()
