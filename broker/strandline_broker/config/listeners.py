"""Parses and validates Kafka-style listener settings, which define where a broker listens and what it advertises.

A *listener* is a named address on which the broker accepts connections. Its *advertised* address is the one that
clients are told to connect to, which differs if the broker listens on all interfaces or is behind a proxy. Several
settings each describe one aspect of all listeners. `resolve` joins them by listener name, checks that they agree, and
returns one `ResolvedListener` for each name.

`listeners` and `advertised.listeners` have the form `NAME://host:port,...`, and `listener.security.protocol.map` has the
form `NAME:PROTOCOL,...`. Certificate files are given as `NAME=value,...`, or as one value for all listeners.

Source: Apache Kafka 4.2, `SocketServerConfigs.listenerListToEndPoints`, `KafkaConfig.validateValues`.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline_broker.net.server import ListenerConfig
from strandline_broker.net.tls import TlsConfig, TlsSource
from strandline_broker.security.exchange import MECHANISMS

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection

PLAINTEXT = "PLAINTEXT"
SSL = "SSL"
SASL_PLAINTEXT = "SASL_PLAINTEXT"
SASL_SSL = "SASL_SSL"
SECURITY_PROTOCOLS = (PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL)
_TLS = (SSL, SASL_SSL)
_SASL = (SASL_PLAINTEXT, SASL_SSL)
CLIENT_AUTH = ("none", "requested", "required")
WILDCARD_HOSTS = ("0.0.0.0", "::")  # noqa: S104 - recognised, not bound

_ENDPOINT = re.compile(
    r"(?P<name>[A-Za-z0-9_-]+)://"
    r"(?:\[(?P<ipv6>[0-9A-Fa-f:.%]+)\]|(?P<host>[^\s:/\[\]]*))"
    r":(?P<port>[0-9]{1,5})"
)


@dataclass(frozen=True, slots=True)
class ListenAddress:
    """`NAME://host:port`. An empty host means every interface; port 0 means any free port."""

    name: str
    host: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedListener:
    """A fully resolved listener.

    An `advertised_port` of 0 means the bound port. `internal` marks the inter-broker listener, which has its own
    authentication and encryption (`authentication.inter_broker`). If `sasl_mechanisms` is not empty, clients must use
    one of them.
    """

    name: str
    host: str
    port: int
    advertised_host: str
    advertised_port: int
    security_protocol: str = PLAINTEXT
    internal: bool = False
    certificate_file: str | None = None
    key_file: str | None = None
    client_ca_file: str | None = None
    client_auth: str = "none"
    sasl_mechanisms: tuple[str, ...] = ()

    @property
    def tls(self) -> bool:
        """Whether the security protocol uses TLS."""
        return self.security_protocol in _TLS

    def config(
        self, connected: Callable[[Connection], None] | None, tls: TlsConfig | TlsSource | None = None
    ) -> ListenerConfig:
        """Return the network layer's configuration. `connected` is called with every new connection.

        `tls` is for the inter-broker listener, which has no configured certificate files.
        """
        if self.tls:
            assert self.certificate_file is not None
            assert self.key_file is not None
            tls = TlsConfig(
                self.certificate_file,
                self.key_file,
                self.client_ca_file if self.client_auth != "none" else None,
                client_required=self.client_auth == "required",
            )
        return ListenerConfig(
            self.name,
            self.host,
            self.port,
            internal=self.internal,
            tls=tls,
            connected=connected,
        )


def _split_list(text: str) -> list[str]:
    """Return the items of a comma-separated list, without surrounding spaces and without empty items."""
    items = [item.strip() for item in text.split(",")]
    return [item for item in items if item]


def parse_endpoints(text: str, key: str) -> tuple[ListenAddress, ...]:
    """Parse a comma-separated list of endpoints; `key` names the setting in errors. Raises ValueError."""
    endpoints = []
    for item in _split_list(text):
        match = _ENDPOINT.fullmatch(item)
        if match is None:
            raise ValueError(f"{key}: {item!r} is not NAME://host:port (IPv6 addresses go in brackets)")
        port = int(match["port"])
        if port > 65535:
            raise ValueError(f"{key}: port {port} of {item!r} is above 65535")
        host = match["ipv6"] or match["host"]
        endpoints.append(ListenAddress(match["name"].upper(), host, port))
    names = [endpoint.name for endpoint in endpoints]
    for name in names:
        if names.count(name) > 1:
            raise ValueError(
                f"{key}: two listeners are named {name}; each listener must have a different name"
            )
    return tuple(endpoints)


def parse_protocol_map(text: str) -> dict[str, str]:
    """Parse `NAME:PLAINTEXT,NAME:SASL_SSL`. Raises ValueError."""
    # A listener that is named after a protocol, such as SSL, uses that protocol unless the map has an entry for it.
    protocols = {name: name for name in SECURITY_PROTOCOLS}
    for item in _split_list(text):
        name, colon, protocol = item.partition(":")
        if not colon or not name.strip() or not protocol.strip():
            raise ValueError(f"listener_security_protocol_map: {item!r} is not NAME:PROTOCOL")
        protocol = protocol.strip().upper()
        if protocol not in SECURITY_PROTOCOLS:
            raise ValueError(
                f"listener_security_protocol_map: {protocol!r} is not supported; use "
                f"{', '.join(SECURITY_PROTOCOLS[:-1])} or {SECURITY_PROTOCOLS[-1]}"
            )
        protocols[name.strip().upper()] = protocol
    return protocols


def parse_per_listener(text: str | None, key: str, names: tuple[str, ...]) -> dict[str, str]:
    """Parse `NAME=value,...`. A single value without a name applies to every listener. Raises ValueError."""
    if not text:
        return {}
    if "=" not in text:
        return dict.fromkeys(names, text.strip())
    values = {}
    for item in _split_list(text):
        name, equals, value = item.partition("=")
        name = name.strip().upper()
        if not equals or name not in names:
            raise ValueError(f"{key}: {item!r} does not name a listener; there are {', '.join(names)}")
        values[name] = value.strip()
    return values


def parse_mechanisms(text: str, protocols: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Parse `PLAIN,SCRAM-SHA-256` for all SASL listeners, or `NAME=PLAIN+SCRAM-SHA-256,NAME=...`.

    `protocols` has the protocol of each listener. Raises ValueError.
    """
    key = "sasl_enabled_mechanisms"
    names = tuple(name for name, protocol in protocols.items() if protocol in _SASL)
    if "=" not in text:
        text = text.replace(",", "+")  # one list for all listeners may use either separator
    mechanisms = {}
    for name, listed in parse_per_listener(text, key, names).items():
        enabled = [item.strip().upper() for item in listed.split("+") if item.strip()]
        for mechanism in enabled:
            if mechanism not in MECHANISMS:
                raise ValueError(f"{key}: {mechanism!r} is not supported; use {', '.join(MECHANISMS)}")
        mechanisms[name] = tuple(dict.fromkeys(enabled))  # without duplicates
    for name in names:
        if not mechanisms.get(name):
            raise ValueError(f"{key}: listener {name} needs at least one of {', '.join(MECHANISMS)}")
    return mechanisms


