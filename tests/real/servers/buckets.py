"""The buckets of the tiering experiments, each with a raw client that reads the same objects as a control.

The raw clients know nothing about segments: they get byte ranges and check only their length. For S3 the client is
aiobotocore, and for a directory it is `pread` in threads.
"""

import asyncio
import os
import shutil
import tempfile
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tests.real.clients.load import LoadError

DIRECTORY, S3 = "directory", "S3"
_DEFAULT_BUCKET = "strandline-test"
_SUFFIX = ".seg"
_KEYS_PER_DELETE = 1000


class Object(NamedTuple):
    """A segment object, identified by the bucket's own name for it."""

    key: str
    size_bytes: int


class Range(NamedTuple):
    """Bytes [start, end) of an object."""

    key: str
    start: int
    end: int


class RawRead(NamedTuple):
    """The result of a read by a raw client. `cpu_s` is the client's own CPU time."""

    size_bytes: int
    elapsed_s: float
    cpu_s: float


class Bucket(ABC):
    """A bucket that stores segment objects."""

    label: str
    """The name in the results table."""

    @abstractmethod
    def options(self) -> list[str]:
        """Return the arguments of `strandline dev` that make it use this bucket."""

    @abstractmethod
    def objects(self, topic: str) -> list[Object]:
        """Return the segment objects of a topic, by partition and offset."""

    @abstractmethod
    def read(self, ranges: Sequence[Range], concurrency: int) -> RawRead:
        """Read all ranges in order with the given concurrency. Raises LoadError after a short read."""

    @abstractmethod
    def forget(self) -> None:
        """Empty the bucket's own caches, as far as this process can."""

    @abstractmethod
    def remove(self) -> None:
        """Delete all objects."""


def ranges_of(objects: Sequence[Object], chunk_bytes: int) -> list[Range]:
    """Split objects into ranges of the given size."""
    return [
        Range(one.key, start, min(start + chunk_bytes, one.size_bytes))
        for one in objects
        for start in range(0, one.size_bytes, chunk_bytes)
    ]


class DirectoryBucket(Bucket):
    """A directory on the same disk as the brokers' logs."""

    label = DIRECTORY

    def __init__(self, root: Path) -> None:
        self._root = root

    def options(self) -> list[str]:
        """See `Bucket.options`."""
        return ["--bucket", str(self._root)]

    def objects(self, topic: str) -> list[Object]:
        """See `Bucket.objects`."""
        found = [path for path in self._root.rglob(f"*{_SUFFIX}") if _is_of(str(path), topic)]
        return [Object(str(path), path.stat().st_size) for path in sorted(found)]

    def read(self, ranges: Sequence[Range], concurrency: int) -> RawRead:
        """See `Bucket.read`."""
        before, began = time.process_time(), time.perf_counter()
        with ThreadPoolExecutor(concurrency) as pool:
            size_bytes = sum(pool.map(_pread, ranges))
        return RawRead(size_bytes, time.perf_counter() - began, time.process_time() - before)

    def forget(self) -> None:
        """Drop the objects from the page cache."""
        os.sync()  # dirty pages cannot be dropped
        for path in self._root.rglob(f"*{_SUFFIX}"):
            file = os.open(path, os.O_RDONLY)
            try:
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(file)

    def remove(self) -> None:
        """See `Bucket.remove`."""
        shutil.rmtree(self._root, ignore_errors=True)


def _pread(one: Range) -> int:
    file = os.open(one.key, os.O_RDONLY)
    try:
        data = os.pread(file, one.end - one.start, one.start)
    finally:
        os.close(file)
    return _whole(one, len(data))


def _whole(one: Range, got: int) -> int:
    if got != one.end - one.start:
        raise LoadError(f"{one}: {got} bytes")
    return got


