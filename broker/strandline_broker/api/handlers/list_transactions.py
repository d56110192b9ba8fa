"""ListTransactions (key 66), versions 0-2 (KIP-664).

Differences from Kafka: patterns support only `.`, `.*` and backslash escapes of literal characters. Other regular
expressions return INVALID_REGULAR_EXPRESSION, because backtracking could block the broker indefinitely.

Version notes: v1 duration filter (KIP-994), v2 transactional id pattern (KIP-1152).

Admin tools send this request to every broker, for example to find a transaction that has been open for too long. The client
may filter by state, producer id, duration and a pattern for the transactional id.

The pattern comes from the client, so it is never run as one regular expression. It is split at each `.*` into *parts* of a
fixed length, which are searched from left to right without backtracking. For example, `orders-.*-eu.` has the parts
`orders-` and `-eu.`. The first must match at the start of the id, and the last at its end.
"""

import asyncio
import re
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.seams.waiting import Pacer
from strandline_broker.txn.shard import TransactionShard
from strandline_broker.txn.transaction import TransactionState
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_protocol.primitives import EncodedRow

KEY = ApiKey.LIST_TRANSACTIONS

# One piece of a pattern: an escaped character, `.*`, or any other character.
_TOKEN = re.compile(r"\\.|\.\*|.", re.DOTALL)
_SPECIAL = frozenset("\\^$*+?{}[]|()")
"""The operators of regular expressions that are not supported. A pattern must escape them to match them literally."""
_STATES = frozenset(state.text for state in TransactionState)
_ROWS_PER_STEP = 100


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the transactional ids that this broker coordinates and that the client may describe."""
    body, coordinator = request.body, broker.transactions
    if coordinator.is_loading:
        return {"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
    states = set(body.state_filters)
    parts = _compile_pattern(getattr(body, "transactional_id_pattern", None) or ".*")
    if parts is None:
        return {"error_code": ErrorCode.INVALID_REGULAR_EXPRESSION}
    shards = list(coordinator.shards())
    rows = []
    # A filter with only unknown states matches nothing, but an empty filter matches everything.
    if not states or states & _STATES:
        rows = await _encode_rows(broker, request, shards, parts)
    # A shard that was unloaded during a pause is empty, so its open transactions would appear to hang.
    if list(coordinator.shards()) != shards:
        return {"error_code": ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
    return {
        "error_code": ErrorCode.NONE,
        "unknown_state_filters": sorted(states - _STATES),
        "transaction_states": rows,
    }


async def _encode_rows(
    broker: BrokerApi, request: Request, shards: list[TransactionShard], parts: list[re.Pattern[str]]
) -> list[EncodedRow]:
    """Encode the rows that pass all filters. A broker may have 200,000 ids, so this yields to the event loop."""
    body, access = request.body, broker.access
    states, producer_ids = set(body.state_filters), set(body.producer_id_filters)
    open_for_ms, now_ms = getattr(body, "duration_filter", -1), broker.clock.now_ms()
    rows = []
    pacer = Pacer(_ROWS_PER_STEP)
    for shard in shards:
        for row in shard.list_transactions(states, producer_ids, open_for_ms=open_for_ms, now_ms=now_ms):
            name = row["transactional_id"]
            if _matches(parts, name) and access.may(request.connection, DESCRIBE_TRANSACTIONAL_ID, name):
                rows.append(request.encode_row("transaction_states", row))
            await pacer.advance()
        await asyncio.sleep(0)
    return rows


def _compile_pattern(pattern: str) -> list[re.Pattern[str]] | None:
    """Split a pattern at each `.*` into fixed-length parts. Return None if it uses unsupported syntax."""
    parts = [""]
    for piece in _TOKEN.findall(pattern):
        if piece == ".*":
            parts.append("")
        elif piece == ".":
            parts[-1] += piece
        elif piece in _SPECIAL:
            return None
        elif piece[1:].isalnum():
            return None  # an escape such as `\d` is not a literal
        else:
            parts[-1] += re.escape(piece[-1])  # the character without its backslash, if it has one
    # The last part must match at the end of the name.
    parts[-1] += r"\Z"
    return [re.compile(part, re.DOTALL) for part in parts]


def _matches(parts: list[re.Pattern[str]], name: str) -> bool:
    """Return whether the whole name matches these parts in order, with any text between them."""
    match = parts[0].match(name)
    for part in parts[1:]:
        if match is None:
            return False
        # The earliest match is always the best choice, because it leaves the most text for the remaining parts.
        match = part.search(name, match.end())
    return match is not None
