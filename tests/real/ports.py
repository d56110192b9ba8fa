"""Ports for servers that cannot listen on port 0, because their address must be known first or survive a restart.

A reserved port stays bound to a socket that never listens, until this process exits. Linux does not assign a bound port to
a `bind` to port 0, to an outgoing connection or to another reservation. A server that sets SO_REUSEADDR can still listen on
it, and brokers, Java servers and Go servers all set that option.

The conformance plugins load this file by its path, so it imports only the standard library.
"""

import atexit
import socket
from contextlib import ExitStack

HTTP_PORT_OFFSET = 1000
_MAX_CANDIDATES = 1000
_reservations = ExitStack()
atexit.register(_reservations.close)


def reserve_ports(count: int = 1, *, http: bool = False) -> int:
    """Reserve `count` consecutive ports on all IPv4 addresses and return the first.

    With `http`, also reserve the HTTP ports that `strandline dev --port` derives from them.
    """
    offsets = [*range(1, count), *(range(HTTP_PORT_OFFSET, HTTP_PORT_OFFSET + count) if http else ())]
    for _ in range(_MAX_CANDIDATES):
        with ExitStack() as sockets:
            first = _bind(sockets, 0)
            try:
                for offset in offsets:
                    _bind(sockets, first + offset)
            except OSError, OverflowError:  # the port is in use, or above 65535
                continue
            _reservations.push(sockets.pop_all())
            return first
    raise OSError(f"found no {count} consecutive free ports")


def _bind(sockets: ExitStack, port: int) -> int:
    holder = sockets.enter_context(socket.socket())
    # The option is set after `bind`, so that `bind` fails on a port that another process has reserved.
    holder.bind(("", port))
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return holder.getsockname()[1]
