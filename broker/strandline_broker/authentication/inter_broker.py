"""Authentication between brokers: the shared token, the inter-broker listener and outgoing connections.

The inter-broker listener accepts requests that clients must never send, such as the fetches that advance a high watermark.
A peer must therefore prove that it is a broker of this cluster. All brokers read the same secret, the *token*, from a file,
and use it as the password of a SASL SCRAM exchange. `peer_tls` encrypts the traffic, and also requires a certificate that
the peer has announced in its Lease, the Kubernetes object with which a broker registers.

The token can be replaced while the cluster runs:

1. Each broker notices the changed file within seconds, and prefers the new token from then on.
2. The old token stays valid for `PREVIOUS_TOKEN_VALIDITY_S`, so replication continues until every broker has the new one.
3. Open connections must authenticate again every `SESSION_MS`, which eventually locks out a peer with only the old token.

Importing the SASL modules and deriving keys takes about 20 ms. This happens on the first connection, or earlier in
`warm_up`, so that it delays neither startup nor a leadership transfer. For the same reason the token's syntax is checked
here and not in `security.users`, which imports cryptography.
"""

import asyncio
import importlib
import logging
import random
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakSet

from strandline_broker.authentication.file_version import FileVersion, read_version
from strandline_broker.authentication.peer_tls import PeerTls, load_or_create_key
from strandline_broker.log.integrity.damage import MAX_BATCH_BYTES
from strandline_broker.net.metrics import CloseReason
from strandline_broker.net.peers import Peers, SocketPeers
from strandline_broker.problems import Kind, Problems
from strandline_cluster.model import LEASE

if TYPE_CHECKING:
    from concurrent.futures import Executor

    from strandline_broker.api.sasl import SaslAuthenticator
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.net.connection import Connection
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.network import Network
    from strandline_broker.security.users import Users
    from strandline_broker.tasks import Tasks
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

MIN_TOKEN_CHARACTERS: Final = 32
"""128 bits for a hexadecimal token, and long enough to rule out a typed password."""
MAX_TOKEN_CHARACTERS: Final = 1024
TOKEN_CHECK_INTERVAL_S = 2.0
"""How often the token file, recent rejections and remaining plaintext connections are checked."""
PREVIOUS_TOKEN_VALIDITY_S: Final = 600.0
"""How long the old token is still accepted after the file has changed."""
SESSION_MS: Final = 600_000
"""How long one authentication lasts. The peer then authenticates again on the same connection."""
# How long a rejected token is reported. Followers retry more often, so a lasting rejection is reported without a gap.
_REJECTION_REPORTED_S = 30.0
_CONNECT_TIMEOUT_S = 10.0
# Added to the leader's maximum wait for records. Corresponds to Kafka's replica.socket.timeout.ms.
_RESPONSE_TIMEOUT_S = 30.0
# A response for the maximum number of partitions takes 8 MB even without records.
_RESPONSE_OVERHEAD_BYTES = 16 * 1024 * 1024
_SALT_BYTES = 16
_SECRET_BYTES = 32
# Leaves room for whitespace around the longest token, and limits the read if the path names the wrong file.
_MAX_FILE_BYTES = 2 * MAX_TOKEN_CHARACTERS
# The modules that `warm_up` imports ahead of the first connection. `encodings.idna` is among them because the socket module
# imports it when it first encodes a host name or address.
_LATE_MODULES = (
    "strandline_broker.api.sasl",
    "strandline_broker.security.scram",
    "strandline_broker.security.users",
    "encodings.idna",
)


class _PreviousToken(NamedTuple):
    """The token from before the last change of the file. `valid_until` is a time of the monotonic clock."""

    token: str
    valid_until: float


class _DerivedUsers(NamedTuple):
    """The inter-broker user, with the tokens from which its keys were derived."""

    tokens: tuple[str, ...]
    users: Users


