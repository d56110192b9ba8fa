"""SASL authentication of clients: the users, a thread pool for key derivation, and the connection guards.

A broker with SASL listeners has one `SaslService`. The service gives each new connection a *guard*, which makes the
client authenticate before the broker serves its requests. Passwords are checked against the `UserDirectory`, and
OAUTHBEARER tokens against the keys of the `TokenIssuer`. Checking a password can require a deliberately slow key
derivation, so that work runs in a thread pool and not on the event loop.

Users come from two sources. If both define a name, the cluster's user takes precedence.

- The *users file* is reloaded when it changes, and an invalid version is ignored. `security.users` describes its format.
- The *cluster's users* are created by Kafka clients and User resources. `cluster.access.user_credentials` describes where
  they are stored and how brokers are notified of changes.
"""

import asyncio
import base64
import contextlib
import logging
import os
import random
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_broker.api.sasl import SaslAuthenticator, SaslSettings
from strandline_broker.authentication.file_version import FileVersion, read_version
from strandline_broker.authentication.retained_denials import RetainedDenials
from strandline_broker.config.listeners import SASL_PLAINTEXT, ResolvedListener
from strandline_broker.security.exchange import OAUTHBEARER, PLAIN
from strandline_broker.security.users import (
    MAX_FILE_BYTES,
    SECRET_BYTES,
    Users,
    UsersError,
    parse_document,
    stored_users,
    users_of,
)
from strandline_cluster.access.user_credentials import SALT_SECRET, UserEntry, entries_of, read_credentials
from strandline_cluster.stores.store import ClusterStore, Unavailable
from strandline_cluster.validation.yaml_text import TextError, decode

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline_broker.authentication.token_issuer import TokenIssuer
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.net.connection import Connection
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.threads import Threads
    from strandline_cluster.access.acl import AclRule
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

USERS_CHECK_INTERVAL_S = 2.0
# The most threads that derive keys from passwords, however many CPUs the machine has.
_MAX_THREADS = 4
RELOAD_INTERVAL_S: Final = 30.0
"""Interval at which the cluster's users are reloaded even without a change notification."""
# The delay before the cluster's users are read again after the cluster store was unavailable.
_RETRY_S: Final = 2.0
# How long startup waits for the cluster store before it falls back to the copy mounted in the pod.
_STARTUP_TIMEOUT_S: Final = 2.0


class Outage(NamedTuple):
    """A reason why no client can authenticate with some mechanism. `key` identifies it while it lasts."""

    key: str
    cause: str
    next_step: str


