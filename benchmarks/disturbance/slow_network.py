"""Gives all loopback traffic the round trip between two zones. It needs root, TUN devices and `ip`.

In a new network namespace, a route leads the packets into a TUN device, and a child process writes each one back after
a delay. A proxy would miss the traffic between brokers, and many kernels lack netem.
"""

import ctypes
import fcntl
import os
import select
import struct
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.real.children import Child, Shared, run_in_real_time
from tests.real.systems import HOST, run_to_end

ROUND_TRIP_S = 0.001
_DEVICE = "zones"
_MTU_BYTES = 65_000
_CLONE_NEWNET = 0x4000_0000
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x4004_54CA, 0x1, 0x1000
_IPV4_SETTINGS = {
    f"{_DEVICE}/route_localnet": "1",
    f"{_DEVICE}/accept_local": "1",
    f"{_DEVICE}/rp_filter": "0",
    "all/rp_filter": "0",
}
_IP_COMMANDS = (
    "link set lo up",
    "address add 127.0.0.2/8 dev lo",  # getaddrinfo rejects IPv4 if 127.0.0.1 is the only such address
    f"link set {_DEVICE} mtu {_MTU_BYTES} txqueuelen 4000 up",
    # Packets that processes send use table 9 first. Packets that return from the device are delivered locally.
    "rule add pref 20 lookup local",
    "rule del pref 0",
    "rule add pref 10 iif lo lookup 9",
    f"route add {HOST} dev {_DEVICE} src {HOST} table 9",
)


class _Packet(NamedTuple):
    due_at: float
    content: bytes


@contextmanager
def between_zones() -> Iterator[None]:
    """Delay the traffic of this thread, and of the threads and processes that it starts in the block."""
    with _new_namespace(), Child(_return_packets, Shared).running():
        for name, value in _IPV4_SETTINGS.items():
            Path("/proc/sys/net/ipv4/conf", name).write_text(value)
        for command in _IP_COMMANDS:
            run_to_end(["ip", *command.split()])
        yield


@contextmanager
def _new_namespace() -> Iterator[None]:
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/proc/thread-self/ns/net").open("rb") as former:
        if libc.unshare(_CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot create a network namespace, which needs root")
        try:
            yield
        finally:
            if libc.setns(former.fileno(), _CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot leave the network namespace")


def _return_packets(shared: Shared) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", _DEVICE.encode(), _IFF_TUN | _IFF_NO_PI))
    run_in_real_time(os.getpid())
    shared.is_ready = True
    in_flight: deque[_Packet] = deque()
    while True:
        while in_flight and in_flight[0].due_at <= time.monotonic():
            os.write(device, in_flight.popleft().content)
        timeout_s = max(0, in_flight[0].due_at - time.monotonic()) if in_flight else None
        if select.select([device], [], [], timeout_s)[0]:
            in_flight.append(_Packet(time.monotonic() + ROUND_TRIP_S / 2, os.read(device, _MTU_BYTES)))
