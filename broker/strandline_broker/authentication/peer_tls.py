"""Mutual TLS between brokers, with self-signed certificates that are pinned in their Leases.

Brokers encrypt their traffic without a certificate authority or any setup. Each broker generates a key and a certificate
once, and stores them in `inter-broker.pem` on its volume. It *announces* the certificate in its Lease, the Kubernetes
object with which it registers. Only a cluster's brokers may write its Leases, so an announced certificate identifies a
broker.

In this module, the *client* is the broker that opens a connection, and the *server* is the broker that accepts it. The
client accepts only the certificate in the server's Lease. The server accepts any certificate in a Lease of its cluster.
Names and validity dates are irrelevant.

The key is kept across restarts, because replication must continue while the Kubernetes API is unavailable. A broker that
restarted during such an outage could not announce a new key, and its peers would reject it.

A broker without encryption (`inter_broker_encryption` disabled) announces no certificate:

- A client with encryption uses TLS if the server announces a certificate, and plaintext otherwise.
- A server with encryption accepts plaintext as long as any other running broker announces no certificate.

A rolling update therefore works in both directions. Once every broker has encryption enabled, new plaintext connections
are rejected and existing ones are closed.
"""

import asyncio
import base64
import logging
import os
import ssl
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strandline_broker.net.tls import NotTlsError
from strandline_broker.seams import system
from strandline_cluster.model import LEASE, BrokerLease
from strandline_tiered.stores.file_sync import sync_file

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.tasks import Tasks
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

KEY_FILE: Final = "inter-broker.pem"
MIN_RELIST_INTERVAL_S: Final = 10.0
"""Shortest time between two calls that list the Leases. Without it, unauthenticated peers could flood the API server."""
_MAX_FILE_BYTES: Final = 64 * 1024


def plain_brokers(leases: Iterable[BrokerLease], own_id: int) -> list[int]:
    """Return the other running brokers that announce no certificate. Plaintext is accepted while there are any.

    Removed brokers have no Lease and stopped brokers do not hold theirs, so neither kind is included.
    """
    return [
        lease.broker_id
        for lease in leases
        if lease.held and not lease.certificate and lease.broker_id != own_id
    ]


class PeerTls:
    """A broker's TLS contexts for its peers. It is the `TlsSource` of the inter-broker listener."""

    def __init__(self, pem: bytes, own_id: int, view: ClusterView, tasks: Tasks) -> None:
        """`pem` is the result of `load_or_create_key`. Raises ssl.SSLError, ValueError."""
        self._pem = pem
        self._own_id = own_id
        self._view = view
        self._tasks = tasks
        self.certificate = _certificate_of(pem)
        """This broker's certificate, as announced in its Lease."""
        # Instead of verifying a chain, the client compares the server's whole certificate with the Lease after the
        # handshake.
        self.client_context = self._make_context(ssl.PROTOCOL_TLS_CLIENT)
        self.client_context.check_hostname = False
        self.client_context.verify_mode = ssl.CERT_NONE
        # The certificates that `_server_context` trusts.
        self._trusted: frozenset[str] = frozenset()
        self._server_context = self._make_server_context(self._trusted)
        self._relisted_at = float("-inf")

    @property
    def current(self) -> ssl.SSLContext:
        """The context for incoming connections, which trusts the certificates that the Leases announce now.

        Reading this property builds a new context if those certificates have changed.
        """
        # Stopped brokers are trusted too, because their restart is not visible while the cluster store is unavailable.
        trusted = frozenset(lease.certificate for lease in self._view.leases.values() if lease.certificate)
        if trusted != self._trusted:
            self._server_context = self._make_server_context(trusted)
            self._trusted = trusted
        return self._server_context

    @property
    def accepts_plain(self) -> bool:
        """Whether plaintext connections are accepted, which is so while another running broker announces no certificate."""
        return bool(plain_brokers(self._view.leases.values(), self._own_id))

    def check(self) -> bool:
        """Return False, which tells the listener that no key was reloaded. The key never changes while the broker runs."""
        return False

    def handshake_failed(self, error: OSError) -> str:
        """Return the explanation to log for an incoming handshake that failed.

        If the peer used plaintext or an unknown certificate, this broker's copy of the Leases may be outdated. They are
        then listed again, so that the peer's next attempt can succeed.
        """
        if isinstance(error, NotTlsError):
            self.refresh_leases()
            return "the inter-broker listener requires TLS; clients must use another listener"
        if isinstance(error, ssl.SSLCertVerificationError):
            self.refresh_leases()
            return "its certificate is in no Lease of this cluster; a new broker is accepted once its Lease is visible"
        return f"TLS handshake failed: {error}"

    def refresh_leases(self) -> None:
        """List the Leases again in the background, unless that was done within `MIN_RELIST_INTERVAL_S`.

        This is called when a peer does not match its Lease, because the watch that normally delivers changes may lag.
        """
        now = asyncio.get_running_loop().time()
        if now - self._relisted_at >= MIN_RELIST_INTERVAL_S:
            self._relisted_at = now
            self._tasks.spawn(self._list_leases())

    async def _list_leases(self) -> None:
        await self._view.refresh(LEASE)

    def _make_context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # `ssl` loads keys only from files. An in-memory file keeps a hung disk from blocking the event loop.
        with system.private_file(self._pem) as path:
            context.load_cert_chain(path)
        return context

    def _make_server_context(self, trusted: frozenset[str]) -> ssl.SSLContext:
        context = self._make_context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_REQUIRED
        # This flag lets a trusted certificate end the chain although it is not a certificate authority.
        context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
        context.num_tickets = 0  # connections are long-lived, so sessions are never resumed
        for certificate in sorted(trusted):
            try:
                context.load_verify_locations(cadata=base64.b64decode(certificate, validate=True))
            except (ssl.SSLError, ValueError) as error:
                logger.error("a Lease contains an invalid certificate, %.40s...: %s", certificate, error)
        return context