class SaslService:
    """Authentication for the SASL listeners of one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        users: UserDirectory,
        issuer: TokenIssuer | None,
        *,
        clock: Clock,
        rng: random.Random,
        threads: Threads,
    ) -> None:
        self._users = users
        self._accepts_passwords = any(
            mechanism != OAUTHBEARER
            for listener in config.resolve_listeners()
            for mechanism in listener.sasl_mechanisms
        )
        self.issuer = issuer
        """The token issuer, if any listener enables OAUTHBEARER."""
        # Password guessing also costs the broker CPU time, so limit the threads that it can occupy.
        half_of_cpus = (os.cpu_count() or 1) // 2
        self._executor = threads.pool("sasl", max(1, min(_MAX_THREADS, half_of_cpus)))
        settings = SaslSettings(
            max_receive_bytes=config.sasl_server_max_receive_size,
            timeout_ms=config.sasl_authentication_timeout_ms,
            failure_delay_ms=config.connection_failed_authentication_delay_ms,
            max_reauth_ms=config.connections_max_reauth_ms,
        )
        self._authenticator = SaslAuthenticator(
            settings,
            lambda: users.current,
            clock=clock,
            rng=rng,
            executor=self._executor,
            verifier=lambda: issuer.verifier if issuer is not None else None,
        )

    @classmethod
    async def open(
        cls,
        config: BrokerConfig,
        *,
        store: ClusterStore,
        view: ClusterView,
        on_removed: Callable[[frozenset[str]], None],
        enforce_denials: Callable[[Sequence[AclRule]], None],
        login_rejection: Callable[[str], str],
        clock: Clock,
        rng: random.Random,
        threads: Threads,
    ) -> SaslService:
        """Load the users. Raises OSError with a user-facing message if the users file is unusable.

        `on_removed` is called with the names of deleted users. `login_rejection` returns the reason why a token's subject
        may not authenticate, or an empty string. See `RetainedDenials` for `enforce_denials`.
        """
        file = None
        if config.sasl_users_file is not None:
            try:
                file = await asyncio.to_thread(UsersFile, config.sasl_users_file, rng)
            except UsersError as error:
                raise OSError(f"sasl_users_file: {error}") from None
        fallback_secret = rng.randbytes(SECRET_BYTES)
        users = UserDirectory(
            file, store, view, fallback_secret, config.sasl_users_directory, on_removed, enforce_denials
        )
        await users.begin()
        issuer = await _open_issuer(config, clock, login_rejection)
        return cls(config, users, issuer, clock=clock, rng=rng, threads=threads)

    def guard_of(self, listener: ResolvedListener) -> Callable[[Connection], None]:
        """Return the function that guards each new connection of a listener."""
        mechanisms = listener.sasl_mechanisms
        if len(self._users.current) == 0 and OAUTHBEARER not in mechanisms:
            logger.warning(
                "there are no users yet for listener %s: create some with `strandline users add` on a listener "
                "without SASL, or with a users file (sasl_users_file)",
                listener.name,
            )
        if listener.security_protocol == SASL_PLAINTEXT:
            for mechanism, secrets in ((PLAIN, "passwords"), (OAUTHBEARER, "tokens")):
                if mechanism in mechanisms:
                    logger.warning(
                        "listener %s accepts %s without TLS, so eavesdroppers can read the %s",
                        listener.name,
                        mechanism,
                        secrets,
                    )
        return lambda connection: self._authenticator.guard(connection, mechanisms)

    def bytes_by_user(self) -> dict[str, int] | None:
        """See `UserDirectory.bytes_by_user`."""
        return self._users.bytes_by_user

    def outages(self) -> list[Outage]:
        """Return what this broker lacks to authenticate clients. A cluster that has no users yet lacks nothing."""
        outages = []
        if self.issuer is not None and self.issuer.verifier is None:
            cause = f"every token is rejected, because the issuer's keys cannot be loaded: {self.issuer.first_error}"
            next_step = (
                "Check the issuer's URL and CA, and that brokers may connect to it; they retry by themselves."
            )
            outages.append(Outage("issuer", cause, next_step))
        if self._accepts_passwords and self._users.is_unknown:
            cause = "every password is rejected, because the cluster's users cannot be read"
            next_step = (
                "Check the broker's access to the Secret with the users; the broker's log has the error."
            )
            outages.append(Outage("users", cause, next_step))
        return outages

    async def check_users(self) -> None:
        """Reload the users file if it changed."""
        await self._users.check_file()

    async def follow_cluster(self) -> None:
        """Track changes to the cluster's users until cancelled."""
        await self._users.follow_cluster()

    def close(self) -> None:
        """Cancel pending key derivations. Call it after the connections are closed."""
        self._executor.shutdown(cancel_futures=True)


async def _open_issuer(
    config: BrokerConfig, clock: Clock, login_rejection: Callable[[str], str]
) -> TokenIssuer | None:
    if not any(OAUTHBEARER in listener.sasl_mechanisms for listener in config.resolve_listeners()):
        return None
    from strandline_broker.authentication.token_issuer import IssuerSettings, TokenIssuer

    assert config.sasl_oauthbearer_expected_audience is not None, "checked by the configuration"
    settings = IssuerSettings(
        config.sasl_oauthbearer_expected_audience,
        config.sasl_oauthbearer_expected_issuer,
        config.sasl_oauthbearer_jwks_endpoint_url,
        config.sasl_oauthbearer_sub_claim_name,
        ca_file=config.sasl_oauthbearer_ca_file,
    )
    issuer = TokenIssuer(settings, Path(config.data_dir), clock.monotonic, login_rejection)
    await issuer.open()
    return issuer


