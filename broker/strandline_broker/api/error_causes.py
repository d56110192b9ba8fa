"""A table that states, for every Kafka error code, whether the client or the cluster has caused it.

The cluster's status should warn when clients keep receiving errors, but most errors are not the cluster's fault. A client
that writes to a misspelled topic, for example, must not make the cluster look broken. `api.outcomes` and
`server.response_watch` therefore call `cause_of` before they report a problem. A test fails if a code has no entry, so a
new code cannot go unnoticed.

The same code can have different causes. NOT_LEADER_OR_FOLLOWER usually means that the client's metadata is stale. But if
it comes from the very broker that the cluster state names as the leader, the partition is unavailable. Each entry
therefore assigns the blame twice, once for that leader and once for all other cases. A few codes also mean something
different in one API, and have a separate entry for that API. See docs/design/control-loop.md#status-from-outcomes.
"""

from collections import Counter
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

type ErrorCounts = Counter[tuple[ApiKey, ErrorCode]]
"""How often clients have received each error from each API. Both parts of the key are enums, so its size is limited."""


class Blame(Enum):
    """Whether the client or the cluster causes an error. That decides what the status shows if the error lasts."""

    CLIENT = auto()
    """The client's own error, or no failure at all. The status shows nothing."""
    UNCONFIRMED = auto()
    """Probably the cluster's, but one client can provoke it or it ends by itself. The status shows a warning."""
    CLUSTER = auto()
    """The broker has confirmed that the cluster fails. `Ready` becomes False."""


class ErrorCause(NamedTuple):
    """Who is to blame for one error code, depending on where the error occurs."""

    at_leader: Blame
    """For a write to, or a fetch from, a partition that this broker leads according to the cluster state."""
    elsewhere: Blame
    """For any other request."""
    next_step: str = ""
    """What an administrator should do if the error lasts."""


_CLIENT, _UNCONFIRMED, _CLUSTER = Blame.CLIENT, Blame.UNCONFIRMED, Blame.CLUSTER

_READ_LOG: Final = "Read the broker's log, which has the cause, and report a bug if the request is valid."
_CHECK_LEADERS: Final = (
    "Check the other problems and the leader's log; if neither has a cause, restart the leader."
)
_CHECK_TIMEOUTS: Final = (
    "Check the other problems, that the operator is running, and that the clients' timeouts are long enough."
)
_CHECK_LINKS: Final = "Check that all brokers are running and can reach each other."
_WAIT_FOR_LOAD: Final = "Wait for the coordinators to load; if none is loading, check the cluster store."
_CHECK_COORDINATORS: Final = (
    "Check that the partitions of the internal topics have leaders and in-sync replicas."
)
_CHECK_REPLICAS: Final = (
    "Check that the followers are in sync, and that the transaction coordinators respond."
)
_CHECK_STORAGE: Final = "Check DiskPressure, TieringReachable, the volume and the broker's log."
_CHECK_CREATIONS: Final = (
    "An automatic topic creation is overdue; check the broker's log, the new Topics and the operator."
)
_CHECK_LISTENERS: Final = "Give all brokers the same listeners."
_CHECK_SHARE_SESSIONS: Final = "Run fewer share consumers, or raise the broker's limit on share sessions."

_CLIENTS_OWN: Final = ErrorCause(_CLIENT, _CLIENT)
"""The entry for an error that never shows in the status, because the client causes it or it is part of the protocol."""
_UNEXPECTED: Final = ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _READ_LOG)
"""The entry for an error that a broker should never send to a client."""

