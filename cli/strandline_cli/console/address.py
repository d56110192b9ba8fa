"""The console's listening socket and its URL. `strandline dev` imports this module, so it imports nothing slow."""

import secrets
import socket
from typing import Final

DEFAULT_PORT: Final = 11092
_HOST: Final = "127.0.0.1"


def listen(port: int, *, or_any: bool = False) -> socket.socket:
    """Listen on loopback. With `or_any`, use a free port if `port` is unavailable. Raises OSError."""
    try:
        return socket.create_server((_HOST, port))
    except OSError, OverflowError:
        if not or_any:
            raise
    return socket.create_server((_HOST, 0))


def new_token() -> str:
    """Return a token that is valid for one run of the console."""
    return secrets.token_urlsafe(32)


def url_of(listener: socket.socket, token: str) -> str:
    """Return the URL to open. The token is in the fragment, which browsers send neither in requests nor as Referer."""
    return f"http://{_HOST}:{listener.getsockname()[1]}/#token={token}"
