"""Detects a cluster whose bootstrap address works while the addresses that its brokers advertise do not.

A Kafka client uses the *bootstrap* address only to request metadata. The metadata *advertises* an address for each
broker, and the client sends all further requests there. `connection.Target` calls `require_reachable` right after it
has received the metadata, so that the command fails early and explains why.

This happens behind `kubectl port-forward`, an SSH tunnel or a changed Docker port. A Kafka client retries such addresses
forever, so a command would appear to hang.
"""

import queue
import socket
import threading
import time
from collections.abc import Mapping
from itertools import islice

import click

_TIMEOUT_S = 10.0
"""How long to wait for any of the test connections to succeed."""
_MAX_PROBES = 16
"""The most brokers to test. Each test connection needs a thread."""

Address = tuple[str, int]


def explain_unreachable(broker_id: int, address: str, reason: str) -> str:
    """Return the cause and the next step for an advertised address that does not work."""
    return (
        f"broker {broker_id} advertises {address}, which is unreachable from here: {reason}. Kafka clients connect "
        "to the advertised addresses, so kubectl port-forward is not enough. Use a listener that advertises "
        "addresses for this machine, or run the command in a broker's pod with kubectl exec"
    )


def require_reachable(bootstrap: str, brokers: Mapping[int, Address]) -> None:
    """Raise ClickException if no broker accepts a TCP connection at its advertised address.

    `bootstrap` is the comma-separated list of addresses that has just worked. One reachable broker is enough, because
    this check looks for a wrong network path, not for a broker that is down.
    """
    advertised = {broker_id: format_address(host, port) for broker_id, (host, port) in brokers.items()}
    if not advertised:
        return
    bootstrap_addresses = bootstrap.split(",")
    if any(address in bootstrap_addresses for address in advertised.values()):
        return  # A broker advertises one of the bootstrap addresses, so no probe is needed.
    failure = _connect_to_any(dict(islice(brokers.items(), _MAX_PROBES)))
    if failure is not None:
        broker_id, reason = failure
        raise click.ClickException(
            f"{bootstrap} responds; {explain_unreachable(broker_id, advertised[broker_id], reason)}"
        )


def format_address(host: str, port: int) -> str:
    """Return `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _connect_to_any(brokers: Mapping[int, Address]) -> tuple[int, str] | None:
    """Connect to all brokers in parallel, and return None as soon as one connection succeeds.

    If none succeeds in time, return the id of one broker and the reason for its failure, for the error message.
    """
    results: queue.SimpleQueue[tuple[int, str] | None] = queue.SimpleQueue()

    def connect(broker_id: int) -> None:
        try:
            socket.create_connection(brokers[broker_id], _TIMEOUT_S).close()
        except (OSError, UnicodeError) as error:  # UnicodeError: the host name is invalid
            results.put((broker_id, getattr(error, "strerror", None) or str(error)))
        else:
            results.put(None)

    # Name resolution has no timeout, so the threads must not delay the exit.
    for broker_id in brokers:
        threading.Thread(target=connect, args=(broker_id,), daemon=True).start()
    deadline = time.monotonic() + _TIMEOUT_S
    # This is the result if no thread reports before the deadline.
    failure: tuple[int, str] | None = (min(brokers), "timed out")
    for _ in brokers:
        try:
            failure = results.get(timeout=max(0.0, deadline - time.monotonic()))
        except queue.Empty:
            break
        if failure is None:
            break
    return failure
