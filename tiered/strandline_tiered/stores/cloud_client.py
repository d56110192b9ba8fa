"""Configures the client for Azure Blob Storage and Google Cloud Storage, and translates its errors for `CloudStore`.

The client comes from the obstore library. `CloudConfig` holds its settings. `CloudClientHolder` creates it, and creates
it again when a key or certificate file changes, so that a rotated key needs no restart.

With a credentials directory, the key is in one file of it (`KEY_FILES`), and a missing key is an error. Without one,
obstore uses the provider's environment variables, and then the identity of the pod or machine.

obstore is imported lazily, because other brokers should not pay for it. Its exceptions carry the HTTP status, the
server's error code and its explanation only in their text, which can also hold a signature. `foreign_errors` extracts
these three and drops the rest.
"""

import asyncio
import contextlib
import logging
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_tiered.stores.bucket_url import BucketUrl, Provider, check_endpoint
from strandline_tiered.stores.object_store import (
    CorruptResponse,
    InvalidKey,
    NoSuchObject,
    ObjectExists,
    ObjectStoreError,
    Rejected,
    Unavailable,
    check_key,
)
from strandline_tiered.stores.s3_client import FILE_CHECK_INTERVAL_S, MAX_PARTS, Signature, signature

if TYPE_CHECKING:
    from obstore.store import AzureStore, GCSStore

logger = logging.getLogger(__name__)

type CloudClient = "AzureStore | GCSStore"

KEY_FILES = {Provider.AZURE: "AZURE_STORAGE_ACCOUNT_KEY", Provider.GCS: "GOOGLE_SERVICE_ACCOUNT_KEY"}
INVALID_RANGE = "InvalidRange"
"""The reason of `Rejected` for a range that starts at or after the end of the object."""
PART_RETRIES = 3
"""How often obstore retries one request of a multipart upload."""
PART_TIMEOUT = timedelta(minutes=5)
"""The time limit for one part. A cancelled upload is aborted only after its parts end, so a part must not hang forever."""

# Azure deletes objects through a batch request. The status of a deletion in it appears as "(code: 403)".
_STATUS = re.compile(r"(?:status|status code|\(code): (\d{3})\b")
_CODE = re.compile(r"<Code>(\w{1,64})</Code>")
# Only the first line is taken, because Azure appends the request's id and time. obstore may have escaped the line break.
_EXPLANATION = re.compile(r"<(?:Message|Details)>([^<\\\r\n]{1,300})")
_NEEDS_UNIFORM_ACCESS = re.compile(r"uniform bucket.level access", re.IGNORECASE)
_PATH = re.compile(r"(?:/|%2F)[\w.%-]*", re.ASCII)
_NO_BUCKET = {"ContainerNotFound", "ContainerBeingDeleted", "NoSuchBucket"}
# A retry may fix these. Azure reports InvalidBlockList if another upload of the key has discarded this one's blocks.
_TRANSIENT = {"InvalidBlockList", "NoSuchUpload", "PendingCopyOperation", "RequestTimeout"}
_TRANSIENT_STATUS = {408, 429}
_STATUS_REASONS = {401: "AccessDenied", 403: "AccessDenied", 416: INVALID_RANGE}


