"""Defines which Kafka requests exist and in which versions, and decodes the header that all requests share.

Each kind of request, such as Produce, is an *API* with a numeric key and a range of versions. A client asks for the
broker's ranges with ApiVersions, and then uses the highest version that both sides know. From some version on, most APIs
are *flexible*: they encode lengths as varints, and allow tagged fields (KIP-482).

`KAFKA_RANGES` lists what the protocol allows, and a `Registry` narrows that to what this broker serves. The same registry
supplies the ApiVersions response and checks each incoming request, so the two cannot disagree. Client libraries infer a
broker's features from its ranges, also from old versions that they never send. A range is therefore only ever shortened at
its upper end, and never reduced to a single version.

All APIs share one request header: int16 API key, int16 version, int32 correlation id, nullable client id and, from header
version 2 on, tagged fields. The client id has an int16 length in every header version, so a broker can read the header of
an ApiVersions request of an unknown version (KIP-511).

Source: Apache Kafka 4.2, `org.apache.kafka.common.protocol.ApiKeys` (only the keys of the broker listener, not those of the
KRaft controller), `RequestHeader.json` and the other message schemas
(`clients/src/main/resources/common/message`).
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, NamedTuple, final

from librt.strings import read_i16_be, read_i32_be
from mypy_extensions import mypyc_attr

from strandline_protocol.errors import DecodeError, UnsupportedVersion
from strandline_protocol.primitives import MALFORMED, NO_TAGS, skip_tagged_fields

NEVER_FLEXIBLE: Final = 1 << 15
"""The first flexible version of an API that has none. It exceeds every int16."""
CUT_KEY: Final = 10_000
"""Strandline's own request for restore points and tails. Only the inter-broker listener serves it, unadvertised."""
PROBE_KEY: Final = 10_002
"""Strandline's own request with which brokers measure each other. It is served like `CUT_KEY`."""
_FIXED_HEADER_BYTES: Final = 10
"""The size of the API key, version, correlation id and length of the client id."""
_USUAL_HEADER_BYTES: Final = 256
"""How much of a request is copied to read its header. `reader` explains why a copy is faster."""


