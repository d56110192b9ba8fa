"""ShareFetch (key 78), versions 1-2.

Differences from Kafka: the response contains no transaction markers and no aborted batches, so the client reports no gaps
for them. While the share coordinator is unavailable, a partition gets the retriable OFFSET_NOT_AVAILABLE, and a fetch may
wait five seconds for the coordinator regardless of its maximum wait. Records that would exceed the client's quota stay
available; Kafka locks them and omits them from the response. See also ShareAcknowledge.

Version notes: v2 acquire mode (KIP-1206) and renewals (KIP-1222).

A member of a share group sends this request to *acquire* records, which locks them for that member for a limited time. The
same request may acknowledge records that the member acquired earlier. This module validates the request and finds the
member's session (`api.share_delivery.sessions`). `ShareOperation` does the rest.

| session epoch | effect on the session |
|---|---|
| `INITIAL_EPOCH` | opens a session with the request's partitions |
| positive | adds and removes partitions, and binds the session to this connection |
| `FINAL_EPOCH` | closes the session after the acknowledgements have been applied |
"""

from typing import TYPE_CHECKING

from strandline_broker.api.share_delivery.operation import RECORD_LIMIT_MODE, ShareOperation
from strandline_broker.api.share_delivery.sessions import FINAL_EPOCH, INITIAL_EPOCH, ShareSession
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.share import ShareRequest, decode_share_fetch, encode_share_fetch_response

if TYPE_CHECKING:
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection, Pending
    from strandline_protocol.apis import RequestHeader


def handle(
    service: ShareDelivery, connection: Connection, header: RequestHeader, frame: memoryview
) -> Response | Pending:
    """Apply the acknowledgements in the request, and acquire records for the member."""
    request = decode_share_fetch(frame, header.body_offset, header.api_version)
    operation = ShareOperation(service, connection, header, request, encode_share_fetch_response)
    try:
        session = _open_or_resume_session(service, connection, request)
    except KafkaError as error:
        return operation.reject(error)
    return operation.run(session)


def _open_or_resume_session(
    service: ShareDelivery, connection: Connection, request: ShareRequest
) -> ShareSession:
    """Validate a request, and return its session with the request's partitions applied. Raises KafkaError."""
    group_id, member_id = service.admit(connection, request)
    # A renewal extends the locks of records that the member is still processing. It must not fetch at the same time.
    has_fetch_limits = request.max_bytes or request.min_bytes or request.max_records or request.max_wait_ms
    if request.is_renewal and has_fetch_limits:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            "MaxBytes, MinBytes, MaxRecords and MaxWaitMs must be 0 with IsRenewAck.",
        )
    if request.acquire_mode > RECORD_LIMIT_MODE:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown acquire mode {request.acquire_mode}.")
    if request.session_epoch == INITIAL_EPOCH:
        # Each partition maps to its acknowledgements, which must all be empty here.
        if any(request.partitions.values()):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, "A request that opens a share session cannot acknowledge."
            )
        return service.sessions.open(group_id, member_id, connection, request.partitions)
    session = service.sessions.resume(group_id, member_id, connection, request.session_epoch)
    if request.session_epoch != FINAL_EPOCH:
        service.sessions.move(session, connection)
        service.sessions.update(session, request.partitions, request.forgotten)
    return session
