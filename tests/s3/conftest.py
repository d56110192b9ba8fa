"""Tests against a real S3 server: `make test-s3`, which starts MinIO for `pytest tests/s3 -m s3`.

To use another server, set AWS_ENDPOINT_URL_S3, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and S3_BUCKET. The bucket
(`strandline-test` by default) is created if it is missing. Every test uses its own prefix and removes it afterwards.
"""

import os
from pathlib import Path

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "s3: needs a real S3 server, named by AWS_ENDPOINT_URL_S3")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if "s3" in (config.getoption("-m") or "") else True


@pytest.fixture(scope="session")
def bucket() -> str:
    """The bucket to test in."""
    for name in ("AWS_ENDPOINT_URL_S3", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        if not os.environ.get(name):
            pytest.fail(f"set {name}: these tests need a real S3 server")
    return os.environ.get("S3_BUCKET", "strandline-test")
