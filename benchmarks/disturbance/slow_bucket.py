"""Enough of S3 for a broker, in memory and on loopback. Once it is started, each request has the latency of S3.

The tests' S3 server, moto, would need more CPU than the broker.
"""

import asyncio
import bisect
import ctypes
import os
import random
import re
import ssl
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch
from urllib.parse import unquote

from aiohttp import web
from tests.real.children import Child, Shared
from tests.real.ports import reserve_ports
from tests.real.servers.buckets import S3Bucket
from tests.real.systems import HOST

from strandline_tiered.formats.keys import TAIL_SUFFIX, parse_tail_key
from strandline_tiered.tails.tail import decode_tail_head

MIN_LATENCY_MS, MAX_LATENCY_MS = 30, 50
_PREFIX = "backfill"
_OTHER_FIELDS = (
    f"<LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>&quot;{'0' * 32}&quot;</ETag>"
    "<StorageClass>STANDARD</StorageClass>"
)
"""S3 lists these with each object, and a client pays for parsing them."""
_KEYS_PER_PAGE = 1000
_CHECKSUM = "x-amz-checksum-crc32c"
_CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "unused",
    "AWS_SECRET_ACCESS_KEY": "unused",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_EC2_METADATA_DISABLED": "true",
}


class Traffic(Shared):
    """What the server has received."""

    _fields_ = (
        # The GET requests for byte ranges since `is_started` was set, and their size.
        ("requests", ctypes.c_int64),
        ("size_bytes", ctypes.c_int64),
        # These counts include the time before that.
        ("all_requests", ctypes.c_int64),
        ("deletions", ctypes.c_int64),
        ("stored_segment_bytes", ctypes.c_int64),
        ("stored_segments", ctypes.c_int64),
        ("stored_points", ctypes.c_int64),
        ("stored_tails", ctypes.c_int64),
        # The Unix time in the head of the last tail. It is written before `stored_tails`.
        ("tail_taken_at_ms", ctypes.c_int64),
        ("server_pid", ctypes.c_int),
    )


@contextmanager
def serve(
    latency_range_ms: tuple[int, int] = (MIN_LATENCY_MS, MAX_LATENCY_MS),
    objects: Mapping[str, bytes] | None = None,
    key_and_certificate: Path | None = None,
) -> Iterator[tuple[S3Bucket, Traffic]]:
    """Run the server with these objects. Processes that start in the block get its credentials instead of the user's.

    With `key_and_certificate`, the server uses HTTPS.
    """
    scheme = "https" if key_and_certificate else "http"
    port = reserve_ports()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with (
        patch.dict(os.environ, environment | _CREDENTIALS, clear=True),
        Child(
            partial(_run, port, latency_range_ms, objects or {}, key_and_certificate), Traffic
        ).running() as traffic,
    ):
        yield S3Bucket(f"{scheme}://{HOST}:{port}", "benchmark", _PREFIX), traffic


def _run(
    port: int,
    latency_range_ms: tuple[int, int],
    objects: Mapping[str, bytes],
    key_and_certificate: Path | None,
    traffic: Traffic,
) -> None:
    def report_ready(_banner: str) -> None:
        traffic.is_ready = True

    traffic.server_pid = os.getpid()
    tls = None
    if key_and_certificate:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(key_and_certificate)
    application = web.Application(client_max_size=1 << 30)
    application.router.add_route("*", "/{path:.*}", _Server(traffic, latency_range_ms, objects).handle)
    web.run_app(application, host=HOST, port=port, ssl_context=tls, print=report_ready, handle_signals=False)


