import asyncio
from pathlib import Path

import pytest
from tests.virtual.async_plugin import run_with

from strandline_tiered.stores.open_store import open_bucket


@run_with(asyncio.run)
async def test_a_directory_is_a_bucket(tmp_path: Path) -> None:
    bucket = open_bucket(str(tmp_path / "bucket"))
    await bucket.store.put("a", [b"x"])
    assert await bucket.store.get("a") == b"x"
    assert (bucket.counts.puts, bucket.counts.gets) == (1, 1)
    await bucket.store.close()


def test_a_bucket_of_s3_is_named_by_its_url() -> None:
    bucket = open_bucket("s3://name/prefix", endpoint_url="http://127.0.0.1:1")
    assert bucket.name == "s3://name/prefix"
    assert bucket.part_bytes == 64 << 20


@pytest.mark.parametrize("name", ["", "ftp://name", "az://name", "s3://", "http://host/bucket"])
def test_an_invalid_bucket_location_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        open_bucket(name)
