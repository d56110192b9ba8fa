"""Authentication with ServiceAccount tokens that a real API server has signed."""

import asyncio
import time
from pathlib import Path

import pytest
from tests.harness.kubernetes.accounts import as_account
from tests.real.servers.kubernetes_api import open_api, post

from strandline_broker.authentication import token_issuer
from strandline_broker.authentication.token_issuer import IssuerSettings, TokenIssuer
from strandline_broker.security.oauth import TokenRejected
from strandline_cluster.stores.kubernetes_api import KubernetesApi

pytestmark = pytest.mark.kubernetes


def test_a_broker_authenticates_pods_by_their_tokens(
    kubeconfig: str, namespace: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A broker has no other right than every ServiceAccount: that is enough to learn the keys."""
    audience = f"strandline:{namespace}/demo"

    async def token_for(client: KubernetesApi, wanted: str | None) -> str:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/orders/token"
        audiences = {} if wanted is None else {"audiences": [wanted]}  # without: for the API server
        request = {"spec": {**audiences, "expirationSeconds": 600}}
        body = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", **request}
        return str((await post(client, path, body))["status"]["token"])

    async def scenario() -> None:
        admin = open_api(kubeconfig)
        try:
            for name in ("orders", "demo-broker"):
                account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}}
                await post(admin, f"/api/v1/namespaces/{namespace}/serviceaccounts", account)
            async with as_account(admin, namespace, "demo-broker") as broker:
                monkeypatch.setattr(token_issuer, "find_access", lambda _: broker.access)
                issuer = TokenIssuer(IssuerSettings(audience), tmp_path, time.monotonic)
                await issuer.open()
            assert issuer.verifier is not None
            found = issuer.verifier.verify(await token_for(admin, audience), time.time())
            assert found.name == f"system:serviceaccount:{namespace}:orders"
            for wanted in (None, f"strandline:{namespace}/other"):
                with pytest.raises(TokenRejected, match="not for this cluster"):
                    issuer.verifier.verify(await token_for(admin, wanted), time.time())
        finally:
            await admin.close()

    asyncio.run(scenario())
