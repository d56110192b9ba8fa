"""The applications of a shop, which keep running while a test undoes a mistake."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, Producer
from tests.crash.kill_load import CLIENT
from tests.crash.transactions import read_all


def values(server, name):
    return [message.value() for message in read_all(server, name, 1)]


def consumer(server, group):
    return contextlib.closing(Consumer(CLIENT | {"bootstrap.servers": server, "group.id": group}))


@contextlib.contextmanager
def payments_keep_serving(server):
    """Write without retries during the block, and then read every record."""
    done, written = threading.Event(), []

    def write():
        producer = Producer(CLIENT | {"bootstrap.servers": server, "acks": "all", "retries": 0})
        while not done.wait(0.1):
            written.append(b"%d" % len(written))
            producer.produce("payments", written[-1])
            assert not producer.flush(30)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writing.result()
    assert values(server, "payments") == written
    print(f"payments served {len(written)} writes without a retry")
