"""Reads JSON documents from the brokers' HTTP ports.

Some facts, such as the sizes of topics, change too often to be written to the cluster store. `health_poller`,
`tier_poller` and `record_checks` request them from the brokers instead. They share one `BrokerHttp` for each Cluster,
which limits the time, the size and the number of their requests, so that a faulty broker cannot exhaust the operator.
"""

import asyncio
import importlib
from collections.abc import Awaitable, Callable
from typing import Any, Final

import orjson

from strandline_cluster.model import BrokerLease, Endpoint

TIMEOUT_S: Final = 5.0
"""The time limit of one request, including the response's body."""
CONCURRENCY: Final = 16
"""The number of requests that one client sends at the same time."""
MAX_RESPONSE_BYTES: Final = 16 << 20
_CHUNK_BYTES: Final = 1 << 16

Fetch = Callable[[BrokerLease, str], Awaitable[Any]]
"""Returns a broker's JSON document at a path, or None if the broker lacks the path. Raises OSError, ValueError."""


class BrokerHttp:
    """An HTTP client for brokers. `endpoint_of` returns a broker's HTTP endpoint, or None if it has none."""

    def __init__(
        self,
        endpoint_of: Callable[[BrokerLease], Endpoint | None],
        timeout_s: float = TIMEOUT_S,
        *,
        concurrency: int = CONCURRENCY,
    ) -> None:
        self._endpoint_of = endpoint_of
        self._timeout_s = timeout_s
        self._request_slots = asyncio.Semaphore(concurrency)

    async def fetch(self, lease: BrokerLease, path: str) -> Any:
        """Return the JSON object at a path of a broker.

        Raises OSError if the broker cannot be reached in time, and ValueError if its response is an error or is
        malformed.
        """
        endpoint = self._endpoint_of(lease)
        if endpoint is None:
            raise ConnectionError("the broker has no HTTP port")
        # The import is late and in a thread, so that it does not delay the start of `strandline dev`.
        aiohttp = await asyncio.to_thread(importlib.import_module, "aiohttp")
        host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
        url = f"http://{host}:{endpoint.port}{path}"
        timeout = aiohttp.ClientTimeout(total=self._timeout_s)
        body = bytearray()
        try:
            # The request follows no redirects and ignores proxy environment variables.
            async with (
                self._request_slots,
                aiohttp.request("GET", url, allow_redirects=False, timeout=timeout) as response,
            ):
                if response.status != 200:
                    raise ValueError(f"status {response.status}")
                async for chunk in response.content.iter_chunked(_CHUNK_BYTES):
                    body += chunk
                    if len(body) > MAX_RESPONSE_BYTES:
                        raise ValueError("the response is too long")
        except aiohttp.ClientError as error:
            raise ConnectionError(repr(error)) from error
        document = orjson.loads(body)
        if not isinstance(document, dict):
            raise ValueError("the response is not a JSON object")
        return document
