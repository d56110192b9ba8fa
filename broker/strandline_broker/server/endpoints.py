"""Opens the broker's listeners with their authentication, and determines the advertised addresses and rack.

The *advertised* address of a listener is the one that clients are told to connect to. It often differs from the address
on which the broker listens. The rack and the advertised addresses together are the broker's *placement*.

A broker cannot discover its rack or its external addresses. In Kubernetes, the operator derives them from the pod's node
and from Services. It writes them to an annotation that is mounted as a JSON file (`placement_file`, ADR 0008):

    {"rack": "zone-1", "advertised": {"EXTERNAL": {"host": "203.0.113.7", "port": 31234}}}

At startup the broker waits briefly for this file. `follow` announces later changes, with addresses and rack in one update.
Values that the file omits stay as configured. A missing, empty or invalid file changes nothing.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from strandline_cluster.model import Endpoint

if TYPE_CHECKING:
    from strandline_broker.authentication.inter_broker import InterBroker
    from strandline_broker.authentication.sasl import Outage, SaslService
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.config.listeners import ResolvedListener
    from strandline_broker.net.connection import Connection
    from strandline_broker.net.server import Server
    from strandline_broker.tasks import Tasks

    Guard = Callable[[Connection], None]

logger = logging.getLogger(__name__)
CHECK_INTERVAL_S = 1.0
_WAIT_INTERVAL_S = 0.1
_MAX_FILE_BYTES = 64 * 1024
_MAX_PORT = 65535


class Advertised(NamedTuple):
    """The advertised address of each listener, by name, and the rack if there is one."""

    listeners: dict[str, Endpoint]
    rack: str | None


class Endpoints:
    """The listeners of one broker. The `Server` closes them."""

    def __init__(
        self, config: BrokerConfig, server: Server, placement: PlacementFile, sasl: SaslService | None
    ) -> None:
        """`sasl` is the result of `start_sasl`."""
        self._config = config
        self._server = server
        self._placement = placement
        self._sasl = sasl

    async def open(self, inter_broker: InterBroker | None) -> None:
        """Open all listeners. Raises OSError with a message for the user if an address or a certificate is unusable.

        `inter_broker` authenticates connections to the inter-broker listener. Without it, they are accepted unchecked.
        """
        for listener in self._config.resolve_listeners():
            if listener.internal and inter_broker is not None:
                await self._server.open(listener.config(inter_broker.guard, inter_broker.tls))
            else:
                await self._server.open(listener.config(self._guard_of(listener)))

    def _guard_of(self, listener: ResolvedListener) -> Guard | None:
        """Return the function that makes a new connection authenticate, or None if the listener has no SASL."""
        if not listener.sasl_mechanisms:
            return None
        assert self._sasl is not None, "a SASL listener must not open without its service"
        return self._sasl.guard_of(listener)

    def advertised(self) -> Advertised:
        """Return the addresses and rack to advertise now."""
        placement = self._placement.current
        listeners = placement.advertise(self._config.resolve_listeners(), self._server.address)
        return Advertised(listeners, placement.rack or self._config.rack)

    def advertised_hosts(self) -> dict[str, str]:
        """Return the host that each listener advertises now."""
        return {name: endpoint.host for name, endpoint in self.advertised().listeners.items()}

    def bytes_by_user(self) -> dict[str, int] | None:
        """See `UserDirectory.bytes_by_user`. None without a SASL listener."""
        return self._sasl.bytes_by_user() if self._sasl is not None else None

    def authentication_outages(self) -> list[Outage]:
        """See `SaslService.outages`."""
        return self._sasl.outages() if self._sasl is not None else []

    def follow(self, tasks: Tasks, announce: Callable[[Advertised], Awaitable[None]]) -> None:
        """Call `announce` whenever the placement file changes, until `tasks` is cancelled."""

        async def follow_placement() -> None:
            has_changed = await self._placement.check()
            if has_changed:
                await announce(self.advertised())

        if self._config.placement_file:
            tasks.every(CHECK_INTERVAL_S, follow_placement)

    def close(self) -> None:
        """Cancel pending authentications. Call this after the connections are closed."""
        if self._sasl is not None:
            self._sasl.close()


@dataclass(frozen=True, slots=True)
class Placement:
    """The contents of the placement file. An omitted rack or listener keeps its configured value."""

    rack: str | None = None
    advertised: Mapping[str, Endpoint] = field(default_factory=dict)

    def advertise(
        self, listeners: Iterable[ResolvedListener], bound: Callable[[str], tuple[str, int]]
    ) -> dict[str, Endpoint]:
        """Return the advertised address of each listener. `bound` returns the address on which a listener listens."""
        endpoints = {}
        for listener in listeners:
            port = listener.advertised_port
            # Port 0 lets the operating system choose a port, so advertise the port that it has chosen.
            if port == 0:
                _, port = bound(listener.name)
            configured = Endpoint(listener.advertised_host, port)
            endpoints[listener.name] = self.advertised.get(listener.name, configured)
        return endpoints


def parse_placement(text: str) -> Placement:
    """Parse the placement file. Raises ValueError with a message for the log."""
    try:
        document = json.loads(text)
        rack = document.get("rack")
        advertised = {
            str(name).upper(): Endpoint(entry["host"], entry["port"])
            for name, entry in document.get("advertised", {}).items()
        }
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"invalid placement: {error!r}") from error
    for host, port in advertised.values():
        is_valid_host = isinstance(host, str) and host != ""
        is_valid_port = isinstance(port, int) and 0 < port <= _MAX_PORT
        if not is_valid_host or not is_valid_port:
            raise ValueError(f"invalid address: {host!r}, port {port!r}")
    if rack is not None and not isinstance(rack, str):
        raise ValueError(f"invalid rack: {rack!r}")
    return Placement(rack or None, advertised)


class PlacementFile:
    """Tracks the latest valid contents of the placement file. `current` is empty until the first successful read."""

    def __init__(
        self, path: str | None, run_blocking: Callable[[Callable[[], object]], Awaitable[object]]
    ) -> None:
        """`run_blocking` runs a function in a thread that may wait for a disk."""
        self._path = Path(path) if path else None
        self._run_blocking = run_blocking
        # The last text that was read, whether or not it was valid.
        self._text = ""
        self.current = Placement()

    async def wait(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for a placement. An unavailable operator must not keep a broker from starting."""
        if self._path is None:
            return
        retries = round(timeout_s / _WAIT_INTERVAL_S)
        for attempt in range(1 + retries):
            if attempt > 0:
                await asyncio.sleep(_WAIT_INTERVAL_S)
            has_placement = await self.check()
            if has_placement:
                return
        if timeout_s > 0:
            logger.warning("%s has no placement; using the configured rack and addresses", self._path)

    async def check(self) -> bool:
        """Read the file, and return whether `current` was replaced.

        A file that is missing, empty, unchanged or invalid leaves `current` as it is.
        """
        if self._path is None:
            return False
        text = str(await self._run_blocking(self._read)).strip()
        if text in ("", self._text):
            return False
        self._text = text  # even if invalid, so that the error is logged only once
        try:
            self.current = parse_placement(text)
        except ValueError as error:
            logger.error("ignoring %s: %s", self._path, error)
            return False
        logger.info("placement of this broker: %s", text)
        return True

    def _read(self) -> str:
        assert self._path is not None
        try:
            with self._path.open("rb") as file:
                return file.read(_MAX_FILE_BYTES).decode(errors="replace")
        except OSError:
            return ""  # not mounted yet, or being replaced; the next check retries