def parse_client_auth(text: str, protocols: Mapping[str, str]) -> dict[str, str]:
    """Parse `required` for all SSL listeners, or `NAME=required,...`. Raises ValueError.

    As in Kafka, a SASL_SSL listener requests client certificates only if it is named explicitly.
    """
    key = "ssl_client_auth"
    tls_listeners = tuple(name for name, protocol in protocols.items() if protocol in _TLS)
    is_for_all_listeners = "=" not in text
    modes = parse_per_listener(text, key, tls_listeners)
    for name, value in modes.items():
        if value not in CLIENT_AUTH:
            raise ValueError(f"{key}: {value!r} is not one of {', '.join(CLIENT_AUTH)}")
        if is_for_all_listeners and protocols[name] == SASL_SSL:
            modes[name] = "none"
    # Without a TLS listener, the loop has not checked the value.
    if not modes and is_for_all_listeners and text not in CLIENT_AUTH:
        raise ValueError(f"{key}: {text!r} is not one of {', '.join(CLIENT_AUTH)}")
    return modes


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSettings:
    """The unparsed settings that define the listeners."""

    listeners: str
    advertised_listeners: str | None
    protocol_map: str
    inter_broker_listener_name: str | None
    certificate_files: str | None
    key_files: str | None
    client_ca_files: str | None
    client_auth: str
    sasl_mechanisms: str


