"""Which URL and region an S3 request gets. Requests are intercepted before they are sent."""

import asyncio
import os

import pytest
from botocore.exceptions import EndpointConnectionError

from strandline_tiered.stores.object_store import Unavailable
from strandline_tiered.stores.s3_client import ClientHolder, S3Config, foreign_errors


class Intercepted(Exception):  # noqa: N818
    """Carries the request that would have been sent."""


def request_of(config):
    def intercept(request, **_):
        raise Intercepted(request)

    async def send():
        holder = ClientHolder(config)
        try:
            async with holder.use() as client:
                client.meta.events.register("before-send.s3", intercept)
                await client.get_object(Bucket=config.bucket, Key="key")
        finally:
            await holder.close()

    with pytest.raises(Intercepted) as caught:
        asyncio.run(send())
    return caught.value.args[0]


@pytest.fixture(autouse=True)
def aws_environment(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "none"))


@pytest.mark.parametrize(
    ("endpoint_url", "path_style", "url"),
    [
        ("http://minio.test:9000", None, "http://minio.test:9000/records/key"),
        ("http://minio.test:9000", True, "http://minio.test:9000/records/key"),
        ("http://minio.test:9000", False, "http://records.minio.test:9000/key"),
        ("http://127.0.0.1:9000", None, "http://127.0.0.1:9000/records/key"),
        ("http://127.0.0.1:9000", False, "http://127.0.0.1:9000/records/key"),
        ("http://[::1]:9000", False, "http://[::1]:9000/records/key"),
        (None, None, "https://records.s3.eu-west-1.amazonaws.com/key"),
        (None, False, "https://records.s3.eu-west-1.amazonaws.com/key"),
        (None, True, "https://s3.eu-west-1.amazonaws.com/records/key"),
    ],
)
def test_path_style_decides_where_the_bucket_is_named(endpoint_url, path_style, url):
    request = request_of(
        S3Config("records", endpoint_url=endpoint_url, path_style=path_style, region="eu-west-1")
    )
    assert request.url == url
    assert b"/eu-west-1/s3/" in request.headers["Authorization"]


def test_a_failed_connection_names_the_host():
    with pytest.raises(Unavailable, match=r"\(host records\.minio\.test\)$"), foreign_errors("GET", "key"):
        raise EndpointConnectionError(endpoint_url="http://records.minio.test:9000/key?uploadId=1")


def test_an_endpoint_from_the_environment_follows_the_same_rule(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "http://minio.test:9000")
    assert request_of(S3Config("records")).url == "http://minio.test:9000/records/key"
    assert request_of(S3Config("records", path_style=False)).url == "http://records.minio.test:9000/key"
