"""Reads and changes the SCRAM credentials of a Cluster's users, which are all stored in one Kubernetes Secret.

Users have two origins. The operator derives credentials from User objects, and brokers store those that Kafka clients
create through the admin API. Both write with `change_credentials`, and brokers load the result with `read_credentials`.

Each user is one JSON entry of the Secret, with a `security.users.ScramCredential` for each mechanism:

    user.alice:   {"name": "alice", "source": "<password identity>", "SCRAM-SHA-512": {...}}     from a User object
    client.<id>:  {"name": "bob", "SCRAM-SHA-256": {...}, "SCRAM-SHA-512": {...}}                from a Kafka client
    salt-secret:  random bytes, from which brokers derive a fake salt for an unknown username

The fake salt keeps a client from finding out which usernames exist. All brokers must send the same one, so they share its
seed.

The stored keys are not enough to authenticate, but they allow offline password guessing and impersonation of a broker. Only
the Cluster's brokers and the operator may therefore read the Secret, and only by its name. Because they do not watch it, a
writer *notifies* the brokers: it copies the Secret's new version to an annotation on the ClusterState, which they do watch.
Brokers also reread the Secret periodically, in case a notification is lost.

The Secret has no ownerReference, because users created by Kafka clients are stored nowhere else. Like topics, they must
survive the accidental deletion of the Cluster object.
"""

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

from strandline_cluster.model import (
    ANNOTATION_USERS_VERSION,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    SECRET,
    Object,
    cluster_state_name,
    new_secret,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.store import (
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
_SALT_SECRET_BYTES: Final = 32
_NAME_FIELD: Final = "name"
_SOURCE_FIELD: Final = "source"


class TooManyUsersError(ValueError):
    """There is no room for another user."""


@dataclass(frozen=True, slots=True)
class UserEntry:
    """One user's entry in the Secret."""

    name: str
    """The username with which the client authenticates."""
    credentials: Mapping[str, Any] = field(repr=False)
    """The salt and the keys for each SCRAM mechanism. They are left out of `repr`, so that they reach no log."""
    source: str = ""
    """For a User object, identifies the password from which the credentials were derived. Empty for other users."""

    def encode(self) -> str:
        """Encode the entry as a value of a Secret's `data`."""
        parts: dict[str, Any] = {_NAME_FIELD: self.name}
        if self.source:
            parts[_SOURCE_FIELD] = self.source
        parts.update(self.credentials)
        return base64.b64encode(json.dumps(parts, separators=(",", ":")).encode()).decode()

    @classmethod
    def decode(cls, text: str) -> UserEntry:
        """Decode a value of `data`. Raises ValueError, whose message never quotes the value."""
        try:
            parts = json.loads(base64.b64decode(text, validate=True))
            name, source = parts.pop(_NAME_FIELD), parts.pop(_SOURCE_FIELD, "")
        except binascii.Error, ValueError, KeyError, TypeError, AttributeError:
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
    salt_secret = base64.b64encode(secrets.token_bytes(_SALT_SECRET_BYTES)).decode()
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
    """Return how many bytes a Secret with these entries has left for new users.

    The result can be negative, because changes of existing users may take the Secret above `MAX_BYTES`.
    """
    salt_bytes = len(SALT_SECRET) + len(base64.b64encode(bytes(_SALT_SECRET_BYTES)))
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
    """Add, replace or remove users in one atomic write, and notify the brokers. Return whether any entry changed.

    `decide` receives the current entries by key, and returns only the changes: a new entry for a key, or None to remove the
    key. If another writer changes the Secret meanwhile, `decide` is called again with the new entries. A missing Secret is
    created first.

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
        operations = _patch_operations(data, decide(entries_of(data)))
        if not operations:
            return ""
        metadata = obj["metadata"]
        # Test only the version, because a failed test quotes the actual value, which could leak a credential.
        tests = [("/metadata/resourceVersion", metadata["resourceVersion"])]
        stored = await store.patch_if(SECRET, name, uid=metadata["uid"], tests=tests, operations=operations)
        return str(stored["metadata"]["resourceVersion"])

    # NotFound and AlreadyExists also mean a lost race: another writer deleted or created the Secret after our read.
    version = await retry_on_conflict(attempt, changed=(Conflict, NotFound, AlreadyExists))
    if version:
        await _notify_brokers(store, cluster, version)
    return bool(version)


def _patch_operations(data: Mapping[str, str], changes: Mapping[str, UserEntry | None]) -> list[Operation]:
    """Return the patch operations that apply `changes` to a Secret's `data`. Raises TooManyUsersError."""
    operations: list[Operation] = []
    total_bytes = sum(len(key) + len(text) for key, text in data.items())
    has_larger_entry = False
    adds_user = False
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
    # Existing users may grow into the reserve, but new users may not. A change in which no entry grows is always allowed,
    # so that users can be removed from a Secret that is above the limit.
    limit_bytes = MAX_BYTES if adds_user else MAX_BYTES + _RESERVE_BYTES
    if has_larger_entry and total_bytes > limit_bytes:
        raise TooManyUsersError("the cluster has reached its limit of users; delete unused users")
    if operations and not data:
        # The API server omits `data` from an empty Secret, and a patch cannot add a key to a map that does not exist.
        operations.insert(0, {"op": "add", "path": "/data", "value": {}})
    return operations


async def announce_credentials(store: ClusterStore, cluster: str) -> None:
    """Notify the brokers of the Secret's current version, unless they were already notified of it. Raises StoreError.

    The operator calls this to make up for a missing notification. `change_credentials` sends none if the response to its
    write is lost, and does not retry one that fails. Nothing happens if the Secret or the ClusterState does not exist.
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
