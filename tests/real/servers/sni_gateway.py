"""A gateway for TLSRoutes: a real haproxy that selects the backend by the server name of the TLS handshake."""

import contextlib
import shutil
import socket
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
_DEFAULTS = """\
global
  maxconn 256
defaults
  mode tcp
  timeout connect 30s
  timeout client 600s
  timeout server 600s
"""


@contextlib.contextmanager
def gateway(
    listener: socket.socket,
    routes: Iterable[Mapping[str, Any]],
    backends: Mapping[tuple[str, int], list[str]],
    directory: Path,
) -> Iterator[None]:
    """Serve the routes on a listening socket. `backends` has the addresses of each Service name and port."""
    frontend = [
        "frontend gateway",
        f"  bind fd@{listener.fileno()}",
        "  tcp-request inspect-delay 30s",
        "  tcp-request content accept if { req.ssl_hello_type 1 }",
    ]
    sections = []
    for route in routes:
        name, (rule,) = route["metadata"]["name"], route["spec"]["rules"]
        frontend.append(
            f"  use_backend {name} if {{ req.ssl_sni -i {' '.join(route['spec']['hostnames'])} }}"
        )
        addresses = [address for ref in rule["backendRefs"] for address in backends[ref["name"], ref["port"]]]
        sections += [f"backend {name}", *(f"  server s{n} {address}" for n, address in enumerate(addresses))]
    config = directory / "haproxy.cfg"
    config.write_text(_DEFAULTS + "\n".join([*frontend, *sections, ""]))
    assert HAPROXY is not None
    with subprocess.Popen([HAPROXY, "-db", "-f", str(config)], pass_fds=[listener.fileno()]) as process:
        try:
            yield
            assert process.poll() is None, "haproxy has exited"
        finally:
            process.kill()


@contextlib.contextmanager
def wildcard_dns(domain: str) -> Iterator[set[tuple[str, int]]]:
    """Resolve every name in the domain to 127.0.0.1 in this process, and yield the hosts and ports that were looked up."""
    resolve, seen = socket.getaddrinfo, set()

    def getaddrinfo(host: Any, port: Any, *arguments: Any, **options: Any) -> Any:
        if str(host).endswith(f".{domain}"):
            seen.add((host, int(port)))
            host = "127.0.0.1"
        return resolve(host, port, *arguments, **options)

    with mock.patch("socket.getaddrinfo", getaddrinfo):
        yield seen
