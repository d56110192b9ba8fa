"""Compressed replication over real sockets, with TLS and SCRAM, which the simulated network lacks."""

import gc
import math

from tests.harness.brokers.in_process import run_on_real_time, until
from tests.harness.replica.compressed import TEXT, with_replicas

from strandline_broker.net.peers import SocketPeerConnection


def streams_from(leader):
    """Return the open connections that have received a compressed response from a broker."""
    port = leader.view.leases[leader.config.broker_id].listeners["INTERNAL"].port
    connections = [candidate for candidate in gc.get_objects() if type(candidate) is SocketPeerConnection]
    return [
        connection
        for connection in connections
        if connection._name.endswith(f":{port}") and connection._decompressor is not None
    ]


def test_a_stream_continues_after_reauthentication(tmp_path):
    async def scenario(replicas):
        too_large = TEXT * 200
        await replicas.write(too_large, TEXT)
        connections = streams_from(replicas.three.leader())
        assert len(connections) == 2
        for connection in connections:
            connection.reauthenticate_at = 0.0
        await until(lambda: all(0 < connection.reauthenticate_at < math.inf for connection in connections))
        saved_bytes = replicas.saved_bytes
        await replicas.write(TEXT * 100, too_large, TEXT)
        assert replicas.saved_bytes - saved_bytes > 150 * len(TEXT), "not both followers use compression"
        assert not any(connection.closed for connection in connections)

    run_on_real_time(with_replicas(scenario, tmp_path, inter_broker_encryption="true"))
