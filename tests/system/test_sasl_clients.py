"""Third-party clients authenticate with valid and invalid credentials, with and without TLS, and with certificates."""

import asyncio
import contextlib
import json
import logging
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any

import aiokafka  # type: ignore[import-untyped]
import confluent_kafka
import pytest
from aiokafka.helpers import create_ssl_context  # type: ignore[import-untyped]
from tests.harness.brokers.in_process import cluster, leads, run_on_real_time, running, until
from tests.harness.net.certificates import Authority
from tests.harness.security.kafka_python_login import produce_with_kafka_python
from tests.harness.security.support import entry
from tests.real.waiting import HANG_TIMEOUT_S, wait_for
from tests.virtual.async_plugin import run_with

from strandline_broker.api.brokers import live_brokers
from strandline_broker.net.metrics import CloseReason
from strandline_broker.server.broker import Broker

pytestmark = pytest.mark.long_running
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
PROTOCOLS = ("SASL_PLAINTEXT", "SASL_SSL")
PASSWORD = "geheim =,\u00e4"
TOPIC = "t"


class Site:
    """A broker with a listener of each kind."""

    def __init__(self, broker: Broker, authority: Authority, directory: Path) -> None:
        self.broker = broker
        self.authority = authority
        self.directory = directory

    def bootstrap(self, listener: str) -> str:
        return f"localhost:{self.broker.server.address(listener)[1]}"

    def principals(self, listener: str) -> set[str]:
        return {
            connection.principal
            for connection in self.broker.server.connections
            if connection.listener.name == listener
        }

    def closed(self, reason: CloseReason) -> int:
        return self.broker.server.metrics.closed[reason]


@contextlib.asynccontextmanager
async def site(directory: Path, **keys: str) -> AsyncIterator[Site]:
    authority = Authority(directory)
    server = authority.issue("server", "localhost")
    users = directory / "users.json"
    users.write_text(json.dumps({"users": {"alice": entry(PASSWORD)}}))
    names = (*PROTOCOLS, "SSL", "MAYBE", "MUST", "BOTH", "PLAINTEXT")
    settings = {
        "listeners": ",".join(f"{name}://127.0.0.1:0" for name in names),
        "advertised_listeners": ",".join(f"{name}://localhost:0" for name in names),
        "listener_security_protocol_map": "MAYBE:SSL,MUST:SSL,BOTH:SASL_SSL",
        "sasl_enabled_mechanisms": ",".join(MECHANISMS),
        "sasl_users_file": str(users),
        "ssl_certificate_file": server.cert_path,
        "ssl_key_file": server.key_path,
        "ssl_client_ca_file": str(authority.ca_path),
        "ssl_client_auth": "MAYBE=requested,MUST=required,BOTH=required",
    }
    async with cluster(directory) as made, running(made, **(settings | keys)) as broker:
        await made.create_topic(TOPIC)
        await leads(broker, TOPIC)
        await until(lambda: len(live_brokers(broker.view, "SASL_SSL")) == 1)
        yield Site(broker, authority, directory)


def librdkafka(here: Site, protocol: str, mechanism: str, password: str) -> dict[str, Any]:
    return {
        "bootstrap.servers": here.bootstrap(protocol),
        "security.protocol": protocol,
        "sasl.mechanism": mechanism,
        "sasl.username": "alice",
        "sasl.password": password,
        "ssl.ca.location": str(here.authority.ca_path),
        "broker.address.family": "v4",
        "reconnect.backoff.ms": "500",
    }


def confluent_login(here: Site, protocol: str, mechanism: str, password: str) -> str:
    """Produce and consume; return the client's complaint."""
    complaints: list[str] = []
    config = librdkafka(here, protocol, mechanism, password)
    config |= {
        "error_cb": lambda error: complaints.append(error.str()),
        "logger": logging.getLogger("rdkafka"),
    }
    producer = confluent_kafka.Producer(config)
    producer.produce(TOPIC, b"x")
    deadline = time.monotonic() + HANG_TIMEOUT_S
    while len(producer) and not complaints and time.monotonic() < deadline:
        producer.poll(0.05)
    if len(producer):
        producer.purge()
        return " ".join(complaints)
    consumer = confluent_kafka.Consumer(config | {"group.id": "g"})
    try:
        low, high = consumer.get_watermark_offsets(
            confluent_kafka.TopicPartition(TOPIC, 0), timeout=HANG_TIMEOUT_S
        )
        assert high > low >= 0
    finally:
        consumer.close()
    return ""


