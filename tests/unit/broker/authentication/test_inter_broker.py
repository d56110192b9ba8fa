import asyncio
import logging
import os
import random
from pathlib import Path

import pytest
from tests.harness.peers.support import OTHER_TOKEN, TOKEN
from tests.virtual.async_plugin import run_with

from strandline_broker.authentication.inter_broker import TokenFile, warn_once_others_appear
from strandline_cluster.model import LEASE, BrokerLease, Endpoint
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.views.view import ClusterView


class Written:
    """A file whose every version has a time of its own."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._time_ns = 1_700_000_000_000_000_000

    def write(self, text: str) -> None:
        self.path.write_text(text)
        self._time_ns += 1_000_000_000
        os.utime(self.path, ns=(self._time_ns, self._time_ns))


@pytest.fixture
def written(tmp_path: Path) -> Written:
    made = Written(tmp_path / "token")
    made.write(f"{TOKEN}\n")
    return made


def test_a_changed_token_is_reloaded(written: Written) -> None:
    file = TokenFile(str(written.path))
    assert file.current == TOKEN
    assert not file.check()
    written.write(TOKEN)
    assert not file.check(), "the same token again"
    written.write(OTHER_TOKEN)
    assert file.check()
    assert file.current == OTHER_TOKEN


def test_a_link_that_points_elsewhere_is_a_change(written: Written, tmp_path: Path) -> None:
    other = Written(tmp_path / "other")
    other.write(OTHER_TOKEN)
    link = tmp_path / "link"
    link.symlink_to(written.path)
    file = TokenFile(str(link))
    link.unlink()
    link.symlink_to(other.path)
    assert file.check()
    assert file.current == OTHER_TOKEN


def test_an_invalid_file_changes_nothing_and_is_logged_once(
    written: Written, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    file = TokenFile(str(written.path))
    for text, why in (("geheim", "6 characters, where 32"), (None, "No such file")):
        caplog.clear()
        if text is None:
            written.path.unlink()
        else:
            written.write(text)
        for _ in range(3):
            assert not file.check()
        assert [record.levelname for record in caplog.records] == ["ERROR"]
        assert why in caplog.text
        assert "keeping the current" in caplog.text
        assert "geheim" not in caplog.text
        assert file.current == TOKEN
    written.write(OTHER_TOKEN)
    assert file.check()
    assert TOKEN not in caplog.text
    assert OTHER_TOKEN not in caplog.text


def test_a_broker_does_not_start_without_a_usable_token(written: Written, tmp_path: Path) -> None:
    written.write("short")
    with pytest.raises(OSError, match=r"inter_broker_token_file: .*token: 5 characters, where 32"):
        TokenFile(str(written.path))
    with pytest.raises(OSError, match=r"inter_broker_token_file: .*none: No such file"):
        TokenFile(str(tmp_path / "none"))


@run_with(asyncio.run)
async def test_the_inability_to_replicate_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    store = SqliteStore(":memory:")
    view = ClusterView(store, "c", rng=random.Random(1))
    warn_once_others_appear(view)
    following = asyncio.ensure_future(view.run())
    for broker_id in range(4):
        lease = BrokerLease(broker_id, f"i{broker_id}", 7, {"X": Endpoint("h", 1)}, cluster="c")
        await store.create(LEASE, lease.to_object())
        await view.wait_until(lambda seen, count=broker_id: len(seen.leases) > count)  # type: ignore[misc]
        told = [record for record in caplog.records if "replicate" in record.message]
        assert len(told) == (broker_id > 0)
    following.cancel()
    await asyncio.gather(following, return_exceptions=True)
    await store.close()
