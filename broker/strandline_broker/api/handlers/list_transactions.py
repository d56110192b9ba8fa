"""ListTransactions (key 66), versions 0-2 (KIP-664).

Differences from Kafka: patterns support only `.`, `.*` and backslash escapes of literal characters. Other regular
expressions return INVALID_REGULAR_EXPRESSION, because backtracking could block the broker indefinitely.

Version notes: v1 duration filter (KIP-994), v2 transactional id pattern (KIP-1152).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.errors import ErrorCode
from strandline_broker.txn.transaction import TransactionState
from strandline_broker.wire.apis import ApiKey

KEY = ApiKey.LIST_TRANSACTIONS

_TOKEN = re.compile(r"\\.|\.\*|.", re.DOTALL)
_SPECIAL = frozenset("\\^$*+?{}[]|()")
_STATES = frozenset(state.text for state in TransactionState)


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the transactional ids that this broker coordinates and that the client may describe."""
    body = request.body
    if broker.transactions.is_loading:
        return {"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
    wanted = set(body.state_filters)
    parts = _parts(getattr(body, "transactional_id_pattern", None) or ".*")
    if parts is None:
        return {"error_code": ErrorCode.INVALID_REGULAR_EXPRESSION}
    now_ms = broker.clock.now_ms()
    found = []
    # A filter with only unknown states matches nothing, but an empty filter matches everything.
    if not wanted or wanted & _STATES:
        for shard in broker.transactions.shards():
            found += shard.list_transactions(
                wanted,
                body.producer_id_filters,
                open_for_ms=getattr(body, "duration_filter", -1),
                now_ms=now_ms,
            )
    access, connection = broker.access, request.connection
    return {
        "error_code": ErrorCode.NONE,
        "unknown_state_filters": sorted(wanted - _STATES),
        "transaction_states": [
            row
            for row in found
            if _matches(parts, row["transactional_id"])
            and access.may(connection, DESCRIBE_TRANSACTIONAL_ID, row["transactional_id"])
        ],
    }


def _parts(pattern: str) -> list[re.Pattern[str]] | None:
    """Split a pattern at each `.*` into fixed-length parts. Return None if it uses unsupported syntax."""
    parts = [""]
    for piece in _TOKEN.findall(pattern):
        if piece == ".*":
            parts.append("")
        elif piece in _SPECIAL or piece[1:].isalnum():  # an escape such as `\d` is not a literal
            return None
        else:
            parts[-1] += piece if piece == "." else re.escape(piece[-1])
    # The last part must match at the end of the name.
    return [re.compile(part, re.DOTALL) for part in parts[:-1]] + [re.compile(rf"{parts[-1]}\Z", re.DOTALL)]


def _matches(parts: list[re.Pattern[str]], name: str) -> bool:
    """Return whether the whole name matches these parts in order, with any text between them."""
    found = parts[0].match(name)
    for part in parts[1:]:
        if found is None:
            return False
        found = part.search(name, found.end())
    return found is not None
