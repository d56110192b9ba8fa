"""API clients that act as a ServiceAccount."""

import contextlib
import dataclasses
import ssl
from collections.abc import AsyncIterator

from tests.real.servers.kubernetes_api import post

from strandline_cluster.stores.kubernetes_access import BearerToken
from strandline_cluster.stores.kubernetes_api import KubernetesApi


@contextlib.asynccontextmanager
async def as_account(admin: KubernetesApi, namespace: str, name: str) -> AsyncIterator[KubernetesApi]:
    """Yield an API client that authenticates as a ServiceAccount."""
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token"
    answer = await post(admin, path, {"spec": {"expirationSeconds": 600}})
    token = BearerToken(text=answer["status"]["token"])
    tls = _without_client_certificate(admin.access.tls)
    api = KubernetesApi(dataclasses.replace(admin.access, token=token, tls=tls), admin.limits)
    try:
        yield api
    finally:
        await api.close()


def _without_client_certificate(tls: ssl.SSLContext | None) -> ssl.SSLContext:
    """Return a context with the same trust. An API server prefers the administrator's certificate to a token."""
    assert tls is not None
    anonymous = ssl.create_default_context(cadata=b"".join(tls.get_ca_certs(binary_form=True)))
    anonymous.verify_flags = tls.verify_flags
    return anonymous
