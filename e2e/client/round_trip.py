"""Writes numbers to a topic and reads them back, authenticated as the ServiceAccount of its pod.

    python round_trip.py confluent-kafka|aiokafka BOOTSTRAP TOPIC

`RoundTrip.java` and `go/main.go` do the same with their libraries. Each client prints one line of JSON per second, `{"at":
EPOCH_SECONDS, "written": ACKNOWLEDGED, "read": DIFFERENT}`, and `{"error": TEXT}` for each error. Once `/data/stop` exists,
the client stops writing. It exits when it has read every acknowledged record or after 30 seconds, with `"unread": NUMBER`
in its last line.

The token and the brokers' CA certificate are in `/var/run/kafka`. The group has the same name as the topic.
"""

import asyncio
import json
import ssl
import sys
import time
from pathlib import Path
from typing import Any

import aiokafka
import confluent_kafka
from aiokafka.abc import AbstractTokenProvider

TOKEN = "/var/run/kafka/token"
AUTHORITY = "/var/run/kafka/ca.crt"
STOP = Path("/data/stop")
PAUSE_S = 0.05
LAST_READS_S = 30.0


class Report:
    """The counts of written and read records, which are printed once a second."""

    def __init__(self) -> None:
        self.written: set[int] = set()
        self.read: set[int] = set()
        self._printed = 0.0
        self._stopped: float | None = None

    def error(self, error: object) -> None:
        print(json.dumps({"error": str(error) or repr(error)}), flush=True)

    @property
    def stopped(self) -> bool:
        """Whether the client must stop writing."""
        if self._stopped is None and STOP.exists():
            self._stopped = time.monotonic()
        return self._stopped is not None

    def goes_on(self) -> bool:
        """Print the report if it is due, and return whether work remains."""
        now = time.monotonic()
        unread = len(self.written - self.read)
        ends = self.stopped and (not unread or now > (self._stopped or now) + LAST_READS_S)
        if ends or now >= self._printed + 1:
            self._printed = now
            line = {"at": time.time(), "written": len(self.written), "read": len(self.read)}
            print(json.dumps(line | ({"unread": unread} if ends else {})), flush=True)
        return not ends


def with_confluent_kafka(bootstrap: str, topic: str) -> None:
    """Run with settings only. librdkafka presents the token to the listener's token endpoint."""
    settings: dict[str, Any] = {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": AUTHORITY,
        "sasl.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.grant.type": "urn:ietf:params:oauth:grant-type:jwt-bearer",
        "sasl.oauthbearer.assertion.file": TOKEN,
        "sasl.oauthbearer.token.endpoint.url": f"https://{bootstrap}/token",
        "https.ca.location": AUTHORITY,
    }
    report = Report()
    settings["error_cb"] = report.error
    producer = confluent_kafka.Producer(settings | {"enable.idempotence": True})
    consumer = confluent_kafka.Consumer(settings | {"group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])

    def delivered(error: object, message: Any) -> None:
        if error is None:
            report.written.add(int(message.value()))
        else:
            report.error(error)

    number = 0
    while report.goes_on():
        if not report.stopped:
            try:
                producer.produce(topic, str(number), on_delivery=delivered)
            # after an earlier denial, the client fails without sending a request
            except confluent_kafka.KafkaException as error:
                report.error(error)
            number += 1
        producer.poll(0)
        message = consumer.poll(PAUSE_S)
        while message is not None:
            if message.error() is None:
                report.read.add(int(message.value()))
            else:
                report.error(message.error())
            message = consumer.poll(0)
    consumer.close()


class PodToken(AbstractTokenProvider):  # type: ignore[misc]
    async def token(self) -> str:
        return Path(TOKEN).read_text().strip()  # noqa: ASYNC240 - a kilobyte in memory


async def with_aiokafka(bootstrap: str, topic: str) -> None:
    settings: dict[str, Any] = {
        "bootstrap_servers": bootstrap,
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile=AUTHORITY),
        "sasl_mechanism": "OAUTHBEARER",
        "sasl_oauth_token_provider": PodToken(),
    }
    report = Report()
    try:
        async with (
            aiokafka.AIOKafkaProducer(enable_idempotence=True, **settings) as producer,
            aiokafka.AIOKafkaConsumer(
                topic, group_id=topic, auto_offset_reset="earliest", **settings
            ) as consumer,
        ):
            await asyncio.gather(_write(producer, topic, report), _read(consumer, report))
    except aiokafka.errors.KafkaError as error:
        report.error(error)
        sys.exit(1)


async def _write(producer: Any, topic: str, report: Report) -> None:
    number = 0
    while not report.stopped:
        try:
            await producer.send_and_wait(topic, str(number).encode())
            report.written.add(number)
        except aiokafka.errors.KafkaError as error:
            report.error(error)
        number += 1
        await asyncio.sleep(PAUSE_S)


async def _read(consumer: Any, report: Report) -> None:
    while report.goes_on():
        try:
            for records in (await consumer.getmany(timeout_ms=200)).values():
                report.read.update(int(record.value) for record in records)
        except aiokafka.errors.KafkaError as error:
            report.error(error)
            await asyncio.sleep(PAUSE_S)


if __name__ == "__main__":
    library, *place = sys.argv[1:]
    if library == "aiokafka":
        asyncio.run(with_aiokafka(*place))
    else:
        with_confluent_kafka(*place)
