"""The S3 store works with a server that rejects checksum headers and batch deletions, as Google's is reported to do."""

import asyncio

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from strandline_tiered.stores.object_store import Rejected
from strandline_tiered.stores.s3_client import S3Config
from strandline_tiered.stores.s3_store import S3Store


class Server:
    def __init__(self, status, code):
        self.status, self.code = status, code
        self.objects = {}
        self.rejections = 0
        self.rejects_all = False

    async def respond(self, request):
        body = await request.read()
        has_checksum = any("checksum" in name.lower() for name in request.headers)
        if self.rejects_all or has_checksum or request.method == "POST":
            self.rejections += 1
            return web.Response(status=self.status, text=f"<Error><Code>{self.code}</Code></Error>")
        if request.method == "PUT":
            self.objects[request.path] = body
        elif request.method == "DELETE":
            del self.objects[request.path]
        content = self.objects[request.path] if request.method == "GET" else b""
        return web.Response(body=content, headers={"ETag": "1"})


@pytest.mark.parametrize(
    ("status", "code"),
    [(400, "InvalidArgument"), (400, "ExcessHeaderValues"), (403, "SignatureDoesNotMatch")],
)
def test_fallbacks_apply_once_they_have_worked(tmp_path, status, code):
    (tmp_path / "AWS_ACCESS_KEY_ID").write_text("id")
    (tmp_path / "AWS_SECRET_ACCESS_KEY").write_text("secret")
    server = Server(status, code)
    server.objects["/records/old"] = b"old"

    async def scenario():
        async with RawTestServer(server.respond) as http:
            endpoint = str(http.make_url(""))
            store = S3Store(S3Config("records", endpoint_url=endpoint, credentials_directory=str(tmp_path)))
            server.rejects_all = True
            for request in (store.put("a", [b"a"]), store.get("old"), store.delete(["old"])):
                with pytest.raises(Rejected, match=code):
                    await request
            server.rejects_all, server.rejections = False, 0
            assert [await store.get("old"), await store.get("old")] == [b"old", b"old"]
            assert server.rejections == 1
            assert await asyncio.gather(*(store.put(key, [b"x"]) for key in "abcd")) == [False] * 4
            server.rejections = 0
            await store.delete(["a", "b"])
            await store.delete(["c", "old"])
            assert (list(server.objects), server.rejections) == (["/records/d"], 1)
            await store.close()

    asyncio.run(scenario())
