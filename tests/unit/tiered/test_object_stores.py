import asyncio
import os
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.harness.tiered.store_contract import StoreContract
from tests.virtual.async_plugin import run_with
from tests.virtual.memory_store import MemoryStore

from strandline_tiered.stores.directory_store import DirectoryStore
from strandline_tiered.stores.object_store import ObjectStore, Unavailable

pytestmark = run_with(asyncio.run)


class TestMemoryStore(StoreContract):
    def open_store(self, directory: Path) -> ObjectStore:
        return MemoryStore()


class TestDirectoryStore(StoreContract):
    def open_store(self, directory: Path) -> ObjectStore:
        return DirectoryStore(directory / "bucket")

    async def test_nothing_half_written_is_ever_visible(self, tmp_path: Path) -> None:
        store = DirectoryStore(tmp_path)
        await store.put("a", [b"x"])
        (tmp_path / ".incoming" / "torn").write_bytes(b"half")
        assert [info.key async for info in store.list("")] == ["a"]

    def test_deletions_leave_no_empty_directory_and_do_not_disturb_writes(self, tmp_path: Path) -> None:
        async def write_and_delete(key: str) -> None:
            for _ in range(20):
                await store.put(key, [b"x"])
                await store.delete([key])

        async def scenario() -> None:
            await store.put("topic/kept", [b"x"])
            await asyncio.gather(write_and_delete("topic/0/pages/a"), write_and_delete("topic/0/pages/b"))

        store = DirectoryStore(tmp_path)
        asyncio.run(scenario())
        assert sorted(path.name for path in tmp_path.rglob("*")) == [".incoming", "kept", "topic"]

    async def test_two_instances_share_one_directory(self, tmp_path: Path) -> None:
        await DirectoryStore(tmp_path).put("a/b", [b"x"])
        assert await DirectoryStore(tmp_path).get("a/b") == b"x"

    @pytest.mark.parametrize("instead", ["a file", "a link that leads nowhere"])
    async def test_a_directory_that_is_away_is_no_empty_bucket(self, tmp_path: Path, instead: str) -> None:
        store = DirectoryStore(tmp_path / "bucket")
        assert [info async for info in store.list("")] == [], "a new one is made by its first object"
        await store.put("a", [b"x"])
        (tmp_path / "bucket").rename(tmp_path / "away")
        if instead == "a file":
            (tmp_path / "bucket").touch()
        else:
            (tmp_path / "bucket").symlink_to("nowhere")
        for attempt in (store.get("a"), store.head("a"), store.put("b", [b"y"]), store.delete(["a"])):
            with pytest.raises(Unavailable):
                await attempt
        with pytest.raises(Unavailable):
            [info async for info in store.list("")]
        (tmp_path / "bucket").unlink()
        (tmp_path / "away").rename(tmp_path / "bucket")
        assert await store.get("a") == b"x"


def test_a_directory_syncs_each_new_name_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []
    monkeypatch.setattr(
        "strandline_tiered.stores.directory_store.sync_file", lambda fd: synced.append(os.fstat(fd).st_ino)
    )

    def synced_folders() -> list[str]:
        folders = {path.stat().st_ino: path for path in (tmp_path, *tmp_path.rglob("*")) if path.is_dir()}
        return [folders[inode].relative_to(tmp_path).as_posix() for inode in synced if inode in folders]

    async def folders_synced_by(key: str) -> list[str]:
        synced.clear()
        await store.put(key, (b"x",))
        return synced_folders()

    async def scenario() -> None:
        assert await folders_synced_by("topic/0/a") == ["topic/0", "topic", "."]
        assert await folders_synced_by("topic/0/b") == ["topic/0"]
        assert await folders_synced_by("topic/1/a") == ["topic/1", "topic"]
        shutil.move(tmp_path / "topic", tmp_path / "away")
        assert await folders_synced_by("topic/0/a") == ["topic/0", "topic", "."], "they are others"

    store = DirectoryStore(tmp_path)
    asyncio.run(scenario())


@pytest.mark.parametrize(("after", "first", "directories"), [("", "000/a", 101), ("248/a", "249/a", 3)])
def test_a_listing_reads_only_the_directories_of_its_first_page(tmp_path, after, first, directories):
    keys = [f"{number:03}/a" for number in range(250)]
    for key in keys:
        (tmp_path / key).parent.mkdir()
        (tmp_path / key).touch()

    async def scenario() -> None:
        listing = DirectoryStore(tmp_path).list("", after=after)
        with patch.object(os, "scandir", wraps=os.scandir) as scandir:
            assert (await anext(listing)).key == first
        assert scandir.call_count == directories
        assert [info.key async for info in listing] == [key for key in keys if key > first]

    asyncio.run(scenario())


def test_a_listing_is_in_key_order_across_directories_and_split_names(tmp_path):
    long = "x" * 254
    keys = ["a-b", "a.b/c", "a/b", "a0", f"{long}aa/b", f"{long}b", f"{long}cc", "é"]

    async def scenario() -> None:
        store = DirectoryStore(tmp_path)
        for key in keys:
            await store.put(key, [b"x"])
        for skipped, after in enumerate(["", *keys]):
            assert [info.key async for info in store.list("", after=after)] == keys[skipped:]

    asyncio.run(scenario())


@pytest.mark.parametrize("unreadable", ["", "a", "lost+found"])
def test_an_unreadable_directory_is_not_listed_as_empty(tmp_path, monkeypatch, unreadable):
    scandir = os.scandir

    def deny(path):
        if Path(path) == tmp_path / unreadable:
            raise PermissionError(13, "Permission denied", str(path))
        return scandir(path)

    async def list_keys():
        return [info.key async for info in store.list("")]

    store = DirectoryStore(tmp_path)
    asyncio.run(store.put("a/b", [b"x"]))
    (tmp_path / "lost+found").mkdir()
    monkeypatch.setattr(os, "scandir", deny)
    if unreadable == "lost+found":
        assert asyncio.run(list_keys()) == ["a/b"]
    else:
        with pytest.raises(Unavailable, match="Permission denied"):
            asyncio.run(list_keys())
