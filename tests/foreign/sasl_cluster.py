"""`strandline dev` with SASL listeners, and the client configuration that Apache Kafka's Java tools need for them."""

import json
from pathlib import Path
from typing import Any

from tests.foreign.cluster import run_tool
from tests.harness.cli.commands import strandline
from tests.harness.net.certificates import Authority
from tests.harness.security.tokens import AUDIENCE, ISSUER, KEY_SET
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports

PASSWORD = "geheim =,x"
PROTOCOLS = ("SASL_PLAINTEXT", "SASL_SSL")
MODULES = {
    "PLAIN": "plain.PlainLoginModule",
    "SCRAM-SHA-256": "scram.ScramLoginModule",
    "SCRAM-SHA-512": "scram.ScramLoginModule",
}


class SaslCluster(DevCluster):
    """One broker with the users alice and bob. `overrides` are broker settings."""

    def __init__(self, directory: Path, **overrides: str) -> None:
        self.directory = directory
        self.ports = {protocol: reserve_ports() for protocol in PROTOCOLS}
        self._authority = Authority(directory)
        server = self._authority.issue("server", "localhost")
        users = directory / "users.yaml"
        for user in ("alice", "bob"):
            strandline("users", "add", user, "--file", users, "--password-stdin", stdin=f"{PASSWORD}\n")
        (directory / "keys.json").write_text(json.dumps(KEY_SET))
        settings = {
            "sasl_users_file": str(users),
            "sasl_enabled_mechanisms": ",".join((*MODULES, "OAUTHBEARER")),
            "sasl_oauthbearer_expected_audience": AUDIENCE,
            "sasl_oauthbearer_expected_issuer": ISSUER,
            "sasl_oauthbearer_jwks_endpoint_url": (directory / "keys.json").as_uri(),
            "ssl_certificate_file": server.cert_path,
            "ssl_key_file": server.key_path,
            "log_level": "DEBUG",
            **overrides,
        }
        options = [f"--listener={protocol}://localhost:{port}" for protocol, port in self.ports.items()]
        options += [f"--config={key}={value}" for key, value in settings.items()]
        super().__init__(directory / "data", options=tuple(options))

    def log(self) -> str:
        return (self.data_dir / "broker-0" / "broker.log").read_text()

    def properties(self, protocol: str, mechanism: str, password: str, user: str = "alice") -> str:
        """Write a client's configuration; return its path."""
        path = self.directory / f"{user}.properties"
        module = f"org.apache.kafka.common.security.{MODULES[mechanism]}"
        path.write_text(
            f"security.protocol={protocol}\nsasl.mechanism={mechanism}\n"
            f'sasl.jaas.config={module} required username="{user}" password="{password}";\n'
            f"ssl.truststore.type=PEM\nssl.truststore.location={self._authority.ca_path}\n"
        )
        return str(path)

    def java(self, protocol: str, main_class: str, *arguments: str, **options: Any) -> str:
        """Run a tool with `run_tool` against the listener of a protocol, and return its standard output."""
        server = ("--bootstrap-server", f"localhost:{self.ports[protocol]}")
        return run_tool(main_class, [*server, *arguments], **options).stdout.decode()
