"""`python -m benchmarks.rights`: what access rules add to a broker's CPU for the smallest request, that of one record.

That is less than two brokers, or two runs of one, differ by. So one broker has `spec.authorization` switched on and off
many times, and each short run with it is compared with the run without it next to it.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

from benchmarks import load, processes, raw_client, requests
from benchmarks.experiments import CONNECTIONS, IN_FLIGHT
from benchmarks.fetch_client import FetchClient
from benchmarks.secured import RULES, give_rights
from benchmarks.systems import HOST, BrokerFailedError, Strandline
from strandline_broker.cluster.model import CLUSTER
from strandline_broker.cluster.sqlite_store import SqliteStore
from strandline_broker.cluster.store import Operation

TARGET_PERCENT = 3.0
_PAIRS = 40
_REQUESTS = 1_000
_OPEN, _CLOSED = b"bench-open", b"closed"
_TOPIC_AUTHORIZATION_FAILED = 29
_OBEYED_S = 10.0


def main() -> int:
    """Print a table; 0 when nothing failed."""
    with tempfile.TemporaryDirectory(prefix="rights-") as folder:
        broker = Strandline(Path(folder), "Replicated")
        broker.prepare()
        broker.start()
        try:
            print(f"| request | without rules, us | with {RULES} rules, us | more, % | target |")
            print("|---|---|---|---|---|")
            for name, run in _loads(broker):
                without, with_rules, more = _compare(broker, run)
                verdict = "met" if more < TARGET_PERCENT else "MISSED"
                print(
                    f"| {name} | {without:.1f} | {with_rules:.1f} | {more:.1f} | < {TARGET_PERCENT:g} {verdict} |"
                )
        finally:
            broker.discard()
    return 0


def _loads(broker: Strandline) -> Iterator[tuple[str, Callable[[], object]]]:
    """Make topics and rules, and yield what sends `_REQUESTS` requests, by name."""
    value, partitions = load.values()[0], range(CONNECTIONS)
    with closing(raw_client.RawClient(HOST, broker.port)) as client:
        for topic in (_OPEN, _CLOSED):
            client.create_topic(topic, CONNECTIONS)
            client.await_writable(topic, partitions, _batch())
    asyncio.run(_authorize(broker, {"type": "simple", "superUsers": ["User:ANONYMOUS"]}))
    time.sleep(1)
    give_rights(broker, "ANONYMOUS")
    yield "produce, alone", lambda: raw_client.alone(HOST, broker.port, _OPEN, partitions, value, _REQUESTS)
    yield (
        "produce, saturated",
        lambda: raw_client.saturated(
            HOST, broker.port, _OPEN, partitions, value, _REQUESTS, in_flight=IN_FLIGHT
        ),
    )
    with closing(FetchClient(HOST, broker.port, _OPEN.decode())) as reader:
        yield (
            "fetch, alone",
            lambda: [reader.fetch({0: at}, partition_max_bytes=1) for at in range(_REQUESTS)],
        )


def _compare(broker: Strandline, run: Callable[[], object]) -> tuple[float, float, float]:
    """Return the medians of CPU microseconds for a request without and with rules, and of the per cent between them."""
    (pid, *_) = broker.broker_pids()
    took_us: dict[bool, list[float]] = {False: [], True: []}
    for pair in range(_PAIRS):
        for on in (pair % 2 == 0, pair % 2 == 1):
            _switch(broker, on=on)
            before = processes.main_thread_cpu_s(pid)
            run()
            took_us[on].append(1e6 * (processes.main_thread_cpu_s(pid) - before) / _REQUESTS)
    more = [100 * (on / off - 1) for off, on in zip(took_us[False], took_us[True], strict=True)]
    return statistics.median(took_us[False]), statistics.median(took_us[True]), statistics.median(more)


def _switch(broker: Strandline, *, on: bool) -> None:
    """Switch rules on or off, and wait until the broker obeys. Raises BrokerFailedError."""
    asyncio.run(_authorize(broker, {"type": "simple"} if on else None))
    deadline = time.monotonic() + _OBEYED_S
    with closing(raw_client.RawClient(HOST, broker.port)) as client:
        while client.produce_once(_CLOSED, 0, _batch()) != (_TOPIC_AUTHORIZATION_FAILED if on else 0):
            if time.monotonic() > deadline:
                raise BrokerFailedError(f"rules are not switched {'on' if on else 'off'}: {broker.tail()}")
            time.sleep(0.005)
    time.sleep(0.05)  # the broker keeps the change on its disk, and the controller looks at it


async def _authorize(broker: Strandline, authorization: dict[str, object] | None) -> None:
    store = SqliteStore(broker.store_file)
    try:
        (cluster,), _ = await store.list(CLUSTER)
        spec = {key: value for key, value in cluster["spec"].items() if key != "authorization"}
        if authorization is not None:
            spec["authorization"] = authorization
        change: Operation = {"op": "replace", "path": "/spec", "value": spec}
        name, uid = cluster["metadata"]["name"], cluster["metadata"]["uid"]
        await store.patch_if(CLUSTER, name, uid=uid, tests=(), operations=(change,))
    finally:
        await store.close()


def _batch() -> bytes:
    return requests.batch([b"record"], int(1000 * time.time())).data


if __name__ == "__main__":
    sys.exit(main())