class InterBroker:
    """Authenticates incoming connections from other brokers, and opens outgoing ones."""

    def __init__(
        self,
        config: BrokerConfig,
        token_file: TokenFile,
        *,
        clock: Clock,
        rng: random.Random,
        executor: Executor,
        tls: PeerTls | None = None,
    ) -> None:
        """`executor` runs short blocking work and is owned by the caller. Without `tls`, traffic is not encrypted."""
        self.tls = tls
        # Plaintext connections that were accepted although this broker has TLS enabled.
        self._plaintext_connections: WeakSet[Connection] = WeakSet()
        self._executor = executor
        self._config = config
        self._token_file = token_file
        self._clock = clock
        self._rng = rng
        # The salt is not secret. Keeping it for the life of the process lets peers derive their keys only once.
        self._salt = rng.randbytes(_SALT_BYTES)
        self._fallback_secret = rng.randbytes(_SECRET_BYTES)
        # `guard` sets these two at the first incoming connection, because they need the slow imports.
        self._authenticator: SaslAuthenticator | None = None
        self._mechanisms: tuple[str, ...] = ()
        self._derived: _DerivedUsers | None = None
        self._previous: _PreviousToken | None = None
        # When another broker last rejected this broker's token.
        self._rejected_at = float("-inf")

    @classmethod
    async def open(
        cls,
        config: BrokerConfig,
        *,
        clock: Clock,
        rng: random.Random,
        executor: Executor,
        tls: PeerTls | None = None,
    ) -> InterBroker:
        """Read the token. Raises OSError with a user-facing message if it is unusable."""
        path = config.inter_broker_token_file
        assert path is not None, "checked by the configuration"
        token_file = await asyncio.get_running_loop().run_in_executor(executor, TokenFile, path)
        return cls(config, token_file, clock=clock, rng=rng, executor=executor, tls=tls)

    @property
    def certificate(self) -> str:
        """The certificate to announce in the Lease, or an empty string if encryption is disabled."""
        return self.tls.certificate if self.tls is not None else ""

    def warm_up(self) -> None:
        """Import the modules and derive the keys that the first connections need. Blocks, so run it in a thread."""
        for module in _LATE_MODULES:
            importlib.import_module(module)
        self._current_users()

    def guard(self, connection: Connection) -> None:
        """Restrict a new connection to authentication requests until it has authenticated."""
        if self._authenticator is None:
            self._authenticator = self._make_authenticator()
        self._authenticator.guard(connection, self._mechanisms)
        if self.tls is not None and not connection.listener.tls:
            self._plaintext_connections.add(connection)

    def peers(self, network: Network) -> Peers:
        """Return the factory for connections to other brokers."""
        config = self._config
        # A leader always sends at least one batch. It can exceed this broker's `socket_request_max_bytes`, because the
        # leader may have decompressed it, or accepted it under a higher limit.
        max_response_bytes = (
            config.replica_fetch_response_max_bytes + MAX_BATCH_BYTES + _RESPONSE_OVERHEAD_BYTES
        )
        return SocketPeers(
            network,
            tokens=self._tokens,
            client_id=f"broker-{config.broker_id}",
            rng=self._rng,
            executor=self._executor,
            connect_timeout_s=_CONNECT_TIMEOUT_S,
            request_timeout_s=_RESPONSE_TIMEOUT_S + config.replica_fetch_wait_max_ms / 1000,
            max_response_bytes=max_response_bytes,
            tls=self.tls,
            on_rejected=self._note_rejection,
        )

    def _note_rejection(self) -> None:
        self._rejected_at = self._clock.monotonic()

    async def report_rejections(self, problems: Problems) -> None:
        """Report whether another broker has recently rejected this broker's token.

        This runs periodically. It raises the problem for `_REJECTION_REPORTED_S` after a rejection, and then clears it.
        """
        if self._clock.monotonic() - self._rejected_at < _REJECTION_REPORTED_S:
            cause = "another broker has a different inter-broker token, so the two cannot replicate"
            problems.report(Kind.INTER_BROKER_TOKEN_REJECTED, cause)
        else:
            problems.clear(Kind.INTER_BROKER_TOKEN_REJECTED)

    async def check_token(self) -> None:
        """Reload the token file if it changed."""
        previous_token = self._token_file.current
        has_changed = await asyncio.get_running_loop().run_in_executor(self._executor, self._token_file.check)
        if has_changed:
            valid_until = self._clock.monotonic() + PREVIOUS_TOKEN_VALIDITY_S
            self._previous = _PreviousToken(previous_token, valid_until)

    async def close_plaintext_connections(self) -> None:
        """Close plaintext connections once all brokers use TLS. The peers then reconnect with TLS.

        Such connections were accepted while some broker had no certificate, as during a rolling update. They are
        long-lived, and would otherwise stay unencrypted.
        """
        if not self._plaintext_connections:
            return
        if self.tls is None or self.tls.accepts_plain:
            return
        logger.info(
            "all brokers use TLS now; closing %d plaintext connections", len(self._plaintext_connections)
        )
        for connection in list(self._plaintext_connections):
            connection.drain(_RESPONSE_TIMEOUT_S, CloseReason.PLAIN_ON_TLS, "all brokers encrypt now")
        self._plaintext_connections.clear()

    def _tokens(self) -> tuple[str, ...]:
        """Return the currently valid tokens, newest first."""
        if self._previous is not None and self._clock.monotonic() < self._previous.valid_until:
            return self._token_file.current, self._previous.token
        return (self._token_file.current,)

    def _make_authenticator(self) -> SaslAuthenticator:
        from strandline_broker.api.sasl import SaslAuthenticator, SaslSettings
        from strandline_broker.security.users import BROKER_MECHANISM

        self._mechanisms = (str(BROKER_MECHANISM),)
        settings = SaslSettings(
            max_reauth_ms=SESSION_MS,
            timeout_ms=self._config.sasl_authentication_timeout_ms,
            failure_delay_ms=self._config.connection_failed_authentication_delay_ms,
        )
        return SaslAuthenticator(
            settings, self._current_users, clock=self._clock, rng=self._rng, executor=self._executor
        )

    def _current_users(self) -> Users:
        """Return the inter-broker user. Its keys are derived again only when the valid tokens have changed."""
        from strandline_broker.security.users import BrokerUsers

        tokens = self._tokens()
        if self._derived is None or self._derived.tokens != tokens:
            users = BrokerUsers(tokens, self._salt, self._fallback_secret)
            self._derived = _DerivedUsers(tokens, users)
        return self._derived.users


