"""The SCRAM credentials of a Cluster's users, in one Secret that its brokers and the operator share.

The stored keys are not enough to authenticate, but they allow offline password guessing and impersonation of a broker. They
are therefore kept in a Secret that only the Cluster's brokers and the operator may read, by name. The Secret has no
ownerReference, because users created by Kafka clients are stored nowhere else. Like topics, they must survive the
accidental deletion of the Cluster object.

Each user is one JSON entry, with the mappings of `security.users.ScramCredential`:

    user.alice:   {"name": "alice", "source": "<password identity>", "SCRAM-SHA-512": {...}}     from a User object
    client.<id>:  {"name": "bob", "SCRAM-SHA-256": {...}, "SCRAM-SHA-512": {...}}                from a Kafka client
    salt-secret:  the seed of the fake salts for unknown users, shared by all brokers

A writer notifies the brokers through an annotation on the ClusterState, which they already watch, so no component needs
permission to list or watch Secrets. Brokers also reread the Secret periodically, in case they miss a notification.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import hashlib
import json
import logging
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from strandline_cluster.json_patch import pointer
from strandline_cluster.model import (
    ANNOTATION_USERS_VERSION,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    SECRET,
    Object,
    cluster_state_name,
    new_secret,
)
from strandline_cluster.patches import annotate_state
from strandline_cluster.store import (
    AlreadyExists,
    ClusterStore,
    Conflict,
    NotFound,
    Operation,
    StoreError,
    retry_on_conflict,
)

logger = logging.getLogger(__name__)

USER_KEY_PREFIX: Final = "user."
"""Key prefix for User resources. The User's name follows, or `<namespace>_<name>` if it is in another namespace."""
CLIENT_KEY_PREFIX: Final = "client."
"""Key prefix for users that Kafka clients created."""
SALT_SECRET: Final = "salt-secret"  # noqa: S105 - the name of an entry
MAX_BYTES: Final = 900_000
"""Total size of all entries, about 2,000 users. It keeps the Secret below the store's object size limit."""
# Room above MAX_BYTES for existing users, so that a full Secret does not prevent a password change.
_RESERVE_BYTES: Final = 100_000
_SECRET_BYTES: Final = 32
_NAME: Final = "name"
_SOURCE: Final = "source"


class TooManyUsersError(ValueError):
    """There is no room for another user."""


@dataclass(frozen=True, slots=True)
class UserEntry:
    """One user's credentials, by mechanism.

    For a User resource, `source` identifies the password that they were derived from. It is empty for other users.
    """

    name: str
    credentials: Mapping[str, Any] = field(repr=False)
    source: str = ""

    def encode(self) -> str:
        """Encode the entry as a value of a Secret's `data`."""
        parts: dict[str, Any] = {_NAME: self.name}
        if self.source:
            parts[_SOURCE] = self.source
        parts.update(self.credentials)
        return base64.b64encode(json.dumps(parts, separators=(",", ":")).encode()).decode()

    @classmethod
    def decode(cls, text: str) -> UserEntry:
        """Decode a value of `data`. Raises ValueError, whose message never quotes the value."""
        try:
            parts = json.loads(base64.b64decode(text, validate=True))
            name, source = parts.pop(_NAME), parts.pop(_SOURCE, "")
        except (binascii.Error, ValueError, KeyError, TypeError, AttributeError):
            raise ValueError("not a valid user entry") from None
        if not isinstance(name, str) or not isinstance(source, str):
            raise ValueError("not a valid user entry")
        return cls(name, parts, source)


def credentials_secret_name(cluster: str) -> str:
    """Return the name of the Secret."""
    return f"{cluster}-scram-credentials"


def client_key(user: str) -> str:
    """Return the key for a user that a Kafka client created. It is a hash, because not every user name is a valid key."""
    return CLIENT_KEY_PREFIX + hashlib.sha256(user.encode()).hexdigest()[:32]


def new_credentials_secret(cluster: str) -> Object:
    """Return a new Secret with a random salt secret and no users."""
    salt_secret = base64.b64encode(secrets.token_bytes(_SECRET_BYTES)).decode()
    return new_secret(
        credentials_secret_name(cluster), {SALT_SECRET: salt_secret}, labels={LABEL_CLUSTER: cluster}
    )


def entries_of(data: Mapping[str, str]) -> dict[str, UserEntry]:
    """Return the users in a Secret's `data` by key. Malformed entries are logged and skipped."""
    entries = {}
    for key, text in data.items():
        if not key.startswith((USER_KEY_PREFIX, CLIENT_KEY_PREFIX)):
            continue
        try:
            entries[key] = UserEntry.decode(text)
        except ValueError as error:
            logger.error("entry %s of the users' credentials is ignored: %s", key, error)
    return entries


