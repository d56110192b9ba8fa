"""TLS between brokers: which peers are trusted, when plaintext is allowed, and the key that survives restarts."""

import asyncio
import contextlib
import gc
import logging
import random
import ssl
import stat
from collections.abc import AsyncIterator, Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from tests.harness.net.idle_clock import run_on_idle_clock
from tests.harness.peers.support import EXECUTOR, TOKEN, Handler
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock

from strandline_broker.authentication.inter_broker import InterBroker, TokenFile
from strandline_broker.authentication.peer_tls import (
    KEY_FILE,
    PeerTls,
    load_or_create_key,
    make_key,
    plain_brokers,
)
from strandline_broker.config.broker import load
from strandline_broker.net.metrics import CloseReason
from strandline_broker.net.peers import PeerError
from strandline_broker.net.server import ListenerConfig, Server
from strandline_broker.seams.collector import gc_disabled
from strandline_broker.seams.local_network import LocalNetwork
from strandline_cluster.model import ANNOTATION_CERTIFICATE, BrokerLease
from strandline_protocol.apis import ApiKey

KEYS = [make_key(f"broker-{broker_id}") for broker_id in range(3)]


def lease(broker_id: int, certificate: str = "", *, held: bool = True) -> BrokerLease:
    return BrokerLease(broker_id, "life" if held else "", 1, {}, certificate=certificate)


@pytest.mark.parametrize(
    ("others", "plain"),
    [
        ([], []),
        ([lease(1, "c"), lease(2, "c")], []),
        ([lease(1), lease(2, "c")], [1]),
        ([lease(1), lease(2)], [1, 2]),
        # Nobody waits for a broker that has stopped, and its next life says anew what it speaks.
        ([lease(1, held=False), lease(2, "c")], []),
    ],
)
def test_plaintext_is_allowed_only_while_a_broker_does_not_encrypt(
    others: list[BrokerLease], plain: list[int]
) -> None:
    for own in (lease(0), lease(0, "c")):
        assert plain_brokers([own, *others], 0) == plain


def test_an_older_version_that_takes_a_lease_over_is_not_taken_for_one_that_encrypts() -> None:
    stored = BrokerLease(1, "new", 7, {}, certificate="c", cluster="test").to_object()
    assert BrokerLease.from_object(stored).certificate == "c"
    # It writes the annotations that it knows, and its own incarnation.
    stored["spec"]["holderIdentity"] = "old"
    assert stored["metadata"]["annotations"][ANNOTATION_CERTIFICATE] == "c"
    assert BrokerLease.from_object(stored).certificate == ""
    # A broker that stopped comes back with the same key, and must be known even if nobody hears of its new Lease.
    stored["spec"]["holderIdentity"] = ""
    assert BrokerLease.from_object(stored).certificate == "c"


@pytest.mark.parametrize("address", ["10.0.0.7", "fd00::7"])
def test_an_older_version_does_not_inherit_the_address_in_a_lease(address: str) -> None:
    stored = BrokerLease(1, "new", 7, {}, address=address).to_object()
    assert BrokerLease.from_object(stored).address == address
    stored["spec"]["leaseTransitions"] += 1
    assert BrokerLease.from_object(stored).address == ""


