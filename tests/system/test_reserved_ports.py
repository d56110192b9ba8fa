"""No other process gets a port between its choice and the moment when its broker listens."""

import os
import signal
import socket
from pathlib import Path

import pytest
from tests.real.dev_cluster import DevCluster
from tests.real.ports import HTTP_PORT_OFFSET, reserve_ports
from tests.real.waiting import wait_for


def assert_reserved(port: int) -> None:
    with socket.socket() as other, pytest.raises(OSError, match="Address already in use"):
        other.bind(("127.0.0.1", port))


def test_a_broker_keeps_its_port_while_it_is_down(tmp_path: Path) -> None:
    with DevCluster(tmp_path) as cluster:
        supervisor = cluster.supervisor_pid
        broker = cluster.wait_for_broker()
        os.kill(supervisor, signal.SIGSTOP)  # so that it does not restart the broker yet
        try:
            os.kill(broker, signal.SIGKILL)
            # The sockets of a process are closed when its last thread has exited.
            wait_for(
                lambda: (
                    cluster.broker_pid() is None and len(list(Path(f"/proc/{broker}/task").iterdir())) == 1
                )
            )
            assert_reserved(int(cluster.bootstrap.rpartition(":")[2]))
        finally:
            os.kill(supervisor, signal.SIGCONT)


def test_a_server_can_listen_on_a_port_that_the_harness_has_reserved() -> None:
    first = reserve_ports(2, http=True)
    for port in (first, first + 1, first + HTTP_PORT_OFFSET, first + HTTP_PORT_OFFSET + 1):
        socket.create_server(("127.0.0.1", port)).close()
        assert_reserved(port)