def free_bytes(entries: Mapping[str, UserEntry]) -> int:
    """Return the room that these entries leave for new users. It is negative if they use the reserve."""
    salt_bytes = len(SALT_SECRET) + len(base64.b64encode(bytes(_SECRET_BYTES)))
    return MAX_BYTES - salt_bytes - sum(len(key) + len(entry.encode()) for key, entry in entries.items())


async def read_credentials(store: ClusterStore, cluster: str) -> dict[str, str]:
    """Return the Secret's `data`, or an empty dict if the Secret does not exist. Raises Unavailable."""
    try:
        obj = await store.get(SECRET, credentials_secret_name(cluster))
    except NotFound:
        return {}
    return dict(obj.get("data") or {})


async def change_credentials(
    store: ClusterStore,
    cluster: str,
    decide: Callable[[Mapping[str, UserEntry]], Mapping[str, UserEntry | None]],
) -> bool:
    """Pass the current entries to `decide`, write the changes that it returns, and notify the brokers.

    A value of None removes an entry. `decide` is called again after a conflict. Returns whether anything was written.
    Raises the errors of `decide`, TooManyUsersError, Conflict if every attempt conflicts, Unavailable, Invalid.
    """

    async def attempt() -> str:
        """Return the Secret's new version, or an empty string if there is nothing to write."""
        name = credentials_secret_name(cluster)
        try:
            obj = await store.get(SECRET, name)
        except NotFound:
            obj = await store.create(SECRET, new_credentials_secret(cluster))
        data = obj.get("data") or {}
        operations = _operations(data, decide(entries_of(data)))
        if not operations:
            return ""
        metadata = obj["metadata"]
        # Test only the version, because a failed test quotes the actual value, which could leak a credential.
        tests = [("/metadata/resourceVersion", metadata["resourceVersion"])]
        stored = await store.patch_if(SECRET, name, uid=metadata["uid"], tests=tests, operations=operations)
        return str(stored["metadata"]["resourceVersion"])

    version = await retry_on_conflict(attempt, changed=(Conflict, NotFound, AlreadyExists))
    if version:
        await _notify_brokers(store, cluster, version)
    return bool(version)


def _operations(data: Mapping[str, str], changes: Mapping[str, UserEntry | None]) -> list[Operation]:
    """Return the patch operations that apply `changes` to a Secret's `data`. Raises TooManyUsersError."""
    operations: list[Operation] = []
    total_bytes = sum(map(len, data.values())) + sum(map(len, data))
    has_larger_entry = adds_user = False
    for key, entry in changes.items():
        path = pointer("data", key)
        if entry is None:
            if key in data:
                operations.append({"op": "remove", "path": path})
                total_bytes -= len(key) + len(data[key])
            continue
        text = entry.encode()
        if data.get(key) != text:
            operations.append({"op": "add", "path": path, "value": text})
            added_bytes = len(text) - len(data[key]) if key in data else len(key) + len(text)
            total_bytes += added_bytes
            has_larger_entry |= added_bytes > 0
            adds_user |= key not in data
    limit_bytes = MAX_BYTES if adds_user else MAX_BYTES + _RESERVE_BYTES
    if has_larger_entry and total_bytes > limit_bytes:
        raise TooManyUsersError("the cluster has reached its limit of users; delete unused users")
    if operations and not data:
        # The Secret was emptied, and the API server omits an empty `data`.
        operations.insert(0, {"op": "add", "path": "/data", "value": {}})
    return operations


async def announce_credentials(store: ClusterStore, cluster: str) -> None:
    """Notify the brokers of the Secret's current version, unless that has been done. Raises StoreError.

    `change_credentials` does not notify them if the response to its write is lost, or if the notification fails.
    """
    with contextlib.suppress(NotFound):
        secret = await store.get(SECRET, credentials_secret_name(cluster))
        version = secret["metadata"]["resourceVersion"]
        state = await store.get(CLUSTER_STATE, cluster_state_name(cluster))
        annotations = state["metadata"].get("annotations") or {}
        if annotations.get(ANNOTATION_USERS_VERSION) != version:
            await annotate_state(store, cluster, ANNOTATION_USERS_VERSION, version)


async def _notify_brokers(store: ClusterStore, cluster: str, version: str) -> None:
    """Notify the brokers to reread the Secret. If this fails, the change still takes effect, only later."""
    try:
        await annotate_state(store, cluster, ANNOTATION_USERS_VERSION, version)
    except StoreError as error:
        logger.info("cannot notify the brokers of changed users; they will reload them later: %s", error)
