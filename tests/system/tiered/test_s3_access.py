"""S3 access: credential renewal, regions, certificates, and servers that support only some headers."""

import asyncio
import base64
import contextlib
import hashlib
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from tests.harness.net.support import until
from tests.harness.tiered.store_contract import FileLike, pattern
from tests.virtual.async_plugin import run_with

from strandline_tiered.stores import s3_client
from strandline_tiered.stores.object_store import Rejected
from strandline_tiered.stores.s3_client import MIN_PART_BYTES, S3Config
from strandline_tiered.stores.s3_store import S3Store

ROLE = """<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>{token}</SessionToken>
<Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult>
</AssumeRoleWithWebIdentityResponse>"""


class Server:
    """An S3 server of few words that knows access keys, and an STS server for web identities."""

    def __init__(self) -> None:
        self.accepted = {"first"}
        self.refuses_checksums = False
        self.objects: dict[str, bytes] = {}
        self.requests: list[web.Request] = []

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[str]:
        app = web.Application(client_max_size=16 << 20)
        app.router.add_route("*", "/{key:.*}", self.answer)
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self._runner = runner
        host, port = runner.addresses[0]
        try:
            yield f"http://{host}:{port}"
        finally:
            await runner.cleanup()

    @property
    def open_connections(self) -> int:
        assert self._runner.server is not None
        return len(self._runner.server.connections)

    async def answer(self, request: web.Request) -> web.Response:
        self.requests.append(request)
        body = await request.read()
        if b"AssumeRoleWithWebIdentity" in body:
            found = re.search(rb"WebIdentityToken=([^&]*)", body)
            assert found is not None
            return web.Response(text=ROLE.format(key="of-role", token=f"for-{found[1].decode()}"))
        signed = re.search(r"Credential=([^/]*)/", request.headers.get("Authorization", ""))
        if signed is None or signed[1] not in self.accepted:
            return self.error(403, "InvalidAccessKeyId")
        unknown = [name for name in request.headers if "checksum" in name.lower()]
        if unknown and self.refuses_checksums:
            return self.error(400, "InvalidArgument", f"Unsupported header '{unknown[0].lower()}' received")
        return self.stored(request, body)

    @staticmethod
    def error(status: int, code: str, message: str = "") -> web.Response:
        return web.Response(
            status=status, text=f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
        )

    def stored(self, request: web.Request, body: bytes) -> web.Response:
        place = request.path
        if request.method == "POST" and "uploads" in request.query:
            return web.Response(text="<R><UploadId>u</UploadId></R>")
        if request.method == "POST":
            self.objects[place] = b"".join(self.objects.pop(f"{place}#{n}") for n in (1, 2))
            return web.Response(text="<R><ETag>e</ETag></R>")
        if request.method == "PUT":
            digest = base64.b64encode(hashlib.md5(body).digest()).decode()
            if request.headers.get("Content-MD5") != digest:
                return self.error(400, "BadDigest")
            number = request.query.get("partNumber")
            self.objects[f"{place}#{number}" if number else place] = body
            return web.Response(headers={"ETag": "e"})
        if place not in self.objects:
            return self.error(404, "NoSuchKey")
        return web.Response(body=self.objects[place])


def write_keys(directory: Path, key: str, token: str = "") -> None:
    """Write a Secret's files as Kubernetes does: a new directory, and one link that is moved to it."""
    version = directory / f"..{key}"
    version.mkdir(parents=True)
    (version / "AWS_ACCESS_KEY_ID").write_text(f"{key}\n")
    (version / "AWS_SECRET_ACCESS_KEY").write_text("s\r\n")
    if token:
        (version / "AWS_SESSION_TOKEN").write_text(token)
    link = directory / "..data_tmp"
    link.symlink_to(version.name)
    link.rename(directory / "..data")
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")


@pytest.fixture(autouse=True)
def _nobody_else(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """No credentials but those that a test names, and no address but this machine's."""
    for name in (
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_PROFILE",
        "AWS_REGION",
    ):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "shared"))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setattr(s3_client, "FILE_CHECK_INTERVAL_S", 0.0)


async def missing(store: S3Store) -> str:
    """Ask for what is not there; return the reason of a refusal."""
    try:
        assert await store.get("a", 0, 1) == b""
    except Rejected as refused:
        return refused.reason
    except Exception as error:  # noqa: BLE001 - its name is what is looked at
        return type(error).__name__
    return ""


@run_with(asyncio.run)
async def test_mounted_keys_are_read_again_when_the_secret_changes(tmp_path: Path) -> None:
    server, directory = Server(), tmp_path / "keys"
    async with server.serving() as address:
        store = S3Store(S3Config("b", endpoint_url=address, credentials_directory=str(directory)))
        assert await missing(store) == "NoCredentials"
        write_keys(directory, "first")
        assert await missing(store) == "NoSuchObject"
        server.accepted = {"second"}
        assert await missing(store) == "InvalidAccessKeyId"
        write_keys(directory, "second", token="temporary")
        assert await missing(store) == "NoSuchObject"
        assert server.requests[-1].headers["X-Amz-Security-Token"] == "temporary"
        # What cannot be used changes nothing.
        (directory / "..data" / "AWS_SECRET_ACCESS_KEY").unlink()
        assert await missing(store) == "NoSuchObject"
        await store.close()