class UserDirectory:
    """Merges the users of the file and of the cluster into `current`."""

    def __init__(
        self,
        file: UsersFile | None,
        store: ClusterStore,
        view: ClusterView,
        fallback_secret: bytes,
        backup: str | None,
        on_removed: Callable[[frozenset[str]], None],
        enforce_denials: Callable[[Sequence[AclRule]], None] = lambda _: None,
    ) -> None:
        """`backup` is a directory with a copy of the cluster's users, used if the store is unavailable at startup.

        `fallback_secret` replaces a missing salt secret. `on_removed` is called with the names of deleted users.
        """
        self._file = file
        self._store = store
        self._view = view
        self._fallback_secret = fallback_secret
        self._backup = Path(backup) if backup else None
        self._on_removed = on_removed
        # The Secret's data from which `_cluster_users` was parsed. None until the store or the backup has been read.
        self._loaded_data: Mapping[str, str] | None = None
        # Whether the last read found the Secret deleted or emptied.
        self._was_missing = False
        self._has_read_store = False
        self._cluster_users = Users({}, fallback_secret)
        self.bytes_by_user: dict[str, int] | None = None
        """The space that each of the cluster's users takes in their Secret, or None until it has been read."""
        self.current = self._merged_users()
        self._denials = RetainedDenials(enforce_denials)
        view.on_change(lambda change: self._denials.retain(change, self._cluster_users))

    @property
    def is_unknown(self) -> bool:
        """Whether the store has never been read, and neither the backup nor the file has a user."""
        return not self._has_read_store and len(self.current) == 0

    async def begin(self) -> None:
        """Load the cluster's users from the store, or else from the backup."""
        with contextlib.suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(_STARTUP_TIMEOUT_S):
                await self._read_cluster()
        if self._loaded_data is None and self._backup is not None:
            backup_data = await asyncio.to_thread(_read_directory, self._backup)
            await self._load(backup_data)
            logger.warning(
                "the cluster's users are those of %s until the cluster store is reachable", self._backup
            )

    async def check_file(self) -> None:
        """Reload the users file if it changed."""
        if self._file is None:
            return
        was_reloaded = await asyncio.to_thread(self._file.check)
        if was_reloaded:
            self._update_current()

    async def follow_cluster(self) -> None:
        """Reload the cluster's users on each change notification, for each retained Deny rule, and periodically."""
        is_outage_logged = False
        while True:
            # Take the version before the read, so that a change during the read causes another one.
            version, removal_count = self._announced_version(), self._denials.removal_count
            try:
                await self._read_cluster()
            except Unavailable as error:
                if not is_outage_logged:
                    logger.warning("cannot reload the cluster's users, keeping the current ones: %s", error)
                is_outage_logged = True
                wait_s = _RETRY_S
            else:
                is_outage_logged = False
                wait_s = RELOAD_INTERVAL_S
            await self._wait_for_change(version, removal_count, wait_s)

    async def _wait_for_change(self, version: str, removal_count: int, wait_s: float) -> None:
        def has_changed(_: ClusterView) -> bool:
            return self._announced_version() != version or self._denials.removal_count != removal_count

        with contextlib.suppress(TimeoutError):
            await self._view.wait_until(has_changed, wait_s)

    def _announced_version(self) -> str:
        state = self._view.state
        return state.users_version if state is not None else ""

    async def _read_cluster(self) -> None:
        removal_count = self._denials.removal_count
        data = await read_credentials(self._store, self._view.cluster_name)
        self._has_read_store = True
        is_missing = not data
        has_vanished = is_missing and not self._was_missing and bool(self._loaded_data)
        self._was_missing = is_missing
        if has_vanished:
            # Revoking a user never empties the Secret, so this is not a revocation. The operator writes the entries of
            # the User resources again within seconds. Keep the users for now, and drop them only if the next read
            # also finds nothing.
            logger.warning("the Secret with the cluster's users is gone; keeping them until the next reload")
            return
        if data != self._loaded_data:
            await self._load(data)
        self._denials.release(removal_count)

    async def _load(self, data: Mapping[str, str]) -> None:
        entries = await asyncio.to_thread(entries_of, data)
        self._cluster_users, problems = await asyncio.to_thread(
            _users_in, data, entries, self._fallback_secret
        )
        self.bytes_by_user = Counter()
        for key, entry in entries.items():
            self.bytes_by_user[entry.name] += len(key) + len(data[key])
        for problem in problems:
            logger.error("one of the cluster's users cannot authenticate: %s", problem)
        self._loaded_data = data
        self._update_current()

    def _merged_users(self) -> Users:
        if self._file is None:
            return self._cluster_users
        return self._file.current.merged_with(self._cluster_users)

    def _update_current(self) -> None:
        """Merge both sources again, and report the users that no longer exist."""
        previous = self.current
        self.current = self._merged_users()
        removed = previous.missing_in(self.current)
        if removed:
            self._on_removed(removed)


