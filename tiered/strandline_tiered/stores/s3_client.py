"""The S3 client: configuration, credentials, lifecycle and error translation.

`S3Config` locates the bucket and holds no credentials. They come from a directory or from the standard AWS sources
(environment, shared credentials file, web identity token, instance metadata).

The directory has the layout of a mounted Kubernetes Secret. It contains the files `AWS_ACCESS_KEY_ID`,
`AWS_SECRET_ACCESS_KEY` and, for temporary keys, `AWS_SESSION_TOKEN`. Alternatively it contains `credentials` in the
format of `~/.aws/credentials`, from which the `default` profile is used, or else the first one.

`ClientHolder` creates the client on first use, and replaces it when the credentials change or are rejected. A replaced
client is closed after its last request. aiobotocore is imported lazily, because it costs about 30 MiB and half a second.

`foreign_errors` is the only place that translates aiobotocore, botocore and aiohttp exceptions into `ObjectStoreError`.
Messages contain the operation, the key and the server's message, but never a header, credential or signature.
"""

import asyncio
import base64
import configparser
import contextlib
import hashlib
import logging
import os
import ssl
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from strandline_tiered.stores.object_store import (
    SLOW_LISTING_S,
    CorruptResponse,
    InvalidKey,
    NoSuchObject,
    ObjectExists,
    ObjectStoreError,
    Rejected,
    Unavailable,
    check_key,
)
from strandline_tiered.stores.s3_listing import extract_objects

logger = logging.getLogger(__name__)
MIN_PART_BYTES = 5 << 20
"""S3's minimum size for every part of a multipart upload except the last."""
MAX_PARTS = 10_000
"""S3's limit on the number of parts in one multipart upload."""
MAX_SERVER_MESSAGE_CHARS = 200
"""Maximum number of characters quoted from a server's error message."""
# S3 error codes, grouped by the exception that they map to.
_MISSING = {"NoSuchKey", "NoSuchVersion", "404", "NotFound"}
_EXISTS = {"PreconditionFailed", "412"}
_KEYS = {"KeyTooLongError", "InvalidURI", "InvalidObjectName", "XMinioInvalidObjectName"}
_DAMAGED = {"BadDigest", "IncompleteBody", "XAmzContentSHA256Mismatch", "XAmzContentChecksumMismatch"}
CREDENTIALS = {
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidClientTokenId",
    "InvalidSecurity",
    "InvalidToken",
    "InvalidTokenId",
    "NoCredentials",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
}
"""Reasons of `Rejected` that cause the credentials to be reloaded."""
_REJECTED = CREDENTIALS | {
    "AccessDenied",
    "AccountProblem",
    "AllAccessDisabled",
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
    "InvalidBucketName",
    "InvalidBucketState",
    "InvalidObjectState",
    "MethodNotAllowed",
    "NoSuchBucket",
    "NotImplemented",
    "PermanentRedirect",
    "QuotaExceeded",
    "RequestTimeTooSkewed",
    "XMinioStorageFull",
}
# Errors with a 4xx status that a retry may fix. NoSuchUpload means that the upload was aborted or already completed.
_TRANSIENT = {
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "RequestTimeout",
    "NoSuchUpload",
}
_TRANSIENT_STATUS = {408, 409, 425, 429}
UNKNOWN_HEADER = {
    "400",
    "ExcessHeaderValues",
    "InvalidArgument",
    "InvalidRequest",
    "NotImplemented",
    "SignatureDoesNotMatch",
}
"""Reasons of `Rejected` that may mean that the server does not support a header.

Google Cloud Storage is reported to use `ExcessHeaderValues` and `SignatureDoesNotMatch`. Each reason has other causes
too, so only the success of a request without the header shows that the header was the cause.
"""
_STATUS_REASONS = {
    301: "PermanentRedirect",
    401: "AccessDenied",
    403: "AccessDenied",
    405: "MethodNotAllowed",
}
# Errors that botocore raises before it sends a request, by exception name.
_LOCAL_REASONS = {
    "NoCredentialsError": "NoCredentials",
    "PartialCredentialsError": "NoCredentials",
    "CredentialRetrievalError": "NoCredentials",
    "TokenRetrievalError": "NoCredentials",
    "ProfileNotFound": "NoCredentials",
    "InvalidRegionError": "InvalidRegion",
    "ParamValidationError": "InvalidRequest",
}
type S3Client = Any
"""aiobotocore's client. Its methods are generated at run time, so it has no static type."""
RENEWAL_INTERVAL_S = 30.0
"""Minimum interval between reloads of rejected credentials."""
FILE_CHECK_INTERVAL_S = 2.0
"""Interval between checks for changed credential and certificate files."""