def test_a_volume_keeps_its_key(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    made = load_or_create_key(str(tmp_path), 1)
    path = tmp_path / KEY_FILE
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert load_or_create_key(str(tmp_path), 1) == made
    assert caplog.text == ""
    path.write_bytes(made[:100])
    renewed = load_or_create_key(str(tmp_path), 1)
    assert renewed != made
    assert "this broker gets a new key" in caplog.text
    assert load_or_create_key(str(tmp_path), 1) == renewed
    assert [entry.name for entry in tmp_path.iterdir()] == [KEY_FILE]
    with pytest.raises(OSError, match=r"none/inter-broker\.pem cannot be written: No such file"):
        load_or_create_key(str(tmp_path / "none"), 1)


def test_a_key_file_with_a_flipped_bit_is_replaced_if_peers_would_reject_it(tmp_path: Path) -> None:
    key, _, _ = KEYS[0].partition(ssl.PEM_HEADER.encode())
    der = x509.load_pem_x509_certificate(KEYS[0]).public_bytes(serialization.Encoding.DER)
    expired = key + ssl.DER_cert_to_PEM_cert(der.replace(b"99991231", b"19991231")).encode()
    not_ascii = KEYS[0][:-1] + b"\x8a"
    other_secret = KEYS[0][:90] + (b"C" if KEYS[0][90:91] == b"B" else b"B") + KEYS[0][91:]
    for damaged in (expired, not_ascii, other_secret):
        (tmp_path / KEY_FILE).write_bytes(damaged)
        assert load_or_create_key(str(tmp_path), 0) != damaged


def test_peer_certificates_never_expire() -> None:
    certificate = x509.load_pem_x509_certificate(KEYS[0])
    assert certificate.not_valid_before_utc.year == 1970
    assert certificate.not_valid_after_utc.year == 9999


class Leases:
    """What `PeerTls` asks of a view."""

    def __init__(self) -> None:
        self.leases: dict[int, BrokerLease] = {}
        self.lists = 0

    def say(self, broker_id: int, certificate: str) -> None:
        self.leases[broker_id] = lease(broker_id, certificate)

    async def refresh(self, kind: str) -> bool:
        self.lists += 1
        return True


class Node:
    """One broker's half of what brokers say to each other, on a real socket."""

    def __init__(self, broker_id: int, leases: Leases, directory: Path, *, encrypts: bool = True) -> None:
        token_file = directory / "token"
        token_file.write_text(TOKEN)
        self.leases = leases
        tasks: Any = SimpleNamespace(spawn=asyncio.ensure_future)
        view: Any = leases
        self.inter = InterBroker(
            load(None, [f"broker_id={broker_id}", "data_dir=/d", "store=sqlite:/d/c"], {}),
            TokenFile(str(token_file)),
            clock=ManualClock(),
            rng=random.Random(broker_id),
            executor=EXECUTOR,
            tls=PeerTls(KEYS[broker_id], broker_id, view, tasks) if encrypts else None,
        )
        self.server = Server(LocalNetwork(), Handler())
        self.peers = self.inter.peers(LocalNetwork())
        self.port = 0

    async def ask(self, other: Node, certificate: str | None = None) -> bool:
        """Connect to another, ask it something, and return whether that was encrypted."""
        announced = other.inter.certificate if certificate is None else certificate
        connection = await self.peers.connect("127.0.0.1", other.port, announced)
        assert bytes(await connection.request(ApiKey.FETCH, 17, b"x")) == b"x"
        (served,) = other.server.connections
        connection.close()
        while other.server.connections:
            await asyncio.sleep(0)
        return served.listener.tls


@contextlib.asynccontextmanager
async def nodes(directory: Path, *encrypts: bool) -> AsyncIterator[list[Node]]:
    leases = Leases()
    made = [Node(i, leases, directory, encrypts=one) for i, one in enumerate(encrypts)]
    for broker_id, node in enumerate(made):
        leases.say(broker_id, node.inter.certificate)
        listener = ListenerConfig(
            "INTERNAL", "127.0.0.1", 0, internal=True, tls=node.inter.tls, connected=node.inter.guard
        )
        _, node.port = await node.server.open(listener)
    try:
        yield made
    finally:
        for node in made:
            await node.server.close(grace_ms=100)


def run(scenario: Coroutine[Any, Any, None]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60):
            await scenario

    run_on_idle_clock(main())


pytestmark = run_with(run)


def test_brokers_that_their_leases_name_encrypt(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)  # as in conda's Python

    async def scenario() -> None:
        async with nodes(tmp_path, True, True) as (one, two):
            assert await one.ask(two)
            assert await two.ask(one)
            assert one.leases.lists == 0

    caplog.set_level(logging.DEBUG)
    run(scenario())
    assert "PRIVATE" not in caplog.text


def test_an_unknown_certificate_is_rejected_despite_a_valid_token(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with nodes(tmp_path, True, True, True) as (one, two, stranger):
            del one.leases.leases[2]
            for _ in range(3):
                with pytest.raises(PeerError, match="does not know our certificate"):
                    await stranger.ask(one)
            assert one.server.metrics.closed[CloseReason.TLS_FAILED] == 3
            assert one.leases.lists == 1, "strangers cannot keep the store busy"
            assert await two.ask(one)
            # A new broker's Lease is all that it needs.
            one.leases.say(2, stranger.inter.certificate)
            assert await stranger.ask(one)

    run(scenario())
    assert "its certificate is in no Lease of this cluster" in caplog.text


@pytest.mark.parametrize(
    ("address", "encrypts", "expected_hosts"),
    [
        ("current", (True, True), ["current"]),
        ("reused", (True, True), ["reused", "name"]),
        ("silent", (True, True), ["silent", "name"]),
        ("reused", (False, True), ["name"]),
        ("reused", (True, False), ["name"]),
    ],
)
async def test_a_pod_address_needs_the_pinned_certificate(
    tmp_path: Path, address: str, encrypts: tuple[bool, bool], expected_hosts: list[str]
) -> None:
    async with nodes(tmp_path, *encrypts, True) as (client, server, other):
        hosts = []

        async def connect(host: str, port: int) -> Any:
            hosts.append(host)
            if host == "silent":
                await asyncio.Event().wait()
            return await LocalNetwork().connect("127.0.0.1", other.port if host == "reused" else port)

        network: Any = SimpleNamespace(connect=connect)
        peers = client.inter.peers(network)
        connection = await peers.connect("name", server.port, server.inter.certificate, address)
        assert bytes(await connection.request(ApiKey.FETCH, 17, b"x")) == b"x"
        connection.close()
        assert hosts == expected_hosts
        assert other.server.metrics.requests == 0


async def test_a_broker_cannot_be_impersonated(tmp_path: Path) -> None:
    async with nodes(tmp_path, True, True, True) as (one, two, other):
        with pytest.raises(PeerError, match="certificate does not match its Lease"):
            await one.ask(other, certificate=two.inter.certificate)
        await asyncio.sleep(0)
        assert one.leases.lists == 1
        assert other.server.metrics.requests == 0, "it must not see a login"


def test_plaintext_is_rejected_once_all_brokers_encrypt(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with nodes(tmp_path, True, True, False) as (one, two, old):
            assert await one.ask(two)
            assert not await one.ask(old)
            assert not await old.ask(one)
            # A connection from before the update of the last one, which encrypts from now on.
            connection = await old.peers.connect("127.0.0.1", one.port)
            await one.inter.close_plaintext_connections()
            assert bytes(await connection.request(ApiKey.FETCH, 17, b"x")) == b"x"
            one.leases.say(2, two.inter.certificate)
            await one.inter.close_plaintext_connections()
            with pytest.raises(PeerError):
                await connection.request(ApiKey.FETCH, 17, b"x")
            with pytest.raises(PeerError, match=r"reset|closed"):
                await old.ask(one)
            assert one.server.metrics.closed[CloseReason.PLAIN_ON_TLS] == 2

    run(scenario())
    assert "the inter-broker listener requires TLS" in caplog.text


def test_an_invalid_certificate_in_a_lease_does_not_affect_other_brokers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with nodes(tmp_path, True, True) as (one, two):
            for broker_id, text in enumerate(("eA==", "ä", "no base64", "x" * 100_000), 10):
                one.leases.say(broker_id, text)
            assert await two.ask(one)

    run(scenario())
    assert caplog.text.count("a Lease contains an invalid certificate") == 4
    assert len(caplog.text) < 4_000


def test_the_private_key_is_never_in_a_lease() -> None:
    view: Any = Leases()
    tls = PeerTls(KEYS[0], 0, view, Any)
    der = ssl.PEM_cert_to_DER_cert(KEYS[0].decode()[KEYS[0].decode().index(ssl.PEM_HEADER) :])
    assert len(tls.certificate) == len(der) + 2 - (len(der) + 2) % 3 + (len(der) + 2) // 3 < 600


def test_a_closed_connection_frees_its_tls_state_without_the_garbage_collector(tmp_path: Path) -> None:
    def count_tls_states() -> int:
        return sum(type(candidate) is ssl.SSLObject for candidate in gc.get_objects(generation=0))

    async def scenario() -> None:
        async with nodes(tmp_path, True, True) as (one, two):
            with gc_disabled():
                gc.collect(0)
                connection = await one.peers.connect("127.0.0.1", two.port, two.inter.certificate)
                assert count_tls_states() == 2
                connection.close()
                del connection
                while two.server.connections:
                    await asyncio.sleep(0)
                assert count_tls_states() == 0

    run(scenario())