def _users_in(
    data: Mapping[str, str], entries_by_key: Mapping[str, UserEntry], fallback_secret: bytes
) -> tuple[Users, list[str]]:
    """Return the valid users in a Secret's `data` and the errors of the others. User resources take precedence."""
    # The keys of clients' entries ("client.") sort before those of User resources ("user."), and the last entry wins.
    entries = [entry for _, entry in sorted(entries_by_key.items())]
    secret = base64.b64decode(data[SALT_SECRET]) if SALT_SECRET in data else fallback_secret
    return stored_users(((entry.name, entry.credentials) for entry in entries), secret)


def _read_directory(directory: Path) -> dict[str, str]:
    """Return the `data` of a mounted Secret, or an empty dict if it cannot be read."""
    try:
        files = [file for file in directory.iterdir() if not file.name.startswith(".") and file.is_file()]
        return {file.name: base64.b64encode(file.read_bytes()).decode() for file in files}
    except OSError as error:
        logger.error("the cluster's users cannot be read: %s", error)
        return {}


class UsersFile:
    """The users in the last valid version of a file. All methods block, so call them in a thread."""

    def __init__(self, path: str, rng: random.Random) -> None:
        """Read the file. Raises OSError, or UsersError with a user-facing message."""
        self._path = Path(path)
        self._fallback_secret = rng.randbytes(SECRET_BYTES)
        # The version that was last checked, whether or not it was valid. None while the file is missing.
        self._file_version: FileVersion | None = read_version(self._path)
        document = self._read()
        if "users" not in document:
            logger.warning("%s holds no users: add some with `strandline users add`", path)
        self.current = self._parse_users(document)

    def check(self) -> bool:
        """Reload the file if it changed, and return whether it was reloaded.

        An unusable file is logged once, and the current users are kept.
        """
        version: FileVersion | None = None
        try:
            version = read_version(self._path)
            if version == self._file_version:
                return False
            document = self._read()
            if "users" not in document:
                raise UsersError(f"{self._path}: holds no users; `users: {{}}` removes all users explicitly")
            self.current = self._parse_users(document)
        except (OSError, UsersError) as error:
            is_still_missing = version is None and self._file_version is None
            if not is_still_missing:
                logger.error("keeping the current users, because the changed file cannot be used: %s", error)
            self._file_version = version
            return False
        self._file_version = version
        logger.info("%s has changed: %d users", self._path, len(self.current))
        return True

    def _read(self) -> dict[str, Any]:
        with self._path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise UsersError(f"{self._path}: more than {MAX_FILE_BYTES} bytes")
        try:
            return parse_document(decode(data), is_json=self._path.suffix.lower() == ".json")
        except (TextError, UsersError) as error:
            raise UsersError(f"{self._path}: {error}") from None

    def _parse_users(self, document: dict[str, Any]) -> Users:
        """Return the document's users, except those with reserved names. Raises UsersError."""
        try:
            users = users_of(document, self._fallback_secret)
        except UsersError as error:
            problems = [f"{self._path}: {line}" for line in str(error).splitlines()]
            raise UsersError("\n".join(problems)) from None
        users, reserved = users.without_reserved()
        if reserved:
            names = ", ".join(map(repr, reserved[:10]))
            logger.error("%s: users with reserved names cannot authenticate: %s", self._path, names)
        if users.clear_passwords:
            logger.warning(
                "%s holds clear-text passwords (%d), which are for development only; `strandline users add` writes entries "
                "that do not reveal the password",
                self._path,
                users.clear_passwords,
            )
        return users
