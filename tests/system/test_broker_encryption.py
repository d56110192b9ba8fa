"""Inter-broker encryption on three processes, and enabling and disabling it on a running cluster."""

import asyncio
import base64
import contextlib
import socket
import ssl
from pathlib import Path

from tests.harness.brokers.in_process import run_on_real_time, until
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.virtual.async_plugin import run_with

from strandline_broker.authentication.peer_tls import KEY_FILE, make_key
from strandline_cluster.model import LEASE, BrokerLease
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_protocol.apis import ApiKey
from strandline_protocol.cold import encode_request

INTERNAL = "INTERNAL"
HELLO = encode_request(ApiKey.SASL_HANDSHAKE, 1, 1, "stranger", {"mechanism": "SCRAM-SHA-256"})


async def leases_of(cluster: DevCluster) -> list[BrokerLease]:
    store = SqliteStore(cluster.data_dir / "cluster.db")
    try:
        objects, _ = await store.list(LEASE)
    finally:
        await store.close()
    return [BrokerLease.from_object(obj) for obj in objects]


def answer_to(connection: socket.socket) -> bytes:
    """Ask for a login and return the first bytes of the answer; nothing if there is none."""
    with contextlib.suppress(OSError):
        connection.sendall(HELLO)
        return connection.recv(100)
    return b""


def test_three_processes_encrypt_and_reject_unknown_peers(tmp_path: Path) -> None:
    options = ("--config", "inter_broker_encryption=true")
    with DevCluster(tmp_path / "data", brokers=3, options=options) as cluster:
        place = ("--data-dir", cluster.data_dir)
        strandline(
            "topics", "create", "orders", "--replicas", "3", "--config", "min.insync.replicas=3", *place
        )
        strandline("produce", "orders", *place, stdin="one\ntwo\n")
        assert sorted(strandline("consume", "orders", "--exit", *place).split()) == ["one", "two"]
        leases = asyncio.run(leases_of(cluster))
        assert len({lease.certificate for lease in leases}) == 3
        (tmp_path / "stranger.pem").write_bytes(make_key("broker-1"))
        for lease in leases:
            address = lease.listeners[INTERNAL]
            with socket.create_connection(address, timeout=60) as plain:
                assert answer_to(plain) == b""
            for own in (tmp_path / "stranger.pem", None, cluster.data_dir / "broker-1" / "data" / KEY_FILE):
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                if own is not None:
                    context.load_cert_chain(own)
                with context.wrap_socket(socket.create_connection(address, timeout=60)) as encrypted:
                    shown = encrypted.getpeercert(binary_form=True)
                    assert base64.b64encode(shown or b"").decode() == lease.certificate
                    # A broker's own key gets an answer: what kept the others out was theirs.
                    assert (answer_to(encrypted) != b"") is (own is not None and own.name == KEY_FILE)


def encrypted(three: Trio) -> set[bool]:
    """Return whether connections between brokers are encrypted, of all that are open."""
    return {
        connection.listener.tls
        for broker in three.brokers.values()
        for connection in broker.server.connections
        if connection.listener.internal
    }


@run_with(run_on_real_time)
async def test_encryption_begins_and_ends_while_the_cluster_works(tmp_path: Path) -> None:
    # A broker that does not encrypt announces and speaks what one of an older version does.
    async with trio(tmp_path, inter_broker_encryption="false") as three:
        await three.made.create_topic(TOPIC, replicas=3, config={"min.insync.replicas": "2"})
        await three.in_sync(3)
        await until(lambda: encrypted(three) == {False})
        written = 0
        for on in ("true", "false"):
            for broker_id in range(3):
                await three.stop(broker_id)
                await three.start(broker_id, inter_broker_encryption=on)
                await three.in_sync(3)
                assert await three.write(b"x") == [0]
                written += 1
            await until(lambda on=on: encrypted(three) == {on == "true"})  # type: ignore[misc]
            if on == "true":
                reader, writer = await asyncio.open_connection(*three.brokers[0].server.address(INTERNAL))
                writer.write(HELLO)
                with contextlib.suppress(ConnectionError):
                    assert await reader.read() == b"", "plain text is over"
                writer.close()
        await until(lambda: set(three.log_ends().values()) == {written})
