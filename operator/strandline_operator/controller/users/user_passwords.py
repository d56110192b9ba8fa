"""The password of one User, and the SCRAM credential that brokers get for it.

The operator generates a password once and stores it where the User's owner can read it (`Passwords`). A credential records
the version of the password that it was derived from, so the operator reads a password only after it changed. The owner may
replace the password, or delete it to get a new one.

A User may instead name a *source*: a Secret that supplies the password, and that the operator never changes. The User's own
Secret is then a *copy*, with the client settings. The credential follows the source even if the copy cannot be written.

    the source is                                   the credential
    missing or unlabelled, or lacks the key         is revoked, and the password is removed from the copy
    unreadable, or changed to an invalid value      stays

A copy records its source. If the User stops naming a source, the copy's password becomes the User's own only if that source
still supplies it. Otherwise the source may have been deleted to revoke the password, so the User gets a new one.
"""

import asyncio
import hashlib
import logging
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from strandline_broker.security.users import (
    DEFAULT_ITERATIONS,
    SALT_BYTES,
    ScramMechanism,
    check_password,
    derive,
    stored_users,
)
from strandline_cluster.access.user_credentials import UserEntry
from strandline_cluster.model import User, is_object_name
from strandline_cluster.model.user import SecretKey
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.stores.store import StoreError
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users.user_plans import credential_source, password_version, store_problem

logger = logging.getLogger(__name__)

CA_KEY: Final = "ca.crt"
KEYS_WITH_PASSWORD: Final = ("password", "sasl.jaas.config", "client.properties")
LABEL_PASSWORD_SOURCE: Final = "strandline.io/password-source"  # noqa: S105 - the name of a label
SCRAM_SHA_256: Final = ScramMechanism.SHA_256
_MECHANISM: Final = ScramMechanism.SHA_512
"""The mechanism for which every credential has keys. SHA-256 keys are added only if a listener offers that mechanism."""
# In the settings of a copy, this precedes `<name>/<key>` of the source. No username contains an equals sign.
_SOURCE_MARK: Final = " source="
# 190 bits, in letters that need no quotes anywhere.
_PASSWORD_CHARACTERS: Final = 32
_ALPHABET: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"


class Connection(NamedTuple):
    """How clients with a password reach the brokers."""

    bootstrap: str
    """Empty while there is no address."""
    security_protocol: str
    tls_secret: str = ""
    """The name of the Secret with the listener's certificate."""
    ca_certificate: str = ""
    """The PEM text that verifies that certificate, if it is known."""
    needs_ca: bool = False
    """Whether the operator issues the certificate."""
    obstacle: Problem | None = None
    """Set while the address or the CA is unknown. Client settings are then kept, but passwords still change."""
    offers_sha_256: bool = False
    """Whether any listener offers SCRAM-SHA-256."""
    reserved_secrets: frozenset[str] = frozenset()
    """The names of the Cluster's own Secrets, which need not exist yet."""


class StoredPassword(NamedTuple):
    """A stored password. `version` changes with the password; `settings` identifies the client settings stored with it."""

    version: str
    settings: str

    @property
    def source(self) -> SecretKey | None:
        """The source that the password was copied from, or None if the password is the User's own."""
        _, _, reference = self.settings.partition(_SOURCE_MARK)
        name, _, key = reference.partition("/")
        return SecretKey(name, key) if is_object_name(name) else None


class ForeignSecretError(Exception):
    """The Secret for the password belongs to another owner. The message says what to do."""


@dataclass(frozen=True, slots=True)
class Source:
    """One version of a source. `password` is empty if only the metadata was read, or if the key is missing."""

    uid: str
    resource_version: str
    password: str = field(default="", repr=False)


class SecretReader(Protocol):
    """Reads Secrets that do not belong to a User. All methods raise StoreError."""

    async def version(self, namespace: str, name: str) -> str | None:
        """Return the resource version of a Secret without reading its content, or None if it is missing."""
        ...

    async def source(self, namespace: str, reference: SecretKey, *, with_password: bool) -> Source | None:
        """Return a source, or None if the Secret is missing, is being deleted or lacks `LABEL_PASSWORD_SOURCE`."""
        ...


