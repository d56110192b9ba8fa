"""An HTTP server that publishes the signing keys of a token issuer."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web
from tests.harness.security.tokens import KEY_SET

TOKEN = "of-the-broker"


class Issuer:
    """A token issuer.

    It is unavailable while `keys` is None. With `asks_for_token`, it requires a token like the API server.
    """

    def __init__(self, *, asks_for_token: bool = False) -> None:
        self.keys: dict[str, Any] | None = KEY_SET
        self.asked: list[str] = []
        self.name = ""
        self.url = ""
        self._asks_for_token = asks_for_token

    async def answer(self, request: web.Request) -> web.Response:
        self.asked.append(request.path)
        if self.keys is None:
            return web.Response(status=503)
        if self._asks_for_token and request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return web.Response(status=401)
        if request.path.startswith("/.well-known/"):
            keys = "https://unreachable.invalid/keys" if self._asks_for_token else f"{self.url}/keys"
            return web.json_response({"issuer": self.name or self.url, "jwks_uri": keys})
        if "application/jwk-set+json" not in request.headers["Accept"]:
            return web.Response(status=406)
        return web.json_response(self.keys, content_type="application/jwk-set+json")

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Issuer]:
        app = web.Application()
        app.router.add_get("/{path:.*}", self.answer)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        self.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        try:
            yield self
        finally:
            await runner.cleanup()
