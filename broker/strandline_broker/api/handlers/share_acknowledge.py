"""ShareAcknowledge (key 79), versions 1-2.

Differences from Kafka: acknowledgements that fail with COORDINATOR_NOT_AVAILABLE are not rolled back. The leader keeps
writing them, and the member may repeat them meanwhile. A leader that has not loaded the share partition returns
INVALID_RECORD_STATE, and another broker returns NOT_LEADER_OR_FOLLOWER; Kafka returns UNKNOWN_TOPIC_OR_PARTITION for both.

Version notes: v2 renewals (KIP-1222).
"""

from typing import TYPE_CHECKING

from strandline_broker.api.share_delivery.operation import ShareOperation
from strandline_protocol.errors import KafkaError
from strandline_protocol.share import decode_share_acknowledge, encode_share_acknowledge_response

if TYPE_CHECKING:
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection, Pending
    from strandline_protocol.apis import RequestHeader


def handle(
    service: ShareDelivery, connection: Connection, header: RequestHeader, frame: memoryview
) -> Response | Pending:
    """Apply the acknowledgements in the request, and respond when they are committed."""
    request = decode_share_acknowledge(frame, header.body_offset, header.api_version)
    operation = ShareOperation(service, connection, header, request, encode_share_acknowledge_response)
    try:
        group_id, member_id = service.admit(connection, request)
        session = service.sessions.resume(group_id, member_id, connection, request.session_epoch)
    except KafkaError as error:
        return operation.reject(error)
    return operation.run(session)