class Passwords(Protocol):
    """Stores passwords where their owners can read them. All methods raise StoreError."""

    @property
    def advice(self) -> str:
        """Advice on adding a listener that authenticates with passwords."""
        ...

    @property
    def secret_reader(self) -> SecretReader | None:
        """None on a platform without Secrets, where every password is generated."""
        ...

    def place(self, user: User) -> str:
        """Return the location of the password, for messages."""
        ...

    async def metadata_of(self, user: User) -> StoredPassword | None:
        """Return the metadata of a User's password, or None if it has none. Raises ForeignSecretError."""
        ...

    async def read(self, user: User) -> str:
        """Return the password, or an empty string if there is none."""
        ...

    async def write(
        self, user: User, values: Mapping[str, str], settings: str, old: StoredPassword | None
    ) -> StoredPassword:
        """Store `values` for a User in place of `old`. Raises ForeignSecretError, or Conflict if `old` is stale."""
        ...

    async def ca_certificate(self, namespace: str, tls_secret: str) -> str | None:
        """Return the PEM certificates that verify a listener (empty if unknown), or None if its Secret is missing."""
        ...

    async def keep_only(self, users: Iterable[User]) -> None:
        """Remove the passwords of all other Users, unless the platform does that."""
        ...


def client_settings(user: str, password: str, connection: Connection) -> dict[str, str]:
    """Return the client's settings, separately and as a properties file for Kafka's tools."""
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    settings = {
        "bootstrap.servers": connection.bootstrap,
        "security.protocol": connection.security_protocol,
        "sasl.mechanism": str(_MECHANISM),
        "sasl.jaas.config": f'{module} required username="{_as_jaas(user)}" password="{_as_jaas(password)}";',
    }
    properties = dict(settings)
    if connection.ca_certificate:
        settings[CA_KEY] = connection.ca_certificate
        # Inline, because the path at which a client mounts the Secret is not known.
        properties |= {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": connection.ca_certificate}
    lines = (f"{key}={_as_property(value)}\n" for key, value in properties.items())
    return {"username": user, "password": password, **settings, "client.properties": "".join(lines)}


def _as_jaas(text: str) -> str:
    """Escape a value for a quoted string in a JAAS configuration."""
    return text.replace("\\", "\\\\").replace('"', '\\"')


def _as_property(text: str) -> str:
    """Escape a value for a Java properties file. The result is ASCII."""
    escaped = text.replace("\\", "\\\\").replace("\n", "\\n")
    return "".join(char if " " <= char <= "~" else _utf16(char) for char in escaped)


def _utf16(char: str) -> str:
    """Return a character as the escapes of its UTF-16 code units."""
    units = char.encode("utf-16-be").hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


class Login(NamedTuple):
    """The credential that a User should have (None: no credential), and the problem to report."""

    credential: UserEntry | None
    problem: Problem | None = None


def password_location(passwords: Passwords, user: User, *, has_problem: bool) -> str:
    """Return where the password and the client settings are, for the User's status.

    A supplied password can work although a problem prevents its client settings, so these are then not mentioned.
    """
    source, place = user.password_source, passwords.place(user)
    if source is None or passwords.secret_reader is None:
        return f"the password is in {place}"
    if source.name == user.name:
        return f"the password is from {place}; no client settings are written, because it has the User's name"
    if has_problem:
        return f"the password is from Secret {source.name}"
    return f"the password is from Secret {source.name}, and the client settings are in {place}"


async def sync_password(
    passwords: Passwords, user: User, connection: Connection, current: UserEntry | None
) -> Login:
    """Return the credential for the User's supplied or generated password. Never raises because of a store.

    `current` stays valid while the password is unreadable or invalid. It is revoked once the password is known to be gone,
    even if no new password can be stored, because deleting a password is the way to replace a leaked one.
    """
    if user.password_source is not None and passwords.secret_reader is not None:
        return await _SuppliedPassword(passwords, user, connection, current).sync()
    place = passwords.place(user)
    try:
        stored = await _own_secret(passwords, user, connection)
        if stored is None:
            current = None
        elif await _is_revoked_copy(passwords, user, stored):
            current = None
            if connection.obstacle is not None:
                return Login(None, connection.obstacle)
            stored = await _store(passwords, user, connection, _generate_password(), stored)
        return Login(await _credential(passwords, user, connection, stored, current), connection.obstacle)
    except ForeignSecretError as error:
        return Login(None, Problem(Reason.RESOURCE_CONFLICT, str(error)))
    except ValueError as error:
        message = f"{place}: {error}; change it, or delete it for a new one"
        return Login(current, Problem(Reason.INVALID_CONFIG, message))
    except StoreError as error:
        return Login(current, store_problem(place, error))


async def _credential(
    passwords: Passwords,
    user: User,
    connection: Connection,
    stored: StoredPassword | None,
    current: UserEntry | None,
) -> UserEntry | None:
    """Return the credential for the User's own password, and store a password or new client settings if necessary.

    Nothing is stored while the connection has an obstacle. The result is then None if the User has no password.
    """
    may_write = connection.obstacle is None
    if stored is None:
        if not may_write:
            return None
        return await _store_and_derive(passwords, user, connection, _generate_password(), None)

    has_current_settings = not may_write or stored.settings == _settings_id(user, connection)
    # The credential is reusable if it was derived from this version of the Secret, and that version stays.
    reusable = None
    if current is not None and password_version(current) == stored.version and has_current_settings:
        if _has_all_keys(current, connection):
            return await _derive(user, connection, stored.version, "", current)  # No password is needed.
        reusable = current

    password = await passwords.read(user)
    if password:
        check_password(password)
        if current is not None and await _is_outdated_copy(password, current):
            if not may_write:
                return current
            password = ""  # Discard the stale copy, so that a new password is generated below.
    if password and has_current_settings:
        return await _derive(user, connection, stored.version, password, reusable)
    if not may_write:
        return None
    return await _store_and_derive(passwords, user, connection, password or _generate_password(), stored)


async def _store_and_derive(
    passwords: Passwords, user: User, connection: Connection, password: str, old: StoredPassword | None
) -> UserEntry:
    stored = await _store(passwords, user, connection, password, old)
    return await _derive(user, connection, stored.version, password, reusable=None)


def _generate_password() -> str:
    return "".join(secrets.choice(_ALPHABET) for _ in range(_PASSWORD_CHARACTERS))


async def _store(
    passwords: Passwords, user: User, connection: Connection, password: str, old: StoredPassword | None
) -> StoredPassword:
    """Store a password as the User's own, with the client settings."""
    values = client_settings(user.username, password, connection)
    return await passwords.write(user, values, _settings_id(user, connection), old)


async def _is_revoked_copy(passwords: Passwords, user: User, stored: StoredPassword) -> bool:
    """Return whether the User's Secret is a copy of a password that its source no longer supplies."""
    if stored.source is None or passwords.secret_reader is None:
        return False
    source = await passwords.secret_reader.source(user.meta.namespace, stored.source, with_password=True)
    return source is None or source.password != await passwords.read(user)


async def _is_outdated_copy(password: str, current: UserEntry) -> bool:
    """Return whether `password`, from the User's own Secret, is a stale copy that must not become valid again.

    This happens if a source changed its password while the copy could not be written, and the User then stopped naming
    the source. The credential `current` has followed the source, so it does not verify the stale password.
    """
    # The version ends with a slash only if the password came from a source and no copy was written (`_SuppliedPassword`).
    if not password_version(current).endswith("/"):
        return False
    users, _ = stored_users([(current.name, current.credentials)], secrets.token_bytes())
    return not await asyncio.to_thread(users.find(current.name, _MECHANISM).credential.verifies, password)


async def _own_secret(passwords: Passwords, user: User, connection: Connection) -> StoredPassword | None:
    """Return the metadata of the User's Secret, or None if it may be created. Raises ForeignSecretError."""
    stored = await passwords.metadata_of(user)
    # The User would own whatever is applied under this name later, and Kubernetes would delete it with the User.
    is_reserved = user.meta.namespace == user.cluster_namespace and user.name in connection.reserved_secrets
    if stored is None and is_reserved:
        raise ForeignSecretError(f"the Cluster needs the name of Secret {user.name}; rename the User")
    return stored


def _settings_id(user: User, connection: Connection) -> str:
    """Return a text that changes whenever the client settings must be written again. It does not contain the password."""
    settings = f"{user.username} {connection.security_protocol} {connection.bootstrap}"
    return f"{settings} {_digest(connection.ca_certificate)}" if connection.ca_certificate else settings


def _digest(*parts: str) -> str:
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()[:16]


def _mechanisms(connection: Connection) -> tuple[ScramMechanism, ...]:
    """Return the mechanisms that need keys. Brokers check PLAIN against any of them."""
    return (_MECHANISM, SCRAM_SHA_256) if connection.offers_sha_256 else (_MECHANISM,)


def _has_all_keys(credential: UserEntry, connection: Connection) -> bool:
    return all(mechanism in credential.credentials for mechanism in _mechanisms(connection))


async def _derive(
    user: User, connection: Connection, version: str, password: str, reusable: UserEntry | None
) -> UserEntry:
    """Return a credential with SCRAM keys for each mechanism that the listeners need.

    `reusable` is an existing credential for the same password, or None. Its keys are kept, so `password` may be empty if
    no key is missing. Deriving a key is slow by design, and therefore runs in a thread.
    """
    keys = {}
    for mechanism in _mechanisms(connection):
        if reusable is not None and mechanism in reusable.credentials:
            keys[str(mechanism)] = reusable.credentials[mechanism]
        else:
            salt = secrets.token_bytes(SALT_BYTES)
            derived = await asyncio.to_thread(derive, mechanism, password, salt, DEFAULT_ITERATIONS)
            keys[str(mechanism)] = derived.to_mapping()
    return UserEntry(user.username, keys, credential_source(user, version))


def _without_copy(version: str) -> str:
    """Return the part of a supplied password's version that identifies the password (see `_SuppliedPassword`)."""
    origin_and_resource_version, _, _ = version.rpartition("/")
    return origin_and_resource_version


class _SuppliedPassword:
    """One attempt to bring a User's credential and copy in line with its source.

    The credential's version is `<origin>/<resource version of the source>/<copy>`. The *origin* is a digest of the source's
    UID and key. The last part is a digest of the copy's version and settings, or is empty if no copy was written.
    """

    def __init__(
        self, passwords: Passwords, user: User, connection: Connection, current: UserEntry | None
    ) -> None:
        assert user.password_source is not None
        assert passwords.secret_reader is not None
        self._passwords = passwords
        self._reader = passwords.secret_reader
        self._user = user
        self._reference = user.password_source
        self._connection = connection
        self._current = current
        name, key = user.password_source
        self._settings = f"{_settings_id(user, connection)}{_SOURCE_MARK}{name}/{key}"
        # The metadata of the copy. None if there is no copy, or if it cannot be read.
        self._copy: StoredPassword | None = None
        self._may_write_copy = False
        # Why the copy is not written. The credential follows the source regardless.
        self._copy_problem: Problem | None = None

    async def sync(self) -> Login:
        """See `sync_password`."""
        await self._find_copy()
        place = f"Secret {self._reference.name}"
        try:
            return await self._follow_source()
        except ValueError as error:
            message = f"key {self._reference.key} of {place}: {error}; change it"
            if self._current is None:
                return await self._revoke(message, Reason.INVALID_CONFIG)
            return Login(self._current, Problem(Reason.INVALID_CONFIG, message))
        except StoreError as error:
            return Login(self._current, store_problem(place, error))

    async def _follow_source(self) -> Login:
        name, key = self._reference
        source = await self._read_source(with_password=False)
        if source is not None:
            if self._current and self._is_applied(source) and _has_all_keys(self._current, self._connection):
                return await self._login(source)
            source = await self._read_source(with_password=True)
        if source is None:
            # The message does not reveal whether the Secret exists.
            return await self._revoke(
                f"there is no Secret {name} that is labelled as a password source; create it if necessary, and run: "
                f"kubectl label secret {name} --namespace {self._user.meta.namespace} "
                f"--overwrite {LABEL_PASSWORD_SOURCE}=true"
            )
        if not source.password:
            return await self._revoke(
                f"Secret {name} has no value for the key {key}; add it, or correct secretKeyRef.key"
            )
        check_password(source.password)
        if self._may_write_copy and not self._is_applied(source):
            await self._write_copy(source.password)
        return await self._login(source)

    async def _read_source(self, *, with_password: bool) -> Source | None:
        """Return the source. Drop a credential of another origin, whose Secret may have been deleted to revoke it.

        The credential stays until the new password was read, so that a failed request closes no connections.
        """
        source = await self._reader.source(
            self._user.meta.namespace, self._reference, with_password=with_password
        )
        if with_password and source is not None:
            is_same_origin = self._current_version().startswith(self._origin(source))
            if not is_same_origin:
                self._current = None
        return source

    def _current_version(self) -> str:
        return password_version(self._current) if self._current is not None else ""

    def _origin(self, source: Source) -> str:
        return _digest(source.uid, self._reference.key)

    def _version(self, source: Source) -> str:
        copy_version = self._copy.version if self._copy is not None else ""
        copy = _digest(copy_version, self._settings) if self._may_write_copy else ""
        return f"{self._origin(source)}/{source.resource_version}/{copy}"

    def _is_applied(self, source: Source) -> bool:
        return self._current_version() == self._version(source)

    async def _login(self, source: Source) -> Login:
        version = self._version(source)
        is_same_password = _without_copy(self._current_version()) == _without_copy(version)
        reusable = self._current if is_same_password else None
        credential = await _derive(self._user, self._connection, version, source.password, reusable)
        return Login(credential, self._copy_problem)

    async def _find_copy(self) -> None:
        """Read the metadata of the copy, and record whether the copy may be written or why not.

        The copy would have the User's name. If the source has that name, there is no copy, because a source is never
        changed.
        """
        if self._reference.name == self._user.name:
            return
        try:
            self._copy = await _own_secret(self._passwords, self._user, self._connection)
        except ForeignSecretError as error:
            message = f"no client settings are written: {error}"
            self._copy_problem = Problem(Reason.RESOURCE_CONFLICT, message, Effect.WARNING)
        except StoreError as error:
            self._skip_copy(store_problem(f"Secret {self._user.name}", error))
        else:
            self._may_write_copy = True

    async def _write_copy(self, password: str) -> None:
        if self._connection.obstacle is not None:
            self._skip_copy(self._connection.obstacle)
            return
        values = client_settings(self._user.username, password, self._connection)
        try:
            self._copy = await self._passwords.write(self._user, values, self._settings, self._copy)
        except StoreError as error:
            self._skip_copy(store_problem(f"Secret {self._user.name}", error))

    def _skip_copy(self, problem: Problem) -> None:
        self._may_write_copy = False
        self._copy_problem = problem

    async def _revoke(self, message: str, reason: Reason = Reason.SECRET_NOT_FOUND) -> Login:
        """Return a result without a credential, and remove the password from the copy.

        The copy is cleared because an older operator would accept its password if the User stopped naming a source.
        """
        cleared = f"{self._user.username} revoked"
        if self._copy is not None and self._copy.settings != cleared:
            try:
                await self._passwords.write(self._user, {}, cleared, self._copy)
            except StoreError as error:
                logger.warning(
                    "the revoked password stays in Secret %s until the next pass: %s", self._user.name, error
                )
        return Login(None, Problem(reason, message))