class ApiKey(IntEnum):
    """Numeric API keys of the Kafka protocol (int16 on the wire)."""

    PRODUCE = 0
    FETCH = 1
    LIST_OFFSETS = 2
    METADATA = 3
    OFFSET_COMMIT = 8
    OFFSET_FETCH = 9
    FIND_COORDINATOR = 10
    JOIN_GROUP = 11
    HEARTBEAT = 12
    LEAVE_GROUP = 13
    SYNC_GROUP = 14
    DESCRIBE_GROUPS = 15
    LIST_GROUPS = 16
    SASL_HANDSHAKE = 17
    API_VERSIONS = 18
    CREATE_TOPICS = 19
    DELETE_TOPICS = 20
    DELETE_RECORDS = 21
    INIT_PRODUCER_ID = 22
    OFFSET_FOR_LEADER_EPOCH = 23
    ADD_PARTITIONS_TO_TXN = 24
    ADD_OFFSETS_TO_TXN = 25
    END_TXN = 26
    WRITE_TXN_MARKERS = 27
    TXN_OFFSET_COMMIT = 28
    DESCRIBE_ACLS = 29
    CREATE_ACLS = 30
    DELETE_ACLS = 31
    DESCRIBE_CONFIGS = 32
    ALTER_CONFIGS = 33
    ALTER_REPLICA_LOG_DIRS = 34
    DESCRIBE_LOG_DIRS = 35
    SASL_AUTHENTICATE = 36
    CREATE_PARTITIONS = 37
    CREATE_DELEGATION_TOKEN = 38
    RENEW_DELEGATION_TOKEN = 39
    EXPIRE_DELEGATION_TOKEN = 40
    DESCRIBE_DELEGATION_TOKEN = 41
    DELETE_GROUPS = 42
    ELECT_LEADERS = 43
    INCREMENTAL_ALTER_CONFIGS = 44
    ALTER_PARTITION_REASSIGNMENTS = 45
    LIST_PARTITION_REASSIGNMENTS = 46
    OFFSET_DELETE = 47
    DESCRIBE_CLIENT_QUOTAS = 48
    ALTER_CLIENT_QUOTAS = 49
    DESCRIBE_USER_SCRAM_CREDENTIALS = 50
    ALTER_USER_SCRAM_CREDENTIALS = 51
    DESCRIBE_QUORUM = 55
    UPDATE_FEATURES = 57
    DESCRIBE_CLUSTER = 60
    DESCRIBE_PRODUCERS = 61
    UNREGISTER_BROKER = 64
    DESCRIBE_TRANSACTIONS = 65
    LIST_TRANSACTIONS = 66
    CONSUMER_GROUP_HEARTBEAT = 68
    CONSUMER_GROUP_DESCRIBE = 69
    GET_TELEMETRY_SUBSCRIPTIONS = 71
    PUSH_TELEMETRY = 72
    LIST_CONFIG_RESOURCES = 74
    DESCRIBE_TOPIC_PARTITIONS = 75
    SHARE_GROUP_HEARTBEAT = 76
    SHARE_GROUP_DESCRIBE = 77
    SHARE_FETCH = 78
    SHARE_ACKNOWLEDGE = 79
    INITIALIZE_SHARE_GROUP_STATE = 83
    READ_SHARE_GROUP_STATE = 84
    WRITE_SHARE_GROUP_STATE = 85
    DELETE_SHARE_GROUP_STATE = 86
    READ_SHARE_GROUP_STATE_SUMMARY = 87
    STREAMS_GROUP_HEARTBEAT = 88
    STREAMS_GROUP_DESCRIBE = 89
    DESCRIBE_SHARE_GROUP_OFFSETS = 90
    ALTER_SHARE_GROUP_OFFSETS = 91
    DELETE_SHARE_GROUP_OFFSETS = 92

    @property
    def display_name(self) -> str:
        """The name as Kafka's documentation writes it, such as `ListOffsets`."""
        return "".join(word.capitalize() for word in self.name.split("_"))


class ApiRange(NamedTuple):
    """The versions of one API, both ends inclusive."""

    key: ApiKey
    min_version: int
    """Lowest version that is accepted."""
    max_version: int
    first_flexible_version: int
    """The first version that uses compact types and tagged fields (KIP-482)."""
    advertised_min_version: int = -1
    """The lowest version that ApiVersions advertises, or -1 if it equals `min_version`.

    Only Produce differs. Older librdkafka silently sends uncompressed data instead of gzip, snappy or lz4 unless the range
    includes Produce v0 (KAFKA-18659). Requests of versions 0 to 2 are still rejected.
    """

    @property
    def advertised_min(self) -> int:
        """Lowest version to show in ApiVersions."""
        return self.min_version if self.advertised_min_version < 0 else self.advertised_min_version


