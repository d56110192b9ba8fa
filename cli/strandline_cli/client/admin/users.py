"""Queries and changes SCRAM credentials (KIP-554). The client salts a password, so brokers never receive it.

These calls use kafka-python, because confluent-kafka 2.16 crashes if DescribeUserScramCredentials is denied.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from strandline_cli.client.admin.python_client import PythonAdmin, check

_MECHANISMS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
_RESOURCE_NOT_FOUND: Final = 91


def list_users(admin: PythonAdmin) -> dict[str, list[str]]:
    """Return each user's mechanisms. This needs the permission Describe on the cluster."""
    from kafka.protocol.admin import DescribeUserScramCredentialsRequest

    response = admin.send(DescribeUserScramCredentialsRequest(users=None))
    check(response)
    return {
        user.user: [
            name
            for name, number in _MECHANISMS.items()
            if any(credential.mechanism == number for credential in user.credential_infos)
        ]
        for user in response.results
    }


def set_password(admin: PythonAdmin, name: str, password: str, mechanism: str, iterations: int) -> None:
    """Create or replace one credential. Kafka accepts only one change per user in a request."""
    from kafka.admin import UserScramCredentialUpsertion
    from kafka.protocol.admin import AlterUserScramCredentialsRequest

    new = UserScramCredentialUpsertion(name, mechanism, password, iterations)
    change = (name, _MECHANISMS[mechanism], iterations, new.salt, new.salted_password)
    for result in admin.send(AlterUserScramCredentialsRequest(deletions=[], upsertions=[change])).results:
        check(result)


def delete_credentials(admin: PythonAdmin, name: str, mechanisms: Collection[str]) -> None:
    """Delete a user's credentials for these mechanisms, if they exist."""
    from kafka.protocol.admin import AlterUserScramCredentialsRequest

    for mechanism in mechanisms:
        request = AlterUserScramCredentialsRequest(deletions=[(name, _MECHANISMS[mechanism])], upsertions=[])
        for result in admin.send(request).results:
            if result.error_code != _RESOURCE_NOT_FOUND:
                check(result)
