"""An object store on an S3-compatible server, using aiobotocore.

Servers differ in their support for conditional writes, CRC-32C and batch deletion, so the store detects each feature
from the responses. Retries are left to `RetryingStore`.

*Uploads* carry a precomputed CRC-32C, so that the server can reject a corrupt body. Until a response shows that the
server checks it, uploads also carry `Content-MD5`, which every server supports but which costs about fifty times as much
to compute. A server that rejects unknown checksum headers, such as Backblaze B2, gets only MD5.

*Large objects* use multipart uploads and become visible on completion. A failed upload is aborted. If the process dies
first, a lifecycle rule must remove the parts (see docs/guides/tiering.md).

*Copies* run on the server, which sends nothing until it has finished. Large objects are copied in parts, so that each
request stays within the read timeout and S3's limit of 5 GiB.

Source: S3 API reference, CopyObject, UploadPartCopy.
"""

import asyncio
import base64
import contextlib
import copy
import io
import logging
from collections.abc import AsyncIterator, Sequence
from typing import Any

from crc32c import crc32c

from strandline_tiered.stores.encryption import Encryption
from strandline_tiered.stores.object_store import (
    PIECE_BYTES,
    Content,
    CorruptResponse,
    MultipartSample,
    NoSuchObject,
    ObjectInfo,
    ObjectStoreError,
    Rejected,
    Source,
    SourceFailed,
    as_source,
    check_key,
    checksums,
    folders_of,
    read_exactly,
)
from strandline_tiered.stores.s3_client import (
    CREDENTIALS,
    UNKNOWN_HEADER,
    ClientHolder,
    S3Client,
    S3Config,
    error_from_response,
    foreign_errors,
)
from strandline_tiered.stores.workers import run_workers

logger = logging.getLogger(__name__)

ABORT_TIMEOUT_S = 10.0
"""How long a failed or cancelled upload waits for the server to discard its parts."""

MAX_BATCH = 1000
"""S3's limit on the keys in one DeleteObjects request or one page of a listing."""
SINGLE_DELETES = 8
"""Number of concurrent deletions on a server without batch deletion."""
_NO_BATCHES = UNKNOWN_HEADER | {"MethodNotAllowed"}
"""Reasons of `Rejected` that may mean that the server lacks batch deletion, or rejects its checksum header."""