def load_or_create_key(data_dir: str, broker_id: int) -> bytes:
    """Return this volume's key and certificate in PEM, and generate them if the file is missing or invalid.

    Blocks. Raises OSError with a user-facing message if the file cannot be read or written.
    """
    path = Path(data_dir, KEY_FILE)
    pem = _load_key(path)
    if pem is None:
        pem = make_key(f"broker-{broker_id}")
        _store_key(path, pem)
    return pem


def _load_key(path: Path) -> bytes | None:
    """Return the content of a key file, or None if the file is missing or invalid. Raises OSError."""
    try:
        with path.open("rb") as file:
            pem = file.read(_MAX_FILE_BYTES)
        _try_handshake(path, _certificate_of(pem))
    except FileNotFoundError:
        return None
    except (ssl.SSLError, ValueError) as error:
        logger.warning("%s cannot be used, this broker gets a new key for other brokers: %s", path, error)
        return None
    except OSError as error:
        raise OSError(f"{path} cannot be read: {error.strerror}") from error
    return pem


def _store_key(path: Path, pem: bytes) -> None:
    """Replace a key file atomically, with a file that only its owner can read. Raises OSError."""
    temporary = path.with_suffix(".tmp")
    try:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with open(fd, "wb") as file:
            file.write(pem)
            file.flush()
            sync_file(file.fileno())
        temporary.replace(path)
    except OSError as error:
        raise OSError(f"{path} cannot be written: {error.strerror}") from error


def _try_handshake(path: Path, certificate: str) -> None:
    """Test a key file by running a TLS handshake in memory, with the file at both ends. Raises ssl.SSLError.

    The file has no checksum, and a damaged key or validity date may still load. Only a handshake shows whether peers would
    accept it.
    """
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_mode = ssl.CERT_NONE
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.verify_mode = ssl.CERT_REQUIRED
    server.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    server.load_verify_locations(cadata=base64.b64decode(certificate))
    for context in (client, server):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(path)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_end = client.wrap_bio(incoming=to_client, outgoing=to_server)
    server_end = server.wrap_bio(incoming=to_server, outgoing=to_client, server_side=True)
    # In TLS 1.3, each end takes two turns. The server verifies the client's certificate in its second turn.
    for end in (client_end, server_end, client_end, server_end):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


def make_key(name: str) -> bytes:
    """Generate a key and a self-signed certificate in PEM. It is always valid, so clock skew does not matter."""
    # These imports are slow, and are needed only once per volume.
    from datetime import datetime

    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(1970, 1, 1))  # noqa: DTZ001 - the builder takes it as UTC
        .not_valid_after(datetime(9999, 12, 31, 23, 59, 59))  # noqa: DTZ001
        # The certificate must not be able to sign others.
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    key_pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return key_pem + certificate.public_bytes(serialization.Encoding.PEM)


def _certificate_of(pem: bytes) -> str:
    """Return the certificate of a PEM file in the format of a Lease: base64-encoded DER."""
    text = pem.decode("ascii")
    certificate_start = text.index(ssl.PEM_HEADER)  # the key comes first
    der = ssl.PEM_cert_to_DER_cert(text[certificate_start:])
    return base64.b64encode(der).decode("ascii")
