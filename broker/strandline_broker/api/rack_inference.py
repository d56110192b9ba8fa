"""Decides when a consumer without `client.rack` gets the rack of its address (docs/design/network.md#inferred-racks).

Such a consumer has not requested follower reads, and some clients hang or spin when they are redirected. A rack is
therefore *inferred* only for client libraries that are known to follow redirects. Any client can send such a library's
name, so the leader also serves every consumer that returns after a redirect.

A leader redirects such a consumer only if all of these hold:

- The listener is for clients, because repairs need a particular replica.
- The Fetch has version 11 or later, because older responses have no redirect.
- The client's software is on a fixed list. `tests/foreign/test_inferred_racks.py` runs the oldest listed versions.
- The connection's first Fetch is 5 s old, so that a short job sees all records that were acknowledged before its start.
- The connection got no inferred redirect for the partition in the last 10 s. This *pause* keeps a consumer from spinning.
- The broker remembers fewer than 50,000 pauses, because an evicted pause would let its consumer spin.

The pause never applies to explicit racks, because kafka-python returns to the leader after each response. A follower
sends such a consumer back with a redirect only if the Fetch has the current leader epoch, which shows that the consumer
has followed a redirect before. The commands send the rack `none`, because they stop at a partition's end, which a
follower learns late.
"""

import re
from collections import OrderedDict
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection

JAVA_SOFTWARE: Final = "apache-kafka-java"
"""The name that Java's clients report in ApiVersions."""
FIRST_VERSION_WITH_RACK: Final = 11
"""The first version of Fetch in which a consumer may read from a follower."""
INFER_AFTER_S: Final = 5.0
"""How long the leader serves a connection after its first Fetch. A follower's end offset is late, and a short job that
reads to the end must see every record that was acknowledged before its start."""
INFERRED_PAUSE_S: Final = 10.0
"""The minimum time between two redirects of a connection for one partition. Java also returns to the leader after a
rebalance, so a longer pause would keep much traffic between zones."""
MAX_PAUSES: Final = 50_000

_OLDEST_JAVA: Final = (3, 4, 0)
_OLDEST_CONFLUENT_JAVA: Final = (7, 4, 0)  # Confluent Platform's number for Kafka 3.4
_OLDEST_LIBRDKAFKA: Final = (2, 6, 1)
# A binding may append the version of librdkafka to its own, as in `1.2.0-librdkafka-2.8.0`.
_VERSION: Final = re.compile(r"(?:.*rdkafka-)?v?(?P<major>[0-9]+)\.(?P<minor>[0-9]+)(?:\.(?P<patch>[0-9]+))?")


class ConsumedPartition(NamedTuple):
    """One partition on one consumer's connection."""

    connection_id: int
    topic_id: bytes
    partition_index: int


@lru_cache(maxsize=256)
def follows_redirects(software_name: str, software_version: str) -> bool:
    """Return whether a client library, as ApiVersions names it, reliably moves to a follower and back."""
    if software_name == JAVA_SOFTWARE:
        oldest = _OLDEST_CONFLUENT_JAVA if software_version.endswith(("-ccs", "-ce")) else _OLDEST_JAVA
    elif is_librdkafka(software_name):
        oldest = _OLDEST_LIBRDKAFKA
    else:
        return False
    version = _parse_version(software_version)
    return version is not None and version >= oldest


@lru_cache(maxsize=256)
def stalls_at_followers(software_name: str, software_version: str) -> bool:
    """Return whether a client library can lose records after a redirect, so that even its own rack must be ignored.

    Before 2.6.1, librdkafka sends ListOffsets to the broker that it fetches from, and retries there although only the
    leader can respond. It needs that request to start without a committed offset. With `auto.offset.reset=latest`, it
    then skips all records that arrive until it returns to the leader, minutes later.
    """
    if not is_librdkafka(software_name):
        return False
    version = _parse_version(software_version)
    return version is not None and version < _OLDEST_LIBRDKAFKA


def is_librdkafka(software_name: str) -> bool:
    """Return whether a client that reports this name is librdkafka, or one of Confluent's bindings for it."""
    return software_name == "librdkafka" or software_name.startswith("confluent-kafka-")


def _parse_version(software_version: str) -> tuple[int, int, int] | None:
    version = _VERSION.match(software_version)
    if version is None:
        return None
    return int(version["major"]), int(version["minor"]), int(version["patch"] or 0)


class RackInference:
    """Limits the redirects of one broker's consumers that name no rack. Times are those of the event loop."""

    def __init__(self) -> None:
        self._first_fetch_at: dict[Connection, float] = {}
        # The pause that ends first is the first entry.
        self._paused_until: OrderedDict[ConsumedPartition, float] = OrderedDict()

    def applies_to(self, connection: Connection, fetch_version: int) -> bool:
        """Return whether a consumer's address has a rack, and the consumer can follow redirects."""
        if connection.subnet_rack is None or connection.listener.internal:
            return False
        if fetch_version < FIRST_VERSION_WITH_RACK:
            return False
        software = connection.client_software
        return software is not None and follows_redirects(*software)

    def infer_rack(self, connection: Connection, fetch_version: int, now: float) -> str | None:
        """Register a fetch without a rack. Return the rack to use for it, or None."""
        if not self.applies_to(connection, fetch_version):
            return None
        first_fetch_at = self._first_fetch_at.setdefault(connection, now)
        return connection.subnet_rack if now - first_fetch_at >= INFER_AFTER_S else None

    def admit_redirect(self, consumed: ConsumedPartition, now: float) -> bool:
        """Begin the pause that follows a redirect. Return False instead if the leader must serve the consumer."""
        pauses = self._paused_until
        while pauses and next(iter(pauses.values())) <= now:
            pauses.popitem(last=False)
        # A full table admits no redirect, because the consumer of an evicted pause could spin.
        if consumed in pauses or len(pauses) >= MAX_PAUSES:
            return False
        pauses[consumed] = now + INFERRED_PAUSE_S
        return True

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self._first_fetch_at.pop(connection, None)
