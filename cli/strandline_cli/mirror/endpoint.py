"""Where a cluster is and how to authenticate to it."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import click

from strandline_cli.client import settings as client_settings
from strandline_cli.client.admin import python_settings
from strandline_cli.client.connection import Target

Address = tuple[str, int]
_SERVERS: Final = "bootstrap.servers"
_DEFAULT_PORT: Final = 9092
_MAX_PORT: Final = 65_535
_MAX_FILE_BYTES: Final = 1 << 20
_UNSUPPORTED_LOGINS: Final = {
    "Kerberos": rb"Krb5LoginModule",
    "AWS IAM": rb"software\.amazon\.msk\.auth\.iam",
}
_ADDRESS: Final = re.compile(r"(?:\w+://)?(?:\[(?P<ipv6>[^]]+)]|(?P<host>[^:/]+))(?::(?P<port>[0-9]{1,5}))?")


@dataclass(frozen=True)
class Endpoint:
    """Bootstrap servers, and client settings in librdkafka's names."""

    servers: str
    settings: Mapping[str, str] = field(default_factory=dict, repr=False)

    @classmethod
    def from_file(cls, path: Path) -> Endpoint:
        """Read the properties file of a Java or librdkafka client. Raises ClickException."""
        try:
            values = client_settings.load(path).values
        except click.ClickException:
            _reject_unsupported_login(path)
            raise
        client_settings.reject_misspelling(values, _SERVERS)
        servers = values.pop(_SERVERS, "")
        if not servers:
            raise click.ClickException(f"{path}: set {_SERVERS}=HOST:PORT")
        return cls(servers, values)

    @classmethod
    def from_target(cls, target: Target) -> Endpoint:
        """Return the cluster that a command's options select. Raises ClickException."""
        return cls(target.addresses, target.settings)

    def validate(self) -> None:
        """Raise ClickException for settings with which no connection can succeed."""
        self.addresses()
        if not any(name.startswith("sasl.oauthbearer.") for name in self.settings):
            python_settings.translate(self.settings)

    def addresses(self) -> list[Address]:
        """Return the bootstrap addresses. Raises ClickException."""
        found = []
        for server in re.findall(r"[^,\s]+", self.servers) or [""]:
            match = _ADDRESS.fullmatch(server)
            if match is None or int(match["port"] or 0) > _MAX_PORT:
                raise click.ClickException(f"{_SERVERS}: {server!r} is not HOST:PORT")
            found.append((match["ipv6"] or match["host"], int(match["port"] or _DEFAULT_PORT)))
        return found


def _reject_unsupported_login(path: Path) -> None:
    """Raise ClickException if a file that cannot be loaded names a login that needs Java."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        data = file.read(_MAX_FILE_BYTES)
        for name, pattern in _UNSUPPORTED_LOGINS.items():
            if re.search(rb"(?m)^[^#!\n]*" + pattern, data):
                raise click.ClickException(
                    f"{path}: {name} is not supported; give the copier a SCRAM, PLAIN, OAuth or certificate login"
                )
