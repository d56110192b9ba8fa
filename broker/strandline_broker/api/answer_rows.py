"""Size-limited responses with one row for each resource that a request names.

A request of a few bytes can cause a response of kilobytes. Each row is therefore encoded as soon as it is built, and once
the response is full, the remaining rows carry an error.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Collection, Generator, Iterator, Mapping
from typing import Any, TypeVar

from strandline_broker.api.context import Request
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.limits import LimitReached
from strandline_broker.wire.primitives import EncodedRow

MAX_ANSWER_BYTES = 64 << 20
_MAX_ROWS_WITHOUT_YIELD = 10
"""Most rows that are built without yielding. A larger response yields to the event loop after each row."""

_Item = TypeVar("_Item")
_Row = Mapping[str, Any]


def encode_limited_rows(
    request: Request,
    path: str,
    items: Collection[_Item],
    *,
    describe: Callable[[_Item], _Row | Generator[None, None, _Row]],
    error_row: Callable[[_Item, KafkaError], _Row],
    build_response: Callable[[list[EncodedRow]], Mapping[str, Any]],
) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Encode one row for each of the distinct `items`, and return the response that `build_response` builds from the rows.

    `path` names the response array, such as `topics.partitions`. `error_row` builds the error row for an item that no
    longer fits. For a row that takes long to build, `describe` returns a generator that yields at each pause.
    """
    rows = _encode(request, path, items, describe, error_row)
    if len(items) > _MAX_ROWS_WITHOUT_YIELD:
        return _with_pauses(rows, build_response)
    encoded: list[EncodedRow] = []
    for row in rows:
        if row is None:
            # A row needs a pause after all. Start with that pause, keep the finished rows, and continue with the rest.
            return _with_pauses(itertools.chain([None], encoded, rows), build_response)
        encoded.append(row)
    return build_response(encoded)


async def _with_pauses(
    rows: Iterator[EncodedRow | None], build_response: Callable[[list[EncodedRow]], Mapping[str, Any]]
) -> Mapping[str, Any]:
    """Collect the rows, and yield to the event loop after each row or pause."""
    encoded = []
    for row in rows:
        if row is not None:
            encoded.append(row)
        await asyncio.sleep(0)
    return build_response(encoded)


def _encode(
    request: Request,
    path: str,
    items: Collection[_Item],
    describe: Callable[[_Item], _Row | Generator[None, None, _Row]],
    error_row: Callable[[_Item, KafkaError], _Row],
) -> Iterator[EncodedRow | None]:
    """Yield the encoded row of each item, and None for each pause that `describe` requests."""
    size = 0
    remaining_items = iter(items)
    for item in remaining_items:
        description = describe(item)
        if isinstance(description, Generator):
            fields = yield from description
        else:
            fields = description
        row = request.encode_row(path, fields)
        size += len(row)
        if size <= MAX_ANSWER_BYTES:
            yield row
            continue
        # The response is full. This item and all later ones get an error.
        error = _response_is_full(request)
        for rejected in itertools.chain([item], remaining_items):
            yield request.encode_row(path, error_row(rejected, error))
        return


def _response_is_full(request: Request) -> KafkaError:
    return LimitReached(
        "answer_bytes",
        ErrorCode.POLICY_VIOLATION,
        f"The response to this {request.api_key.display_name} request would exceed {MAX_ANSWER_BYTES} bytes; "
        "request fewer resources at a time.",
    )
