"""An object store on Azure Blob Storage or Google Cloud Storage, built on the obstore library.

The store retries only the parts of multipart uploads, and leaves all other retries to `RetryingStore`. Most of the code
exists because obstore differs from the contract of `ObjectStore` in these ways:

- It lists only whole path components, and may return keys before the start key.
- Deleting a missing object, and reading a range after the end, are errors.
- A conditional put holds the whole object in memory.
- It does not wait for a copy, which Azure may finish after its response.
- It aborts a multipart upload if the source fails, but not if the call is cancelled.
- It sends no checksum, so `put` returns False, and brokers read each object back.

Source: Azure Storage REST API reference, Copy Blob, List Blobs, Put Block List.
"""

import asyncio
import contextlib
import logging
import re
import secrets
from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

from strandline_tiered.stores.bucket_url import Provider
from strandline_tiered.stores.cloud_client import (
    INVALID_RANGE,
    CloudClient,
    CloudClientHolder,
    CloudConfig,
    foreign_errors,
)
from strandline_tiered.stores.object_store import (
    PIECE_BYTES,
    Content,
    CorruptResponse,
    MultipartSample,
    NoSuchObject,
    ObjectExists,
    ObjectInfo,
    ObjectStoreError,
    Rejected,
    Source,
    SourceFailed,
    Unavailable,
    as_source,
    check_key,
    folders_of,
    pieces,
    read_exactly,
)
from strandline_tiered.stores.probe import PROBE_PREFIX
from strandline_tiered.stores.workers import run_workers

if TYPE_CHECKING:
    from obstore import GetOptions

logger = logging.getLogger(__name__)

CONCURRENT_PARTS = 2
MAX_ABANDONED_UPLOADS = 4
"""Cancelled uploads that may wait for a slow part before their abort. Each holds up to three parts in memory."""
CONCURRENT_DELETES = 8
CLEANUP_TIMEOUT_S = 5.0
COPY_POLL_INTERVAL_S = 0.5
COPY_POLLS = 1200
"""Limits the wait for a copy to ten minutes. `RetryingStore` ends the wait for a small object sooner."""

_PLAIN_COMPONENT = r"(?!\.\.?(?![\w.-]))[\w.-]+"
_PLAIN_PATH = re.compile(rf"(?:{_PLAIN_COMPONENT}/)*(?:{_PLAIN_COMPONENT})?", re.ASCII)
"""The start of a key that obstore neither escapes nor rejects in the arguments of a listing."""


