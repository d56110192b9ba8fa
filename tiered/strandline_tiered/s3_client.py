"""How S3 requests reach their server: configuration, credentials, the client, and the translation of foreign errors.

`S3Config` says where the bucket is. It holds no credentials, only where they are: in a directory, or where every AWS tool
looks (environment, the file that `AWS_SHARED_CREDENTIALS_FILE` names, a web identity token, instance metadata).

The directory has one file for each key, as Kubernetes mounts a Secret: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and,
where the keys are temporary, `AWS_SESSION_TOKEN`; or `credentials`, a file in the form of `~/.aws/credentials`, of which
the profile `default` counts, or the first where there is none.

`ClientHolder` makes the client at first use, and a new one when credentials changed or were refused. aiobotocore is
imported only then: it costs about 30 MiB and half a second, which brokers without a bucket do not pay.

    use() ──▶ made ──files changed, or credentials refused──▶ replaced ──its last request ended──▶ closed

`foreign_errors` is the one place where everything that aiobotocore, botocore and aiohttp raise becomes an error of
the object store seam. Messages name operation, key and what the server said, never a header, a credential or a
signature.
"""

from __future__ import annotations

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
from typing import Any, NamedTuple, TypeAlias
from urllib.parse import urlsplit

from strandline_tiered.object_store import (
    AlreadyThere,
    DamagedAnswer,
    InvalidKey,
    NoSuchObject,
    ObjectStoreError,
    Refused,
    Unavailable,
    check_key,
)

