"""Mutual TLS between the Kubernetes client and an API server."""

from __future__ import annotations

import base64
import ssl
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from tests.harness.cluster.kubeconfig import write_kubeconfig
from tests.harness.cluster.support import run
from tests.harness.net.certificates import Authority

from strandline_broker.cluster.kubernetes_access import (
    Access,
    from_kubeconfig,
)
from strandline_broker.cluster.kubernetes_api import KubernetesApi
from strandline_broker.cluster.store import Unavailable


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

    run(body())
