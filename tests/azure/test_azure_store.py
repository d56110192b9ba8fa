"""`CloudStore` on Azurite. A proxy adds the behaviour of Azure that Azurite lacks."""

import asyncio
import contextlib
import http.client
import re
import threading
import uuid

import pytest
from tests.harness.tiered.cloud_contract import CloudContract
from tests.harness.tiered.gcs_mock import serve
from tests.harness.tiered.store_contract import MIB, keys, pattern

from strandline_tiered.stores.bucket_url import BucketUrl
from strandline_tiered.stores.cloud_client import CloudConfig
from strandline_tiered.stores.cloud_store import CloudStore
from strandline_tiered.stores.object_store import Rejected, Unavailable

pytestmark = pytest.mark.azure


def open_store(url, directory, name="records"):
    bucket = BucketUrl.parse(f"az://{name}@shop/{uuid.uuid4()}")
    return CloudStore(CloudConfig(bucket, url, None, directory, 5 * MIB))


class TestAzurite(CloudContract):
    many = 103  # Azure's pages have 5,000 keys, so only the mock of Google's API tests a second page.

    @pytest.fixture(autouse=True)
    def _server(self, azurite):
        self.azurite = azurite

    def open_store(self, directory, name="records"):
        return open_store(self.azurite.url, self.azurite.keys, name)


@contextlib.contextmanager
def proxied(azurite, intercept):
    """Yield a store whose requests go to `intercept(method, path, headers, forward)`."""

    def respond(method, path, headers, body):
        def forward():
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", azurite.port)) as connection:
                connection.request(method, path, body or None, dict(headers))
                response = connection.getresponse()
                fields = {name.lower(): value for name, value in response.getheaders()}
                for name in ("transfer-encoding", "connection", "keep-alive"):
                    fields.pop(name, None)
                return response.status, response.read(), fields

        return intercept(method, path, headers, forward)

    with serve(respond) as url:
        yield open_store(f"{url}/shop", azurite.keys)


def test_a_wrong_key_is_rejected_without_its_signature(azurite, tmp_path):
    (tmp_path / "AZURE_STORAGE_ACCOUNT_KEY").write_text("d3Jvbmc=")

    async def scenario():
        # Only the words of the server's explanation may follow. A signature is Base64, and ends with "=".
        with pytest.raises(Rejected, match=r"^get a: \w+ \(HTTP 403\): [A-Za-z .]+$"):
            await open_store(azurite.url, str(tmp_path)).get("a")

    asyncio.run(scenario())


def test_a_copy_returns_only_when_it_has_finished(azurite):
    pending = []

    def intercept(method, path, headers, forward):
        status, body, fields = forward()
        if "x-ms-copy-source" in headers:
            pending.extend(range(2))
        elif pending and method == "HEAD" and path.endswith("/to"):
            pending.pop()
            fields["content-length"] = "0"
        return status, body, fields

    async def scenario(store):
        await store.put("from", [b"abc"])
        await store.copy(await store.head("from"), "to")
        assert (await store.head("to")).size == 3

    with proxied(azurite, intercept) as store:
        asyncio.run(scenario(store))


def test_an_upload_that_a_retry_overtakes_leaves_the_object_intact(azurite):
    arrived, release, data = threading.Event(), threading.Event(), pattern(6 * MIB)

    def intercept(method, path, headers, forward):
        if "comp=blocklist" in path and not arrived.is_set():
            arrived.set()
            release.wait(60)
        return forward()

    async def scenario(store):
        late = asyncio.ensure_future(store.put("a", [data]))
        assert await asyncio.to_thread(arrived.wait, 60)
        await store.put("a", [data])
        release.set()
        with contextlib.suppress(Unavailable):
            await late
        assert await store.get("a") == data

    with proxied(azurite, intercept) as store:
        asyncio.run(scenario(store))


def test_an_account_that_sorts_like_a_hierarchical_namespace_gets_no_object(azurite):
    def intercept(method, path, headers, forward):
        status, body, fields = forward()
        if "comp=list" in path:
            body = re.sub(rb"(<Blob>.*?</Blob>)(<Blob>.*?</Blob>)", rb"\2\1", body)
        return status, body, fields

    async def scenario(store):
        with pytest.raises(Rejected, match="hierarchical namespace"):
            await store.put("a", [b"x"])
        assert await keys(store, "") == []

    with proxied(azurite, intercept) as store:
        asyncio.run(scenario(store))
