"""Finds the rack at the other end of a connection, and selects the counter for the connection's bytes.

A cloud charges for the bytes between its zones, which are the brokers' racks. The setting `rack_subnets` gives the rack of
an address. A peer's Fetch request can also reveal its rack, because it names a follower or a consumer's `client.rack`.
"""

from ipaddress import IPv6Address, ip_address
from typing import TYPE_CHECKING

from strandline_broker.net.metrics import Zone
from strandline_cluster.settings.rack_subnets import NO_RACK, parse_rack_subnets

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.net.connection import Connection
    from strandline_cluster.views.view import ClusterView


class Zones:
    """Locates the peers of one broker. Its own rack is in its Lease, because the operator assigns it at run time."""

    def __init__(self, broker_id: int, view: ClusterView, rack_subnets: str) -> None:
        self._broker_id = broker_id
        self._view = view
        self._last_own_rack: str | None = None
        self._racks = parse_rack_subnets(rack_subnets)
        self._narrowest_first = sorted(self._racks, key=lambda subnet: -subnet.prefixlen)
        self.has_subnets = bool(self._racks)

    def rack_of(self, host: str) -> str | None:
        """Return the rack of the narrowest subnet that contains an IP address, or None."""
        try:
            address = ip_address(host)
        except ValueError:
            return None
        if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
            address = address.ipv4_mapped  # an IPv4 client of a dual-stack listener
        for subnet in self._narrowest_first:
            if address in subnet:
                rack = self._racks[subnet]
                return None if rack == NO_RACK else rack
        return None

    def locate_by_address(self, connection: Connection) -> None:
        """Set the rack and the counter of a new connection."""
        if self.has_subnets:
            connection.subnet_rack = self.rack_of(connection.peer[0])
            self._count_in_rack(connection, connection.subnet_rack)

    def apply_own_rack(self, connections: Iterable[Connection]) -> None:
        """Select the counters of the open connections again if this broker's rack has changed since the last call."""
        own_rack = self._rack_of_broker(self._broker_id)
        if own_rack != self._last_own_rack:
            self._last_own_rack = own_rack
            for connection in connections:
                self._count_in_rack(connection, connection.subnet_rack)

    def locate_follower(self, connection: Connection, follower_id: int) -> None:
        """Count a follower's further bytes by the rack in its Lease."""
        self._count_in_rack(connection, self._rack_of_broker(follower_id))

    def locate_consumer(self, connection: Connection, rack: str) -> None:
        """Count a consumer's further bytes by its `client.rack`, unless its address shows where the bytes go.

        A rack without a broker may be a misspelling of any rack, so it remains unknown.
        """
        if connection.subnet_rack is None and any(lease.rack == rack for lease in self._view.leases.values()):
            self._count_in_rack(connection, rack)

    def _rack_of_broker(self, broker_id: int) -> str | None:
        lease = self._view.leases.get(broker_id)
        return lease.rack if lease is not None else None

    def _count_in_rack(self, connection: Connection, rack: str | None) -> None:
        own_rack = self._rack_of_broker(self._broker_id)
        if rack and own_rack:
            connection.count_bytes_in_zone(Zone.SAME if rack == own_rack else Zone.OTHER)
