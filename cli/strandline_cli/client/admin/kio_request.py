"""Lets kafka-python send the requests for which it has no schema, such as those of share groups.

kafka-python provides the connections, the authentication and the version check. The broker's codec provides the bytes. The
classes have the attributes that kafka-python uses of its own requests, headers and response classes.
"""

from __future__ import annotations

import io
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from strandline_broker.errors import DecodeError
from strandline_broker.wire import cold
from strandline_broker.wire.apis import ApiKey


class KioRequest:
    """A request in the highest of `versions` that the broker supports. The response is a kio entity."""

    _min_version = _max_version = None

    def __init__(self, key: ApiKey, versions: range, body: Mapping[str, Any]) -> None:
        self.API_KEY = key
        self.API_VERSION: int | None = None
        self.name = key.display_name
        self.min_version, self.max_version = versions[0], versions[-1]
        self._body = body

    def expect_response(self) -> bool:
        """Return True, because only Produce may have no response."""
        return True

    def with_header(self, correlation_id: int, client_id: str) -> None:
        """Set the header. kafka-python has chosen the version by now."""
        assert self.API_VERSION is not None
        self.header = _Header(self.API_KEY, self.API_VERSION, correlation_id, client_id)

    def encode(self, **_: bool) -> bytes:
        """Return the whole frame."""
        header = self.header
        return cold.encode_request(
            header.key, header.version, header.correlation_id, header.client_id, self._body
        )


@dataclass(frozen=True, slots=True)
class _ResponseHeader:
    correlation_id: int


@dataclass(frozen=True, slots=True)
class _Header:
    """The header of a request, which also decodes the response."""

    key: ApiKey
    version: int
    correlation_id: int
    client_id: str

    def get_response_class(self) -> _Header:
        return self

    def parse_header(self, frame: io.BytesIO) -> _ResponseHeader:
        return _ResponseHeader(int.from_bytes(frame.read(4)))

    def decode(self, frame: io.BytesIO) -> Any:
        frame.seek(0)
        try:
            return cold.decode_response(self.key, self.version, bytes(frame.read()))[1]
        except DecodeError as error:
            raise ValueError(str(error)) from error
