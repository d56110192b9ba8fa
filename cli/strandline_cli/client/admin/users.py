"""Queries and changes the SCRAM credentials of users (KIP-554), for `strandline users`.

A user has up to one *credential* for each *mechanism*, which is SCRAM-SHA-256 or SCRAM-SHA-512. A credential consists
of a random salt, an iteration count, and the hash of the password that results from both. This module computes the
hash, so brokers never receive the password.

librdkafka has these requests too, but confluent-kafka 2.16 crashes if DescribeUserScramCredentials is denied. They
therefore go through Strandline's own client.
"""

import hashlib
import secrets
from collections.abc import Collection
from typing import Any, Final

from strandline_broker.security.users import ScramMechanism
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, check
from strandline_client.kafka.requests.access import list_scram_users
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

_MECHANISMS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
"""The number of each mechanism in Kafka's protocol."""
_SALT_BYTES: Final = 32


def list_users(admin: ProtocolAdmin) -> dict[str, list[str]]:
    """Return each user's mechanisms. This needs the permission Describe on the cluster."""
    return {
        user: [name for name, number in _MECHANISMS.items() if number in numbers]
        for user, numbers in admin.call(list_scram_users).items()
    }


def set_password(admin: ProtocolAdmin, name: str, password: str, mechanism: str, iterations: int) -> None:
    """Create or replace a user's credential for one mechanism.

    Kafka accepts only one change per user in a request, so the caller calls this once for each mechanism. More
    `iterations` make the password slower to guess from its hash, and also make each authentication slower for the
    client.
    """
    salt = secrets.token_bytes(_SALT_BYTES)
    salted = hashlib.pbkdf2_hmac(ScramMechanism(mechanism).hash_name, password.encode(), salt, iterations)
    credential = {
        "name": name,
        "mechanism": _MECHANISMS[mechanism],
        "iterations": iterations,
        "salt": salt,
        "salted_password": salted,
    }
    check(_send_change(admin, {"upsertions": [credential]}))


def delete_credentials(admin: ProtocolAdmin, name: str, mechanisms: Collection[str]) -> None:
    """Delete a user's credentials for these mechanisms, if they exist."""
    for mechanism in mechanisms:
        result = _send_change(admin, {"deletions": [{"name": name, "mechanism": _MECHANISMS[mechanism]}]})
        if result.error_code != ErrorCode.RESOURCE_NOT_FOUND:
            check(result)


def _send_change(admin: ProtocolAdmin, body: dict[str, Any]) -> Any:
    """Send one change of a credential, and return its entry in the response. The caller checks the entry's error code."""

    def attempt() -> Any:
        (result,) = admin.send_once(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, body).results
        # In a Kafka cluster with ZooKeeper, only the controller accepts the request. Raising the error here makes
        # `retrying` send the request to the next broker, until it reaches the controller.
        if result.error_code == ErrorCode.NOT_CONTROLLER:
            check(result)
        return result

    return admin.retrying(attempt)