logger = logging.getLogger(__name__)
MIN_PART_BYTES = 5 << 20
"""Smallest part of a multipart upload but the last, as S3 has it."""
MAX_PARTS = 10_000
MAX_SERVER_WORDS = 200
"""Characters of a server's own message that are passed on."""
# Error codes of S3 servers, by what they mean here.
_MISSING = {"NoSuchKey", "404", "NotFound"}
_TAKEN = {"PreconditionFailed", "412"}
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
"""Reasons of `Refused` after which credentials are read anew."""
_REFUSED = CREDENTIALS | {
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
# Client errors by their status, and yet the next try may succeed. An upload that is gone was aborted, or done already.
_PASSING = {
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "RequestTimeout",
    "NoSuchUpload",
}
_PASSING_STATUS = {408, 409, 425, 429}
UNKNOWN_HEADER = {"InvalidArgument", "InvalidRequest", "NotImplemented", "400"}
"""Reasons of `Refused` by which servers say, among other things, that they do not know a header."""
_STATUS_REASONS = {
    301: "PermanentRedirect",
    401: "AccessDenied",
    403: "AccessDenied",
    405: "MethodNotAllowed",
}
# What botocore itself refuses before anything is sent, by the name of its exception.
_LOCAL_REASONS = {
    "NoCredentialsError": "NoCredentials",
    "PartialCredentialsError": "NoCredentials",
    "CredentialRetrievalError": "NoCredentials",
    "TokenRetrievalError": "NoCredentials",
    "ProfileNotFound": "NoCredentials",
    "InvalidRegionError": "InvalidRegion",
    "ParamValidationError": "InvalidRequest",
}
S3Client: TypeAlias = Any
"""aiobotocore's client: its methods are made at run time from a description of S3, so there is no type to name."""
RENEWAL_INTERVAL_S = 30.0
"""Shortest time between two readings of credentials that were refused."""
LOOK_INTERVAL_S = 2.0
"""Time between two looks at the files that credentials and certificates come from."""


@dataclass(frozen=True, slots=True)
class S3Config:
    """`prefix` goes in front of every key, with a `/` between. See `of_url` for the usual way to make one."""

    bucket: str
    prefix: str = ""
    endpoint_url: str | None = None
    """Address of a server other than AWS; None asks the AWS environment, too (`AWS_ENDPOINT_URL_S3`)."""
    region: str | None = None
    """None: what the AWS environment says, `us-east-1` if it says nothing."""
    path_style: bool | None = None
    """`endpoint/bucket/key` instead of `bucket.endpoint/key`. None: exactly if there is an `endpoint_url`.

    An endpoint that is an IP address, and a bucket name that is not valid in a host name, always use the path.
    """
    ca_file: str | None = None
    """Certificates (PEM) that the server's must come from; None: those that `AWS_CA_BUNDLE` names, or the usual ones."""
    credentials_directory: str | None = None
    """Where the keys are, read again when they change; None: where every AWS tool looks."""
    part_bytes: int = 64 << 20
    """Objects above this size are uploaded in parts of this size: one request each."""
    concurrent_parts: int = 4
    """Parts of one object under way at once; each takes about half a MiB of memory, whatever its size."""
    connect_timeout_s: float = 5.0
    read_timeout_s: float = 20.0
    """Longest silence of the server while it owes an answer."""
    max_connections: int = 32

    def __post_init__(self) -> None:
        if not self.bucket or "/" in self.bucket:
            raise ValueError(f"{self.bucket!r} is no name of a bucket")
        if self.prefix:
            check_key(self.prefix)
        if not MIN_PART_BYTES <= self.part_bytes <= 5 << 30:
            raise ValueError(f"parts of {self.part_bytes} bytes: S3 takes 5 MiB to 5 GiB")
        if self.concurrent_parts < 1 or self.max_connections < 1:
            raise ValueError("at least one part and one connection at a time")
        if self.endpoint_url is not None:
            address = urlsplit(self.endpoint_url)
            if address.scheme not in ("http", "https") or not address.hostname:
                raise ValueError("an endpoint is http://HOST[:PORT] or https://HOST[:PORT]")
            if address.username or address.password:
                raise ValueError(
                    "credentials do not belong into the endpoint's address: use the AWS environment"
                )

    @classmethod
    def of_url(cls, url: str, **options: Any) -> S3Config:
        """Understand `s3://NAME[/PREFIX]`; `options` are other fields. Raises ValueError."""
        scheme, _, rest = url.partition("://")
        if scheme != "s3":
            raise ValueError(f"{url!r} is not s3://NAME[/PREFIX]")
        bucket, _, prefix = rest.partition("/")
        return cls(bucket, prefix.rstrip("/"), **options)

    def part_bytes_for(self, size: int) -> int:
        """Return the part size for an object of `size` bytes, larger than configured if it takes too many parts else."""
        return max(self.part_bytes, -(-size // MAX_PARTS))


@contextlib.contextmanager
def foreign_errors(operation: str, key: str) -> Iterator[None]:
    """Map what is raised inside; errors of the seam pass. A cancellation stays one."""
    from aiohttp import ClientError as HttpError
    from botocore.exceptions import BotoCoreError, ClientError, FlexibleChecksumError, IncompleteReadError

    try:
        yield
    except ObjectStoreError:
        raise
    except ClientError as error:
        raise of_response(operation, key, error.response) from None
    except (FlexibleChecksumError, IncompleteReadError) as error:
        raise DamagedAnswer(f"{operation} {key}: {type(error).__name__}") from None
    except BotoCoreError as error:
        reason = _LOCAL_REASONS.get(type(error).__name__)
        if reason is not None:
            raise Refused(reason, f"{operation} {key}: {reason} ({_words(str(error))})") from None
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            said = "the server's certificate comes from nobody who is trusted here: name its CA in tiering_ca_file"
            raise Refused("UntrustedCertificate", f"{operation} {key}: {said}") from None
        raise Unavailable(f"{operation} {key}: {type(error).__name__}{_host_of(error)}") from None
    except (HttpError, TimeoutError, OSError) as error:
        raise Unavailable(f"{operation} {key}: {type(error).__name__}") from None


def _host_of(error: Any) -> str:
    """Return the host that a failed request went to, for a message. It depends on `path_style`."""
    host = urlsplit(str(error.kwargs.get("endpoint_url") or "")).hostname
    return f" (host {host})" if host else ""


def of_response(operation: str, key: str, response: dict[str, Any]) -> ObjectStoreError:
    """Return the error that a server's error answer stands for, `response` as botocore parses it."""
    error = response.get("Error", {})
    metadata = response.get("ResponseMetadata", {})
    status = metadata.get("HTTPStatusCode", 0)
    code = str(error.get("Code") or status)
    said = f"{operation} {key}: {code} (HTTP {status}) {_words(str(error.get('Message') or ''))}".rstrip()
    if code in _MISSING:
        return NoSuchObject(key)
    if code in _TAKEN:
        return AlreadyThere(key)
    if code in _KEYS:
        return InvalidKey(said)
    if code in _DAMAGED:
        return DamagedAnswer(said)
    if code in _REFUSED:
        return Refused(code, said)
    if code == str(status) and status in _STATUS_REASONS:
        return Refused(_STATUS_REASONS[status], said)
    if 400 <= status < 500 and status not in _PASSING_STATUS and code not in _PASSING:
        return Refused(code, said)
    return Unavailable(said, retry_after_s=_retry_after(metadata.get("HTTPHeaders", {})))


def _retry_after(headers: dict[str, str]) -> float | None:
    """Seconds of a Retry-After header; the form with a date is not worth a clock."""
    value = headers.get("retry-after", "")
    return float(value) if value.isascii() and value.isdecimal() else None


def _words(message: str) -> str:
    return " ".join(message.split())[:MAX_SERVER_WORDS]


class _Open:
    """A client, and the requests that use it."""

    def __init__(self, client: S3Client, connections: contextlib.AsyncExitStack, made_at: float) -> None:
        self.client = client
        self.connections = connections
        self.made_at = made_at
        self.users = 0
        self.replaced = False


class ClientHolder:
    """Gives out the client, one for all tasks. Another one takes its place only when nobody would be cut off by that."""

    def __init__(self, config: S3Config) -> None:
        self._config = config
        self._files = files_of(config.credentials_directory) + (
            (config.ca_file,) if config.ca_file is not None else ()
        )
        self._open: _Open | None = None
        self._making = asyncio.Lock()
        self._seen = signature(())
        self._look_at = 0.0
        self._refused = False
        self._closing: set[asyncio.Task[None]] = set()

    @contextlib.asynccontextmanager
    async def use(self) -> AsyncIterator[S3Client]:
        """Give the client for one request, or one upload. Raises Refused, Unavailable."""
        current = await self._current()
        current.users += 1
        try:
            yield current.client
        finally:
            current.users -= 1
            self._close_unused(current)

    def credentials_refused(self) -> None:
        """Read credentials anew before the next request, unless that was just done."""
        if self._open is not None and self._now() - self._open.made_at >= RENEWAL_INTERVAL_S:
            self._refused = True

    async def close(self) -> None:
        """Close every connection. The holder may be used again and starts from the beginning."""
        former, self._open = self._open, None
        if former is not None:
            await former.connections.aclose()
        await asyncio.gather(*self._closing, return_exceptions=True)

    async def _current(self) -> _Open:
        if self._open is None or self._is_outdated():
            async with self._making:
                if self._open is None or self._is_outdated():
                    await self._replace()
        assert self._open is not None, "just made, or the former one"
        return self._open

    def _is_outdated(self) -> bool:
        if self._now() >= self._look_at:
            self._look_at = self._now() + LOOK_INTERVAL_S
            self._refused |= signature(self._files) != self._seen
        return self._refused

    async def _replace(self) -> None:
        """Make a client. What is there goes on if that fails: files may be half written."""
        former = self._open
        self._seen, self._refused = signature(self._files), False
        try:
            with foreign_errors("connect to", self._config.bucket):
                self._open = await self._make()
        except ObjectStoreError as error:
            if former is None:
                raise
            logger.warning("the bucket's credentials stay as they were: %s", error)
            former.made_at = self._now()
            return
        if former is not None:
            logger.info("the bucket's credentials were read again")
            former.replaced = True
            self._close_unused(former)

    def _close_unused(self, client: _Open) -> None:
        if client.replaced and client.users == 0:
            # Not by the request that happened to be the last one: that may have been cancelled.
            task = asyncio.get_running_loop().create_task(client.connections.aclose())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()

    async def _make(self) -> _Open:
        from aiobotocore.session import get_session
        from botocore.handlers import add_expect_header

        config = self._config
        keys: dict[str, Any] = {}
        if config.credentials_directory is not None:
            found = await asyncio.to_thread(read_directory, config.credentials_directory)
            keys = {
                "aws_access_key_id": found.access_key,
                "aws_secret_access_key": found.secret_key,
                "aws_session_token": found.token,
            }
        if config.ca_file is not None:
            await asyncio.to_thread(_check_certificates, config.ca_file)
        session = get_session()
        session.register_component("data_loader", _descriptions())
        # As other tools of AWS do; botocore knows only the second one.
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
        # Not every server answers `Expect: 100-continue`, and it costs a round trip where one does.
        client.meta.events.unregister("before-call.s3", add_expect_header)
        client.meta.events.register("before-call.s3.DeleteObjects", _vouch_by_md5)
        return _Open(client, connections, self._now())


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
        # Retries are `RetryingStore`'s, which knows deadlines. One layer of them is enough.
        retries={"total_max_attempts": 1},
        # Checksums are ours: botocore's would read a body twice on the event loop, and its trailers are not
        # understood by every server. Bodies are vouched for by a signed checksum header instead.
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
    """Raise Refused for a file that no connection could be checked with."""
    try:
        ssl.create_default_context(cafile=path)
    except (OSError, ValueError) as error:  # an SSLError is an OSError
        reason = error.strerror if isinstance(error, OSError) and error.strerror else type(error).__name__
        raise Refused(
            "InvalidCaFile", f"{path} holds no certificates in PEM form that can be read: {reason}"
        ) from error


@cache
def _descriptions() -> Any:
    """Return botocore's reader of its description of S3: a new session would parse that megabyte again."""
    from botocore.loaders import create_loader

    return create_loader()


def _vouch_by_md5(params: dict[str, Any], **_: object) -> None:
    """DeleteObjects must carry a checksum; MD5 is the one that every server knows."""
    digest = hashlib.md5(params["body"], usedforsecurity=False).digest()
    params["headers"]["Content-MD5"] = base64.b64encode(digest).decode()
    params["context"].pop("checksum", None)


# -- keys in a directory -----------------------------------------------------------------------------------------------

KEY_FILES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
SHARED_FILE = "credentials"
ATTEMPTS = 3
"""Readings of a directory that is being replaced, before its files count as they are."""
Signature: TypeAlias = tuple[tuple[int, int, int] | None, ...]


class Credentials(NamedTuple):
    """What requests are signed with; `token` is None for keys that last."""

    access_key: str
    secret_key: str
    token: str | None

    def __repr__(self) -> str:
        return "Credentials(...)"


def signature(paths: Iterable[str]) -> Signature:
    """Return what tells whether one of these files has been written or replaced; None stands for one that is not there."""
    found: list[tuple[int, int, int] | None] = []
    for path in paths:
        try:
            status = Path(path).stat()
        except OSError:
            found.append(None)
        else:
            found.append((status.st_ino, status.st_size, status.st_mtime_ns))
    return tuple(found)


def files_of(directory: str | None) -> tuple[str, ...]:
    """Return the files that credentials are read from: those of the directory, or those of the AWS tools."""
    if directory is not None:
        return tuple(f"{directory}/{name}" for name in (*KEY_FILES, SHARED_FILE))
    return tuple(
        str(Path(os.environ.get(variable) or usual).expanduser())
        for variable, usual in (
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
            ("AWS_CONFIG_FILE", "~/.aws/config"),
        )
    )


def read_directory(directory: str) -> Credentials:
    """Return the keys in a directory, all of one Secret even while Kubernetes replaces it.

    Raises Refused (NoCredentials).
    """
    paths = files_of(directory)
    for _ in range(ATTEMPTS):
        before = signature(paths)
        found = _read(directory)
        if signature(paths) == before:
            break
    missing = [name for name, value in zip(KEY_FILES[:2], found, strict=False) if not value]
    if missing:
        raise Refused("NoCredentials", f"{directory} has no {' and no '.join(missing)}: look at the Secret")
    return found


def _read(directory: str) -> Credentials:
    keys: Sequence[str] = [_text(Path(directory, name)) for name in KEY_FILES]
    if not any(keys):
        keys = _shared(_text(Path(directory, SHARED_FILE)))
    return Credentials(keys[0], keys[1], keys[2] or None)


def _shared(text: str) -> Sequence[str]:
    parser = configparser.RawConfigParser()
    try:
        parser.read_string(text)
    except configparser.Error as error:
        # Its message would quote the line.
        raise Refused("NoCredentials", f"{SHARED_FILE} cannot be read: {type(error).__name__}") from None
    profile = next((name for name in ("default", *parser.sections()) if parser.has_section(name)), "default")
    return [parser.get(profile, name.lower(), fallback="").strip() for name in KEY_FILES]


def _text(path: Path) -> str:
    """Return a file without what editors and `echo` add; empty if it is not there."""
    try:
        return path.read_text("utf-8-sig").strip()
    except FileNotFoundError:
        return ""
    except (OSError, ValueError) as error:
        raise Refused("NoCredentials", f"{path} cannot be read: {type(error).__name__}") from None
