"""The table of the Kafka APIs that this broker serves. An API without a row is neither advertised nor accepted.

A row states how `api.dispatch` calls the API's handler, and which permissions a client needs. The handler is the module in
`api.handlers` that is named after the API key, such as `list_offsets` for `ApiKey.LIST_OFFSETS`.

For example, this row says that a client needs two permissions, Read on the group and Read on each topic:

    ApiKey.OFFSET_COMMIT: _api(_COLD, READ_GROUP, READ_TOPIC)

With `_any_of`, one of several permissions is enough. A row without permissions is open to every client.

A row does not enforce its permissions. The handler must check them, because only the handler knows which resources a
request names.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from strandline_broker.api.authorization import (
    ALTER_CLUSTER,
    ALTER_CLUSTER_CONFIGS,
    ALTER_GROUP_CONFIGS,
    ALTER_TOPIC,
    ALTER_TOPIC_CONFIGS,
    CLUSTER_ACTION,
    CREATE_ON_CLUSTER,
    CREATE_TOPIC,
    DELETE_GROUP,
    DELETE_TOPIC,
    DESCRIBE_CLUSTER,
    DESCRIBE_CLUSTER_CONFIGS,
    DESCRIBE_GROUP,
    DESCRIBE_GROUP_CONFIGS,
    DESCRIBE_TOPIC,
    DESCRIBE_TOPIC_CONFIGS,
    DESCRIBE_TRANSACTIONAL_ID,
    IDEMPOTENT_WRITE,
    READ_GROUP,
    READ_TOPIC,
    WRITE_TOPIC,
    WRITE_TRANSACTIONAL_ID,
    AccessRequirement,
)
from strandline_cluster.access.acl import ResourceType
from strandline_protocol.apis import ApiKey

type Alternatives = tuple[AccessRequirement, ...]
"""Permissions of which a client needs only one."""


class HandlerKind(Enum):
    """How the dispatcher calls a handler. The more frequent an API's requests are, the more specialized its handler is.

    A *frame* is the undecoded bytes of one request.
    """

    HOT = auto()
    """An API that transfers or acknowledges records. The dispatcher has an optimized code path for each of these."""
    FRAME = auto()
    """An object that decodes raw frames, and responds from cached bytes where possible (`dispatch.FrameHandler`)."""
    LAZY_FRAME = auto()
    """A frame handler that is created on first use, by its module's `create_handler(broker)`."""
    COLD = auto()
    """The usual kind: a module with a function `handle(broker, request)`. Importing it on first use keeps startup fast.

    The generic codec, `cold`, decodes the request and encodes the response. The function returns the fields of the
    response as a mapping. If it must wait, it returns a coroutine, or a `Pending` that is completed later. The connection
    handles no further request while a coroutine waits.
    """


class ServedApi(NamedTuple):
    """A row of the table."""

    kind: HandlerKind
    permissions: tuple[Alternatives, ...]
    """The client needs one permission from each entry, on the resources that its request names."""

    @property
    def topic_permission(self) -> AccessRequirement:
        """The permission that the API requires on each topic. Raises AssertionError if the API requires none.

        The dispatcher checks it before it delays a request for a partition that is not ready (`api.held_requests`), so that
        an unauthorized request fails at once.
        """
        for alternatives in self.permissions:
            for permission in alternatives:
                if permission.resource_type is ResourceType.TOPIC:
                    return permission
        raise AssertionError("the API requires no permission on topics")


def _any_of(*permissions: AccessRequirement) -> Alternatives:
    return permissions


def _api(kind: HandlerKind, *required: AccessRequirement | Alternatives) -> ServedApi:
    """Return the row of an API that needs everything in `required`."""
    permissions: list[Alternatives] = []
    for entry in required:
        if isinstance(entry, AccessRequirement):
            # A single permission is a choice with only one alternative.
            permissions.append((entry,))
        else:
            permissions.append(entry)
    return ServedApi(kind, tuple(permissions))


