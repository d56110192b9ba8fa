"""Enough of S3 for a broker, in memory and on loopback. Once it is started, each request has the latency of S3.

The tests' S3 server, moto, would need more CPU than the broker.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import random
import re
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from aiohttp import web
from tests.harness.ports import reserve_ports

from benchmarks.buckets import S3Bucket
from benchmarks.disturbance.children import Child, Shared
from benchmarks.systems import HOST

MIN_LATENCY_MS, MAX_LATENCY_MS = 30, 50
_CHECKSUM = "x-amz-checksum-crc32c"
_CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "unused",
    "AWS_SECRET_ACCESS_KEY": "unused",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_EC2_METADATA_DISABLED": "true",
}


class Downloads(Shared):
    """The GET requests for byte ranges since the start."""

    _fields_ = (("requests", ctypes.c_int64), ("size_bytes", ctypes.c_int64))


@contextmanager
def serve() -> Iterator[tuple[S3Bucket, Downloads]]:
    """Run the server. Processes that start within the block get its credentials instead of the user's."""
    port = reserve_ports()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with (
        patch.dict(os.environ, environment | _CREDENTIALS, clear=True),
        Child(partial(_run, port), Downloads).running() as downloads,
    ):
        yield S3Bucket(f"http://{HOST}:{port}", "benchmark", "backfill"), downloads


def _run(port: int, downloads: Downloads) -> None:
    def report_ready(_banner: str) -> None:
        downloads.is_ready = True

    application = web.Application(client_max_size=1 << 30)
    application.router.add_route("*", "/{path:.*}", _Server(downloads).handle)
    web.run_app(application, host=HOST, port=port, print=report_ready, handle_signals=False)


class _Server:
    def __init__(self, downloads: Downloads) -> None:
        self._downloads = downloads
        self._objects: dict[str, bytes] = {}
        self._parts_by_upload: dict[str, dict[int, bytes]] = {}

    async def handle(self, request: web.Request) -> web.Response:
        key, body = request.path[1:].partition("/")[2], await request.read()
        if self._downloads.is_started:
            await asyncio.sleep(random.uniform(MIN_LATENCY_MS, MAX_LATENCY_MS) / 1000)
        if "list-type" in request.query:
            return self._list(request.query.get("prefix", ""))
        if "delete" in request.query or request.method == "DELETE":
            for deleted in re.findall("<Key>(.*?)</Key>", body.decode()) or [key]:
                self._objects.pop(deleted, None)
            return _xml("DeleteResult")
        if request.method in ("PUT", "POST"):
            return self._upload(request, key, body)
        return self._get(request, key)

    def _list(self, prefix: str) -> web.Response:
        entries = (
            f"<Contents><Key>{key}</Key><Size>{len(data)}</Size></Contents>"
            for key, data in sorted(self._objects.items())
            if key.startswith(prefix)
        )
        return _xml("ListBucketResult", "".join(entries))

    def _upload(self, request: web.Request, key: str, body: bytes) -> web.Response:
        query = request.query
        if "uploads" in query:
            return _xml("InitiateMultipartUploadResult", f"<UploadId>{uuid.uuid4()}</UploadId>")
        if request.method == "POST":
            parts = self._parts_by_upload.pop(query["uploadId"])
            self._objects[key] = b"".join(parts[number] for number in sorted(parts))
            return _xml("CompleteMultipartUploadResult", "<ETag>unused</ETag>")
        if "uploadId" in query:
            self._parts_by_upload.setdefault(query["uploadId"], {})[int(query["partNumber"])] = body
        else:
            self._objects[key] = body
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
        if self._downloads.is_started:
            self._downloads.requests += 1
            self._downloads.size_bytes += end - start
        headers = {"Content-Range": f"bytes {start}-{end - 1}/{len(whole)}"}
        return web.Response(body=memoryview(whole)[start:end], status=206, headers=headers)


def _xml(root: str, content: str = "", status: int = 200) -> web.Response:
    return web.Response(text=f"<{root}>{content}</{root}>", status=status, content_type="application/xml")
