"""Encrypts connections with TLS, and reloads certificates without a restart.

`TlsStream` wraps a plain `Stream` (the *raw* stream) and has the same interface, so the code that reads requests and
sends responses is the same with and without TLS. It serves both accepted connections and outgoing connections to other
brokers.

TLS transmits data in encrypted *records* of at most 16 KiB, which are unrelated to Kafka's records. OpenSSL is not given
the socket. It works on two memory buffers, which it calls *BIOs*, and `TlsStream` moves the bytes between these and the
socket. One recv call can thus fetch many TLS records, and the amount of unsent ciphertext stays limited.

A listener gets its certificate from a `TlsSource`. `ReloadingContext` is the source for certificates in files. When the
files change, new connections use the new certificate, and established connections are unaffected.
"""

import asyncio
import os
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from mypy_extensions import mypyc_attr

from strandline_broker.net.connection import is_tls
from strandline_broker.net.turns import Turns
from strandline_broker.seams.disk import Buffer
from strandline_broker.seams.network import Address, Stream
from strandline_protocol.file_range import SendableFile

# Plaintext encrypted per call, which also limits the unsent ciphertext. It is below malloc's mmap threshold of
# 128 KiB, so the memory is not mapped and unmapped each time.
_CHUNK_BYTES: Final = 64 * 1024
# The most ciphertext that one recv call reads.
_RECEIVE_BYTES: Final = 256 * 1024


@dataclass(frozen=True)
class TlsConfig:
    """The PEM files of a listener's certificate chain and private key, and how the listener verifies clients.

    With `client_ca_path`, clients must present a certificate that is signed by a CA in that file. If `client_required`
    is False, a client may also present none, but an untrusted certificate is still rejected.
    """

    cert_path: str
    key_path: str
    client_ca_path: str | None = None
    client_required: bool = True


@dataclass(frozen=True)
class LoadedFiles:
    """The contents of the PEM files from which a listener's current context was built.

    The files themselves may since have been replaced by unusable ones, so only this copy tells what clients see.
    `client_cas` is empty if the listener does not verify clients.
    """

    chain: bytes
    client_cas: bytes


def server_context(config: TlsConfig) -> ssl.SSLContext:
    """Load the files. Raises OSError (including ssl.SSLError) if they are missing or do not match."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # One ticket is enough to resume a session, and each further one adds to the cost of every handshake.
    context.num_tickets = 1
    context.load_cert_chain(config.cert_path, config.key_path)
    if config.client_ca_path is not None:
        context.verify_mode = ssl.CERT_REQUIRED if config.client_required else ssl.CERT_OPTIONAL
        context.load_verify_locations(config.client_ca_path)
        # As in a Java truststore, every certificate in the file is a trust anchor, even an intermediate CA.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


class TlsSource(Protocol):
    """Provides the TLS context of a listener. It is queried for each new connection."""

    @property
    def current(self) -> ssl.SSLContext:
        """The context for a new connection."""
        ...

    @property
    def accepts_plain(self) -> bool:
        """Whether the listener also serves plaintext connections."""
        ...

    def check(self) -> bool:
        """Reload the certificate files, if any, and return whether they have changed. Raises OSError."""
        ...

    def handshake_failed(self, error: OSError) -> str:
        """Handle a failed handshake and return the message to log."""
        ...


class _FileVersion(NamedTuple):
    """The attributes that change when a file is rewritten or replaced."""

    modified_ns: int
    inode: int
    size: int


class ReloadingContext:
    """A `TlsSource` that replaces its context when the certificate files change and are usable.

    Established connections keep their original context.
    """

    accepts_plain = False

    def __init__(self, config: TlsConfig) -> None:
        self.config = config
        self._file_versions = self._read_file_versions()
        self.current, self.files = self._load()

    def _load(self) -> tuple[ssl.SSLContext, LoadedFiles]:
        context = server_context(self.config)
        ca_path = self.config.client_ca_path
        client_cas = Path(ca_path).read_bytes() if ca_path is not None else b""
        chain = Path(self.config.cert_path).read_bytes()
        return context, LoadedFiles(chain, client_cas)

    def _read_file_versions(self) -> list[_FileVersion]:
        versions = []
        for path in (self.config.cert_path, self.config.key_path, self.config.client_ca_path):
            if path is not None:
                status = os.stat(path)  # noqa: PTH116  # follows Kubernetes' symlinks
                versions.append(_FileVersion(status.st_mtime_ns, status.st_ino, status.st_size))
        return versions

    def check(self) -> bool:
        """Reload if the files changed; return whether they did.

        Raises OSError if the files are unusable, for example partly written or mismatched. The old certificate then
        stays in use, and the next call retries.
        """
        versions = self._read_file_versions()
        if versions == self._file_versions:
            return False
        self.current, self.files = self._load()
        self._file_versions = versions
        return True

    def handshake_failed(self, error: OSError) -> str:
        """See `TlsSource.handshake_failed`."""
        return str(error) if isinstance(error, NotTlsError) else f"TLS handshake failed: {error}"


@mypyc_attr(native_class=False)
class NotTlsError(OSError):
    """The client does not speak TLS."""


def is_certificate_failure(error: OSError) -> bool:
    """Return whether a handshake failed because the client's certificate is missing or invalid."""
    reason = getattr(error, "reason", None)
    return isinstance(error, ssl.SSLCertVerificationError) or reason in (
        "PEER_DID_NOT_RETURN_A_CERTIFICATE",
        "BAD_SIGNATURE",
    )