async def open_inter_broker(
    config: BrokerConfig,
    *,
    view: ClusterView,
    tasks: Tasks,
    problems: Problems,
    clock: Clock,
    rng: random.Random,
    executor: Executor,
) -> InterBroker | None:
    """Set up inter-broker authentication and its periodic `tasks`. Return None without an inter-broker listener.

    A missing listener is logged once `view` shows other brokers. Raises OSError with a user-facing message if the token
    or the key is unusable.
    """
    if not any(listener.internal for listener in config.resolve_listeners()):
        warn_once_others_appear(view)
        return None
    tls = None
    if config.inter_broker_encryption:
        pem = await asyncio.get_running_loop().run_in_executor(
            executor, load_or_create_key, config.data_dir, config.broker_id
        )
        tls = PeerTls(pem, config.broker_id, view, tasks)
    inter_broker = await InterBroker.open(config, clock=clock, rng=rng, executor=executor, tls=tls)
    tasks.every(TOKEN_CHECK_INTERVAL_S, inter_broker.check_token)
    tasks.every(TOKEN_CHECK_INTERVAL_S, lambda: inter_broker.report_rejections(problems))
    if tls is not None:
        tasks.every(TOKEN_CHECK_INTERVAL_S, inter_broker.close_plaintext_connections)
    return inter_broker


def warn_once_others_appear(view: ClusterView) -> None:
    """Warn, once another broker joins, that this broker cannot replicate without an inter-broker listener."""

    def on_change(change: Change) -> None:
        if change.kind == LEASE and len(view.leases) > 1:
            unsubscribe()
            logger.warning(
                "this cluster has several brokers, and this one can neither follow others nor be followed: set "
                "inter_broker_listener_name and inter_broker_token_file to replicate"
            )

    unsubscribe = view.on_change(on_change)


class TokenError(ValueError):
    """The token is invalid. The message never quotes it."""


def parse_token(data: bytes) -> str:
    """Return the single word in a token file, without surrounding whitespace. Raises TokenError."""
    try:
        token = data.decode("ascii").strip()
    except UnicodeDecodeError:
        raise TokenError("not ASCII") from None
    if not MIN_TOKEN_CHARACTERS <= len(token) <= MAX_TOKEN_CHARACTERS:
        raise TokenError(
            f"{len(token)} characters, where {MIN_TOKEN_CHARACTERS} to {MAX_TOKEN_CHARACTERS} random ones are needed; "
            "`openssl rand -hex 32` generates a token"
        )
    if not token.isprintable() or " " in token:
        raise TokenError("more than one word")
    return token


class TokenFile:
    """The last valid token read from a file. All methods block."""

    def __init__(self, path: str) -> None:
        """Read the file. Raises OSError with a user-facing message."""
        self._path = Path(path)
        try:
            # The version that was last checked, whether or not it was valid. None while the file is missing.
            self._file_version: FileVersion | None = read_version(self._path)
            self.current = self._read()
        except (OSError, TokenError) as error:
            raise OSError(f"inter_broker_token_file: {path}: {_describe(error)}") from None

    def check(self) -> bool:
        """Reload the file if it changed, and return whether the token changed.

        An unusable file is logged once, and the current token is kept.
        """
        version: FileVersion | None = None
        try:
            version = read_version(self._path)
            if version == self._file_version:
                return False
            token = self._read()
        except (OSError, TokenError) as error:
            # `version` is None if the file could not be examined. If that was also so last time, the error is logged
            # already.
            is_still_missing = version is None and self._file_version is None
            if not is_still_missing:
                logger.error(
                    "keeping the current inter-broker token, because %s cannot be used: %s",
                    self._path,
                    _describe(error),
                )
            self._file_version = version
            return False
        self._file_version = version
        if token == self.current:
            return False
        self.current = token
        logger.info("%s has a new token between brokers; new connections use it", self._path)
        return True

    def _read(self) -> str:
        with self._path.open("rb") as file:
            return parse_token(file.read(_MAX_FILE_BYTES))


def _describe(error: Exception) -> str:
    """Return an error's message without the path, which the caller adds."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error)