ERROR_CAUSES: Final[Mapping[ErrorCode, ErrorCause]] = {
    ErrorCode.UNKNOWN_SERVER_ERROR: ErrorCause(_CLUSTER, _UNCONFIRMED, _READ_LOG),
    ErrorCode.LEADER_NOT_AVAILABLE: ErrorCause(_CLUSTER, _UNCONFIRMED, _CHECK_LEADERS),
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCause(_CLUSTER, _CLIENT, _CHECK_LEADERS),
    ErrorCode.REQUEST_TIMED_OUT: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _CHECK_TIMEOUTS),
    ErrorCode.BROKER_NOT_AVAILABLE: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _CHECK_LINKS),
    ErrorCode.NETWORK_EXCEPTION: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _CHECK_LINKS),
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _WAIT_FOR_LOAD),
    ErrorCode.COORDINATOR_NOT_AVAILABLE: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _CHECK_COORDINATORS),
    ErrorCode.NOT_ENOUGH_REPLICAS: ErrorCause(_CLUSTER, _UNCONFIRMED, _CHECK_REPLICAS),
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: ErrorCause(_CLUSTER, _UNCONFIRMED, _CHECK_REPLICAS),
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCause(_CLUSTER, _CLUSTER, _CHECK_STORAGE),
    ErrorCode.LISTENER_NOT_FOUND: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _CHECK_LISTENERS),
    ErrorCode.OFFSET_NOT_AVAILABLE: ErrorCause(_CLUSTER, _UNCONFIRMED, _CHECK_LEADERS),
    ErrorCode.SHARE_SESSION_LIMIT_REACHED: ErrorCause(_UNCONFIRMED, _UNCONFIRMED, _CHECK_SHARE_SESSIONS),
    # Kafka's controllers use these codes. A broker that sends one to a client has a bug.
    ErrorCode.STALE_CONTROLLER_EPOCH: _UNEXPECTED,
    ErrorCode.STALE_BROKER_EPOCH: _UNEXPECTED,
    ErrorCode.INCONSISTENT_VOTER_SET: _UNEXPECTED,
    ErrorCode.PRINCIPAL_DESERIALIZATION_FAILURE: _UNEXPECTED,
    ErrorCode.SNAPSHOT_NOT_FOUND: _UNEXPECTED,
    ErrorCode.POSITION_OUT_OF_RANGE: _UNEXPECTED,
    ErrorCode.DUPLICATE_BROKER_REGISTRATION: _UNEXPECTED,
    ErrorCode.BROKER_ID_NOT_REGISTERED: _UNEXPECTED,
    ErrorCode.INCONSISTENT_CLUSTER_ID: _UNEXPECTED,
    ErrorCode.INELIGIBLE_REPLICA: _UNEXPECTED,
    ErrorCode.NEW_LEADER_ELECTED: _UNEXPECTED,
    ErrorCode.UNKNOWN_CONTROLLER_ID: _UNEXPECTED,
    ErrorCode.CONTROLLER_ID_NOT_REGISTERED: _UNEXPECTED,
    ErrorCode.GROUP_DELETION_FAILED: _UNEXPECTED,
    ErrorCode.STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED: _UNEXPECTED,
    ErrorCode.INVALID_REGISTRATION: _UNEXPECTED,
    ErrorCode.INVALID_VOTER_KEY: _UNEXPECTED,
    ErrorCode.DUPLICATE_VOTER: _UNEXPECTED,
    ErrorCode.VOTER_NOT_FOUND: _UNEXPECTED,
    # These codes are a normal part of the protocol, or mean that the client's metadata is stale. NOT_COORDINATOR can also
    # come from a coordinator that cannot load or append, but that failure is already reported for its partition.
    ErrorCode.NONE: _CLIENTS_OWN,
    ErrorCode.REPLICA_NOT_AVAILABLE: _CLIENTS_OWN,
    ErrorCode.NOT_COORDINATOR: _CLIENTS_OWN,
    ErrorCode.ILLEGAL_GENERATION: _CLIENTS_OWN,
    ErrorCode.UNKNOWN_MEMBER_ID: _CLIENTS_OWN,
    ErrorCode.REBALANCE_IN_PROGRESS: _CLIENTS_OWN,
    ErrorCode.NOT_CONTROLLER: _CLIENTS_OWN,
    ErrorCode.DUPLICATE_SEQUENCE_NUMBER: _CLIENTS_OWN,
    ErrorCode.CONCURRENT_TRANSACTIONS: _CLIENTS_OWN,
    ErrorCode.TRANSACTION_COORDINATOR_FENCED: _CLIENTS_OWN,
    ErrorCode.OPERATION_NOT_ATTEMPTED: _CLIENTS_OWN,
    ErrorCode.REASSIGNMENT_IN_PROGRESS: _CLIENTS_OWN,
    ErrorCode.FETCH_SESSION_ID_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.INVALID_FETCH_SESSION_EPOCH: _CLIENTS_OWN,
    ErrorCode.FENCED_LEADER_EPOCH: _CLIENTS_OWN,
    ErrorCode.UNKNOWN_LEADER_EPOCH: _CLIENTS_OWN,
    ErrorCode.MEMBER_ID_REQUIRED: _CLIENTS_OWN,
    ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE: _CLIENTS_OWN,
    ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE: _CLIENTS_OWN,
    ErrorCode.ELECTION_NOT_NEEDED: _CLIENTS_OWN,
    ErrorCode.NO_REASSIGNMENT_IN_PROGRESS: _CLIENTS_OWN,
    ErrorCode.UNSTABLE_OFFSET_COMMIT: _CLIENTS_OWN,
    ErrorCode.THROTTLING_QUOTA_EXCEEDED: _CLIENTS_OWN,
    ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR: _CLIENTS_OWN,
    ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE: _CLIENTS_OWN,
    ErrorCode.FENCED_MEMBER_EPOCH: _CLIENTS_OWN,
    ErrorCode.STALE_MEMBER_EPOCH: _CLIENTS_OWN,
    ErrorCode.TRANSACTION_ABORTABLE: _CLIENTS_OWN,
    ErrorCode.SHARE_SESSION_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.INVALID_SHARE_SESSION_EPOCH: _CLIENTS_OWN,
    ErrorCode.FENCED_STATE_EPOCH: _CLIENTS_OWN,
    ErrorCode.REBOOTSTRAP_REQUIRED: _CLIENTS_OWN,
    # The request is invalid, is not permitted, or names something that does not exist.
    ErrorCode.OFFSET_OUT_OF_RANGE: _CLIENTS_OWN,
    ErrorCode.CORRUPT_MESSAGE: _CLIENTS_OWN,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: _CLIENTS_OWN,
    ErrorCode.INVALID_FETCH_SIZE: _CLIENTS_OWN,
    ErrorCode.MESSAGE_TOO_LARGE: _CLIENTS_OWN,
    ErrorCode.OFFSET_METADATA_TOO_LARGE: _CLIENTS_OWN,
    ErrorCode.INVALID_TOPIC_EXCEPTION: _CLIENTS_OWN,
    ErrorCode.RECORD_LIST_TOO_LARGE: _CLIENTS_OWN,
    ErrorCode.INVALID_REQUIRED_ACKS: _CLIENTS_OWN,
    ErrorCode.INCONSISTENT_GROUP_PROTOCOL: _CLIENTS_OWN,
    ErrorCode.INVALID_GROUP_ID: _CLIENTS_OWN,
    ErrorCode.INVALID_SESSION_TIMEOUT: _CLIENTS_OWN,
    ErrorCode.INVALID_COMMIT_OFFSET_SIZE: _CLIENTS_OWN,
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: _CLIENTS_OWN,
    ErrorCode.GROUP_AUTHORIZATION_FAILED: _CLIENTS_OWN,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: _CLIENTS_OWN,
    ErrorCode.INVALID_TIMESTAMP: _CLIENTS_OWN,
    ErrorCode.UNSUPPORTED_SASL_MECHANISM: _CLIENTS_OWN,
    ErrorCode.ILLEGAL_SASL_STATE: _CLIENTS_OWN,
    ErrorCode.UNSUPPORTED_VERSION: _CLIENTS_OWN,
    ErrorCode.TOPIC_ALREADY_EXISTS: _CLIENTS_OWN,
    ErrorCode.INVALID_PARTITIONS: _CLIENTS_OWN,
    ErrorCode.INVALID_REPLICATION_FACTOR: _CLIENTS_OWN,
    ErrorCode.INVALID_REPLICA_ASSIGNMENT: _CLIENTS_OWN,
    ErrorCode.INVALID_CONFIG: _CLIENTS_OWN,
    ErrorCode.INVALID_REQUEST: _CLIENTS_OWN,
    ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT: _CLIENTS_OWN,
    ErrorCode.POLICY_VIOLATION: _CLIENTS_OWN,
    ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER: _CLIENTS_OWN,
    ErrorCode.INVALID_PRODUCER_EPOCH: _CLIENTS_OWN,
    ErrorCode.INVALID_TXN_STATE: _CLIENTS_OWN,
    ErrorCode.INVALID_PRODUCER_ID_MAPPING: _CLIENTS_OWN,
    ErrorCode.INVALID_TRANSACTION_TIMEOUT: _CLIENTS_OWN,
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: _CLIENTS_OWN,
    ErrorCode.SECURITY_DISABLED: _CLIENTS_OWN,
    ErrorCode.LOG_DIR_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.SASL_AUTHENTICATION_FAILED: _CLIENTS_OWN,
    ErrorCode.UNKNOWN_PRODUCER_ID: _CLIENTS_OWN,
    ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED: _CLIENTS_OWN,
    ErrorCode.DELEGATION_TOKEN_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH: _CLIENTS_OWN,
    ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED: _CLIENTS_OWN,
    ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED: _CLIENTS_OWN,
    ErrorCode.DELEGATION_TOKEN_EXPIRED: _CLIENTS_OWN,
    ErrorCode.INVALID_PRINCIPAL_TYPE: _CLIENTS_OWN,
    ErrorCode.NON_EMPTY_GROUP: _CLIENTS_OWN,
    ErrorCode.GROUP_ID_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.TOPIC_DELETION_DISABLED: _CLIENTS_OWN,
    ErrorCode.UNSUPPORTED_COMPRESSION_TYPE: _CLIENTS_OWN,
    ErrorCode.GROUP_MAX_SIZE_REACHED: _CLIENTS_OWN,
    ErrorCode.FENCED_INSTANCE_ID: _CLIENTS_OWN,
    ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC: _CLIENTS_OWN,
    ErrorCode.INVALID_RECORD: _CLIENTS_OWN,
    ErrorCode.PRODUCER_FENCED: _CLIENTS_OWN,
    ErrorCode.RESOURCE_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.DUPLICATE_RESOURCE: _CLIENTS_OWN,
    ErrorCode.UNACCEPTABLE_CREDENTIAL: _CLIENTS_OWN,
    ErrorCode.INVALID_UPDATE_VERSION: _CLIENTS_OWN,
    ErrorCode.FEATURE_UPDATE_FAILED: _CLIENTS_OWN,
    ErrorCode.UNKNOWN_TOPIC_ID: _CLIENTS_OWN,
    ErrorCode.INCONSISTENT_TOPIC_ID: _CLIENTS_OWN,
    ErrorCode.TRANSACTIONAL_ID_NOT_FOUND: _CLIENTS_OWN,
    ErrorCode.UNRELEASED_INSTANCE_ID: _CLIENTS_OWN,
    ErrorCode.UNSUPPORTED_ASSIGNOR: _CLIENTS_OWN,
    ErrorCode.MISMATCHED_ENDPOINT_TYPE: _CLIENTS_OWN,
    ErrorCode.UNSUPPORTED_ENDPOINT_TYPE: _CLIENTS_OWN,
    ErrorCode.UNKNOWN_SUBSCRIPTION_ID: _CLIENTS_OWN,
    ErrorCode.TELEMETRY_TOO_LARGE: _CLIENTS_OWN,
    ErrorCode.INVALID_RECORD_STATE: _CLIENTS_OWN,
    ErrorCode.INVALID_REGULAR_EXPRESSION: _CLIENTS_OWN,
    ErrorCode.STREAMS_INVALID_TOPOLOGY: _CLIENTS_OWN,
    ErrorCode.STREAMS_INVALID_TOPOLOGY_EPOCH: _CLIENTS_OWN,
    ErrorCode.STREAMS_TOPOLOGY_FENCED: _CLIENTS_OWN,
}