# Each row has the API, its lowest version, its highest version and its first flexible version. The table differs from
# Kafka's schemas in two deliberate ways. InitProducerId 6 is left out, because Kafka marks it as unstable. Version 0 of
# ShareFetch and related APIs is left out, because it was an early-access format that Kafka 4.1 dropped.
KAFKA_RANGES: Final[tuple[ApiRange, ...]] = (
    ApiRange(ApiKey.PRODUCE, 3, 13, 9, advertised_min_version=0),
    ApiRange(ApiKey.FETCH, 4, 18, 12),
    ApiRange(ApiKey.LIST_OFFSETS, 1, 11, 6),
    ApiRange(ApiKey.METADATA, 0, 13, 9),
    ApiRange(ApiKey.OFFSET_COMMIT, 2, 10, 8),
    ApiRange(ApiKey.OFFSET_FETCH, 1, 10, 6),
    ApiRange(ApiKey.FIND_COORDINATOR, 0, 6, 3),
    ApiRange(ApiKey.JOIN_GROUP, 0, 9, 6),
    ApiRange(ApiKey.HEARTBEAT, 0, 4, 4),
    ApiRange(ApiKey.LEAVE_GROUP, 0, 5, 4),
    ApiRange(ApiKey.SYNC_GROUP, 0, 5, 4),
    ApiRange(ApiKey.DESCRIBE_GROUPS, 0, 6, 5),
    ApiRange(ApiKey.LIST_GROUPS, 0, 5, 3),
    ApiRange(ApiKey.SASL_HANDSHAKE, 0, 1, NEVER_FLEXIBLE),
    ApiRange(ApiKey.API_VERSIONS, 0, 4, 3),
    ApiRange(ApiKey.CREATE_TOPICS, 2, 7, 5),
    ApiRange(ApiKey.DELETE_TOPICS, 1, 6, 4),
    ApiRange(ApiKey.DELETE_RECORDS, 0, 2, 2),
    ApiRange(ApiKey.INIT_PRODUCER_ID, 0, 5, 2),
    ApiRange(ApiKey.OFFSET_FOR_LEADER_EPOCH, 2, 4, 4),
    ApiRange(ApiKey.ADD_PARTITIONS_TO_TXN, 0, 5, 3),
    ApiRange(ApiKey.ADD_OFFSETS_TO_TXN, 0, 4, 3),
    ApiRange(ApiKey.END_TXN, 0, 5, 3),
    ApiRange(ApiKey.WRITE_TXN_MARKERS, 1, 2, 1),
    ApiRange(ApiKey.TXN_OFFSET_COMMIT, 0, 5, 3),
    ApiRange(ApiKey.DESCRIBE_ACLS, 1, 3, 2),
    ApiRange(ApiKey.CREATE_ACLS, 1, 3, 2),
    ApiRange(ApiKey.DELETE_ACLS, 1, 3, 2),
    ApiRange(ApiKey.DESCRIBE_CONFIGS, 1, 4, 4),
    ApiRange(ApiKey.ALTER_CONFIGS, 0, 2, 2),
    ApiRange(ApiKey.ALTER_REPLICA_LOG_DIRS, 1, 2, 2),
    ApiRange(ApiKey.DESCRIBE_LOG_DIRS, 1, 4, 2),
    ApiRange(ApiKey.SASL_AUTHENTICATE, 0, 2, 2),
    ApiRange(ApiKey.CREATE_PARTITIONS, 0, 3, 2),
    ApiRange(ApiKey.CREATE_DELEGATION_TOKEN, 1, 3, 2),
    ApiRange(ApiKey.RENEW_DELEGATION_TOKEN, 1, 2, 2),
    ApiRange(ApiKey.EXPIRE_DELEGATION_TOKEN, 1, 2, 2),
    ApiRange(ApiKey.DESCRIBE_DELEGATION_TOKEN, 1, 3, 2),
    ApiRange(ApiKey.DELETE_GROUPS, 0, 2, 2),
    ApiRange(ApiKey.ELECT_LEADERS, 0, 2, 2),
    ApiRange(ApiKey.INCREMENTAL_ALTER_CONFIGS, 0, 1, 1),
    ApiRange(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, 1, 0),
    ApiRange(ApiKey.LIST_PARTITION_REASSIGNMENTS, 0, 0, 0),
    ApiRange(ApiKey.OFFSET_DELETE, 0, 0, NEVER_FLEXIBLE),
    ApiRange(ApiKey.DESCRIBE_CLIENT_QUOTAS, 0, 1, 1),
    ApiRange(ApiKey.ALTER_CLIENT_QUOTAS, 0, 1, 1),
    ApiRange(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, 0, 0),
    ApiRange(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, 0, 0),
    ApiRange(ApiKey.DESCRIBE_QUORUM, 0, 2, 0),
    ApiRange(ApiKey.UPDATE_FEATURES, 0, 2, 0),
    ApiRange(ApiKey.DESCRIBE_CLUSTER, 0, 2, 0),
    ApiRange(ApiKey.DESCRIBE_PRODUCERS, 0, 0, 0),
    ApiRange(ApiKey.UNREGISTER_BROKER, 0, 0, 0),
    ApiRange(ApiKey.DESCRIBE_TRANSACTIONS, 0, 0, 0),
    ApiRange(ApiKey.LIST_TRANSACTIONS, 0, 2, 0),
    ApiRange(ApiKey.CONSUMER_GROUP_HEARTBEAT, 0, 1, 0),
    ApiRange(ApiKey.CONSUMER_GROUP_DESCRIBE, 0, 1, 0),
    ApiRange(ApiKey.GET_TELEMETRY_SUBSCRIPTIONS, 0, 0, 0),
    ApiRange(ApiKey.PUSH_TELEMETRY, 0, 0, 0),
    ApiRange(ApiKey.LIST_CONFIG_RESOURCES, 0, 1, 0),
    ApiRange(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, 0, 0),
    ApiRange(ApiKey.SHARE_GROUP_HEARTBEAT, 1, 1, 0),
    ApiRange(ApiKey.SHARE_GROUP_DESCRIBE, 1, 1, 0),
    ApiRange(ApiKey.SHARE_FETCH, 1, 2, 0),
    ApiRange(ApiKey.SHARE_ACKNOWLEDGE, 1, 2, 0),
    ApiRange(ApiKey.INITIALIZE_SHARE_GROUP_STATE, 0, 0, 0),
    ApiRange(ApiKey.READ_SHARE_GROUP_STATE, 0, 0, 0),
    ApiRange(ApiKey.WRITE_SHARE_GROUP_STATE, 0, 1, 0),
    ApiRange(ApiKey.DELETE_SHARE_GROUP_STATE, 0, 0, 0),
    ApiRange(ApiKey.READ_SHARE_GROUP_STATE_SUMMARY, 0, 1, 0),
    ApiRange(ApiKey.STREAMS_GROUP_HEARTBEAT, 0, 0, 0),
    ApiRange(ApiKey.STREAMS_GROUP_DESCRIBE, 0, 0, 0),
    ApiRange(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 0, 1, 0),
    ApiRange(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, 0, 0),
    ApiRange(ApiKey.DELETE_SHARE_GROUP_OFFSETS, 0, 0, 0),
)
BY_KEY: Final[dict[int, ApiRange]] = {int(entry.key): entry for entry in KAFKA_RANGES}
FIRST_FLEXIBLE: Final[dict[int, int]] = {key: entry.first_flexible_version for key, entry in BY_KEY.items()}


