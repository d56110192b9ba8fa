"""Brokers with a secured listener: TLS, SCRAM authentication, and authorization against a hundred ACLs.

Topics are created over a separate plaintext listener, whose clients are super users.
"""

import secrets
from pathlib import Path

from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from tests.real.clients.login import MECHANISM, Login
from tests.real.ports import reserve_ports
from tests.real.systems import HOST, Strandline

from strandline_broker.authentication.peer_tls import make_key

RULES = 100
AUTHORIZATION = {
    "authorizer_class_name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super_users": "User:ANONYMOUS",
}
_TIMEOUT_S = 60.0


def _key_file(directory: Path) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / "listener.pem"
    path.write_bytes(make_key(HOST))
    return path


def create_acls(bootstrap: str, user: str) -> None:
    """Create many ACLs, of which only the last give the user access to the benchmark's resources."""

    def rule(kind: ResourceType, prefix: str) -> AclBinding:
        return AclBinding(
            kind,
            prefix,
            ResourcePatternType.PREFIXED,
            f"User:{user}",
            "*",
            AclOperation.ALL,
            AclPermissionType.ALLOW,
        )

    rules = [rule(ResourceType.TOPIC, f"team-{number}.") for number in range(RULES - 4)]
    rules += [rule(ResourceType.TRANSACTIONAL_ID, "bench-"), rule(ResourceType.GROUP, "bench-")]
    rules += [rule(ResourceType.GROUP, "strandline-"), rule(ResourceType.TOPIC, "bench-")]
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for made in admin.create_acls(rules, request_timeout=_TIMEOUT_S).values():
        made.result(_TIMEOUT_S)


class SecuredStrandline(Strandline):
    """`strandline dev` with a secured listener."""

    def __init__(self, directory: Path, label: str) -> None:
        self.login = Login("load", secrets.token_hex(16))
        self.client_port = reserve_ports()
        key, users = _key_file(directory), directory / "users.yaml"
        users.write_text(f"users: {{{self.login.user}: {{password: {self.login.password}}}}}\n")
        config = {
            "ssl_certificate_file": str(key),
            "ssl_key_file": str(key),
            "sasl_users_file": str(users),
            "sasl_enabled_mechanisms": MECHANISM,
            **AUTHORIZATION,
        }
        listener = f"SASL_SSL://{HOST}:{self.client_port}"
        super().__init__(directory, "Replicated", config, options=("--listener", listener))
        self.label = label

    def start(self) -> None:
        """Start the broker and create the ACLs."""
        super().start()
        create_acls(self.bootstrap, self.login.user)