_CAUSES_FOR_ONE_API: Final[Mapping[tuple[ApiKey, ErrorCode], ErrorCause]] = {
    # In Produce, this code means that the client sent a corrupt batch. In Fetch, it means that a stored batch is corrupt.
    (ApiKey.FETCH, ErrorCode.CORRUPT_MESSAGE): ErrorCause(_CLUSTER, _UNCONFIRMED, _CHECK_STORAGE),
    # A single share group can get this error because its start offset points at lost records, while the partition serves
    # all other clients. The problem SharePartitionBlocked reports that case as a warning.
    (ApiKey.SHARE_FETCH, ErrorCode.KAFKA_STORAGE_ERROR): ErrorCause(
        _UNCONFIRMED, _UNCONFIRMED, _CHECK_STORAGE
    ),
    # Metadata counts this code only for a topic whose automatic creation is overdue.
    (ApiKey.METADATA, ErrorCode.LEADER_NOT_AVAILABLE): ErrorCause(
        _UNCONFIRMED, _UNCONFIRMED, _CHECK_CREATIONS
    ),
    # Here the request has succeeded, and the code only describes the state of a disk or a partition. The status already
    # reports that state in another condition.
    (ApiKey.DESCRIBE_LOG_DIRS, ErrorCode.KAFKA_STORAGE_ERROR): _CLIENTS_OWN,
    (ApiKey.DESCRIBE_TOPIC_PARTITIONS, ErrorCode.LEADER_NOT_AVAILABLE): _CLIENTS_OWN,
}


def cause_of(api: ApiKey, code: ErrorCode) -> ErrorCause:
    """Return the entry for an error in a response of `api`."""
    return _CAUSES_FOR_ONE_API.get((api, code)) or ERROR_CAUSES[code]