class S3Bucket(Bucket):
    """A bucket on an S3 server."""

    label = S3

    def __init__(self, endpoint_url: str, bucket: str, prefix: str) -> None:
        self._endpoint_url = endpoint_url
        self._bucket = bucket
        self._prefix = prefix

    def options(self) -> list[str]:
        """See `Bucket.options`."""
        return ["--bucket", f"s3://{self._bucket}/{self._prefix}", "--endpoint-url", self._endpoint_url]

    def make(self) -> str:
        """Create the bucket if it is missing, and return the server's name."""

        async def run() -> str:
            async with self._client(1) as client:
                found = await client.list_buckets()
                if self._bucket not in {one["Name"] for one in found["Buckets"]}:
                    await client.create_bucket(Bucket=self._bucket)
            return str(found["ResponseMetadata"]["HTTPHeaders"].get("server", "it does not say"))

        return asyncio.run(run())

    def objects(self, topic: str) -> list[Object]:
        """See `Bucket.objects`."""

        async def run() -> list[Object]:
            async with self._client(1) as client:
                return [one async for one in self._list(client)]

        found = [one for one in asyncio.run(run()) if one.key.endswith(_SUFFIX) and _is_of(one.key, topic)]
        return sorted(found)

    def read(self, ranges: Sequence[Range], concurrency: int) -> RawRead:
        """See `Bucket.read`."""
        waiting: Iterator[Range] = iter(ranges)
        sizes: list[int] = []

        async def worker(client: Any) -> None:
            for one in waiting:
                answer = await client.get_object(Bucket=self._bucket, Key=one.key, Range=_header(one))
                async with answer["Body"] as body:
                    sizes.append(_whole(one, len(await body.read())))

        async def run() -> RawRead:
            async with self._client(concurrency) as client:
                before, began = time.process_time(), time.perf_counter()
                await asyncio.gather(*(worker(client) for _ in range(concurrency)))
                return RawRead(sum(sizes), time.perf_counter() - began, time.process_time() - before)

        return asyncio.run(run())

    def forget(self) -> None:
        """Do nothing, because a client cannot empty the server's caches. All reads find them in the same state."""

    def remove(self) -> None:
        """See `Bucket.remove`."""

        async def run() -> None:
            async with self._client(1) as client:
                keys = [{"Key": one.key} async for one in self._list(client)]
                for first in range(0, len(keys), _KEYS_PER_DELETE):
                    batch = {"Objects": keys[first : first + _KEYS_PER_DELETE], "Quiet": True}
                    await client.delete_objects(Bucket=self._bucket, Delete=batch)

        asyncio.run(run())

    async def _list(self, client: Any) -> AsyncIterator[Object]:
        pages = client.get_paginator("list_objects_v2")
        async for page in pages.paginate(Bucket=self._bucket, Prefix=f"{self._prefix}/"):
            for entry in page.get("Contents", ()):
                yield Object(entry["Key"], entry["Size"])

    def _client(self, connections: int) -> Any:
        from aiobotocore.config import AioConfig
        from aiobotocore.session import get_session

        return get_session().create_client(
            "s3",
            region_name=os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION") or "us-east-1",
            endpoint_url=self._endpoint_url,
            config=AioConfig(
                max_pool_connections=connections,
                s3={"addressing_style": "path"},
                # As in the product's S3 store, because a range has no checksum.
                response_checksum_validation="when_required",
            ),
        )


def _header(one: Range) -> str:
    return f"bytes={one.start}-{one.end - 1}"


def _is_of(key: str, topic: str) -> bool:
    """Return whether a key belongs to a topic (`.../topics/<topic>-<topic id>/...`; see docs/formats.md)."""
    return f"/topics/{topic}-" in key


def configured_s3() -> S3Bucket | None:
    """Return a new prefix on the server in AWS_ENDPOINT_URL_S3, or None if the variable is unset.

    The bucket is S3_BUCKET, and is created if necessary. moto is unsuitable, because it reads a whole object per range.
    """
    endpoint_url = os.environ.get("AWS_ENDPOINT_URL_S3")
    if not endpoint_url:
        return None
    name = os.environ.get("S3_BUCKET", _DEFAULT_BUCKET)
    bucket = S3Bucket(endpoint_url, name, f"strandline-benchmark/{uuid.uuid4()}")
    bucket.make()
    return bucket


@contextmanager
def in_memory() -> Iterator[DirectoryBucket]:
    """Provide a bucket in /dev/shm. Like a real bucket, it does not compete with the brokers for their disk."""
    with tempfile.TemporaryDirectory(prefix="strandline-bench-", dir="/dev/shm") as directory:
        yield DirectoryBucket(Path(directory))
