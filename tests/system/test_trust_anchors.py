"""An intermediate CA is a trust anchor wherever a user supplies a CA file, and its siblings stay untrusted."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.harness.net.certificates import Authority
from tests.harness.net.idle_clock import run_on_idle_clock

from strandline_broker.authentication.token_issuer import _tls_context_trusting
from strandline_broker.net.tls import TlsConfig, server_context
from strandline_cluster.stores.kubernetes_access import _tls_context
from strandline_tiered.stores.object_store import ObjectStoreError
from strandline_tiered.stores.s3_client import S3Config
from strandline_tiered.stores.s3_store import S3Store

pytestmark = pytest.mark.parametrize("is_trusted", [True, False], ids=["own CA", "sibling CA"])


@pytest.fixture
def issued(tmp_path: Path, is_trusted: bool) -> tuple[Path, TlsConfig]:
    """The file of an intermediate CA, and a certificate from this CA or from its sibling."""
    root = Authority(tmp_path, "root")
    team, sibling = (Authority(tmp_path, name, parent=root) for name in ("team", "sibling"))
    return team.ca_path, (team if is_trusted else sibling).issue("leaf", "leaf")


@contextlib.asynccontextmanager
async def https_server(config: TlsConfig) -> AsyncIterator[tuple[int, list[bytes]]]:
    """Yield the port of a server, and the request lines that it has received."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}")
            await reader.read()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=server_context(config)) as server:
        yield server.sockets[0].getsockname()[1], requests
        await asyncio.sleep(0.05)  # lets TLS connections finish closing


async def is_served(config: TlsConfig, client: ssl.SSLContext) -> bool:
    async with https_server(config) as (port, requests):
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client)
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            try:
                await reader.read(1)
            finally:
                writer.transport.abort()
        return bool(requests)


def test_listener(issued, is_trusted: bool, tmp_path: Path) -> None:
    ca_file, leaf = issued
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    brokers = Authority(tmp_path, "brokers")
    client.load_verify_locations(brokers.ca_path)
    client.load_cert_chain(leaf.cert_path, leaf.key_path)
    server = brokers.issue("broker", "broker", client_ca=ca_file)
    assert run_on_idle_clock(is_served(server, client)) == is_trusted


def test_kubernetes_api(issued, is_trusted: bool, tmp_path: Path) -> None:
    ca_file, leaf = issued
    client = _tls_context(tmp_path, {"certificate-authority": str(ca_file)}, {})
    assert run_on_idle_clock(is_served(leaf, client)) == is_trusted


def test_token_issuer(issued, is_trusted: bool) -> None:
    ca_file, leaf = issued
    assert run_on_idle_clock(is_served(leaf, _tls_context_trusting(str(ca_file)))) == is_trusted


def test_bucket(issued, is_trusted: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    ca_file, leaf = issued
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "test")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")

    async def scenario() -> bool:
        async with https_server(leaf) as (port, requests):
            store = S3Store(
                S3Config("bucket", endpoint_url=f"https://127.0.0.1:{port}", ca_file=str(ca_file))
            )
            with contextlib.suppress(ObjectStoreError):
                await store.get("key")
            await store.close()
            return bool(requests)

    assert run_on_idle_clock(scenario()) == is_trusted
