"""SaslAuthenticate (key 36), versions 0-2.

Differences from Kafka: a token without a handshake gets ILLEGAL_SASL_STATE, and a different mechanism on re-authentication
gets SASL_AUTHENTICATION_FAILED, before the connection is closed. Kafka only closes the connection.

Version notes: v1 session lifetime (KIP-368), v2 flexible.

After SaslHandshake has selected a mechanism, the client sends each message of that mechanism, a *token*, in one of these
requests. The connection's `SaslGate` keeps the state of the exchange and checks the tokens.

The handler decodes the request's bytes itself instead of using the general decoder, because the request comes from
unauthenticated clients and its secrets should be copied as little as possible.
"""

from typing import TYPE_CHECKING

from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.errors import ErrorCode
from strandline_protocol.sasl import decode_sasl_authenticate, encode_sasl_authenticate_response

if TYPE_CHECKING:
    from strandline_broker.api.sasl import SaslGate
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection, Pending

KEY = ApiKey.SASL_AUTHENTICATE

_ALREADY_AUTHENTICATED = "SaslAuthenticate request received after successful authentication"


class SaslAuthenticateHandler:
    """Passes the token to the connection's `SaslGate`."""

    def handle(
        self, connection: Connection, header: RequestHeader, frame: memoryview
    ) -> Response | Pending | None:
        """Handle one request. Raises DecodeError."""
        version = header.api_version
        token = decode_sasl_authenticate(frame, header.body_offset, version)
        gate: SaslGate | None = connection.context
        # A connection without a gate has no authentication to perform, so a token is out of place.
        if gate is None:
            return encode_sasl_authenticate_response(
                version, header.correlation_id, ErrorCode.ILLEGAL_SASL_STATE, _ALREADY_AUTHENTICATED, b"", 0
            )
        return gate.authenticate(header, token)

    def close(self) -> None:
        """Do nothing, because this handler has no background work."""