class S3Store:
    """See `ObjectStore`."""

    def __init__(self, config: S3Config, encryption: Encryption | None = None) -> None:
        self._config = config
        self._encryption_params = encryption.request_params() if encryption else {}
        self._prefix = f"{config.prefix}/" if config.prefix else ""
        self._client = ClientHolder(config)
        self._uploader = Uploader(config, self._encryption_params)
        # Each feature is assumed to work until the server rejects it and the request succeeds without it.
        self._conditional_writes = True
        self._batched_deletes = True
        self._checksum_reads = True

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        check_key(key)
        source = as_source(content)
        is_conditional = if_absent and self._conditional_writes
        try:
            await self._put(key, source, if_absent=is_conditional)
        except Rejected as rejected:
            if not is_conditional or rejected.reason != "NotImplemented":
                raise
            # MinIO without a KMS reports the same reason, so only a success shows that the condition was the cause.
            await self._put(key, source, if_absent=False)
            self._conditional_writes = False
        # Only a checksum in the response shows that the server has checked it. A server may ignore `Content-MD5`.
        return bool(self._uploader.crc_verified)

    async def _put(self, key: str, source: Source, *, if_absent: bool) -> None:
        # A server may confirm no checksum for parts. A sample must not turn CRC-32C off for ordinary uploads.
        uploader = copy.copy(self._uploader) if isinstance(source, MultipartSample) else self._uploader
        async with self.request("put", key) as client:
            await uploader.put(client, self._full_key(key), source, if_absent=if_absent)

    async def get(self, key: str, start: int = 0, end: int | None = None, *, version_id: str = "") -> bytes:
        """See `ObjectStore.get`. Without `version_id`, it reads the current version."""
        version = {"VersionId": version_id} if version_id else {}
        if end is not None and end <= start:
            await self.head(key)  # HTTP has no empty range, but a missing object must still raise.
            return b""
        if start or end is not None:
            last_byte = "" if end is None else str(end - 1)
            return await self._get(key, start, end, {"Range": f"bytes={start}-{last_byte}", **version})
        if not self._checksum_reads or self._uploader.crc_verified is False:
            return await self._get(key, 0, None, version)
        try:
            return await self._get(key, 0, None, {"ChecksumMode": "ENABLED", **version})
        except Rejected as rejected:
            if rejected.reason not in UNKNOWN_HEADER:
                raise
        # The server may not know the checksum header. Stop sending it, unless an upload has shown that it has checksums.
        data = await self._get(key, 0, None, version)
        self._checksum_reads = self._uploader.crc_verified is True
        return data

    async def _get(self, key: str, start: int, end: int | None, headers: dict[str, str]) -> bytes:
        whole = start == 0 and end is None
        async with self.request("get", key) as client:
            try:
                response = await client.get_object(
                    Bucket=self._config.bucket, Key=self._full_key(key), **headers
                )
            except client.exceptions.ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] == 416:
                    return b""  # the object ends before the range begins
                raise
            async with response["Body"] as body:
                expected = _expected_length(key, response, start, end, ranged=not whole)
                data: bytes = await body.read()
        _verify(key, response, data, expected, whole=whole)
        return data

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`. A HEAD response does not distinguish a missing bucket from a missing object."""
        async with self.request("head", key) as client:
            response = await client.head_object(Bucket=self._config.bucket, Key=self._full_key(key))
            modified = response.get("LastModified")
            modified_ms = int(modified.timestamp() * 1000) if modified else None
            return ObjectInfo(key, response["ContentLength"], modified_ms)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        params: dict[str, Any] = {"StartAfter": self._prefix + after} if after else {}
        async for page in self._pages(prefix, params):
            for entry in page.get("Contents", ()):
                key = entry["Key"][len(self._prefix) :]
                # Some servers ignore StartAfter.
                if key.encode() > after.encode():
                    yield ObjectInfo(key, entry["Size"])

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        folders: set[str] = set()
        async for page in self._pages("", {}, Delimiter="/"):
            paths = [entry["Prefix"] for entry in page.get("CommonPrefixes", ())]
            paths += [entry["Key"] for entry in page.get("Contents", ())]
            folders |= folders_of(path[len(self._prefix) :] for path in paths)
        return list(folders)

    async def _pages(self, prefix: str, params: dict[str, Any], **options: str) -> AsyncIterator[Any]:
        """Yield the responses of a listing. `params` apply only to the first request."""
        while True:
            async with self.request("list", prefix) as client:
                page = await client.list_objects_v2(
                    Bucket=self._config.bucket,
                    Prefix=self._prefix + prefix,
                    MaxKeys=MAX_BATCH,
                    **params,
                    **options,
                )
            yield page
            if not page.get("IsTruncated"):
                return
            token = page.get("NextContinuationToken")
            if not token or token == params.get("ContinuationToken"):
                raise CorruptResponse(f"list {prefix}: a truncated listing has no new continuation token")
            params = {"ContinuationToken": token}

    async def copy(self, source: ObjectInfo, key: str, *, version_id: str = "") -> None:
        """See `ObjectStore.copy`. A large object is copied in parts to avoid the read timeout."""
        check_key(key)
        async with self.request("copy", source.key) as client:
            await copy_object(
                client,
                self._config,
                self._full_key(source.key),
                source.size,
                self._full_key(key),
                self._encryption_params,
                version_id,
            )

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`."""
        for first in range(0, len(keys), MAX_BATCH):
            batch = keys[first : first + MAX_BATCH]
            if self._batched_deletes:
                try:
                    await self._delete_batch(batch)
                    continue
                except Rejected as rejected:
                    if rejected.reason not in _NO_BATCHES:
                        raise
            await self._delete_singly(batch)
            self._batched_deletes = False

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self._client.close()

    async def _delete_batch(self, keys: Sequence[str]) -> None:
        what = keys[0] if len(keys) == 1 else f"{keys[0]} and {len(keys) - 1} more"
        async with self.request("delete", what) as client:
            response = await client.delete_objects(
                Bucket=self._config.bucket,
                Delete={"Objects": [{"Key": self._full_key(key)} for key in keys], "Quiet": True},
            )
            for error in response.get("Errors", ()):
                key = error.get("Key", "")[len(self._prefix) :]
                failure = error_from_response(
                    "delete", key, {"Error": error, "ResponseMetadata": {"HTTPStatusCode": 0}}
                )
                if not isinstance(failure, NoSuchObject):
                    raise failure

    async def _delete_singly(self, keys: Sequence[str]) -> None:
        waiting = iter(keys)

        async def worker() -> None:
            for key in waiting:
                with contextlib.suppress(NoSuchObject):
                    async with self.request("delete", key) as client:
                        await client.delete_object(Bucket=self._config.bucket, Key=self._full_key(key))

        await run_workers(min(SINGLE_DELETES, len(keys)), worker)

    def _full_key(self, key: str) -> str:
        return self._prefix + key

    @contextlib.asynccontextmanager
    async def request(self, operation: str, key: str) -> AsyncIterator[S3Client]:
        """Provide the client for one operation and translate its errors."""
        try:
            async with self._client.use() as client:
                with foreign_errors(operation, key):
                    yield client
        except Rejected as rejected:
            if rejected.reason in CREDENTIALS:
                self._client.credentials_rejected()
            raise


def _expected_length(key: str, response: Any, start: int, end: int | None, *, ranged: bool) -> int:
    """Return the expected body length. Raises Rejected if the server ignores ranges, or CorruptResponse."""
    length: int = response["ContentLength"]
    if not ranged:
        return length
    content_range = str(response.get("ContentRange", ""))
    if not content_range:
        # RFC 9110 lets a server ignore a range. That does no harm if the range covers the whole object.
        if start == 0 and (end is None or length <= end):
            return length
        raise Rejected("NoRangeReads", f"get {key}: the server sends whole objects instead of ranges")
    total = content_range.rpartition("/")[2]
    if not content_range.startswith(f"bytes {start}-") or not total.isdecimal():
        raise CorruptResponse(f"get {key}: a response for {content_range!r} instead of bytes {start}-")
    object_bytes = int(total)
    expected_end = object_bytes if end is None else min(end, object_bytes)
    expected = expected_end - start
    if length != expected:
        raise CorruptResponse(f"get {key}: {length} bytes from {start} on instead of {expected}")
    return expected


def _verify(key: str, response: Any, data: bytes, expected: int, *, whole: bool) -> None:
    """Raise CorruptResponse unless the body has the expected length and matches its checksum, if there is one."""
    if len(data) != expected:
        raise CorruptResponse(f"get {key}: {len(data)} bytes instead of {expected}")
    checksum = str(response.get("ChecksumCRC32C", ""))
    # A multipart checksum ends in "-<parts>" and is not the checksum of the whole object.
    if whole and checksum and "-" not in checksum:
        computed = base64.b64encode(crc32c(data).to_bytes(4, "big")).decode()
        if computed != checksum:
            raise CorruptResponse(f"get {key}: a checksum of {computed} instead of {checksum}")


class Uploader:
    """Uploads objects to one bucket, and remembers which checksums the server supports."""

    def __init__(self, config: S3Config, encryption_params: dict[str, str]) -> None:
        self._config = config
        self._encryption_params = encryption_params
        self.crc_verified: bool | None = None
        """Whether the server checks CRC-32C. It decides which checksums an upload carries:

        - None: no response has shown it yet, so send both CRC-32C and MD5.
        - True: the server returned a CRC-32C, so send only that.
        - False: the server ignored or rejected the header, so send only MD5.
        """

    async def put(self, client: S3Client, key: str, source: Source, *, if_absent: bool) -> None:
        """Store `source` under the full key. Raises the same errors as `ObjectStore.put`."""
        # A concurrent upload may change `crc_verified` while this one is in flight.
        is_crc_support_unknown = self.crc_verified is None
        try:
            await self._put(client, key, source, if_absent=if_absent)
        except Rejected as rejected:
            if not is_crc_support_unknown or rejected.reason not in UNKNOWN_HEADER:
                raise
            # The server may have rejected the CRC-32C header, so repeat the upload with MD5 only.
            self.crc_verified = False
            try:
                await self._put(client, key, source, if_absent=if_absent)
            except BaseException:
                self.crc_verified = None  # the checksum header may not have been the cause
                raise

    async def _put(self, client: S3Client, key: str, source: Source, *, if_absent: bool) -> None:
        condition = {"IfNoneMatch": "*"} if if_absent else {}
        part_bytes = self._config.part_bytes_for(source.size)
        if source.size > part_bytes or isinstance(source, MultipartSample):
            await self._put_in_parts(client, key, source, part_bytes, condition)
            return
        async with _BodyUpload(self, "put", key, source, 0, source.size) as upload:
            response = await client.put_object(
                Bucket=self._config.bucket,
                Key=key,
                Body=upload.body,
                **upload.checksums,
                **condition,
                **self._encryption_params,
            )
            upload.verify_response(response)

    async def _put_in_parts(
        self, client: S3Client, key: str, source: Source, part_bytes: int, condition: dict[str, Any]
    ) -> None:
        params: dict[str, Any] = {"Bucket": self._config.bucket, "Key": key}
        checksum_params = {} if self.crc_verified is False else {"ChecksumAlgorithm": "CRC32C"}
        with foreign_errors("start the upload of", key):
            started = await client.create_multipart_upload(
                **params,
                **self._encryption_params,
                **checksum_params,
            )
        params["UploadId"] = started["UploadId"]
        try:
            parts = await self._put_parts(client, key, params, source, part_bytes)
            with foreign_errors("finish the upload of", key):
                await client.complete_multipart_upload(
                    **params, MultipartUpload={"Parts": parts}, **condition
                )
        except BaseException:
            await abort_upload(client, key, params)
            raise

    async def _put_parts(
        self, client: S3Client, key: str, params: dict[str, Any], source: Source, part_bytes: int
    ) -> list[Any]:
        """Upload the parts with limited concurrency. The first failure cancels the rest."""
        starts = range(0, source.size, part_bytes)
        parts: list[dict[str, Any]] = [{} for _ in starts]
        waiting = iter(enumerate(starts))

        async def worker() -> None:
            for index, start in waiting:
                length = min(part_bytes, source.size - start)
                parts[index] = await self._put_part(client, key, params, index + 1, (source, start, length))

        await run_workers(min(self._config.concurrent_parts, len(starts)), worker)
        return parts

    async def _put_part(
        self, client: S3Client, key: str, params: dict[str, Any], number: int, part: tuple[Source, int, int]
    ) -> dict[str, Any]:
        async with _BodyUpload(self, f"put part {number} of", key, *part) as upload:
            response = await client.upload_part(
                **params, PartNumber=number, Body=upload.body, **upload.checksums
            )
            upload.verify_response(response)
            completed_part = {"PartNumber": number, "ETag": response["ETag"]}
            if "ChecksumCRC32C" in response:
                completed_part["ChecksumCRC32C"] = response["ChecksumCRC32C"]
        return completed_part


class _BodyUpload:
    """A context manager around one request that uploads a whole object or one part.

    On entry, it computes the checksum headers. The caller sends `body` with `checksums`, and passes the response to
    `verify_response`. On exit, an exception of the client library is replaced by the source's read error if there was
    one, and is otherwise translated into an `ObjectStoreError`.
    """

    def __init__(
        self, uploader: Uploader, operation: str, key: str, source: Source, start: int, length: int
    ) -> None:
        self._uploader = uploader
        self._operation = operation
        self._key = key
        self._range = (source, start, length)
        self.body = UploadBody(source, start, length)
        self.checksums: dict[str, Any] = {}

    async def __aenter__(self) -> _BodyUpload:
        verified = self._uploader.crc_verified
        crc, md5 = await asyncio.to_thread(checksums, *self._range, md5=not verified)
        self.checksums = {"ContentLength": len(self.body)}
        if verified is not False:
            self.checksums |= {"ChecksumAlgorithm": "CRC32C", "ChecksumCRC32C": crc}
        if md5 is not None:
            self.checksums["ContentMD5"] = md5
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: object
    ) -> None:
        if error is None or isinstance(error, ObjectStoreError):
            return
        if self.body.failure is not None and not isinstance(error, asyncio.CancelledError):
            raise self.body.failure
        with foreign_errors(self._operation, self._key):
            raise error

    def verify_response(self, response: Any) -> None:
        """Compare the server's checksum with ours, and record in the uploader whether the server returns checksums.

        Raises CorruptResponse if the checksums differ or the response has no ETag.
        """
        server_checksum = response.get("ChecksumCRC32C")
        sent_checksum = self.checksums.get("ChecksumCRC32C")
        self._uploader.crc_verified = server_checksum is not None
        if server_checksum is not None and sent_checksum is not None and server_checksum != sent_checksum:
            raise CorruptResponse(
                f"{self._operation} {self._key}: the server has a checksum of {server_checksum} instead of {sent_checksum}"
            )
        if not response.get("ETag"):
            raise CorruptResponse(f"{self._operation} {self._key}: the response has no ETag")


class UploadBody:
    """Bytes [start, start + length) of a source. `failure` preserves a read error, which aiohttp would hide."""

    def __init__(self, source: Source, start: int, length: int) -> None:
        self._source = source
        self._start = start
        self._length = length
        self._position = 0
        self.failure: SourceFailed | None = None

    def __len__(self) -> int:
        return self._length

    async def __aiter__(self) -> AsyncIterator[bytes | memoryview]:
        """Yield the bytes. Each iteration starts from the beginning."""
        position = 0
        while position < self._length:
            length = min(PIECE_BYTES, self._length - position)
            try:
                yield await asyncio.to_thread(read_exactly, self._source, self._start + position, length)
            except SourceFailed as error:
                self.failure = error
                raise
            position += length

    def read(self, length: int | None = None) -> bytes:
        """Read like a file. botocore requires this method, but is not expected to call it."""
        remaining_bytes = self._length - self._position
        length = remaining_bytes if length is None or length < 0 else min(length, remaining_bytes)
        data = bytes(read_exactly(self._source, self._start + self._position, length)) if length else b""
        self._position += length
        return data

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Seek like a file."""
        base = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._length}[whence]
        self._position = min(max(0, base + offset), self._length)
        return self._position

    def tell(self) -> int:
        """Return the position of `read`."""
        return self._position