class TlsScratch:
    """Temporary buffers that all TLS streams of an event loop share, so that no stream needs its own.

    `received` holds ciphertext on its way from the socket to OpenSSL, and `sending` holds a piece of a file on its way
    to OpenSSL. Sharing is safe because a stream is done with a buffer before its method returns.
    """

    __slots__ = ("received", "sending")

    def __init__(self) -> None:
        self.received = memoryview(bytearray(_RECEIVE_BYTES))
        self.sending = memoryview(bytearray(_CHUNK_BYTES))


class TlsStream(Stream):
    """An encrypted `Stream`. Call `handshake` first, and read or write only after it has completed.

    OpenSSL never touches the socket. It reads from and writes to two memory buffers (BIOs):

        raw stream -> `_incoming` -> OpenSSL -> `recv_into`
        `send` -> OpenSSL -> `_outgoing` -> `_unsent_ciphertext` -> raw stream

    The selector knows only the raw stream, so this class makes up for two things that it cannot see. Data that is
    already buffered here does not make the socket readable, so `_schedule_read` calls the reader for it. And ciphertext
    may remain after `send` has accepted the plaintext, so `_flush` watches the socket until that is sent too.

    With `server_hostname`, the stream is the client side of the connection. Without it, it is the server side.
    """

    __slots__ = (
        "_closed",
        "_decrypt_into",
        "_encrypt_all",
        "_handshake_done",
        "_idle_since",
        "_incoming",
        "_is_handshake_started",
        "_is_watching_writable",
        "_loop",
        "_needs_ciphertext",
        "_outgoing",
        "_raw",
        "_reader",
        "_scheduled_read",
        "_scratch",
        "_server_side",
        "_ssl",
        "_unsent_ciphertext",
        "_writer",
        "has_received",
        "is_plain_kafka",
    )

    def __init__(
        self,
        raw: Stream,
        context: ssl.SSLContext,
        scratch: TlsScratch,
        loop: asyncio.AbstractEventLoop,
        *,
        server_hostname: str | None = None,
    ) -> None:
        self._raw = raw
        self._scratch = scratch
        self._loop = loop
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._server_side = server_hostname is None
        self._ssl = context.wrap_bio(
            self._incoming, self._outgoing, server_side=self._server_side, server_hostname=server_hostname
        )
        # `SSLObject.read` and `write` only forward to a private object. Calling that directly saves interpreting them.
        connection: Any = getattr(self._ssl, "_sslobj", self._ssl)
        self._decrypt_into: Callable[[int, memoryview], int] = connection.read
        self._encrypt_all: Callable[[Buffer], int] = connection.write
        # Records that the socket has not accepted yet. The value is never empty.
        self._unsent_ciphertext: bytes | memoryview | None = None
        # The callbacks that the user of this stream has registered.
        self._reader: Callable[[], None] | None = None
        self._writer: Callable[[], None] | None = None
        # The callback of a handshake in progress, or None before and after the handshake.
        self._handshake_done: Callable[[OSError | None], None] | None = None
        self._scheduled_read: asyncio.Handle | None = None
        self._is_handshake_started = False
        # When the last step of the handshake ran, or None while the next one waits for its turn.
        self._idle_since: float | None = loop.time()
        # True if `recv_into` has returned everything that was received, so the next call must read the socket first.
        # Asking OpenSSL would give the same answer, but through a costly exception.
        self._needs_ciphertext = False
        self._is_watching_writable = False
        self._closed = False
        self.has_received = False
        """On the server side, whether the client has sent a byte."""
        self.is_plain_kafka = False
        """On the server side, whether that byte could start a Kafka request without TLS."""

    @property
    def peer(self) -> Address:
        """See `Stream.peer`."""
        return self._raw.peer

    @property
    def unsent(self) -> int:
        """See `Stream.unsent`."""
        return 0 if self._unsent_ciphertext is None else len(self._unsent_ciphertext)

    @property
    def peer_certificate(self) -> dict[str, Any] | None:
        """The verified certificate of the other side as `ssl` describes it, or None."""
        return self._ssl.getpeercert()

    @property
    def peer_certificate_bytes(self) -> bytes:
        """The peer's certificate in DER, verified or not; empty if the peer presented none."""
        return self._ssl.getpeercert(binary_form=True) or b""

    # --- handshake ------------------------------------------------------------------------------------------

    def handshake(self, done: Callable[[OSError | None], None]) -> None:
        """Start the handshake. `done` is called once, with None or the error (NotTlsError, ssl.SSLError, OSError).

        The caller enforces the timeout and closes the stream after an error.
        """
        self._handshake_done = done
        self._raw.set_reader(self._on_handshake)
        if not self._server_side:
            self._on_handshake()

    def handshake_in_turns(
        self,
        done: Callable[[OSError | None], None],
        restart_deadlines: Callable[[], None],
        turns: Turns,
        *,
        internal: bool,
    ) -> None:
        """Like `handshake`, but for the server side, where each step waits for its turn if the event loop is busy.

        Handshakes cost much CPU time, so they are scheduled by `net.turns`. `internal` selects the time share of the
        inter-broker listener instead of that of the client listeners.

        `restart_deadlines` is called if the first step had to wait. In a long queue, the wait would otherwise use up the
        timeout. Each handshake would then expire just after its most costly step, and none would finish.
        """
        self._handshake_done = done
        self._raw.set_reader(lambda: self._on_handshake_readable(restart_deadlines, turns, internal=internal))

    def _on_handshake_readable(
        self, restart_deadlines: Callable[[], None], turns: Turns, *, internal: bool
    ) -> None:
        def take_turn() -> None:
            if self._closed:
                return
            self._idle_since = self._loop.time()
            if not self._is_handshake_started:
                restart_deadlines()
            self._on_handshake()
            if self._handshake_done is not None:
                # The handshake needs more data, and the reader was removed while this step waited.
                self.handshake_in_turns(self._handshake_done, restart_deadlines, turns, internal=internal)

        if turns.is_contended:
            # The client is now waiting for the broker, so it must not count as idle. The socket stays readable until the
            # turn comes, so remove the reader, or it would be called in every pass of the loop.
            self._idle_since = None
            self._raw.set_reader(None)
            shares = turns.logins if self._is_handshake_started else turns.hellos
            turns.wait(shares[internal], take_turn)
        else:
            self._idle_since = self._loop.time()
            turns.run_now(self._on_handshake)

    def handshake_idle_s(self) -> float:
        """Return how long `handshake_in_turns` has been waiting for the client."""
        return 0.0 if self._idle_since is None else self._loop.time() - self._idle_since

    def _on_handshake(self) -> None:
        """Run one step of the handshake, and report the outcome if the handshake has succeeded or failed."""
        error: OSError | None = None
        try:
            # A client sends first, so it has nothing to receive in its first step.
            if self._is_handshake_started or self._server_side:
                self._receive_ciphertext()
            self._is_handshake_started = True
            self._ssl.do_handshake()
        except BlockingIOError, InterruptedError:
            return
        except ssl.SSLWantReadError:
            error = self._try_flush()
            if error is None:
                return  # wait for the peer's next message
        except OSError as failure:
            error = failure
        send_error = self._try_flush()  # after a failure, this sends the TLS alert
        if send_error is not None:
            error = send_error
        done = self._handshake_done
        if done is not None:
            self._handshake_done = None
            self._raw.set_reader(None)
            done(error)

    def _try_flush(self) -> OSError | None:
        """Like `_flush`, but return the error of a broken connection instead of raising it."""
        try:
            self._flush()
        except OSError as error:
            return error
        return None

    # --- reading --------------------------------------------------------------------------------------------

    def _receive_ciphertext(self) -> None:
        """Read from the socket into `_incoming`. Raises BlockingIOError if there is nothing to read.

        Raises NotTlsError if a client's first byte is not the start of a TLS handshake.
        """
        if not self._is_handshake_started and self._server_side:
            # Only peek, because a plaintext connection may continue on the raw stream.
            first = self._raw.peek()
            self.has_received = bool(first)
            if first and not is_tls(first[0]):
                # A Kafka client starts with the size of a small request, whose highest byte is zero.
                self.is_plain_kafka = first[0] == 0
                raise NotTlsError(
                    "a client without TLS on a TLS listener: check security.protocol of the client"
                )
        scratch = self._scratch.received
        received = self._raw.recv_into(scratch)
        if not received:
            self._incoming.write_eof()
            return
        self._incoming.write(scratch[:received])

    def peek(self) -> bytes:
        """Raise RuntimeError. Only the underlying stream is ever peeked."""
        raise RuntimeError("TLS within TLS")

    def recv_into(self, buffer: memoryview, /) -> int:
        """Decrypt as many TLS records as are available and fit into `buffer`. See `Stream.recv_into`."""
        if self._needs_ciphertext:
            self._receive_ciphertext()
            self._needs_ciphertext = False
        room = len(buffer)
        filled = 0
        while filled < room:
            try:
                received = self._decrypt_into(room - filled, buffer[filled:] if filled else buffer)
            except ssl.SSLWantReadError:
                # OpenSSL has no complete record left. What it has read may have required a reply, for example to a key
                # update. Send that now, and give up on a peer that lets such replies pile up in our memory.
                if self._outgoing.pending:
                    is_flushed = self._flush()
                    if not is_flushed and self._outgoing.pending > _RECEIVE_BYTES:
                        raise OSError("the peer sends TLS messages without reading the replies") from None
                if filled:
                    return filled
                self._receive_ciphertext()
                continue
            except ssl.SSLZeroReturnError, ssl.SSLEOFError:
                received = 0
            if not received:
                if filled:
                    self._schedule_read()  # the next call returns 0 for EOF
                return filled
            filled += received
            # A read that leaves room has consumed its whole record, so OpenSSL holds no more plaintext. If a reply is
            # pending, the loop continues, and the handler of SSLWantReadError sends it.
            if filled < room and not self._incoming.pending and not self._outgoing.pending:
                self._needs_ciphertext = True
                return filled
        # The buffer is full, and more data may be waiting here.
        if self._ssl.pending() or self._incoming.pending:
            self._schedule_read()
        return filled

    def _schedule_read(self) -> None:
        """Schedule the reader for data that is buffered here, because the socket may not become readable again."""
        if self._scheduled_read is None and self._reader is not None:
            self._scheduled_read = self._loop.call_soon(self._on_scheduled_read)

    def _on_scheduled_read(self) -> None:
        self._scheduled_read = None
        if self._reader is not None and not self._closed:
            self._reader()

    def set_reader(self, callback: Callable[[], None] | None, /) -> None:
        """See `Stream.set_reader`."""
        self._reader = callback
        self._raw.set_reader(callback)
        if callback is not None and (self._ssl.pending() or self._incoming.pending):
            self._schedule_read()

    # --- writing --------------------------------------------------------------------------------------------

    def send(self, parts: Sequence[Buffer], /, *, more: bool = False) -> int:
        """See `Stream.send`. Accepts at most 64 KiB, and joins small parts so that they share a TLS record."""
        del more  # a record is never delayed for later data
        if self._unsent_ciphertext is not None and not self._flush():
            raise BlockingIOError
        data = _first_chunk(parts)
        size = len(data)
        if size:
            self._encrypt(data)
        return size

    def sendfile(self, file: SendableFile, offset: int, count: int, /) -> int:
        """See `Stream.sendfile`. The kernel cannot encrypt the file, so this reads and sends at most one chunk."""
        if self._unsent_ciphertext is not None and not self._flush():
            raise BlockingIOError
        buffer = self._scratch.sending[: min(count, _CHUNK_BYTES)]
        length = file.pread_into(buffer, offset)
        if length:
            self._encrypt(buffer[:length])
        return length

    def _encrypt(self, data: Buffer) -> None:
        written = self._encrypt_all(data)
        assert written == len(data), "a memory BIO takes everything"
        self._unsent_ciphertext = self._outgoing.read()  # the caller has flushed the earlier records
        self._flush()

    def _flush(self) -> bool:
        """Write ciphertext to the socket and return whether all was accepted. The rest is sent once it is writable."""
        while True:
            ciphertext = self._unsent_ciphertext
            if ciphertext is None:
                if not self._outgoing.pending:
                    break
                ciphertext = self._unsent_ciphertext = self._outgoing.read()
            try:
                sent = self._raw.send((ciphertext,))
            except BlockingIOError, InterruptedError:
                self._watch_raw_stream(writable=True)
                return False
            self._unsent_ciphertext = memoryview(ciphertext)[sent:] if sent < len(ciphertext) else None
        if self._writer is None:
            self._watch_raw_stream(writable=False)
        return True

    def _watch_raw_stream(self, *, writable: bool) -> None:
        """Register or remove the writer callback of the raw stream. Idempotent."""
        if writable != self._is_watching_writable:
            self._is_watching_writable = writable
            self._raw.set_writer(self._on_writable if writable else None)

    def _on_writable(self) -> None:
        try:
            is_flushed = self._flush()
        except OSError:
            # The connection is broken. The next read or write gets the error from the socket.
            self._unsent_ciphertext = None
            self._watch_raw_stream(writable=False)
            is_flushed = True
        if is_flushed and self._writer is not None:
            self._writer()

    def set_writer(self, callback: Callable[[], None] | None, /) -> None:
        """See `Stream.set_writer`."""
        self._writer = callback
        if callback is not None:
            self._watch_raw_stream(writable=True)
        elif self._unsent_ciphertext is None:
            self._watch_raw_stream(writable=False)

    # --- closing --------------------------------------------------------------------------------------------

    def _send_close_notify(self) -> None:
        """Tell the peer that no more data follows. Errors are ignored, because the stream is ending anyway."""
        try:
            self._ssl.unwrap()
        except OSError:
            pass  # do not wait for the peer's close_notify
        self._try_flush()

    def shutdown_write(self) -> None:
        """See `Stream.shutdown_write`."""
        self._send_close_notify()
        if self._unsent_ciphertext is None:
            self._raw.shutdown_write()

    def close(self) -> None:
        """See `Stream.close`."""
        if self._closed:
            return
        self._closed = True
        if self._scheduled_read is not None:
            self._scheduled_read.cancel()
        # The callbacks refer to this stream's user. That cycle would keep OpenSSL's buffers until a garbage collection.
        self._handshake_done = None
        self._reader = None
        self._writer = None
        self._send_close_notify()
        self._raw.close()


def _first_chunk(parts: Sequence[Buffer]) -> Buffer:
    """Return up to `_CHUNK_BYTES` from the start of the concatenated `parts`."""
    first = parts[0]
    if len(first) >= _CHUNK_BYTES:
        return memoryview(first)[:_CHUNK_BYTES]
    if len(parts) == 1:
        return first
    room = _CHUNK_BYTES
    pieces: list[Buffer] = []
    for part in parts:
        if len(part) >= room:
            pieces.append(memoryview(part)[:room])
            break
        pieces.append(part)
        room -= len(part)
    return b"".join(pieces)
