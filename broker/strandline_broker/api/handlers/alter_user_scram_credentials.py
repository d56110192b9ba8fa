"""AlterUserScramCredentials (key 51), version 0 (KIP-554).

Differences from Kafka: reserved names (`security.users`) and names that SASLprep would change are rejected with
UNACCEPTABLE_CREDENTIAL, because clients could not authenticate with them or would get another principal. POLICY_VIOLATION
is returned for users that a User resource declares, for more users than the cluster store can hold, and for every request
under `kafkaAdmin: None`. Removing a user's last credential closes that user's connections.

Version notes: v0 flexible.

A user has at most one *credential* for each SCRAM mechanism. A request lists *deletions* and *upsertions*, which is Kafka's
word for adding or replacing a credential. The client salts and hashes the password, so the broker never sees it.

The response has one result for each user. If any change of a user is invalid, none of that user's changes apply. The
changes of all other users are stored in one write to the cluster store.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.changes import unreachable
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.topics import check_admin
from strandline_broker.limits import LimitReached
from strandline_broker.security.users import (
    MAX_SALT_BYTES,
    MECHANISM_NUMBERS,
    MIN_ITERATIONS,
    MIN_SALT_BYTES,
    ScramMechanism,
    check_new_name,
    from_salted_password,
)
from strandline_cluster.access.user_credentials import (
    USER_KEY_PREFIX,
    TooManyUsersError,
    UserEntry,
    change_credentials,
    client_key,
)
from strandline_cluster.stores.store import Conflict, StoreError, Unavailable
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.ALTER_USER_SCRAM_CREDENTIALS

MAX_ITERATIONS = 16_384
"""Kafka's limit. The broker runs this many iterations for each PLAIN authentication."""
MAX_USERS = 1_000
"""Most users that one request may change."""
NO_USERS = (
    "this Cluster does not store users: add a listener with `authentication: {type: scram-sha-512}` to it"
)
"""The message if the store denies access to the credentials. Brokers get that access only if a listener needs it."""

# The new credential by user and mechanism. None removes the credential.
_Changes = dict[str, dict[str, Mapping[str, Any] | None]]


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Set and remove credentials. The changes to each user are atomic."""
    body = request.body
    occurrences = Counter((change.name, change.mechanism) for change in (*body.deletions, *body.upsertions))
    names = dict.fromkeys(name for name, _ in occurrences)
    denial = broker.access.denial(request.connection, ALTER_CLUSTER)
    if denial is not None:
        return {"results": [_result(name, denial) for name in names]}
    errors: dict[str, KafkaError] = {}
    changes: _Changes = {}
    for change in (*body.deletions, *body.upsertions):
        try:
            if occurrences[change.name, change.mechanism] > 1:
                text = "A user credential cannot be altered twice in the same request"
                raise KafkaError(ErrorCode.DUPLICATE_RESOURCE, text)
            mechanism = _mechanism_of(change)
            is_upsertion = hasattr(change, "salt")  # a deletion has only a name and a mechanism
            credential = _new_credential(mechanism, change) if is_upsertion else None
            changes.setdefault(change.name, {})[mechanism] = credential
        except KafkaError as error:
            errors.setdefault(change.name, error)  # a user's first error is the one that is reported
    try:
        check_admin(broker.view, "change users")
        if len(names) > MAX_USERS:
            text = f"At most {MAX_USERS} users can be changed with one request."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        valid_changes = {name: changes[name] for name in names if name not in errors}
        errors |= await _store_changes(broker, valid_changes)
    except KafkaError as error:
        # The whole request has failed. A user that already has an error keeps the more specific one.
        errors = {name: errors.get(name, error) for name in names}
    return {"results": [_result(name, errors.get(name)) for name in names]}


def _result(name: str, error: KafkaError | None) -> dict[str, Any]:
    if error is None:
        return {"user": name, "error_code": ErrorCode.NONE, "error_message": None}
    return {"user": name, "error_code": error.code, "error_message": error.message}


def _mechanism_of(change: Any) -> ScramMechanism:
    """Return the mechanism of a change. Raises KafkaError."""
    if not change.name:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty")
    if change.mechanism not in MECHANISM_NUMBERS:
        raise KafkaError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    return ScramMechanism(MECHANISM_NUMBERS[change.mechanism])


def _new_credential(mechanism: ScramMechanism, change: Any) -> Mapping[str, Any]:
    """Validate an upsertion and return the credential to store. Raises KafkaError."""
    try:
        check_new_name(change.name)
        if change.iterations < MIN_ITERATIONS:
            raise ValueError(f"Too few iterations: {mechanism} needs {MIN_ITERATIONS}")
        if change.iterations > MAX_ITERATIONS:
            raise ValueError(f"Too many iterations: {MAX_ITERATIONS} is the limit")
        if not MIN_SALT_BYTES <= len(change.salt) <= MAX_SALT_BYTES:
            raise ValueError(f"the salt must have {MIN_SALT_BYTES} to {MAX_SALT_BYTES} bytes")
        if len(change.salted_password) != mechanism.key_bytes:
            raise ValueError(f"the salted password must have {mechanism.key_bytes} bytes for {mechanism}")
    except ValueError as error:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, str(error)) from error
    credential = from_salted_password(mechanism, change.salted_password, change.salt, change.iterations)
    return credential.to_mapping()


def _changed_entry(
    name: str, entry: UserEntry | None, changes: Mapping[str, Mapping[str, Any] | None]
) -> UserEntry | None:
    """Return a user's entry after its changes, or None if no credential remains. Raises KafkaError."""
    credentials = dict(entry.credentials) if entry is not None else {}
    for mechanism, credential in changes.items():
        if credential is not None:
            credentials[mechanism] = credential
        elif mechanism in credentials:
            del credentials[mechanism]
        else:
            text = "Attempt to delete a user credential that does not exist"
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, text)
    return UserEntry(name, credentials) if credentials else None


async def _store_changes(broker: BrokerApi, changes: _Changes) -> dict[str, KafkaError]:
    """Store all changes in one write, and return the errors by user. Raises KafkaError if the whole write fails."""
    errors: dict[str, KafkaError] = {}

    def decide(entries: Mapping[str, UserEntry]) -> dict[str, UserEntry | None]:
        """Return the new entries by key, where None removes an entry. Rejected users are added to `errors` instead."""
        errors.clear()  # a write conflict calls this function again
        # The prefix of a key tells whether the entry comes from a User resource or from a Kafka client. The rest of a
        # resource's key is the name of that resource.
        declared = {entry.name: key for key, entry in entries.items() if key.startswith(USER_KEY_PREFIX)}
        new_entries: dict[str, UserEntry | None] = {}
        for name, by_mechanism in changes.items():
            key = client_key(name)
            if name in declared:
                resource = declared[name].removeprefix(USER_KEY_PREFIX)
                text = f"the User resource {resource} declares this user: change it there"
                errors[name] = KafkaError(ErrorCode.POLICY_VIOLATION, text)
                continue
            try:
                new_entries[key] = _changed_entry(name, entries.get(key), by_mechanism)
            except KafkaError as rejection:
                errors[name] = rejection
        return new_entries

    try:
        if changes:
            await change_credentials(broker.store, broker.view.cluster_name, decide)
    except TooManyUsersError as error:
        raise LimitReached("users", ErrorCode.POLICY_VIOLATION, str(error)) from error
    except Conflict as error:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT, "too many concurrent changes to users; try again"
        ) from error
    except Unavailable as error:
        if error.denied:
            text = f"{NO_USERS} ({error})"
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text) from error
        raise unreachable(error) from error
    except StoreError as error:
        raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error)) from error
    return errors
