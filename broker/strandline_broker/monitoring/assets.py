"""Serves the static files of the web front end, which are in the directory `web/` next to this module.

Two servers offer the same front end by calling `add_routes`: the broker's HTTP port and `strandline console`. In the
browser, the front end requests `/v1/session` to learn which of the two it is talking to. The files contain no data about
the cluster, so they need no authentication.
"""

import asyncio
import functools
from pathlib import Path
from typing import Final, NamedTuple

from aiohttp import web

ROOT: Final = Path(__file__).with_name("web")
# Sent with every file. The page displays names that clients choose, so it may load only this server's own files.
HEADERS: Final = {
    # Trusted Types without a policy make the browser reject every attempt to parse a string as HTML.
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "Cache-Control": "no-store",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
# The content type for each file extension. Files with other extensions are not served.
_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


class _Asset(NamedTuple):
    body: bytes
    content_type: str


def add_routes(app: web.Application) -> None:
    """Serve the front end at `/` and `/web/`."""
    app.router.add_get("/", _serve)
    app.router.add_get("/web/{name:.+}", _serve)


async def _serve(request: web.Request) -> web.Response:
    assets = await asyncio.to_thread(_load)
    # The requested name is only a dictionary key, and never becomes a path.
    asset = assets.get(request.match_info.get("name", "index.html"))
    if asset is None:
        raise web.HTTPNotFound
    return web.Response(body=asset.body, content_type=asset.content_type, charset="utf-8", headers=HEADERS)


@functools.cache
def _load() -> dict[str, _Asset]:
    """Read all files once, and return them by their path below `ROOT`."""
    return {
        path.relative_to(ROOT).as_posix(): _Asset(path.read_bytes(), _TYPES[path.suffix])
        for path in ROOT.rglob("*")
        if path.suffix in _TYPES
    }
