"""Measures what the client history costs a broker: CPU for each record, and the longest steps of its event loop.

    python -m benchmarks.client_history [--connections 10000]

One real broker runs in this process, and its clients run in a child process. All times are CPU time of the event loop's
thread. Compiled code cannot be patched, so the cost of a record's notes is measured by repeating their calls alone. It
includes the overhead of a call from Python, and is therefore an upper limit. The exit status is 1 if a target is missed.
"""

import argparse
import asyncio
import gc
import logging
import multiprocessing
import resource
import socket
import sys
import tempfile
import time
import timeit
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from tests.harness.brokers import in_process
from tests.harness.brokers.client_reports import REPORT_V, report_request
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce

from benchmarks.loop_steps import StepMeter
from strandline_broker.compiled.form import FORM
from strandline_broker.seams.collector import shorten_gc_pauses
from strandline_broker.server.broker import Broker
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.fetch import Row

TARGET_PERCENT = 2
TARGET_MS = 10
_TOPICS = 100
_RECORDS = 4_000
_ROUNDS = 5
_PIPELINED = 100
_BATCH = batch(bytes(100))

Address = tuple[str, int]
InChild = Callable[..., Awaitable[Any]]
_open_sockets: list[socket.socket] = []
"""In the child, the connections that stay open."""


def _frame(key: ApiKey, version: int, body: dict[str, Any], client_id: str = "benchmark") -> bytes:
    return cold.encode_request(key, version, 0, client_id, body)


def _exchange(stream: socket.socket, frame: bytes, count: int = 1) -> None:
    stream.sendall(frame * count)
    for _ in range(count):
        size = int.from_bytes(stream.recv(4, socket.MSG_WAITALL))
        assert size, "the broker has closed the connection"
        stream.recv(size, socket.MSG_WAITALL)


def _repeat(address: Address, frame: bytes, pipelined: int) -> None:
    with socket.create_connection(address) as stream:
        for _ in range(_RECORDS // pipelined):
            _exchange(stream, frame, pipelined)


def _connect(address: Address, count: int) -> None:
    """Open connections with a software name each, so that every connection gets a row of its own."""
    for number in range(count):
        _open_sockets.append(socket.create_connection(address))
        names = {"client_software_name": f"app-{number}", "client_software_version": "1.0"}
        _exchange(_open_sockets[-1], _frame(ApiKey.API_VERSIONS, 3, names, f"client-{number}"))


def _fetch_everywhere() -> None:
    frames = [_frame(ApiKey.FETCH, FETCH_V, fetch(f"t{number}", {0: 0})) for number in range(_TOPICS)]
    for number, stream in enumerate(_open_sockets):
        _exchange(stream, frames[number % _TOPICS])


def _request_report() -> None:
    _exchange(_open_sockets[0], _frame(ApiKey.DESCRIBE_CONFIGS, REPORT_V, report_request(0)))


def _microseconds(statement: str, names: dict[str, Any]) -> float:
    timer = timeit.Timer(statement, timer=time.thread_time, globals=names)
    return 1e6 * min(timer.repeat(_ROUNDS, 100_000)) / 100_000


async def _measure_records(demo: in_process.Cluster, broker: Broker, in_child: InChild) -> float:
    """Print the cost of each kind of request with one record. Return the largest rise in percent."""
    await (await demo.connect(broker)).ask(ApiKey.PRODUCE, PRODUCE_V, produce("one", {0: _BATCH}))
    (connection,) = broker.server.connections
    names = {
        "connection": connection,
        "partition": broker.replicas.partition("one", 0),
        "records": _BATCH,
        "handler": broker.handlers.fetch,
        "topics": {"one": [Row(0, 1, 1, 0, _BATCH)]},
    }
    write_us = _microseconds("connection.note_write(partition.topic_id, len(records))", names)
    read_us = _microseconds(
        "connection.note_read(partition.topic_id, 0); handler._note_sent(connection, topics)", names
    )
    producing = _frame(ApiKey.PRODUCE, PRODUCE_V, produce("many", {0: _BATCH}))
    loads = {
        "Produce": (producing, 1, write_us),
        f"Produce, {_PIPELINED} requests at once": (producing, _PIPELINED, write_us),
        "Fetch": (_frame(ApiKey.FETCH, FETCH_V, fetch("one", {0: 0})), 1, read_us),
    }
    print("| request with one record | CPU, µs | of which notes | rise |\n|---|---|---|---|")
    rises = []
    for name, (frame, pipelined, note_us) in loads.items():
        rounds_us = []
        for _ in range(_ROUNDS):
            began_s = time.thread_time()
            await in_child(_repeat, broker.server.address("PLAINTEXT"), frame, pipelined)
            rounds_us.append(1e6 * (time.thread_time() - began_s) / _RECORDS)
        rises.append(100 * note_us / (min(rounds_us) - note_us))
        print(f"| {name} | {min(rounds_us):.1f} | {note_us:.2f} | {rises[-1]:.1f} % |", flush=True)
    return max(rises)


async def _measure_steps(broker: Broker, in_child: InChild, connections: int) -> float:
    """Print the steps of each job, after every connection has fetched. Return the longest in milliseconds."""
    await in_child(_connect, broker.server.address("PLAINTEXT"), connections)
    await in_child(_request_report)  # loads the handler
    await (
        broker.tasks.cancel()
    )  # Other periodic work must not count, and no fold may precede the measured one.
    for ticker in broker.server._tickers:
        ticker.stop()
    jobs = {
        "a fold": broker.clients.fold,
        "a report": partial(in_child, _request_report),
        "a save": broker.clients.close,
    }
    print(
        f"\n| job with {connections:,} connections | longest step, CPU ms | all steps, CPU ms |\n|---|---|---|"
    )
    meter, steps_ms = StepMeter(), []
    for name, job in jobs.items():
        await in_child(_fetch_everywhere)
        step_ms, total_ms = await meter.measure(job)
        steps_ms.append(step_ms)
        print(f"| {name} | {step_ms:.1f} | {total_ms:.0f} |", flush=True)
    print(f"\n{broker.clients.history.row_count:,} rows")
    return max(steps_ms)


async def run(directory: Path, connections: int) -> tuple[float, float]:
    """Print both tables, and return the largest rise and the longest step."""
    limit = str(connections + 100)
    async with in_process.cluster(directory) as demo:
        broker = demo.broker(flush="Replicated", max_connections=limit, max_connections_per_ip=limit)
        await broker.start()
        for name in ("one", "many", *(f"t{number}" for number in range(_TOPICS))):
            await demo.create_topic(name)
            await in_process.leads(broker, name)
        await demo.stop_controller()
        gc.freeze()  # as a broker does after its start
        shorten_gc_pauses()
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as child:
            in_child = partial(asyncio.get_running_loop().run_in_executor, child)
            rise_percent = await _measure_records(demo, broker, in_child)
            step_ms = await _measure_steps(broker, in_child, connections)
        await in_process.crash(broker)
    return rise_percent, step_ms


def main() -> str | None:
    """Run the benchmark, and return a message if it misses a target."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--connections", type=int, default=10_000)
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    print(f"{FORM} form\n")
    with tempfile.TemporaryDirectory(prefix="strandline-clients-") as directory:
        rise_percent, step_ms = asyncio.run(run(Path(directory), options.connections))
    if rise_percent >= TARGET_PERCENT or step_ms > TARGET_MS:
        return f"the targets are a rise of under {TARGET_PERCENT} % and steps of up to {TARGET_MS} ms"
    return None


if __name__ == "__main__":
    sys.exit(main())
