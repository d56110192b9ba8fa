"""ApiVersions (key 18), versions 0-4.

Differences from Kafka: the features (KIP-584) are `group.version`, `share.version` and `transaction.version`. Their levels
cannot be set; each is the highest that the broker supports. A request of an unknown version gets a v0 response with the
full API list.

Version notes: v3 flexible, client software name and version (INVALID_REQUEST if malformed) and features; v4 includes
features whose minimum level is 0.

A client starts every connection with this request, to learn which versions of each API the broker supports. The response
also lists *features*, which are protocols that need the support of the whole cluster. For each feature it has the range of
levels that this broker *supports*, and the *finalized* level, which is the one that clients may use.

The request is frequent and the response rarely changes. The handler therefore works on the request's raw bytes (its
*frame*), and keeps the encoded responses instead of building one each time.
"""

from typing import TYPE_CHECKING

from strandline_broker.api.context import BrokerApi
from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION
from strandline_protocol.api_versions import (
    FIRST_FLEXIBLE,
    MAX_VERSION,
    Features,
    build_api_versions_response,
    decode_api_versions,
    is_valid_software,
)
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.primitives import with_correlation_id

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection
    from strandline_cluster.views.cache import ClusterCache

KEY = ApiKey.API_VERSIONS

GROUP_VERSION = "group.version"
SHARE_VERSION = "share.version"
TRANSACTION_VERSION = "transaction.version"
_LEVELS = ((GROUP_VERSION, 1), (SHARE_VERSION, 1), (TRANSACTION_VERSION, EPOCH_PER_TRANSACTION))
_MAX_SOFTWARE_LENGTH = 255
"""The most characters of the client's software name and version that a connection keeps."""
_UNKNOWN_VERSION = -1
"""The cache key of the one response that all unknown versions share."""


def features(view: ClusterCache) -> Features:
    """Return the features for the response.

    Clients use the *epoch* to tell which of two responses has the newer levels. The levels can change only when a broker
    starts, and a starting broker creates or takes over its Lease in the cluster store. The epoch is therefore the number of
    Leases plus their takeovers, which all brokers compute alike.
    """
    return Features(
        supported=tuple((name, 0, level) for name, level in _LEVELS),
        finalized=_LEVELS,
        finalized_epoch=sum(lease.transitions + 1 for lease in view.leases.values()),
    )


class ApiVersionsHandler:
    """Responds from a cache that has one encoded response for each request version.

    The features depend on the broker's view of the cluster, so the cache is emptied whenever that view changes.
    """

    def __init__(self, broker: BrokerApi) -> None:
        self._broker = broker
        self._frames: dict[int, bytes] = {}
        # The version of the cluster view from which `_frames` were built.
        self._view_version = -1

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> bytes:
        """Handle a request of any version. Raises DecodeError."""
        version = header.api_version
        software = decode_api_versions(frame, header.body_offset, version)
        ranges = self._broker.registry.ranges
        # Only these versions name the client's software.
        if FIRST_FLEXIBLE <= version <= MAX_VERSION:
            if not is_valid_software(software):
                # This builds an INVALID_REQUEST response, which must not enter the cache.
                return build_api_versions_response(version, header.correlation_id, software, ranges)
            connection.client_software = (
                software.name[:_MAX_SOFTWARE_LENGTH],
                software.version[:_MAX_SOFTWARE_LENGTH],
            )
        if self._view_version != self._broker.view.version:
            self._view_version = self._broker.view.version
            self._frames.clear()
        key = version if 0 <= version <= MAX_VERSION else _UNKNOWN_VERSION
        cached = self._frames.get(key)
        if cached is None:
            # The correlation id 0 is a placeholder, which is replaced for each request below.
            cached = self._frames[key] = build_api_versions_response(
                version, 0, software, ranges, features(self._broker.view)
            )
        return with_correlation_id(cached, header.correlation_id)

    def close(self) -> None:
        """Do nothing, because this handler has no background work."""
