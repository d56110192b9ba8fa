"""Measures the bytes that cross zones for each produced byte, and the brokers' CPU, with the zone features off and on.

Three brokers in three racks use TLS on all connections. Three producers write uncompressed JSON records of about 1 KB to
30 partitions, and three groups of three consumers read them. The clients are librdkafka with its default settings. They
are all in the zone of broker 0, which changes no total because the leaders are spread evenly.

The kernel counts the bytes of each socket in both directions, and `ss` reads them. The first four columns include TLS, and
52 bytes of TCP/IP for each packet. `metric` is `strandline_zone_bytes_total`, which includes neither. A busy machine puts
more records into each request, which lowers the overhead.
"""

import argparse
import contextlib
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.real import processes
from tests.real.clients import topics
from tests.real.clients.metrics import samples
from tests.real.clusters import BROKERS, StrandlineCluster
from tests.real.systems import HOST
from tests.real.tls_listener import TlsListener

from strandline_broker.api.rack_inference import INFER_AFTER_S
from strandline_broker.config.broker import RACK_AWARE_REPLICA_SELECTOR

_TOPIC = "orders"
_PARTITIONS = 30
_GROUPS = 3
_CLIENTS = 3  # producers, and members of each group
_WARM_UP_S = int(INFER_AFTER_S) + 3
_DELIVERY_TIMEOUT_S = 60
_PACKET_HEADER_BYTES = 52
# Without follower reads, the subnets only feed the metric.
_OFF = {"rack_subnets": "a=127.0.0.0/8", "offsets.topic.num.partitions": "1"}
_ON = _OFF | {"replica_selector_class": RACK_AWARE_REPLICA_SELECTOR, "replica_compression": "true"}
_COLUMNS = ("producers", "replication", "consumers", "total", "metric")


class _Socket(NamedTuple):
    """A broker's end of a connection, with the kernel's counters by their names in `ss`."""

    broker_id: int
    local: str
    peer: str
    counters: Counter[str]


def _orders(count: int) -> list[bytes]:
    """Return records whose ids and amounts are random, and whose words have a skewed frequency."""
    rng = random.Random(1)
    words = ["".join(rng.choices("abcdeefghiklmnoprsttu", k=rng.randint(3, 10))) for _ in range(20_000)]

    def text(length: int) -> str:
        return " ".join(words[int(len(words) ** rng.random()) - 1] for _ in range(length))

    def item() -> dict[str, object]:
        amounts = {"quantity": rng.randint(1, 4), "priceInCents": rng.randrange(20_000)}
        return {"productId": rng.randrange(10**6), "description": text(5), **amounts}

    def order() -> dict[str, object]:
        ids = {name: rng.randbytes(16).hex() for name in ("orderId", "customerId", "traceId")}
        return {**ids, "deliveryAddress": text(6), "items": [item() for _ in range(rng.randint(3, 11))]}

    return [json.dumps(order()).encode() for _ in range(count)]


def _sockets(pids: Sequence[int]) -> list[_Socket]:
    sockets = []
    for line in subprocess.check_output(["ss", "-HOtinp", "state", "established"], text=True).splitlines():
        counters = Counter({name: int(value) for name, value in re.findall(r"([a-z_]+)[:=](\d+)", line)})
        if counters["pid"] in pids:
            _, _, local, peer, *_ = line.split()
            sockets.append(_Socket(pids.index(counters["pid"]), local, peer, counters))
    return sockets


def _crossing_bytes(cluster: StrandlineCluster, pids: Sequence[int], tls_port: int) -> Counter[str]:
    """Return the bytes that have crossed zones so far, by column."""
    sockets = _sockets(pids)
    owners = {(socket.local, socket.peer): socket.broker_id for socket in sockets}
    crossing: Counter[str] = Counter()
    for broker_id, local, peer, counters in sockets:
        received, sent = counters["bytes_received"], counters["bytes_acked"]
        if broker_id > 0 and local == f"{HOST}:{tls_port + broker_id}":
            column = "producers" if received > sent else "consumers"
        elif owners.get((peer, local), -1) > broker_id:  # only one end of a connection between brokers counts
            column = "replication"
        else:
            continue
        crossing[column] += (
            received + sent + _PACKET_HEADER_BYTES * (counters["segs_in"] + counters["segs_out"])
        )
    crossing["total"] = crossing.total()
    for broker_id in range(BROKERS):
        series = samples(cluster, broker_id, "strandline_zone_bytes_total")
        crossing["metric"] += sum(int(sample.value) for sample in series if sample.labels["zone"] == "other")
    return crossing


