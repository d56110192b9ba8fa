"""Requests a URL of a local server, which may respond with an error until it is ready."""

import ssl
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener


def read_url(request: str | Request, timeout_s: float = 30, tls: ssl.SSLContext | None = None) -> bytes:
    """Return the response's body, without using a proxy from the environment. Raises OSError.

    An HTTPError holds an open response. It is closed here, because the garbage collector would otherwise warn about it,
    which fails whichever test runs at that time.
    """
    handlers = [ProxyHandler({}), *([HTTPSHandler(context=tls)] if tls else [])]
    try:
        with build_opener(*handlers).open(request, timeout=timeout_s) as response:
            body: bytes = response.read()
    except HTTPError as error:
        error.close()
        raise
    return body
