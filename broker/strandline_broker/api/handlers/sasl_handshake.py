"""SaslHandshake (key 17), versions 0-1.

Differences from Kafka: none known. A connection that needs no further authentication gets ILLEGAL_SASL_STATE.

Version notes: after v0, tokens follow without Kafka headers (KIP-43); after v1, in SaslAuthenticate requests (KIP-152).

This is a frame handler, because the request comes from unauthenticated clients and must not wait for the generic codec.
"""

from typing import TYPE_CHECKING

from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.errors import ErrorCode
from strandline_protocol.sasl import decode_sasl_handshake, encode_sasl_handshake_response

if TYPE_CHECKING:
    from strandline_broker.api.sasl import SaslGate
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection, Pending

KEY = ApiKey.SASL_HANDSHAKE


class SaslHandshakeHandler:
    """Passes the mechanism to the connection's `SaslGate`."""

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> Response | Pending:
        """Handle one request. Raises DecodeError."""
        mechanism = decode_sasl_handshake(frame, header.body_offset)
        gate: SaslGate | None = connection.context
        if gate is None:
            return encode_sasl_handshake_response(header.correlation_id, ErrorCode.ILLEGAL_SASL_STATE, ())
        return gate.handshake(header, mechanism)

    def close(self) -> None:
        """Do nothing, because this handler has no background work."""