def kafka_python_login(here: Site, protocol: str, mechanism: str, password: str) -> str:
    """Produce; return the client's complaint."""
    return produce_with_kafka_python(
        TOPIC,
        bootstrap_servers=here.bootstrap(protocol),
        security_protocol=protocol,
        sasl_mechanism=mechanism,
        sasl_plain_username="alice",
        sasl_plain_password=password,
        ssl_cafile=str(here.authority.ca_path),
    )


async def aiokafka_login(here: Site, protocol: str, mechanism: str, password: str) -> str:
    """Produce; return the client's complaint."""
    tls = create_ssl_context(cafile=str(here.authority.ca_path)) if protocol == "SASL_SSL" else None
    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=here.bootstrap(protocol),
        security_protocol=protocol,
        sasl_mechanism=mechanism,
        sasl_plain_username="alice",
        sasl_plain_password=password,
        ssl_context=tls,
    )
    try:
        await producer.start()
        await producer.send_and_wait(TOPIC, b"x")
    except aiokafka.errors.KafkaError as error:
        return repr(error)
    finally:
        await producer.stop()
    return ""


def kcat_login(here: Site, protocol: str, mechanism: str, password: str) -> str:
    """Ask for metadata; return the client's complaint."""
    config = librdkafka(here, protocol, mechanism, password)
    command = ["kcat", "-L", "-m", f"{HANG_TIMEOUT_S:.0f}", "-b", config.pop("bootstrap.servers")]
    for name, value in config.items():
        command += ["-X", f"{name}={value}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as kcat:
        # After a failed login, kcat would keep trying until its timeout.
        if failure := next((line for line in kcat.stderr if "|FAIL|" in line), ""):
            kcat.kill()
            return failure
        assert f'topic "{TOPIC}"' in kcat.stdout.read()
    assert kcat.returncode == 0
    return ""


LOGINS: dict[str, Callable[..., Any]] = {
    "confluent-kafka": confluent_login,
    "kafka-python": kafka_python_login,
    "aiokafka": aiokafka_login,
    "kcat": kcat_login,
}


async def login(client: str, here: Site, *arguments: str) -> str:
    if client == "kcat" and shutil.which("kcat") is None:
        pytest.skip("no kcat on this machine")
    if client == "aiokafka":
        return await aiokafka_login(here, *arguments)
    return str(await asyncio.to_thread(LOGINS[client], here, *arguments))


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::ResourceWarning")
@pytest.mark.filterwarnings(
    "ignore::pytest.PytestUnraisableExceptionWarning"
)  # sockets that kafka-python leaves
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("client", LOGINS)
def test_logins(tmp_path: Path, client: str, protocol: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, logger="strandline_broker")

    def ours() -> list[logging.LogRecord]:
        return [record for record in caplog.records if record.name.startswith("strandline_broker")]

    async def test() -> None:
        async with site(tmp_path) as here:

            def more_than(number: int) -> bool:
                return here.closed(CloseReason.AUTHENTICATION_FAILED) > number

            for mechanism in MECHANISMS:
                assert await login(client, here, protocol, mechanism, PASSWORD) == ""
            assert here.closed(CloseReason.AUTHENTICATION_FAILED) == 0
            for number, mechanism in enumerate(MECHANISMS):
                complaint = await login(client, here, protocol, mechanism, "wrong-geheim")
                theirs = "".join(record.getMessage() for record in caplog.records if record not in ours())
                assert "uthentication failed" in complaint + theirs, complaint
                await until(partial(more_than, number))

    run_on_real_time(test())
    lines = [record.getMessage() for record in ours()]
    assert sum("is User:alice by" in line for line in lines) >= len(MECHANISMS)
    assert not [line for line in lines if "geheim" in line]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
def test_librdkafka_authenticates_again_on_the_same_connection(
    tmp_path: Path, mechanism: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, logger="strandline_broker.api")

    def most_logins_of_one_connection() -> int:
        lines = [record.getMessage() for record in caplog.records]
        connections = Counter(line.split(" is ")[0] for line in lines if "is User:alice by" in line)
        return max(connections.values(), default=0)

    def produce(here: Site) -> None:
        errors: list[object] = []
        producer = confluent_kafka.Producer(librdkafka(here, "SASL_PLAINTEXT", mechanism, PASSWORD))

        def has_authenticated_again_twice() -> bool:
            producer.produce(TOPIC, b"x", on_delivery=lambda error, _: errors.append(error))
            producer.poll(0)
            return most_logins_of_one_connection() >= 3

        wait_for(has_authenticated_again_twice)
        assert producer.flush(HANG_TIMEOUT_S) == 0
        assert set(errors) == {None}

    async def test() -> None:
        async with site(tmp_path, connections_max_reauth_ms="1500") as here:
            await asyncio.to_thread(produce, here)

    run_on_real_time(test())


@pytest.mark.parametrize("client", ["confluent-kafka", "kcat"])
@run_with(run_on_real_time)
async def test_clients_report_why_authentication_failed(tmp_path: Path, client: str) -> None:
    async with site(tmp_path, sasl_enabled_mechanisms="SCRAM-SHA-512") as here:
        complaint = await login(client, here, "SASL_PLAINTEXT", "SCRAM-SHA-256", PASSWORD)
        assert "broker's supported mechanisms: SCRAM-SHA-512" in complaint


@pytest.mark.parametrize(
    ("listener", "protocol", "reason", "text"),
    [
        ("SASL_PLAINTEXT", "SASL_SSL", CloseReason.TLS_ON_PLAIN, "a TLS client on a listener without TLS"),
        ("SASL_SSL", "SASL_PLAINTEXT", CloseReason.PLAIN_ON_TLS, "a client without TLS on a TLS listener"),
        ("SASL_PLAINTEXT", "PLAINTEXT", CloseReason.UNAUTHENTICATED, "before authentication: check security.protocol"),
        ("SASL_SSL", "SSL", CloseReason.UNAUTHENTICATED, "before authentication: check security.protocol"),
    ],
)  # fmt: skip
def test_wrong_security_protocols_are_named(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    listener: str,
    protocol: str,
    reason: CloseReason,
    text: str,
) -> None:
    def ask(here: Site) -> None:
        config = librdkafka(here, listener, "PLAIN", PASSWORD)
        if "SASL" not in protocol:
            config = {name: value for name, value in config.items() if not name.startswith("sasl.")}
        config |= {"security.protocol": protocol, "logger": logging.getLogger("rdkafka")}
        client = confluent_kafka.Producer(config)
        client.produce(TOPIC, b"x")
        wait_for(lambda: here.closed(reason))
        client.purge()

    async def test() -> None:
        async with site(tmp_path) as here:
            await asyncio.to_thread(ask, here)

    run_on_real_time(test())
    assert text in caplog.text


def test_certificates_as_identity(tmp_path: Path) -> None:
    def topics(here: Site, listener: str, *, certificate: str | None = None, sasl: bool = False) -> set[str]:
        config = librdkafka(here, listener, "SCRAM-SHA-256", PASSWORD)
        if not sasl:
            config = {name: value for name, value in config.items() if not name.startswith("sasl.")}
        config |= {"security.protocol": "SASL_SSL" if sasl else "SSL", "logger": logging.getLogger("rdkafka")}
        if certificate is not None:
            config |= {
                "ssl.certificate.location": str(tmp_path / f"{certificate}.crt"),
                "ssl.key.location": str(tmp_path / f"{certificate}.key"),
            }
        errors: list[object] = []
        acknowledged: list[object] = []
        # The client disconnects when this function returns.
        client = confluent_kafka.Producer(config | {"error_cb": errors.append})
        client.produce(TOPIC, b"x", on_delivery=lambda error, _: acknowledged.append(error))

        def has_result() -> bool:
            client.poll(0)
            return bool(errors or acknowledged)

        wait_for(has_result)
        client.purge()
        return here.principals(listener) if acknowledged == [None] else set()

    async def test() -> None:
        async with site(tmp_path) as here:
            here.authority.issue("client", "carol", "Tide")
            (tmp_path / "other").mkdir()
            stranger = Authority(tmp_path / "other").issue("stranger", "carol", "Tide")
            for suffix in ("crt", "key"):
                Path(stranger.cert_path).with_suffix(f".{suffix}").rename(tmp_path / f"stranger.{suffix}")

            async def seen(listener: str, **options: Any) -> set[str]:
                await until(lambda: not here.principals(listener))
                return await asyncio.to_thread(lambda: topics(here, listener, **options))

            carol, nobody = {"User:CN=carol,O=Tide"}, {"User:ANONYMOUS"}
            assert await seen("SSL", certificate="client") == nobody, "nobody asked for it"
            assert await seen("MAYBE", certificate="client") == carol
            assert await seen("MAYBE") == nobody
            assert await seen("MAYBE", certificate="stranger") == set()
            assert await seen("MUST", certificate="client") == carol
            assert await seen("MUST") == set()
            assert await seen("BOTH", certificate="client", sasl=True) == {"User:alice"}
            assert await seen("BOTH", sasl=True) == set()

    run_on_real_time(test())
