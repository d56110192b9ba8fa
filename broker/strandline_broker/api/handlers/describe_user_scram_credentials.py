"""DescribeUserScramCredentials (key 50), version 0 (KIP-554).

Differences from Kafka: users from a users file (`sasl_users_file`) are omitted, because they belong to one broker and not
to the cluster.

Version notes: v0 flexible.

The response lists each user's SCRAM mechanisms and their iteration counts, but never a salt or a key. The handler reads the
credentials from the cluster store for each request. They include both the users that Kafka clients have created and those
that User resources declare.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import DESCRIBE_CLUSTER
from strandline_broker.api.changes import unreachable
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.security.users import MECHANISM_NUMBERS
from strandline_cluster.access.user_credentials import UserEntry, entries_of, read_credentials
from strandline_cluster.stores.store import Unavailable
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

KEY = ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Return the SCRAM mechanisms of the named users, or of all users."""
    denial = broker.access.denial(request.connection, DESCRIBE_CLUSTER)
    if denial is not None:
        return {"error_code": denial.code, "error_message": denial.message, "results": []}
    try:
        data = await read_credentials(broker.store, broker.view.cluster_name)
    except Unavailable as error:
        if not error.denied:
            rejection = unreachable(error)
            return {"error_code": rejection.code, "error_message": rejection.message, "results": []}
        # Brokers get access to the credentials only if a listener needs them. A denial therefore means that this cluster
        # stores no users, which is not an error.
        data = {}
    # A user can have two entries, under the keys "client.*" and "user.*". The second comes from a User resource and takes
    # precedence. It sorts last, so it replaces the first in this dictionary.
    entries = {entry.name: entry for _, entry in sorted(entries_of(data).items())}
    requested = Counter(user.name for user in request.body.users or ())
    if not requested:
        requested = Counter(entries.keys())  # a null or empty list selects all users
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "results": [_result(name, entries.get(name), occurrences) for name, occurrences in requested.items()],
    }


def _result(name: str, entry: UserEntry | None, occurrences: int) -> dict[str, Any]:
    """Return a user's row. `occurrences` is the number of times that the request names the user."""
    error, message = ErrorCode.NONE, None
    if occurrences > 1:
        error = ErrorCode.DUPLICATE_RESOURCE
        message = f"Cannot describe SCRAM credentials for the same user twice in a single request: {name}"
    elif entry is None:
        error = ErrorCode.RESOURCE_NOT_FOUND
        message = f"Attempt to describe a user credential that does not exist: {name}"
    credentials = entry.credentials if entry is not None and error is ErrorCode.NONE else {}
    return {
        "user": name,
        "error_code": error,
        "error_message": message,
        "credential_infos": [
            {"mechanism": number, "iterations": int(credentials[mechanism]["iterations"])}
            for number, mechanism in MECHANISM_NUMBERS.items()
            if mechanism in credentials
        ],
    }