def resolve(settings: ListenerSettings, default_host: str) -> tuple[ResolvedListener, ...]:
    """Return the listeners, checked against each other.

    `default_host` is advertised for a listener without a host. Raises ValueError with a user-facing message.
    """
    endpoints = parse_endpoints(settings.listeners, "listeners")
    if not endpoints:
        raise ValueError("listeners: at least one listener is needed, for example PLAINTEXT://0.0.0.0:9092")
    names = tuple(endpoint.name for endpoint in endpoints)
    _check_ports(endpoints)
    advertised = _advertised_addresses(settings.advertised_listeners, endpoints)
    protocol_map = parse_protocol_map(settings.protocol_map)
    internal_name = _internal_name(settings.inter_broker_listener_name, names)
    certificates = parse_per_listener(settings.certificate_files, "ssl_certificate_file", names)
    keys = parse_per_listener(settings.key_files, "ssl_key_file", names)
    client_cas = parse_per_listener(settings.client_ca_files, "ssl_client_ca_file", names)
    protocols = _protocols_of(names, protocol_map, internal_name)
    client_auth = parse_client_auth(settings.client_auth, protocols)
    mechanisms = parse_mechanisms(settings.sasl_mechanisms, protocols)

    listeners = []
    for endpoint in endpoints:
        name = endpoint.name
        tls = protocols[name] in _TLS
        if tls and not (certificates.get(name) and keys.get(name)):
            raise ValueError(
                f"listener {name} is {protocols[name]}: set ssl_certificate_file and ssl_key_file for it"
            )
        auth_mode = client_auth.get(name, "none")
        if auth_mode != "none" and not client_cas.get(name):
            raise ValueError(f"ssl_client_auth={auth_mode}: set ssl_client_ca_file for listener {name}")
        listeners.append(
            ResolvedListener(
                name=name,
                host=endpoint.host,  # as in Kafka, an empty host means all IPv4 and IPv6 addresses
                port=endpoint.port,
                advertised_host=advertised[name].host or default_host,
                advertised_port=advertised[name].port,
                security_protocol=protocols[name],
                internal=name == internal_name,
                certificate_file=certificates.get(name) if tls else None,
                key_file=keys.get(name) if tls else None,
                client_ca_file=client_cas.get(name) if tls else None,
                client_auth=auth_mode,
                sasl_mechanisms=mechanisms.get(name, ()),
            )
        )
    if all(listener.internal for listener in listeners):
        raise ValueError("listeners: the only listener is the one between brokers; clients need one as well")
    return tuple(listeners)


def _internal_name(configured: str | None, names: tuple[str, ...]) -> str | None:
    """Return the name of the inter-broker listener in upper case, or None if there is none. Raises ValueError."""
    if configured is None:
        return None
    if configured.upper() not in names:
        raise ValueError(
            f"inter_broker_listener_name: {configured!r} is not one of the listeners {', '.join(names)}"
        )
    return configured.upper()


def _protocols_of(
    names: tuple[str, ...], protocol_map: Mapping[str, str], internal_name: str | None
) -> dict[str, str]:
    """Return the security protocol of each listener. The inter-broker listener needs no entry. Raises ValueError."""
    protocols = {}
    for name in names:
        if name in protocol_map:
            protocols[name] = protocol_map[name]
        elif name == internal_name:
            protocols[name] = PLAINTEXT
        else:
            raise ValueError(f"listener_security_protocol_map: no security protocol for listener {name}")
    if internal_name is not None and protocols[internal_name] != PLAINTEXT:
        raise ValueError(
            f"listener {internal_name} is between brokers, which have their own authentication and encryption "
            "(inter_broker_token_file, inter_broker_encryption): leave it out of listener_security_protocol_map"
        )
    return protocols


def _check_ports(endpoints: tuple[ListenAddress, ...]) -> None:
    seen: set[tuple[str, int]] = set()
    for endpoint in endpoints:
        address = (endpoint.host, endpoint.port)
        # Port 0 selects any free port, so several listeners may use it.
        if endpoint.port and address in seen:
            raise ValueError(f"listeners: two listeners use port {endpoint.port}; each must have its own")
        seen.add(address)


def _advertised_addresses(
    text: str | None, endpoints: tuple[ListenAddress, ...]
) -> Mapping[str, ListenAddress]:
    """Return each listener's advertised address, which defaults to the address that it listens on."""
    advertised = {endpoint.name: endpoint for endpoint in endpoints}
    for address in parse_endpoints(text or "", "advertised_listeners"):
        if address.name not in advertised:
            raise ValueError(
                f"advertised_listeners: {address.name} is not one of the listeners {', '.join(advertised)}"
            )
        advertised[address.name] = address
    for address in advertised.values():
        if address.host in WILDCARD_HOSTS:
            raise ValueError(
                f"advertised_listeners: clients cannot connect to {address.host}; set a host for {address.name} "
                "that they can reach, for example "
                f"{address.name}://localhost:{address.port}"
            )
    return advertised