@dataclass(frozen=True, slots=True)
class S3Config:
    """The location of a bucket and the client's settings. `prefix` and a `/` are prepended to every key. See `of_url`."""

    bucket: str
    prefix: str = ""
    endpoint_url: str | None = None
    """URL of a server other than AWS. If None, the AWS environment applies (`AWS_ENDPOINT_URL_S3`)."""
    region: str | None = None
    """If None, the region comes from the AWS environment and defaults to `us-east-1`."""
    path_style: bool | None = None
    """Use `endpoint/bucket/key` instead of `bucket.endpoint/key`. If None, true when `endpoint_url` is set.

    An endpoint that is an IP address, and a bucket name that is not valid in a host name, always use the path.
    """
    ca_file: str | None = None
    """PEM file with the CAs to trust. If None, `AWS_CA_BUNDLE` or the default CAs apply."""
    credentials_directory: str | None = None
    """Directory with the keys, which are reloaded when they change. If None, the standard AWS sources apply."""
    part_bytes: int = 64 << 20
    """Objects above this size are uploaded in parts of this size: one request each."""
    concurrent_parts: int = 4
    """Maximum number of concurrent part uploads per object. Each needs about 0.5 MiB of memory, regardless of size."""
    connect_timeout_s: float = 5.0
    read_timeout_s: float = 20.0
    """Maximum idle time while waiting for a response."""
    max_connections: int = 48

    def __post_init__(self) -> None:
        if not self.bucket or "/" in self.bucket:
            raise ValueError(f"{self.bucket!r} is not a valid bucket name")
        if self.prefix:
            check_key(self.prefix)
        if not MIN_PART_BYTES <= self.part_bytes <= 5 << 30:
            raise ValueError(f"parts of {self.part_bytes} bytes: S3 accepts 5 MiB to 5 GiB")
        if self.concurrent_parts < 1 or self.max_connections < 1:
            raise ValueError("concurrent_parts and max_connections must be at least 1")
        if self.endpoint_url is not None:
            address = urlsplit(self.endpoint_url)
            if address.scheme not in ("http", "https") or not address.hostname:
                raise ValueError("an endpoint is http://HOST[:PORT] or https://HOST[:PORT]")
            if address.username or address.password:
                raise ValueError("the endpoint URL must not contain credentials: use the AWS environment")

    @classmethod
    def of_url(cls, url: str, **options: Any) -> S3Config:
        """Parse `s3://NAME[/PREFIX]`. `options` set the other fields. Raises ValueError."""
        scheme, _, rest = url.partition("://")
        if scheme != "s3":
            raise ValueError(f"{url!r} is not s3://NAME[/PREFIX]")
        bucket, _, prefix = rest.partition("/")
        return cls(bucket, prefix.rstrip("/"), **options)

    def part_bytes_for(self, size: int) -> int:
        """Return the part size for an object, increased if necessary to stay within MAX_PARTS."""
        return max(self.part_bytes, -(-size // MAX_PARTS))


@contextlib.contextmanager
def foreign_errors(operation: str, key: str) -> Iterator[None]:
    """Translate client library exceptions into `ObjectStoreError`. Cancellation passes through."""
    from aiohttp import ClientError as HttpError
    from botocore.exceptions import BotoCoreError, ClientError, FlexibleChecksumError, IncompleteReadError

    try:
        yield
    except ObjectStoreError:
        raise
    except ClientError as error:
        raise error_from_response(operation, key, error.response) from None
    except (FlexibleChecksumError, IncompleteReadError) as error:
        raise CorruptResponse(f"{operation} {key}: {type(error).__name__}") from None
    except BotoCoreError as error:
        reason = _LOCAL_REASONS.get(type(error).__name__)
        if reason is not None:
            raise Rejected(reason, f"{operation} {key}: {reason} ({_shorten(str(error))})") from None
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            message = "the server's certificate is not trusted: put its CA in tiering_ca_file"
            raise Rejected("UntrustedCertificate", f"{operation} {key}: {message}") from None
        raise Unavailable(f"{operation} {key}: {type(error).__name__}{_host_of(error)}") from None
    except (HttpError, TimeoutError, OSError) as error:
        raise Unavailable(f"{operation} {key}: {type(error).__name__}") from None


def _host_of(error: Any) -> str:
    """Return the host that a failed request went to, for a message. It depends on `path_style`."""
    host = urlsplit(str(error.kwargs.get("endpoint_url") or "")).hostname
    return f" (host {host})" if host else ""


def error_from_response(operation: str, key: str, response: dict[str, Any]) -> ObjectStoreError:
    """Return the exception for an error response that botocore has parsed."""
    error = response.get("Error", {})
    metadata = response.get("ResponseMetadata", {})
    status = metadata.get("HTTPStatusCode", 0)
    code = str(error.get("Code") or status)
    server_message = _shorten(str(error.get("Message") or ""))
    message = f"{operation} {key}: {code} (HTTP {status}) {server_message}".rstrip()
    if code in _MISSING:
        return NoSuchObject(key)
    if code in _EXISTS:
        return ObjectExists(key)
    if code in _KEYS:
        return InvalidKey(message)
    if code in _DAMAGED:
        return CorruptResponse(message)
    if code in _REJECTED:
        return Rejected(code, message)
    # A response without a body, such as that to a HEAD request, has no error code, so its status decides.
    if code == str(status) and status in _STATUS_REASONS:
        return Rejected(_STATUS_REASONS[status], message)
    if 400 <= status < 500 and status not in _TRANSIENT_STATUS and code not in _TRANSIENT:
        return Rejected(code, message)
    return Unavailable(message, retry_after_s=_retry_after(metadata.get("HTTPHeaders", {})))


def _retry_after(headers: dict[str, str]) -> float | None:
    """Return the seconds in a Retry-After header. The date form is ignored."""
    value = headers.get("retry-after", "")
    return float(value) if value.isascii() and value.isdecimal() else None


def _shorten(message: str) -> str:
    return " ".join(message.split())[:MAX_SERVER_MESSAGE_CHARS]


class _SharedClient:
    """A client with a count of its users, so that a replaced client is closed only after its last request."""

    def __init__(self, client: S3Client, connections: contextlib.AsyncExitStack, created_at: float) -> None:
        self.client = client
        self.connections = connections
        self.created_at = created_at
        """When the credentials were last loaded, or a reload last failed, by the event loop's clock."""
        self.users = 0
        self.replaced = False


class ClientHolder:
    """Shares one client among all tasks, and replaces it without interrupting requests in flight."""

    def __init__(self, config: S3Config) -> None:
        self._config = config
        self._files = files_of(config.credentials_directory)
        if config.ca_file is not None:
            self._files += (config.ca_file,)
        self._active: _SharedClient | None = None
        self._creation_lock = asyncio.Lock()
        self._files_signature = signature(())
        """A fingerprint of the credential and CA files at the last load. A different fingerprint triggers a reload."""
        self._next_check_at = 0.0
        self._needs_reload = False
        """Set when the files change or the server rejects the credentials. The next request then replaces the client."""
        self._closing: set[asyncio.Task[None]] = set()
        """The tasks that are closing replaced clients. `close` waits for them."""

    @contextlib.asynccontextmanager
    async def use(self) -> AsyncIterator[S3Client]:
        """Provide the client for one request or upload. Raises Rejected, Unavailable."""
        current = await self._current()
        current.users += 1
        try:
            yield current.client
        finally:
            current.users -= 1
            self._close_unused(current)

    def credentials_rejected(self) -> None:
        """Reload the credentials before the next request, unless they were loaded recently."""
        if self._active is not None and self._now() - self._active.created_at >= RENEWAL_INTERVAL_S:
            self._needs_reload = True

    async def close(self) -> None:
        """Close all connections. A later request creates a new client."""
        former, self._active = self._active, None
        if former is not None:
            await former.connections.aclose()
        await asyncio.gather(*self._closing, return_exceptions=True)

    async def _current(self) -> _SharedClient:
        if self._active is None or self._poll_for_reload():
            async with self._creation_lock:
                # Another task may have replaced the client while this one waited for the lock.
                if self._active is None or self._poll_for_reload():
                    await self._replace()
        assert self._active is not None, "`_replace` sets a client or raises"
        return self._active

    def _poll_for_reload(self) -> bool:
        """Check the files for changes if a check is due, and return whether the client must be replaced."""
        if self._now() >= self._next_check_at:
            self._next_check_at = self._now() + FILE_CHECK_INTERVAL_S
            self._needs_reload |= signature(self._files) != self._files_signature
        return self._needs_reload

    async def _replace(self) -> None:
        """Create a new client. On failure keep the old one, because the files may be only partly written."""
        former = self._active
        self._files_signature = signature(self._files)
        self._needs_reload = False
        try:
            with foreign_errors("connect to", self._config.bucket):
                self._active = await self._create()
        except ObjectStoreError as error:
            if former is None:
                raise
            logger.warning("cannot reload the bucket's credentials, keeping the current ones: %s", error)
            former.created_at = self._now()
            return
        if former is not None:
            logger.info("reloaded the bucket's credentials")
            former.replaced = True
            self._close_unused(former)

    def _close_unused(self, client: _SharedClient) -> None:
        if client.replaced and client.users == 0:
            # Close in a separate task, because the last request may have been cancelled.
            task = asyncio.get_running_loop().create_task(client.connections.aclose())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()

    async def _create(self) -> _SharedClient:
        from aiobotocore.session import get_session
        from botocore.handlers import add_expect_header

        config = self._config
        keys: dict[str, Any] = {}
        if config.credentials_directory is not None:
            credentials = await asyncio.to_thread(read_directory, config.credentials_directory)
            keys = {
                "aws_access_key_id": credentials.access_key,
                "aws_secret_access_key": credentials.secret_key,
                "aws_session_token": credentials.token,
            }
        if config.ca_file is not None:
            await asyncio.to_thread(_check_certificates, config.ca_file)
        session = get_session()
        session.register_component("data_loader", _model_loader())
        # Other AWS tools honor AWS_REGION, but botocore reads only AWS_DEFAULT_REGION and the config file.
        region = config.region or os.environ.get("AWS_REGION") or session.get_config_variable("region")
        connections = contextlib.AsyncExitStack()
        client: S3Client = await connections.enter_async_context(
            session.create_client(
                "s3",
                region_name=region or "us-east-1",
                endpoint_url=config.endpoint_url,
                verify=config.ca_file,
                config=_client_config(config),
                **keys,
            )
        )
        # Not every server supports `Expect: 100-continue`, and it costs a round trip on those that do.
        client.meta.events.unregister("before-call.s3", add_expect_header)
        client.meta.events.register("before-call.s3.DeleteObjects", _add_content_md5)
        client.meta.events.register("before-call.s3.ListObjectsV2", _allow_slow_listing)
        client.meta.events.register("before-parse.s3.ListObjectsV2", extract_objects)
        for operation in ("CompleteMultipartUpload", "ListObjectsV2", "ListObjectVersions"):
            client.meta.events.register(f"after-call.s3.{operation}", _require_body)
        return _SharedClient(client, connections, self._now())


def _client_config(config: S3Config) -> Any:
    from aiobotocore.config import AioConfig
    from aiobotocore.httpsession import AIOHTTPSession

    class Session(AIOHTTPSession):  # type: ignore[misc]
        """Accepts an intermediate CA as a trust anchor, whether it comes from `ca_file` or from AWS_CA_BUNDLE."""

        def _get_ssl_context(self) -> ssl.SSLContext:
            context: ssl.SSLContext = super()._get_ssl_context()
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            return context

    return AioConfig(
        http_session_cls=Session,
        connect_timeout=config.connect_timeout_s,
        read_timeout=config.read_timeout_s,
        max_pool_connections=config.max_connections,
        # `RetryingStore` does all retrying, because it enforces the deadlines.
        retries={"total_max_attempts": 1},
        # The store computes checksums itself and sends them in a signed header. botocore would read each body twice on the
        # event loop, and not every server supports its checksum trailers.
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
        signature_version="s3v4",
        s3={
            "addressing_style": _addressing_style(config),
            "payload_signing_enabled": False,
        },
    )


def _addressing_style(config: S3Config) -> str:
    """Return botocore's name for `path_style`. With a custom endpoint, its `auto` means path style."""
    if config.path_style is None:
        return "auto" if config.endpoint_url is None else "path"
    return "path" if config.path_style else "virtual"


def _check_certificates(path: str) -> None:
    """Raise Rejected if the file contains no usable certificates."""
    try:
        ssl.create_default_context(cafile=path)
    except (OSError, ValueError) as error:  # an SSLError is an OSError
        reason = error.strerror if isinstance(error, OSError) and error.strerror else type(error).__name__
        raise Rejected("InvalidCaFile", f"{path} contains no readable PEM certificates: {reason}") from error


@cache
def _model_loader() -> Any:
    """Return a shared loader, so that each new session does not parse botocore's 1 MB model of S3 again."""
    from botocore.loaders import create_loader

    return create_loader()


def _add_content_md5(params: dict[str, Any], **_: object) -> None:
    """Add the checksum that DeleteObjects requires. MD5 is the only one that every server supports."""
    digest = hashlib.md5(params["body"], usedforsecurity=False).digest()
    params["headers"]["Content-MD5"] = base64.b64encode(digest).decode()
    params["context"].pop("checksum", None)


def _allow_slow_listing(context: dict[str, Any], **_: object) -> None:
    """Leave the time limit of a listing to `RetryingStore`, which knows the few listings that may be slow."""
    context["read_timeout"] = SLOW_LISTING_S


async def _require_body(http_response: Any, model: Any, **_: object) -> None:
    """Raise CorruptResponse for an empty body, which botocore takes for a completed upload or an empty listing.

    S3 may send status 200 before it knows the outcome, so only the body proves success.
    """
    if http_response.status_code == 200 and not await http_response.content:
        raise CorruptResponse(f"{model.name}: the response is empty")


# -- keys in a directory -----------------------------------------------------------------------------------------------

KEY_FILES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
SHARED_FILE = "credentials"
ATTEMPTS = 3
"""Maximum number of reads of a directory that keeps changing. The last read is used as it is."""
type Signature = tuple[tuple[int, int, int] | None, ...]
"""The inode, size and modification time of each file, or None for a missing file."""


class Credentials(NamedTuple):
    """The keys that sign requests. `token` is None for long-term keys."""

    access_key: str
    secret_key: str
    token: str | None

    def __repr__(self) -> str:
        return "Credentials(...)"


def signature(paths: Iterable[str]) -> Signature:
    """Return a fingerprint that changes when any of the files is written or replaced. A missing file yields None."""
    fingerprints: list[tuple[int, int, int] | None] = []
    for path in paths:
        try:
            status = Path(path).stat()
        except OSError:
            fingerprints.append(None)
        else:
            fingerprints.append((status.st_ino, status.st_size, status.st_mtime_ns))
    return tuple(fingerprints)


def files_of(directory: str | None) -> tuple[str, ...]:
    """Return the files that credentials are read from: those of the directory, or those of the AWS tools."""
    if directory is not None:
        return tuple(f"{directory}/{name}" for name in (*KEY_FILES, SHARED_FILE))
    return tuple(
        str(Path(os.environ.get(variable) or default).expanduser())
        for variable, default in (
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
            ("AWS_CONFIG_FILE", "~/.aws/config"),
        )
    )


def read_directory(directory: str) -> Credentials:
    """Read the keys from a directory, retrying if Kubernetes replaces the Secret during the read.

    Raises Rejected (NoCredentials).
    """
    paths = files_of(directory)
    for _ in range(ATTEMPTS):
        before = signature(paths)
        credentials = _read(directory)
        if signature(paths) == before:
            break
    missing = [name for name, value in zip(KEY_FILES[:2], credentials, strict=False) if not value]
    if missing:
        raise Rejected("NoCredentials", f"{directory} has no {' and no '.join(missing)}: check the Secret")
    return credentials


def _read(directory: str) -> Credentials:
    keys: Sequence[str] = [_text(Path(directory, name)) for name in KEY_FILES]
    if not any(keys):
        keys = _parse_shared_file(_text(Path(directory, SHARED_FILE)))
    access_key, secret_key, token = keys
    return Credentials(access_key, secret_key, token or None)


def _parse_shared_file(text: str) -> Sequence[str]:
    parser = configparser.RawConfigParser()
    try:
        parser.read_string(text)
    except configparser.Error as error:
        # The parser's message would quote the line, which may contain a secret.
        raise Rejected("NoCredentials", f"{SHARED_FILE} cannot be read: {type(error).__name__}") from None
    profiles = parser.sections()
    profile = "default"
    if profiles and profile not in profiles:
        profile = profiles[0]
    return [parser.get(profile, name.lower(), fallback="").strip() for name in KEY_FILES]


def _text(path: Path) -> str:
    """Return a file's text without a BOM or surrounding whitespace, or an empty string if the file is missing."""
    try:
        return path.read_text("utf-8-sig").strip()
    except FileNotFoundError:
        return ""
    except (OSError, ValueError) as error:
        raise Rejected("NoCredentials", f"{path} cannot be read: {type(error).__name__}") from None