class _Server:
    def __init__(
        self, traffic: Traffic, latency_range_ms: tuple[int, int], objects: Mapping[str, bytes]
    ) -> None:
        self._traffic = traffic
        self._latency_range_ms = latency_range_ms
        self._objects = {f"{_PREFIX}/{key}": data for key, data in objects.items()}
        self._sorted_keys = sorted(self._objects)
        self._parts_by_upload: dict[str, dict[int, bytes]] = {}

    async def handle(self, request: web.Request) -> web.Response:
        key, body = request.path[1:].partition("/")[2], await request.read()
        self._traffic.all_requests += 1
        if self._traffic.is_started:
            await asyncio.sleep(random.uniform(*self._latency_range_ms) / 1000)
        if "list-type" in request.query:
            return self._list(request.query)
        if "delete" in request.query or request.method == "DELETE":
            self._traffic.deletions += 1
            for deleted in re.findall("<Key>(.*?)</Key>", body.decode()) or [key]:
                if self._objects.pop(deleted, None) is not None:
                    del self._sorted_keys[bisect.bisect_left(self._sorted_keys, deleted)]
            return _xml("DeleteResult")
        if request.method in ("PUT", "POST"):
            return self._upload(request, key, body)
        return self._get(request, key)

    def _list(self, query: Mapping[str, str]) -> web.Response:
        prefix, after = (
            query.get("prefix", ""),
            query.get("continuation-token") or query.get("start-after", ""),
        )
        first = max(
            bisect.bisect_left(self._sorted_keys, prefix), bisect.bisect_right(self._sorted_keys, after)
        )
        page_size = int(query.get("max-keys", _KEYS_PER_PAGE))
        keys = [key for key in self._sorted_keys[first : first + page_size] if key.startswith(prefix)]
        entries = [
            f"<Contents><Key>{key}</Key><Size>{len(self._objects[key])}</Size>{_OTHER_FIELDS}</Contents>"
            for key in keys
        ]
        if len(keys) == page_size:
            entries.append(
                f"<IsTruncated>true</IsTruncated><NextContinuationToken>{keys[-1]}</NextContinuationToken>"
            )
        return _xml("ListBucketResult", "".join(entries))

    def _store(self, key: str, data: bytes) -> None:
        if key not in self._objects:
            bisect.insort(self._sorted_keys, key)
        self._objects[key] = data
        if key.endswith(".seg"):
            self._traffic.stored_segments += 1
            self._traffic.stored_segment_bytes += len(data)
        self._traffic.stored_points += key.endswith(".point")
        if key.endswith(TAIL_SUFFIX) and (name := parse_tail_key(key.removeprefix(f"{_PREFIX}/"))):
            self._traffic.tail_taken_at_ms = decode_tail_head(name, data).taken_at_ms
            self._traffic.stored_tails += 1

    def _upload(self, request: web.Request, key: str, body: bytes) -> web.Response:
        query = request.query
        if source := request.headers.get("x-amz-copy-source"):
            self._store(key, self._objects[unquote(source).lstrip("/").partition("/")[2]])
            return _xml("CopyObjectResult", "<ETag>unused</ETag>")
        if "uploads" in query:
            return _xml("InitiateMultipartUploadResult", f"<UploadId>{uuid.uuid4()}</UploadId>")
        if request.method == "POST":
            parts = self._parts_by_upload.pop(query["uploadId"])
            self._store(key, b"".join(parts[number] for number in sorted(parts)))
            return _xml("CompleteMultipartUploadResult", "<ETag>unused</ETag>")
        if "uploadId" in query:
            self._parts_by_upload.setdefault(query["uploadId"], {})[int(query["partNumber"])] = body
        else:
            self._store(key, body)
        response = web.Response(headers={"ETag": "unused"})
        if _CHECKSUM in request.headers:
            response.headers[_CHECKSUM] = request.headers[_CHECKSUM]
        return response

    def _get(self, request: web.Request, key: str) -> web.Response:
        if (whole := self._objects.get(key)) is None:
            return _xml("Error", "<Code>NoSuchKey</Code>", status=404)
        if "Range" not in request.headers:
            return web.Response(body=whole)
        start, end, _ = request.http_range.indices(len(whole))
        if self._traffic.is_started:
            self._traffic.requests += 1
            self._traffic.size_bytes += end - start
        headers = {"Content-Range": f"bytes {start}-{end - 1}/{len(whole)}"}
        return web.Response(body=memoryview(whole)[start:end], status=206, headers=headers)


def _xml(root: str, content: str = "", status: int = 200) -> web.Response:
    return web.Response(text=f"<{root}>{content}</{root}>", status=status, content_type="application/xml")