def first_flexible_version(api_key: int) -> int:
    """Return the first version of an API that uses compact types and tagged fields.

    An unknown API counts as never flexible, because its requests are rejected anyway.
    """
    return FIRST_FLEXIBLE.get(api_key, NEVER_FLEXIBLE)


def request_header_version(api_key: int, api_version: int) -> int:
    """Return 2 (with tagged fields) for flexible versions, else 1.

    This also holds for versions above the supported maximum.
    """
    return 2 if api_version >= first_flexible_version(api_key) else 1


def response_header_version(api_key: int, api_version: int) -> int:
    """Return 1 (with tagged fields) for flexible versions, else 0.

    ApiVersions always uses header version 0, because a client that does not know the broker's versions must be able to read
    the response (KIP-511).
    """
    if api_key == ApiKey.API_VERSIONS:
        return 0
    return 1 if api_version >= first_flexible_version(api_key) else 0


@final
class Registry:
    """The APIs that one broker serves.

    `implemented` lists the APIs. `limits` may lower an API's maximum version, so that the broker does not advertise
    semantics that it lacks. Minimum versions cannot be changed.
    """

    __slots__ = ("_by_key", "ranges")

    def __init__(self, implemented: Iterable[ApiKey], limits: dict[ApiKey, int] | None = None) -> None:
        limits = limits or {}
        keys = set(implemented)
        unknown = limits.keys() - keys
        if unknown:
            raise ValueError(f"limits for APIs that are not implemented: {sorted(unknown)}")
        ranges = []
        for entry in KAFKA_RANGES:
            if entry.key not in keys:
                continue
            max_version = limits.get(entry.key, entry.max_version)
            if not entry.min_version <= max_version <= entry.max_version:
                raise ValueError(
                    f"{entry.key.display_name}: maximum version {max_version} is outside {entry}"
                )
            ranges.append(entry._replace(max_version=max_version))
        self.ranges: tuple[ApiRange, ...] = tuple(ranges)
        """The ranges that ApiVersions advertises, sorted by key."""
        self._by_key = {int(entry.key): entry for entry in ranges}

    def __contains__(self, api_key: int) -> bool:
        return api_key in self._by_key

    def accepts(self, api_key: int, api_version: int) -> bool:
        """Return whether this API version is served."""
        entry = self._by_key.get(api_key)
        return entry is not None and entry.min_version <= api_version <= entry.max_version

    def check(self, api_key: int, api_version: int) -> None:
        """Raise UnsupportedVersion unless this API version is served.

        The caller then responds with version 0 to an ApiVersions request, and closes the connection for any other API.
        """
        if not self.accepts(api_key, api_version):
            raise UnsupportedVersion(api_key, api_version)

    def range_of(self, api_key: int) -> ApiRange | None:
        """Return the served versions of an API, or None."""
        return self._by_key.get(api_key)