_HOT: Final = HandlerKind.HOT
_FRAME: Final = HandlerKind.FRAME
_LAZY_FRAME: Final = HandlerKind.LAZY_FRAME
_COLD: Final = HandlerKind.COLD

SERVED_APIS: Final[Mapping[ApiKey, ServedApi]] = {
    ApiKey.PRODUCE: _api(_HOT, WRITE_TOPIC),
    ApiKey.FETCH: _api(_HOT, READ_TOPIC),
    ApiKey.SHARE_FETCH: _api(_HOT, READ_GROUP, READ_TOPIC),
    ApiKey.SHARE_ACKNOWLEDGE: _api(_HOT, READ_GROUP, READ_TOPIC),
    ApiKey.API_VERSIONS: _api(_FRAME),
    ApiKey.METADATA: _api(_FRAME, DESCRIBE_TOPIC),
    ApiKey.SASL_HANDSHAKE: _api(_FRAME),
    ApiKey.SASL_AUTHENTICATE: _api(_FRAME),
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: _api(_LAZY_FRAME, CLUSTER_ACTION),
    ApiKey.READ_SHARE_GROUP_STATE: _api(_LAZY_FRAME, CLUSTER_ACTION),
    ApiKey.WRITE_SHARE_GROUP_STATE: _api(_LAZY_FRAME, CLUSTER_ACTION),
    ApiKey.DELETE_SHARE_GROUP_STATE: _api(_LAZY_FRAME, CLUSTER_ACTION),
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: _api(_LAZY_FRAME, CLUSTER_ACTION),
    ApiKey.LIST_OFFSETS: _api(_COLD, DESCRIBE_TOPIC),
    ApiKey.OFFSET_COMMIT: _api(_COLD, READ_GROUP, READ_TOPIC),
    ApiKey.OFFSET_FETCH: _api(_COLD, DESCRIBE_GROUP, DESCRIBE_TOPIC),
    ApiKey.FIND_COORDINATOR: _api(_COLD, _any_of(DESCRIBE_GROUP, DESCRIBE_TRANSACTIONAL_ID)),
    ApiKey.JOIN_GROUP: _api(_COLD, READ_GROUP),
    ApiKey.HEARTBEAT: _api(_COLD, READ_GROUP),
    ApiKey.LEAVE_GROUP: _api(_COLD, READ_GROUP),
    ApiKey.SYNC_GROUP: _api(_COLD, READ_GROUP),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: _api(_COLD, READ_GROUP, DESCRIBE_TOPIC),
    ApiKey.CONSUMER_GROUP_DESCRIBE: _api(_COLD, DESCRIBE_GROUP),
    ApiKey.SHARE_GROUP_HEARTBEAT: _api(_COLD, READ_GROUP, DESCRIBE_TOPIC),
    ApiKey.SHARE_GROUP_DESCRIBE: _api(_COLD, DESCRIBE_GROUP),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: _api(_COLD, DESCRIBE_GROUP, DESCRIBE_TOPIC),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: _api(_COLD, READ_GROUP, READ_TOPIC),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: _api(_COLD, DELETE_GROUP, READ_TOPIC),
    ApiKey.DESCRIBE_GROUPS: _api(_COLD, DESCRIBE_GROUP),
    ApiKey.LIST_GROUPS: _api(_COLD, _any_of(DESCRIBE_CLUSTER, DESCRIBE_GROUP)),
    ApiKey.DELETE_GROUPS: _api(_COLD, DELETE_GROUP),
    ApiKey.OFFSET_DELETE: _api(_COLD, DELETE_GROUP, READ_TOPIC),
    ApiKey.CREATE_TOPICS: _api(_COLD, _any_of(CREATE_ON_CLUSTER, CREATE_TOPIC)),
    ApiKey.DELETE_TOPICS: _api(_COLD, DELETE_TOPIC),
    ApiKey.DELETE_RECORDS: _api(_COLD, DELETE_TOPIC),
    ApiKey.INIT_PRODUCER_ID: _api(_COLD, _any_of(IDEMPOTENT_WRITE, WRITE_TOPIC, WRITE_TRANSACTIONAL_ID)),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: _api(_COLD, _any_of(CLUSTER_ACTION, DESCRIBE_TOPIC)),
    ApiKey.DESCRIBE_CONFIGS: _api(
        _COLD, _any_of(DESCRIBE_CLUSTER_CONFIGS, DESCRIBE_GROUP_CONFIGS, DESCRIBE_TOPIC_CONFIGS)
    ),
    ApiKey.ALTER_CONFIGS: _api(
        _COLD, _any_of(ALTER_CLUSTER_CONFIGS, ALTER_GROUP_CONFIGS, ALTER_TOPIC_CONFIGS)
    ),
    ApiKey.ALTER_REPLICA_LOG_DIRS: _api(_COLD, ALTER_CLUSTER),
    ApiKey.DESCRIBE_LOG_DIRS: _api(_COLD, DESCRIBE_CLUSTER),
    ApiKey.CREATE_PARTITIONS: _api(_COLD, ALTER_TOPIC),
    ApiKey.ELECT_LEADERS: _api(_COLD, ALTER_CLUSTER),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _api(
        _COLD, _any_of(ALTER_CLUSTER_CONFIGS, ALTER_GROUP_CONFIGS, ALTER_TOPIC_CONFIGS)
    ),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: _api(_COLD, ALTER_CLUSTER),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: _api(_COLD, DESCRIBE_CLUSTER),
    ApiKey.UPDATE_FEATURES: _api(_COLD, ALTER_CLUSTER),
    ApiKey.DESCRIBE_CLUSTER: _api(_COLD),
    ApiKey.DESCRIBE_PRODUCERS: _api(_COLD, READ_TOPIC),
    ApiKey.ADD_PARTITIONS_TO_TXN: _api(
        _COLD, _any_of(CLUSTER_ACTION, WRITE_TRANSACTIONAL_ID), _any_of(CLUSTER_ACTION, WRITE_TOPIC)
    ),
    ApiKey.ADD_OFFSETS_TO_TXN: _api(_COLD, WRITE_TRANSACTIONAL_ID, READ_GROUP),
    ApiKey.END_TXN: _api(_COLD, WRITE_TRANSACTIONAL_ID),
    ApiKey.WRITE_TXN_MARKERS: _api(_COLD, _any_of(ALTER_CLUSTER, CLUSTER_ACTION)),
    ApiKey.TXN_OFFSET_COMMIT: _api(_COLD, WRITE_TRANSACTIONAL_ID, READ_GROUP, READ_TOPIC),
    ApiKey.DESCRIBE_TRANSACTIONS: _api(_COLD, DESCRIBE_TRANSACTIONAL_ID),
    ApiKey.LIST_TRANSACTIONS: _api(_COLD, DESCRIBE_TRANSACTIONAL_ID),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: _api(_COLD, DESCRIBE_CLUSTER_CONFIGS),
    ApiKey.ALTER_CLIENT_QUOTAS: _api(_COLD, ALTER_CLUSTER_CONFIGS),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: _api(_COLD, DESCRIBE_CLUSTER),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: _api(_COLD, ALTER_CLUSTER),
    ApiKey.LIST_CONFIG_RESOURCES: _api(_COLD, DESCRIBE_CLUSTER_CONFIGS),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: _api(_COLD, DESCRIBE_TOPIC),
    ApiKey.DESCRIBE_ACLS: _api(_COLD, DESCRIBE_CLUSTER),
    ApiKey.CREATE_ACLS: _api(_COLD, ALTER_CLUSTER),
    ApiKey.DELETE_ACLS: _api(_COLD, ALTER_CLUSTER),
}
