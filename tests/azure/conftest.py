"""Tests against Azurite, Microsoft's emulator of Azure Blob Storage: `make test-azure`.

Needs `azurite-blob` (`npm install --global azurite`). Every store has a key and an endpoint on loopback, because obstore
would otherwise contact a metadata service.
"""

import base64
import hmac
import http.client
import os
import re
import shutil
import subprocess
import time
from email.utils import formatdate
from pathlib import Path
from types import SimpleNamespace

import pytest

KEY = base64.b64encode(b"the key of the account shop").decode()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "azure: needs azurite-blob")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if "azure" in (config.getoption("-m") or "") else True


def create_container(port):
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    lines = [f"{name}:{value}" for name, value in headers.items()]
    signed = "\n".join(["PUT", *[""] * 11, *lines, "/shop/shop/records", "restype:container"])
    signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), signed.encode(), "sha256")).decode()
    connection = http.client.HTTPConnection("127.0.0.1", port)
    headers["Authorization"] = f"SharedKey shop:{signature}"
    connection.request("PUT", "/shop/records?restype=container", headers=headers)
    assert connection.getresponse().status == 201
    connection.close()


@pytest.fixture(scope="session")
def azurite(tmp_path_factory):
    """Azurite with the account `shop` and its container `records`."""
    if not (program := shutil.which("azurite-blob")):
        pytest.fail("missing azurite-blob; install it with: npm install --global azurite", pytrace=False)
    directory = tmp_path_factory.mktemp("azurite")
    (directory / "AZURE_STORAGE_ACCOUNT_KEY").write_text(KEY)
    log = directory / "log"
    options = "--disableTelemetry --blobHost 127.0.0.1 --blobPort 0 --inMemoryPersistence --silent --skipApiVersionCheck"
    environment = os.environ | {"AZURITE_ACCOUNTS": f"shop:{KEY}"}
    with (
        pytest.MonkeyPatch.context() as patch,
        log.open("w") as output,
        subprocess.Popen(
            [program, *options.split()], cwd=directory, env=environment, stdout=output
        ) as process,
    ):
        patch.setenv("NO_PROXY", "127.0.0.1")
        # A process that misses the key's directory then fails with this wrong key, and looks for no identity.
        patch.setenv("AZURE_STORAGE_ACCOUNT_KEY", "d3Jvbmc=")
        try:
            deadline = time.monotonic() + 120
            while not (found := re.search(r"listens on http://127.0.0.1:(\d+)\s", log.read_text())):
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.1)
            create_container(port := int(found[1]))
            yield SimpleNamespace(port=port, url=f"http://127.0.0.1:{port}/shop", keys=str(directory))
        finally:
            process.kill()
