"""Token issuers on loopback: one that behaves like the Kubernetes API server, and one found through discovery."""

from pathlib import Path

import pytest
import yaml
from aiohttp import web
from tests.harness.net.idle_clock import run_on_idle_clock
from tests.harness.security.issuer import TOKEN, Issuer
from tests.harness.security.tokens import AUDIENCE, EC_KEY, ISSUER, KEY_SET, NAME, NOW, public, token
from tests.virtual.async_plugin import run_with

from strandline_broker.authentication.token_issuer import IssuerSettings, TokenIssuer
from strandline_broker.security.oauth import TokenRejected

pytestmark = run_with(run_on_idle_clock)


def kubeconfig(folder: Path, server: str) -> str:
    entry = {"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "current-context": "c"}
    entry |= {
        "clusters": [{"name": "c", "cluster": {"server": server}}],
        "users": [{"name": "u", "user": {"token": TOKEN}}],
    }
    file = folder / "kubeconfig"
    file.write_text(yaml.safe_dump(entry))
    return str(file)


async def test_kubernetes_is_the_issuer(tmp_path: Path) -> None:
    async with Issuer(asks_for_token=True).running() as server:
        server.name = ISSUER
        settings = IssuerSettings(AUDIENCE, kubeconfig=kubeconfig(tmp_path, server.url))
        issuer = TokenIssuer(settings, tmp_path, lambda: 0.0)
        await issuer.open()
        assert issuer.verifier is not None
        assert issuer.verifier.verify(token(), NOW).name == NAME
        assert server.asked == ["/.well-known/openid-configuration", "/openid/v1/jwks"]
        # The API server is away, and the broker starts again.
        server.keys = None
        again = TokenIssuer(settings, tmp_path, lambda: 0.0)
        await again.open()
        assert again.verifier is not None
        assert again.verifier.verify(token(), NOW).name == NAME
        # Keys of one issuer are not taken for those of another.
        other = TokenIssuer(
            settings._replace(keys_url=f"{server.url}/keys", issuer="x"), tmp_path, lambda: 0.0
        )
        await other.open()
        assert other.verifier is None


async def test_an_issuer_is_found_by_its_name_and_may_change_its_keys(tmp_path: Path) -> None:
    now = 0.0
    async with Issuer().running() as server:
        server.keys = {"keys": [public(EC_KEY, "ec")]}
        issuer = TokenIssuer(IssuerSettings(AUDIENCE, server.url), tmp_path, lambda: now)
        await issuer.open()
        verifier = issuer.verifier
        assert verifier is not None
        claims = {"iss": server.url}
        assert verifier.verify(token(key=EC_KEY, algorithm="ES256", kid="ec", **claims), NOW).name == NAME
        asked = len(server.asked)
        await issuer.refresh()
        assert len(server.asked) == asked, "there is no reason"
        server.keys = KEY_SET
        with pytest.raises(TokenRejected):
            verifier.verify(token(**claims), NOW)
        await issuer.refresh()
        assert verifier.verify(token(**claims), NOW).name == NAME
        now = 700.0
        server.keys = None
        await issuer.refresh()
        assert verifier.verify(token(**claims), NOW).name == NAME, "it is away, its keys are known"


@pytest.mark.parametrize("answer", ["[]", "{", '{"keys": []}', "x" * (2 << 20)])
def test_invalid_key_responses_leave_authentication_unavailable(
    tmp_path: Path, answer: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def reply(_: web.Request) -> web.Response:
        return web.Response(text=answer)

    async def scenario() -> None:
        server = Issuer()
        server.answer = reply  # type: ignore[method-assign]
        async with server.running():
            issuer = TokenIssuer(IssuerSettings(AUDIENCE, "x", f"{server.url}/keys"), tmp_path, lambda: 0.0)
            await issuer.open()
            assert issuer.verifier is None

    run_on_idle_clock(scenario())
    assert "OAUTHBEARER authentication is unavailable" in caplog.text