class _Clients:
    """The producers and the consumers, which have fixed partitions and commit no offsets."""

    def __init__(self, listener: TlsListener) -> None:
        settings = {
            "bootstrap.servers": listener.bootstrap,
            "security.protocol": "SSL",
            "ssl.ca.location": str(listener.certificate),
        }
        self._producers = [Producer({**settings}) for _ in range(_CLIENTS)]
        self._consumers: list[Consumer] = []
        share = _PARTITIONS // _CLIENTS
        for group in range(_GROUPS):
            for first in range(0, _PARTITIONS, share):
                consumer = Consumer({**settings, "group.id": str(group), "enable.auto.commit": False})
                consumer.assign([TopicPartition(_TOPIC, index, 0) for index in range(first, first + share)])
                self._consumers.append(consumer)

    def deliver(self, records: Sequence[bytes], records_per_s: int) -> None:
        """Write the records, and wait until every group has them. Raises TimeoutError."""
        began, missing_count = time.monotonic(), len(records) * _GROUPS
        for number, record in enumerate(records):
            time.sleep(max(0, began + number / records_per_s - time.monotonic()))
            self._producers[number % _CLIENTS].produce(
                _TOPIC, record, partition=random.randrange(_PARTITIONS)
            )
            if number % 100 == 0:
                missing_count -= self._poll()
        deadline = time.monotonic() + _DELIVERY_TIMEOUT_S
        while missing_count > 0:
            if time.monotonic() > deadline:
                raise TimeoutError(f"the consumers lack {missing_count} records; lower --rate")
            time.sleep(0.02)
            missing_count -= self._poll()

    def _poll(self) -> int:
        for producer in self._producers:
            producer.poll(0)
        return sum(
            not message.error() for consumer in self._consumers for message in consumer.consume(1000, 0)
        )

    def close(self) -> None:
        for consumer in self._consumers:
            consumer.close()
        self._producers.clear()


def _measure(settings: Mapping[str, str], records: Sequence[bytes], records_per_s: int) -> list[float]:
    """Return the value of each column, followed by the cores that all brokers have used."""
    warm_up_count = _WARM_UP_S * records_per_s
    with tempfile.TemporaryDirectory(prefix="strandline-zones-") as folder, contextlib.ExitStack() as stack:
        listener = TlsListener(Path(folder), BROKERS)
        options = ["--racks=a,b,c", *listener.strandline_options()]
        cluster = StrandlineCluster(Path(folder), "Strandline", "Fsync", settings, options)
        stack.callback(cluster.discard)
        cluster.start()
        topics.create(cluster, _TOPIC, _PARTITIONS)
        clients = stack.enter_context(contextlib.closing(_Clients(listener)))
        clients.deliver(records[:warm_up_count], records_per_s)

        pids = [cluster.pids_of(broker_id)[0] for broker_id in range(BROKERS)]
        bytes_before = _crossing_bytes(cluster, pids, listener.port)
        began, cpu_before_s = time.monotonic(), processes.cpu_s(pids)
        clients.deliver(records[warm_up_count:], records_per_s)
        cores = (processes.cpu_s(pids) - cpu_before_s) / (time.monotonic() - began)
        crossing = _crossing_bytes(cluster, pids, listener.port) - bytes_before
    produced_bytes = sum(map(len, records[warm_up_count:]))
    return [*(crossing[column] / produced_bytes for column in _COLUMNS), cores]


def main() -> None:
    """Print one row with the features off, and one with them on."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=2000, help="records per second")
    parser.add_argument("--seconds", type=int, default=10)
    options = parser.parse_args()
    records = _orders((_WARM_UP_S + options.seconds) * options.rate)
    write = sys.stdout.write
    write(f"{options.rate} records/s of {sum(map(len, records)) // len(records)} bytes\n")
    write("features" + "".join(f"{column:>13}" for column in (*_COLUMNS, "cores")) + "\n")
    for label, settings in (("off", _OFF), ("on", _ON)):
        write(
            f"{label:8}"
            + "".join(f"{value:13.2f}" for value in _measure(settings, records, options.rate))
            + "\n"
        )
    write(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores\n")


if __name__ == "__main__":
    main()
