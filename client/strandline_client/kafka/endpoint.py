"""Describes where a Kafka cluster is and how to authenticate to it, for Strandline's own Kafka client.

An `Endpoint` comes from the options of a command, or from a properties file such as this one:

    bootstrap.servers=kafka-0:9093,kafka-1:9093
    security.protocol=SASL_SSL
    sasl.mechanism=SCRAM-SHA-512

An endpoint holds only text. `connections` uses it to open connections, and `security` interprets its TLS and SASL
settings.
"""

import contextlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from strandline_client.errors import CommandError
from strandline_client.kafka import security
from strandline_client.kafka import settings as client_settings

Address = tuple[str, int]
"""A broker's host and port."""
_SERVERS: Final = "bootstrap.servers"
_DEFAULT_PORT: Final = 9092
_MAX_PORT: Final = 65_535
_MAX_FILE_BYTES: Final = 1 << 20
"""How much of a properties file is searched for an unsupported kind of authentication."""
_UNSUPPORTED_LOGINS: Final = {
    "Kerberos": rb"Krb5LoginModule",
    "AWS IAM": rb"software\.amazon\.msk\.auth\.iam",
}
"""The kinds of authentication that need Java, each with a pattern for the class name that reveals it in a file."""
_BARE_IPV6: Final = re.compile(r"([0-9a-fA-F]*:){2,7}[0-9a-fA-F]*")
"""An IPv6 address without brackets, such as `::1`. Its last group must not be mistaken for a port."""
_ADDRESS: Final = re.compile(r"(?:\w+://)?(?:\[(?P<ipv6>[^]]+)]|(?P<host>[^:/]+))(?::(?P<port>[0-9]{1,5}))?")
"""A host or a bracketed IPv6 address, with an optional port. A prefix such as `SSL://` is accepted and ignored."""


@dataclass(frozen=True)
class Endpoint:
    """Bootstrap servers, and client settings in librdkafka's names."""

    servers: str
    """The value of `bootstrap.servers`: addresses that are separated by commas or spaces."""
    settings: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The other settings. They may contain passwords, so the object's repr omits them."""

    @classmethod
    def from_file(cls, path: Path) -> Endpoint:
        """Read the properties file of a Java or librdkafka client. Raises CommandError."""
        try:
            values = client_settings.load(path).values
        except CommandError:
            # If the file needs Kerberos or AWS IAM, that is the more helpful error.
            _reject_unsupported_login(path)
            raise
        client_settings.reject_misspelling(values, _SERVERS)
        servers = values.pop(_SERVERS, "")
        if not servers:
            raise CommandError(f"{path}: set {_SERVERS}=HOST:PORT")
        return cls(servers, values)

    def validate(self) -> None:
        """Raise CommandError for settings with which no connection can succeed."""
        self.addresses()
        # Getting an OAuth token can fail temporarily, so such a failure would not prove that the settings are wrong.
        if not security.uses_token(self.settings):
            security.load(self.settings)

    def addresses(self) -> list[Address]:
        """Return the bootstrap addresses. Raises CommandError."""
        addresses = []
        servers = re.findall(r"[^,\s]+", self.servers)
        if not servers:
            servers = [""]  # An empty list is reported like an invalid address.
        for server in servers:
            bracketed = f"[{server}]" if _BARE_IPV6.fullmatch(server) else server
            match = _ADDRESS.fullmatch(bracketed)
            if match is None or int(match["port"] or 0) > _MAX_PORT:
                # An `@` suggests `user:password@host`, and the error must not reveal the password. A password that
                # contains a comma is spread over several list entries, so the message shows no entry at all.
                if "@" in self.servers:
                    raise CommandError(
                        f"{_SERVERS}: an address is not HOST:PORT; remove the part up to @, and put the user name "
                        "and the password into the client's properties"
                    )
                raise CommandError(f"{_SERVERS}: {server!r} is not HOST:PORT")
            addresses.append((match["ipv6"] or match["host"], int(match["port"] or _DEFAULT_PORT)))
        return addresses


def _reject_unsupported_login(path: Path) -> None:
    """Raise CommandError if a file that cannot be loaded names a login that needs Java."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        data = file.read(_MAX_FILE_BYTES)
        for name, pattern in _UNSUPPORTED_LOGINS.items():
            # The prefix of the pattern excludes comments, which start with `#` or `!` in a properties file.
            if re.search(rb"(?m)^[^#!\n]*" + pattern, data):
                raise CommandError(
                    f"{path}: {name} is not supported; give the copier a SCRAM, PLAIN, OAuth or certificate login"
                )
