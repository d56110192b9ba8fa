"""Builds the responses of APIs that describe many resources, without exhausting memory or blocking the event loop.

Such a response has an array with one entry, or *row*, for each resource that the request names. A name of a few bytes can
cause a row of kilobytes, so a small request could make the broker build a huge response. Handlers use
`encode_limited_rows`, which protects the broker in two ways:

- It encodes each row as soon as the row is built, so it knows the size so far. Once the rows exceed `MAX_ANSWER_BYTES`,
  the remaining resources get a short error row instead of their description.
- It *pauses* during a long response, which means that it lets the event loop serve other clients. A short response is
  built at once, because most requests name only a few resources and need no task.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Collection, Generator, Iterator, Mapping
from typing import Any

from strandline_broker.api.context import Request
from strandline_broker.limits import LimitReached
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.primitives import EncodedRow

MAX_ANSWER_BYTES = 64 << 20
"""The most bytes of descriptions in one response. Error rows for the resources that did not fit are added to that."""
_MAX_ROWS_WITHOUT_YIELD = 10
"""Most rows that are built without yielding. A larger response yields to the event loop after each row."""

_Row = Mapping[str, Any]


def encode_limited_rows[Item](
    request: Request,
    path: str,
    items: Collection[Item],
    *,
    describe: Callable[[Item], _Row | Generator[None, None, _Row]],
    error_row: Callable[[Item, KafkaError], _Row],
    build_response: Callable[[list[EncodedRow]], Mapping[str, Any]],
) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return a response with one row for each of the distinct `items`, or an awaitable of it if the work needs pauses.

    `path` names the array of the response that holds the rows, such as `topics.partitions`. The callbacks are:

    - `describe` returns the fields of an item's row. If a single row takes long to build, it returns a generator instead,
      which yields wherever a pause is due and finally returns the fields.
    - `error_row` returns the fields for an item that no longer fits into the response.
    - `build_response` puts the encoded rows into the response body.
    """
    rows = _encode(request, path, items, describe, error_row)
    if len(items) > _MAX_ROWS_WITHOUT_YIELD:
        return _respond_with_pauses(rows, build_response)
    encoded: list[EncodedRow] = []
    for row in rows:
        if row is None:
            # None means that `describe` wants a pause, so the response cannot be built at once after all. Pass on that
            # pause, the rows that are already encoded, and the rest of the iterator.
            return _respond_with_pauses(itertools.chain([None], encoded, rows), build_response)
        encoded.append(row)
    return build_response(encoded)


async def _respond_with_pauses(
    rows: Iterator[EncodedRow | None], build_response: Callable[[list[EncodedRow]], Mapping[str, Any]]
) -> Mapping[str, Any]:
    """Collect the rows, and yield to the event loop after each row or pause."""
    encoded = []
    for row in rows:
        if row is not None:
            encoded.append(row)
        await asyncio.sleep(0)
    return build_response(encoded)


def _encode[Item](
    request: Request,
    path: str,
    items: Collection[Item],
    describe: Callable[[Item], _Row | Generator[None, None, _Row]],
    error_row: Callable[[Item, KafkaError], _Row],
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
