"""Reads optional details from the HTTP port of a broker that `strandline dev` runs."""

import json
from typing import Any

from strandline_cli.client.advertised import format_address
from strandline_cli.store.layout import INTERNAL_LISTENER
from strandline_cluster.model import BrokerLease, http_endpoint


def get_json(lease: BrokerLease, path: str, timeout_s: float) -> dict[str, Any] | None:
    """Return the response of the broker that holds `lease`, or None if it is stopped or the request fails."""
    from http.client import HTTPException
    from urllib.error import HTTPError
    from urllib.request import ProxyHandler, build_opener

    endpoint = http_endpoint(lease, INTERNAL_LISTENER) if lease.held else None
    if endpoint is None:
        return None
    # The brokers are local, so a proxy from the environment must not be used.
    opener = build_opener(ProxyHandler({}))
    try:
        with opener.open(f"http://{format_address(*endpoint)}{path}", timeout=timeout_s) as response:
            body = json.load(response)
    except HTTPError as error:
        error.close()
        return None
    except OSError, HTTPException, ValueError:
        return None
    return body if isinstance(body, dict) else None
