"""A token issuer on loopback whose HTTPS certificate comes from a private CA."""

import ssl

from aiohttp import web
from tests.harness.net.certificates import Authority
from tests.harness.net.idle_clock import run_on_idle_clock
from tests.harness.security.issuer import Issuer
from tests.harness.security.tokens import AUDIENCE

from strandline_broker.authentication.token_issuer import IssuerSettings, TokenIssuer


def test_the_issuer_is_trusted_once_the_ca_file_names_its_ca(tmp_path, caplog):
    authority = Authority(tmp_path)
    authority.issue("issuer", "localhost")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "issuer.crt", tmp_path / "issuer.key")
    bundle = tmp_path / "bundle.pem"

    async def scenario():
        server, app = Issuer(), web.Application()
        app.router.add_get("/{path:.*}", server.answer)
        runner = web.AppRunner(app)
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
            server.url = f"https://127.0.0.1:{runner.addresses[0][1]}"
            issuer = TokenIssuer(
                IssuerSettings(AUDIENCE, server.url, ca_file=str(bundle)), tmp_path, lambda: 0.0
            )
            await issuer.open()
            assert "(sasl_oauthbearer_ca_file) must hold PEM certificates" in caplog.text
            bundle.write_bytes(Authority(tmp_path, "another").ca_path.read_bytes())
            await issuer.refresh()
            assert issuer.verifier is None
            bundle.write_bytes(authority.ca_path.read_bytes())
            await issuer.refresh()
            assert issuer.verifier is not None
        finally:
            await runner.cleanup()

    run_on_idle_clock(scenario())
