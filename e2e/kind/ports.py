"""The ports through which the host reaches a kind cluster.

Docker Desktop runs containers in a virtual machine, so the host cannot reach the nodes' addresses. kind therefore maps
ports of 127.0.0.1 to fixed node ports. Kubernetes assigns node ports up to 30085 last, so other Services do not take them.
"""

import socket
import sys
from dataclasses import dataclass

from e2e.kind.programs import SetupError

LOOPBACK = "127.0.0.1"
KAFKA_NODE_PORT = 30000
PAGE_NODE_PORT = 30080
S3_NODE_PORT = 30081
_LOWEST_PORT, _HIGHEST_PORT = 1024, 65535


@dataclass(frozen=True)
class HostPorts:
    """`kafka_count` consecutive Kafka ports from `kafka`, and one port each for the web page and the S3 server."""

    kafka: int
    kafka_count: int

    @property
    def page(self) -> int:
        return self.kafka + 1000  # as with `strandline dev`

    @property
    def s3(self) -> int:
        return self.kafka + 2000

    def by_node_port(self) -> dict[int, int]:
        kafka = {KAFKA_NODE_PORT + index: self.kafka + index for index in range(self.kafka_count)}
        return {**kafka, PAGE_NODE_PORT: self.page, S3_NODE_PORT: self.s3}

    def busy(self) -> list[int]:
        """Return the ports that another program uses. Raises SetupError if the ports are out of range."""
        if self.kafka < _LOWEST_PORT or self.s3 > _HIGHEST_PORT:
            highest = _HIGHEST_PORT - (self.s3 - self.kafka)
            raise SetupError(f"PORT must be between {_LOWEST_PORT} and {highest}, not {self.kafka}")
        return [port for port in self.by_node_port().values() if not _is_free(port)]


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        # The option ignores closed connections. On macOS it would also ignore a server that listens on all addresses.
        if sys.platform == "linux":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return False
    return True