class CloudStore:
    """See `ObjectStore`."""

    def __init__(self, config: CloudConfig) -> None:
        self._config = config
        self._prefix = f"{config.url.prefix}/" if config.url.prefix else ""
        self._client = CloudClientHolder(config)
        self._needs_order_check = config.url.provider is Provider.AZURE
        """Whether the next put must first test that listings are sorted. Some Azure accounts sort keys differently."""
        self._order_lock = asyncio.Lock()
        self._abandoned: set[asyncio.Task[None]] = set()
        """The multipart uploads whose callers were cancelled. They keep running until obstore has aborted them."""

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`. For an object of several parts, `if_absent` is not atomic."""
        check_key(key)
        source = as_source(content)
        async with self._order_lock:
            if self._needs_order_check:
                await self._check_order()
                self._needs_order_check = False
        if source.size <= self._config.part_bytes and not isinstance(source, MultipartSample):
            data = await asyncio.to_thread(lambda: b"".join(pieces(source)))
            await self._put_whole(key, data, if_absent=if_absent)
            return False
        if if_absent:
            with contextlib.suppress(NoSuchObject):
                await self.head(key)
                raise ObjectExists(key)
        await self._put_in_parts(key, source)
        return False

    async def _check_order(self) -> None:
        """Reject an account with a hierarchical namespace, whose listings sort `/` before all other characters."""
        directory = f"{PROBE_PREFIX}/{secrets.token_hex(16)}/"
        keys = [f"{directory}a-b", f"{directory}a/b"]
        try:
            for key in keys:
                await self._put_whole(key, b"", if_absent=False)
            async for _ in self.list(directory):
                pass  # `list` raises Rejected if the keys are out of order.
        finally:
            # This also runs after the caller's timeout, and all uploads wait for it. Two empty objects may stay.
            with contextlib.suppress(ObjectStoreError, TimeoutError):
                async with asyncio.timeout(CLEANUP_TIMEOUT_S):
                    await self.delete(keys)

    async def _put_whole(self, key: str, data: bytes, *, if_absent: bool) -> None:
        async with self._request("put", key) as client:
            await client.put_async(
                self._prefix + key, data, mode="create" if if_absent else "overwrite", use_multipart=False
            )

    async def _put_in_parts(self, key: str, source: Source) -> None:
        client = (await self._client.current()).multipart
        reader = _PartReader(source)

        async def send() -> None:
            with foreign_errors("put", key):
                await client.put_async(
                    self._prefix + key,
                    reader.read(),
                    use_multipart=True,
                    chunk_size=self._config.part_bytes_for(source.size),
                    max_concurrency=CONCURRENT_PARTS,
                )

        upload = asyncio.create_task(send())
        try:
            await asyncio.wait([upload])
        except asyncio.CancelledError:
            reader.stop()
            await self._abandon(upload)
            raise
        if upload.exception() is not None and reader.failure is not None:
            raise reader.failure  # obstore may wrap the source's exception in its own
        upload.result()

    async def _abandon(self, upload: asyncio.Task[None]) -> None:
        """Let an upload run until it notices that its reader has stopped. One that has read everything completes."""
        upload.add_done_callback(self._forget_upload)
        # Azure has no abort, and discards uncommitted blocks by itself.
        if self._config.url.provider is Provider.AZURE or len(self._abandoned) >= MAX_ABANDONED_UPLOADS:
            upload.cancel()
        self._abandoned.add(upload)
        await asyncio.wait([upload], timeout=CLEANUP_TIMEOUT_S)

    def _forget_upload(self, upload: asyncio.Task[None]) -> None:
        self._abandoned.discard(upload)
        if not upload.cancelled():
            logger.debug("a cancelled upload has ended: %r", upload.exception())
        elif self._config.url.provider is Provider.GCS:
            logger.warning(
                "parts of an unfinished upload stay in the bucket until a lifecycle rule deletes them"
            )

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        if end is not None and end <= start:
            await self.head(key)
            return b""
        options: GetOptions = {}
        if end is not None:
            options["range"] = (start, end)
        elif start:
            options["range"] = {"offset": start}
        try:
            async with self._request("get", key) as client:
                response = await client.get_async(self._prefix + key, options=options)
                first, last = response.range
                data = bytes(await response.buffer_async())
        except Rejected as rejected:
            if rejected.reason == INVALID_RANGE:
                return b""
            raise
        except CorruptResponse:
            size = (await self._info(key)).size
            # Azurite responds with an empty range instead of an error if the range starts exactly at the end.
            if size <= start:
                return b""
            # A server may ignore a range that covers the whole object, and obstore rejects that response.
            if start == 0 and end is not None and size <= end:
                return await self.get(key)
            raise
        if len(data) != last - first:
            raise CorruptResponse(f"get {key}: {len(data)} bytes instead of {last - first}")
        return data

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        try:
            return await self._info(key)
        except NoSuchObject:
            # Only the body of an error tells a missing bucket from a missing object, and a HEAD response has no body.
            await self.get(key, 0, 1)
            raise

    async def _info(self, key: str) -> ObjectInfo:
        async with self._request("head", key) as client:
            metadata = await client.head_async(self._prefix + key)
        # The library may report the epoch for a response without the time.
        return ObjectInfo(key, metadata["size"], int(metadata["last_modified"].timestamp() * 1000) or None)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`. Lists the enclosing directory from shortly before the first wanted key."""
        full_prefix = self._prefix + prefix
        directory = _plain_start(full_prefix).rpartition("/")[0]
        # The start key is exclusive. Without its last character, the prefix sorts before every wanted key.
        start_key = _plain_start(self._prefix + max(after, prefix[:-1])).rstrip("/")
        is_inside = start_key.startswith(f"{directory}/") if directory else bool(start_key)
        client = (await self._client.current()).plain
        previous_path = ""
        with foreign_errors("list", prefix):
            async for page in client.list(directory or None, offset=start_key if is_inside else None):
                for entry in page:
                    path, size = entry["path"], entry["size"]
                    if path < previous_path:
                        # A folder is an empty object whose key ends in "/". obstore drops the slash, which can break
                        # the order.
                        is_folder = not size and previous_path < f"{path}/"
                        if is_folder:
                            continue
                        raise Rejected(
                            "UnorderedListing",
                            f"list {prefix}: the keys are not in order; use a storage account or bucket without a "
                            "hierarchical namespace",
                        )
                    previous_path = path
                    if path.startswith(full_prefix):
                        key = path.removeprefix(self._prefix)
                        if key > after:
                            yield ObjectInfo(key, size)
                    elif path > full_prefix:
                        return  # The listing has passed all keys with the prefix.

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        async with self._request("list", "") as client:
            result = await client.list_with_delimiter_async(self._prefix.rstrip("/") or None)
        paths = [f"{path}/" for path in result["common_prefixes"]] + [
            entry["path"] for entry in result["objects"]
        ]
        return list(
            folders_of(path.removeprefix(self._prefix) for path in paths if path.startswith(self._prefix))
        )

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`. Waits until the copy has its source's size, because a pending copy is empty."""
        check_key(key)
        async with self._request("copy", source.key) as client:
            await client.copy_async(self._prefix + source.key, self._prefix + key)
        for _ in range(COPY_POLLS):
            size = (await self.head(key)).size
            if size == source.size:
                return
            # A damaged source has another size than the caller expects. The caller's check reports that.
            actual_source = await self.head(source.key)
            if size == actual_source.size:
                return
            await asyncio.sleep(COPY_POLL_INTERVAL_S)
        raise Unavailable(f"copy {source.key}: the server has not finished the copy")

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`. Each key takes one request, because obstore ends a batch at a missing object."""
        waiting = iter(keys)
        missing: list[str] = []

        async def worker() -> None:
            for key in waiting:
                try:
                    async with self._request("delete", key) as client:
                        await client.delete_async(self._prefix + key)
                except NoSuchObject:
                    missing.append(key)

        await run_workers(min(CONCURRENT_DELETES, len(keys)), worker)
        if missing:
            # obstore drops the error code of a deletion on Azure. A read fails if the whole bucket is missing.
            with contextlib.suppress(NoSuchObject):
                await self.get(missing[0], 0, 1)

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        self._client.close()
        for upload in self._abandoned:
            upload.cancel()
        await asyncio.gather(*self._abandoned, return_exceptions=True)

    @contextlib.asynccontextmanager
    async def _request(self, operation: str, key: str) -> AsyncIterator[CloudClient]:
        """Provide the client for one operation and translate its errors."""
        client = (await self._client.current()).plain
        with foreign_errors(operation, key):
            yield client


class _PartReader:
    """Feeds a source to obstore. `failure` preserves a read error."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._is_stopped = False
        self.failure: SourceFailed | None = None

    def stop(self) -> None:
        """Make `read` fail, so that obstore aborts the upload. The caller may then close the source."""
        self._is_stopped = True

    async def read(self) -> AsyncIterator[bytes]:
        """Yield the source's bytes. Raises SourceFailed."""
        size = self._source.size
        try:
            for start in range(0, size, PIECE_BYTES):
                self._check_running()
                piece = await asyncio.to_thread(
                    read_exactly, self._source, start, min(PIECE_BYTES, size - start)
                )
                self._check_running()
                yield bytes(piece)
        except SourceFailed as error:
            self.failure = error
            raise

    def _check_running(self) -> None:
        if self._is_stopped:
            raise SourceFailed("the upload was cancelled")


def _plain_start(key: str) -> str:
    """Return a path that obstore accepts unchanged in a listing, and that sorts at or shortly before `key`.

    obstore escapes or rejects some characters, so the key is cut before the first of them. The listing may then start
    too early, and `CloudStore.list` drops the additional keys.
    """
    match = _PLAIN_PATH.match(key)
    assert match is not None, "the pattern matches an empty text"
    plain, rest = match[0], key[match.end() :]
    # Callers skip a directory with a start key that ends in "~". Characters from "{" on sort after all plain ones.
    if rest >= "{":
        return f"{plain}zzzz"
    return plain