@dataclass(frozen=True, slots=True)
class CloudConfig:
    """The location of a bucket and the client's settings. Raises ValueError."""

    url: BucketUrl
    endpoint_url: str | None = None
    """Replaces `https://ACCOUNT.blob.core.windows.net` or `https://storage.googleapis.com`."""
    ca_file: str | None = None
    """PEM file with CAs to trust in addition to the system's."""
    credentials_directory: str | None = None
    part_bytes: int = 8 << 20
    """Objects above this size are uploaded in parts of this size. obstore holds each part in memory."""

    def __post_init__(self) -> None:
        if self.url.prefix:
            check_key(self.url.prefix)
        if self.endpoint_url is not None:
            check_endpoint(self.endpoint_url)

    @property
    def key_file(self) -> str | None:
        """The file with the key, or None if the environment provides the credentials."""
        directory = self.credentials_directory
        return None if directory is None else f"{directory}/{KEY_FILES[self.url.provider]}"

    def part_bytes_for(self, size: int) -> int:
        """Return the part size for an object, increased if necessary to stay within MAX_PARTS."""
        return max(self.part_bytes, -(-size // MAX_PARTS))


class CloudClients(NamedTuple):
    """Two clients with the same credentials. obstore can configure retries only per client."""

    plain: CloudClient
    """Never retries, because `RetryingStore` does. It serves everything except multipart uploads."""
    multipart: CloudClient
    """Retries each request of a multipart upload, because `RetryingStore` could only repeat the whole upload."""


def client_arguments(config: CloudConfig) -> dict[str, Any]:
    """Return the keyword arguments of obstore's store class. Reads the key and the CAs. Raises Rejected."""
    is_azure = config.url.provider is Provider.AZURE
    settings = {"account_name": config.url.account} if is_azure else {}
    # `RetryingStore` limits each attempt by its size. obstore's default of 30 s would end large downloads.
    options: dict[str, Any] = {"connect_timeout": timedelta(seconds=5), "timeout": timedelta(hours=1)}
    if config.endpoint_url is not None:
        settings["endpoint" if is_azure else "base_url"] = config.endpoint_url.rstrip("/")
        options["allow_http"] = config.endpoint_url.startswith("http://")
    if config.key_file is not None:
        key_setting = "account_key" if is_azure else "service_account_key"
        settings[key_setting] = _read_required_file(config.key_file, "NoCredentials")
    if config.ca_file is not None:
        options["root_certificate"] = _read_required_file(config.ca_file, "UntrustedCertificate")
    return {"config": settings, "client_options": options, "retry_config": {"max_retries": 0}}


def _read_required_file(path: str, reason: str) -> str:
    """Return the text of a key or CA file. Raises Rejected with `reason` if the file is unreadable or empty."""
    try:
        text = Path(path).read_text(encoding="utf-8-sig").strip()
    except OSError as error:
        raise Rejected(reason, f"cannot read {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise Rejected(reason, f"cannot read {path}: it is not UTF-8 text") from None
    if not text:
        raise Rejected(reason, f"{path} is empty")
    return text


def _create(config: CloudConfig) -> CloudClients:
    arguments = client_arguments(config)
    multipart_arguments = arguments | {
        "client_options": arguments["client_options"] | {"timeout": PART_TIMEOUT},
        "retry_config": {"max_retries": PART_RETRIES},
    }
    return CloudClients(_create_client(config, arguments), _create_client(config, multipart_arguments))


def _create_client(config: CloudConfig, arguments: dict[str, Any]) -> CloudClient:
    from obstore.exceptions import BaseError
    from obstore.store import AzureStore, GCSStore

    try:
        if config.url.provider is Provider.AZURE:
            return AzureStore(config.url.name, **arguments)
        return GCSStore(config.url.name, **arguments)
    except BaseError, ValueError:
        # The library's message may quote the key.
        sources = config.key_file or "the environment"
        if config.ca_file:
            sources += f" or {config.ca_file}"
        raise Rejected("NoCredentials", f"{sources} holds an invalid key or certificate") from None


class CloudClientHolder:
    """Creates the client on first use, and replaces it when the key or the CAs change."""

    def __init__(self, config: CloudConfig) -> None:
        self._config = config
        self._files = [path for path in (config.key_file, config.ca_file) if path is not None]
        self._client: CloudClients | None = None
        self._files_signature: Signature = ()
        self._next_check_at = 0.0
        self._lock = asyncio.Lock()

    async def current(self) -> CloudClients:
        """Return the clients. Raises Rejected."""
        async with self._lock:
            now = asyncio.get_running_loop().time()
            if self._client is None or now >= self._next_check_at:
                self._next_check_at = now + FILE_CHECK_INTERVAL_S
                await self._reload()
        assert self._client is not None, "`_reload` sets a client or raises"
        return self._client

    async def _reload(self) -> None:
        files_signature = signature(self._files)
        if self._client is not None and files_signature == self._files_signature:
            return
        try:
            client = await asyncio.to_thread(_create, self._config)
        except Rejected as error:
            if self._client is None:
                raise
            logger.warning("cannot reload the bucket's credentials, keeping the current ones: %s", error)
        else:
            if self._client is not None:
                logger.info("reloaded the bucket's credentials")
            self._client = client
        self._files_signature = files_signature

    def close(self) -> None:
        """Drop the client, which closes its connections after its last request."""
        self._client = None


@contextlib.contextmanager
def foreign_errors(operation: str, key: str) -> Iterator[None]:
    """Translate obstore's exceptions into `ObjectStoreError`. Cancellation passes through."""
    from obstore.exceptions import BaseError

    try:
        yield
    except ObjectStoreError:
        raise
    except (BaseError, OSError, ValueError) as error:
        raise _translate(operation, key, error) from None


def _translate(operation: str, key: str, error: Exception) -> ObjectStoreError:
    from obstore.exceptions import AlreadyExistsError, InvalidPathError

    text = str(error)
    status_match = _STATUS.search(text)
    status = int(status_match[1]) if status_match else 0  # 0 means that the text has no HTTP status.
    code_match = _CODE.search(text)
    code = code_match[1] if code_match else ""
    # The text quotes the key and the URL. A topic's name, such as `TokenRequests`, must not decide the error's type.
    text = _PATH.sub("", text)
    message = f"{operation} {key}: {code or type(error).__name__}"
    if status:
        message += f" (HTTP {status})"
    if isinstance(error, InvalidPathError | ValueError):
        return InvalidKey(message)
    if code in _NO_BUCKET:
        return Rejected("NoSuchBucket", message)
    if code in _TRANSIENT or status in _TRANSIENT_STATUS:
        return Unavailable(message)
    if "FederatedTokenFile" in text:
        return Rejected("NoCredentials", f"{operation} {key}: cannot read AZURE_FEDERATED_TOKEN_FILE")
    if "token request" in text.lower() or "TokenRequest" in text:
        # The status is that of the identity service, so a 404 says nothing about the object.
        message = (
            f"{operation} {key}: no token for the pod's or machine's identity (HTTP {status or 'error'})"
        )
        return Rejected("NoCredentials", message) if 400 <= status < 500 else Unavailable(message)
    if isinstance(error, FileNotFoundError) and operation not in ("put", "list"):
        return NoSuchObject(key)
    # Cloud Storage rejects a workload identity with the same status as a conditional write.
    if status == 412 and _NEEDS_UNIFORM_ACCESS.search(text):
        advice = "Enable it with `gcloud storage buckets update gs://BUCKET --uniform-bucket-level-access`"
        return Rejected(code or str(status), f"{_with_explanation(message, error)}. {advice}")
    # obstore raises AlreadyExistsError for every conflict, including a lease or an immutability policy.
    if isinstance(error, AlreadyExistsError) and (status == 412 or code == "BlobAlreadyExists"):
        return ObjectExists(key)
    if 400 <= status < 500:
        return Rejected(_STATUS_REASONS.get(status) or code or str(status), _with_explanation(message, error))
    if "InvalidCertificate" in text:
        advice = "the server's certificate is not trusted: put its CA in tiering_ca_file"
        return Rejected("UntrustedCertificate", f"{operation} {key}: {advice}")
    if not status and operation == "get" and "range" in text.lower():
        return CorruptResponse(f"get {key}: the response does not have the requested range")
    return Unavailable(message if status else f"{operation} {key}: no complete response from the server")


def _with_explanation(message: str, error: Exception) -> str:
    """Append the server's own explanation of a rejection to a message."""
    # obstore's text can quote the response twice.
    sentences = dict.fromkeys(text.strip().rstrip(".") for text in _EXPLANATION.findall(str(error)))
    return ": ".join([message, *list(sentences)[:2]])
