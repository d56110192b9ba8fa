"""The product's inter-broker connections over the simulated network, without TLS or authentication.

`SocketPeerConnection` and the internal listener's connections are the real ones. SCRAM is omitted, because its key
derivation costs 2 ms per connection and it has its own tests.
"""

from typing import TYPE_CHECKING

from strandline_broker.net.peers import PeerError, SocketPeerConnection

if TYPE_CHECKING:
    from tests.virtual.network import HostNetwork

REQUEST_TIMEOUT_S = 5.0
_MAX_RESPONSE_BYTES = 16 << 20


class SimPeers:
    """Implements `net.peers.Peers`."""

    def __init__(
        self,
        network: HostNetwork,
        client_id: str,
        *,
        pins_peers: bool = False,
        request_timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        """With `pins_peers`, the address from a Lease is used, as it is with a pinned certificate."""
        self._pins_peers = pins_peers
        self._request_timeout_s = request_timeout_s
        self._network = network
        self._client_id = client_id

    async def connect(
        self, host: str, port: int, certificate: str = "", address: str = ""
    ) -> SocketPeerConnection:
        """See `Peers.connect`."""
        assert not certificate, "nobody encrypts here"
        connect = self._network.connect_by_address if address and self._pins_peers else self._network.connect
        try:
            stream = await connect(host, port)
        except OSError as error:
            raise PeerError(str(error)) from error
        return SocketPeerConnection(
            stream,
            f"{host}:{port}",
            client_id=self._client_id,
            request_timeout_s=self._request_timeout_s,
            max_response_bytes=_MAX_RESPONSE_BYTES,
            buffer_bytes=_MAX_RESPONSE_BYTES,
        )