async def abort_upload(client: S3Client, key: str, params: dict[str, Any]) -> None:
    """Abort a multipart upload, even if the caller is cancelled. A failure is only logged."""

    async def abort() -> None:
        try:
            with foreign_errors("abort the upload of", key):
                async with asyncio.timeout(ABORT_TIMEOUT_S):
                    await client.abort_multipart_upload(**params)
        except ObjectStoreError as error:
            logger.warning(
                "parts of an unfinished upload stay in the bucket until a lifecycle rule deletes them: %s",
                error,
            )

    await asyncio.shield(abort())


async def copy_object(
    client: S3Client,
    config: S3Config,
    source: str,
    size: int,
    target: str,
    encryption_params: dict[str, str],
    version_id: str,
) -> None:
    """Copy between two full keys. Raises the errors of `ObjectStore.copy` and untranslated client errors."""
    origin = {"Bucket": config.bucket, "Key": source}
    if version_id:
        origin["VersionId"] = version_id
    params: dict[str, Any] = {"Bucket": config.bucket, "Key": target}
    part_bytes = config.part_bytes_for(size)
    if size <= part_bytes:
        response = await client.copy_object(**params, **encryption_params, CopySource=origin)
        _etag(response.get("CopyObjectResult"), target)
        return
    started = await client.create_multipart_upload(**params, **encryption_params)
    params["UploadId"] = started["UploadId"]
    try:
        parts = await _copy_parts(client, config, params, origin, size, part_bytes)
        await client.complete_multipart_upload(**params, MultipartUpload={"Parts": parts})
    except BaseException:
        await abort_upload(client, target, params)
        raise


async def _copy_parts(
    client: S3Client,
    config: S3Config,
    params: dict[str, Any],
    origin: dict[str, str],
    size: int,
    part_bytes: int,
) -> list[dict[str, Any]]:
    """Copy the parts with limited concurrency. The first failure cancels the rest."""
    starts = range(0, size, part_bytes)
    parts: list[dict[str, Any]] = [{} for _ in starts]
    waiting = iter(enumerate(starts))

    async def worker() -> None:
        for index, start in waiting:
            last = min(start + part_bytes, size) - 1
            response = await client.upload_part_copy(
                **params, PartNumber=index + 1, CopySource=origin, CopySourceRange=f"bytes={start}-{last}"
            )
            etag = _etag(response.get("CopyPartResult"), params["Key"])
            parts[index] = {"PartNumber": index + 1, "ETag": etag}

    await run_workers(min(config.concurrent_parts, len(starts)), worker)
    return parts


def _etag(result: dict[str, Any] | None, target: str) -> str:
    etag: str = (result or {}).get("ETag", "")
    if not etag:
        raise CorruptResponse(f"copy to {target}: the response has no ETag")
    return etag
