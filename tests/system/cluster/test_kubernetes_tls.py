"""Mutual TLS between the Kubernetes client and an API server."""

import base64
import contextlib
import ssl
from pathlib import Path
from typing import Any

import kopf
import pytest
from aiohttp import web
from tests.harness.cluster.kubeconfig import write_kubeconfig
from tests.harness.cluster.support import run_with_hang_timeout
from tests.harness.net.certificates import Authority

from strandline_broker.authentication.token_issuer import _tls_context_trusting
from strandline_client.kafka import security
from strandline_client.schemas.registry_settings import _tls_context
from strandline_cluster.stores.kubernetes_access import Access, from_kubeconfig, from_pod
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.store import Unavailable
from strandline_operator.kopf_app.connection import Connection


def test_certificates_of_both_sides_are_checked(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    server = authority.issue("server", "kube-apiserver")
    client = authority.issue("client", "admin", "system:masters")
    stranger = Authority(tmp_path, "stranger")
    server_tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.ca_path))
    server_tls.verify_mode = ssl.CERT_REQUIRED
    server_tls.load_cert_chain(server.cert_path, server.key_path)

    def data(path: str | Path) -> str:
        return base64.b64encode(Path(path).read_bytes()).decode()

    async def who(request: web.Request) -> web.Response:
        assert request.transport is not None
        subject = dict(entry[0] for entry in request.transport.get_extra_info("peercert")["subject"])
        return web.json_response(subject)

    async def ask(access: Access) -> Any:
        api = KubernetesApi(access)
        try:
            return await api.request("GET", "/who")
        finally:
            await api.close()

    async def body() -> None:
        app = web.Application()
        app.router.add_get("/who", who)
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=server_tls).start()
        url = f"https://127.0.0.1:{runner.addresses[0][1]}"
        user = {
            "client-certificate-data": data(client.cert_path),
            "client-key-data": data(client.key_path),
        }
        trusted = {"server": url, "certificate-authority-data": data(authority.ca_path)}
        access = from_kubeconfig(write_kubeconfig(tmp_path, trusted, user))
        assert await ask(access) == {"organizationName": "system:masters", "commonName": "admin"}
        with pytest.raises(Unavailable):
            await ask(from_kubeconfig(write_kubeconfig(tmp_path, trusted, {})))
        distrusted = {"server": url, "certificate-authority-data": data(stranger.ca_path)}
        with pytest.raises(Unavailable, match="certificate verify failed"):
            await ask(from_kubeconfig(write_kubeconfig(tmp_path, distrusted, user)))
        await runner.cleanup()

    run_with_hang_timeout(body())


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> None:
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    connecting = client.wrap_bio(to_client, to_server, server_hostname=host)
    for side in (connecting, server.wrap_bio(to_server, to_client, server_side=True)):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    connecting.do_handshake()


def test_every_client_accepts_a_ca_without_key_identifiers(tmp_path, monkeypatch):
    create = ssl.create_default_context

    def as_in_python_3_13(*arguments, **options):
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", as_in_python_3_13)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "localhost")
    authority = Authority(tmp_path, identifiers=False)
    files = authority.issue("server", "kube-apiserver")
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files.cert_path, files.key_path)
    ca = str(authority.ca_path.rename(tmp_path / "ca.crt"))
    for name in ("token", "namespace"):
        (tmp_path / name).write_text("text")
    info = kopf.ConnectionInfo(server="https://localhost", ca_path=ca)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(info.as_ssl_context(), server, "localhost")
    kubeconfig = write_kubeconfig(tmp_path, {"server": info.server, "certificate-authority": ca}, {})
    for client in (
        from_pod(tmp_path).tls,
        from_kubeconfig(kubeconfig).tls,
        Connection.of(info).as_ssl_context(),
        _tls_context_trusting(ca),
        _tls_context({"ssl.ca.location": ca}),
        security.load({"security.protocol": "SSL", "ssl.ca.location": ca}).tls,
    ):
        handshake(client, server, "localhost")
        with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
            handshake(client, server, "other")