@final
@mypyc_attr(acyclic=True)
class RequestHeader:
    """The header of a request.

    The response repeats `correlation_id`, by which the client matches it to the request. `client_id` is None if the
    client sent null. `body_offset` is not on the wire. It is the position in the frame at which the body begins.
    """

    __slots__ = ("api_key", "api_version", "body_offset", "client_id", "correlation_id")

    def __init__(
        self, api_key: int, api_version: int, correlation_id: int, client_id: str | None, body_offset: int
    ) -> None:
        self.api_key = api_key
        self.api_version = api_version
        self.correlation_id = correlation_id
        self.client_id = client_id
        self.body_offset = body_offset


def decode_request_header(frame: memoryview) -> RequestHeader:
    """Decode the header of a request; `frame` is the request without its length prefix.

    Any key and version is accepted here, because the registry decides what is served. The client id is only a label, so
    invalid UTF-8 in it becomes replacement characters, as in Kafka. Raises DecodeError.
    """
    data = (frame if len(frame) <= _USUAL_HEADER_BYTES else frame[:_USUAL_HEADER_BYTES]).tobytes()
    try:
        api_key: int = read_i16_be(data, 0)
        api_version: int = read_i16_be(data, 2)
        correlation_id: int = read_i32_be(data, 4)
        client_id_length: int = read_i16_be(data, 8)
        client_id: str | None = None
        end = _FIXED_HEADER_BYTES
        if client_id_length >= 0:
            end += client_id_length
            if end > len(data):
                data = frame[:end].tobytes()
                if end > len(data):
                    raise DecodeError(f"client id of {client_id_length} bytes exceeds the request")
            client_id = data[_FIXED_HEADER_BYTES:end].decode("utf-8", "replace")
        elif client_id_length != -1:  # -1 is null
            raise DecodeError(f"client id of {client_id_length} bytes")
        if api_version >= FIRST_FLEXIBLE.get(api_key, NEVER_FLEXIBLE):
            has_no_tags = end < len(data) and data[end] == NO_TAGS
            end = end + 1 if has_no_tags else skip_tagged_fields(frame, end)
    except MALFORMED as error:
        raise DecodeError(f"malformed request header: {error}") from error
    return RequestHeader(api_key, api_version, correlation_id, client_id, end)