@pytest.mark.parametrize("in_directory", [False, True])
def test_a_shared_credentials_file_is_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_directory: bool
) -> None:
    directory = tmp_path / "keys"
    directory.mkdir()
    file = directory / "credentials" if in_directory else tmp_path / "shared"

    async def scenario() -> None:
        server = Server()
        async with server.serving() as address:
            options = {"credentials_directory": str(directory)} if in_directory else {}
            file.write_text("[default]\naws_access_key_id = old\naws_secret_access_key = s\n")
            store = S3Store(S3Config("b", endpoint_url=address, **options))
            assert await missing(store) == "InvalidAccessKeyId"
            file.write_text("[default]\naws_access_key_id = first\naws_secret_access_key = s\n")
            assert await missing(store) == "NoSuchObject"
            await store.close()

    asyncio.run(scenario())


def test_rejected_credentials_leak_no_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_client, "RENEWAL_INTERVAL_S", 0.0)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "revoked")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")

    async def scenario() -> None:
        server = Server()
        async with server.serving() as address:
            store = S3Store(S3Config("b", endpoint_url=address))
            for _ in range(5):
                assert await missing(store) == "InvalidAccessKeyId"
            await until(lambda: server.open_connections == 1)
            monkeypatch.setenv("AWS_ACCESS_KEY_ID", "first")
            assert await missing(store) == "NoSuchObject"
            await store.close()

    asyncio.run(scenario())


def test_an_in_flight_request_keeps_its_client(tmp_path: Path) -> None:
    directory = tmp_path / "keys"
    write_keys(directory, "first")

    async def scenario() -> None:
        server = Server()
        async with server.serving() as address:
            store = S3Store(S3Config("b", endpoint_url=address, credentials_directory=str(directory)))
            async with store._client.use() as slow:
                server.accepted.add("second")
                write_keys(directory, "second")
                assert await missing(store) == "NoSuchObject"
                assert "=second/" in server.requests[-1].headers["Authorization"]
                assert (
                    await slow.put_object(
                        Bucket="b", Key="k", Body=b"", ContentMD5="1B2M2Y8AsgTpgAmY7PhCfg=="
                    )
                )["ETag"]
                assert "=first/" in server.requests[-1].headers["Authorization"]
            await store.close()

    asyncio.run(scenario())


def test_a_web_identity_is_exchanged_for_a_role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "token").write_text("identity")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/brokers")
    monkeypatch.setenv("AWS_REGION", "eu-south-7")

    async def scenario() -> None:
        server = Server()
        server.accepted = {"of-role"}
        async with server.serving() as address:
            monkeypatch.setenv("AWS_ENDPOINT_URL_STS", address)
            store = S3Store(S3Config("b", endpoint_url=address))
            assert await missing(store) == "NoSuchObject"
            assert server.requests[-1].headers["X-Amz-Security-Token"] == "for-identity"
            assert "/eu-south-7/s3/" in server.requests[-1].headers["Authorization"]
            await store.close()

    asyncio.run(scenario())


def test_a_server_that_rejects_checksum_headers_gets_md5(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "first")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")

    async def scenario() -> None:
        server = Server()
        server.refuses_checksums = True
        async with server.serving() as address:
            server.objects["/b/old"] = b"before"
            store = S3Store(S3Config("b", endpoint_url=address, part_bytes=MIN_PART_BYTES))
            assert await store.get("old") == b"before"
            large = pattern(MIN_PART_BYTES + 9)
            await store.put("small", [b"abc"])
            await store.put("large", FileLike(large))
            assert await store.get("small") == b"abc"
            assert server.objects["/b/large"] == large
            # It is asked once, and not for each object.
            assert len(server.requests) == 2 + 2 + 4 + 1
            await store.close()

    asyncio.run(scenario())


def test_a_file_without_certificates_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "first")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")
    file = tmp_path / "ca.crt"
    file.write_text("no certificate")

    async def scenario() -> None:
        store = S3Store(S3Config("b", endpoint_url="https://127.0.0.1:1", ca_file=str(file)))
        with pytest.raises(Rejected, match=re.escape(str(file))) as refusal:
            await store.get("a")
        assert refusal.value.reason == "InvalidCaFile"
        await store.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("path_style", "endpoint", "style"),
    [(None, None, "auto"), (None, "http://h", "path"), (False, "http://h", "virtual"), (True, None, "path")],
)
def test_the_style_of_addresses(path_style: bool | None, endpoint: str | None, style: str) -> None:
    config = S3Config("b", endpoint_url=endpoint, path_style=path_style)
    assert s3_client._client_config(config).s3["addressing_style"] == style
