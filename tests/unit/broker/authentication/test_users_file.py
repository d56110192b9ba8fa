import asyncio
import base64
import logging
import random
from pathlib import Path

import pytest
from tests.harness.security.support import entry
from tests.harness.security.users_file import Written
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.authentication.sasl import UserDirectory, UsersFile
from strandline_broker.security.users import ScramMechanism, UsersError
from strandline_cluster.access.user_credentials import (
    UserEntry,
    change_credentials,
    client_key,
    read_credentials,
)
from strandline_cluster.model import CLUSTER_STATE, ClusterState, Object
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.view import ClusterView

SHA_256 = ScramMechanism.SHA_256


@pytest.fixture
def written(tmp_path: Path) -> Written:
    return Written(tmp_path / "users.yaml")


def opened(written: Written) -> UsersFile:
    return UsersFile(str(written.path), random.Random(1))


def test_a_changed_file_is_reloaded(written: Written) -> None:
    written.users(alice="one")
    users = opened(written)
    assert not users.check()
    written.users(alice="two", bob="x")
    before = users.current
    assert users.check()
    assert before.find("alice", SHA_256).credential.verifies("one"), "who logs in meanwhile is not disturbed"
    assert users.current.find("alice", SHA_256).credential.verifies("two")
    assert users.current.find("bob", SHA_256).known
    assert not users.check()


def test_an_invalid_file_changes_nothing_and_is_logged_once(
    written: Written, caplog: pytest.LogCaptureFixture
) -> None:
    written.users(alice="one")
    users = opened(written)
    emptied = ("", "\n", "# users\n", "users:\n", "salt_secret: c2hvcnQgYnV0IGxvbmcgZW5vdWdo\n", "\ufeff")
    for text in ("users: {alice: {password: *geheim}}", *emptied, None):
        caplog.clear()
        if text is None:
            written.path.unlink()
        else:
            written.write(text)
        assert not users.check()
        assert not users.check()
        assert [record.levelno for record in caplog.records] == [logging.ERROR]
        assert "geheim" not in caplog.text
        assert users.current.find("alice", SHA_256).known
    written.users(bob="x")
    assert users.check()
    assert users.current.find("bob", SHA_256).known


def test_a_file_without_users_is_reported(written: Written, caplog: pytest.LogCaptureFixture) -> None:
    written.users(alice="one")
    users = opened(written)
    written.write("users: {}")
    assert users.check()
    assert len(users.current) == 0
    written.write("")
    assert len(opened(written).current) == 0
    assert "holds no users: add some" in caplog.text


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_as_windows_saves_them(written: Written, encoding: str) -> None:
    written.path.write_bytes("users:\r\n  zoë:\r\n    password: 2024-01-01\r\n".encode(encoding))
    assert opened(written).current.find("zoë", SHA_256).credential.verifies("2024-01-01")


def test_fake_salts_are_stable_when_the_file_changes(written: Written) -> None:
    written.users(alice="one")
    users = opened(written)
    salt = users.current.find("mallory", SHA_256).credential.salt
    written.users(alice="one", bob="x")
    assert users.check()
    assert users.current.find("mallory", SHA_256).credential.salt == salt


def test_clear_passwords_are_warned_about(written: Written, caplog: pytest.LogCaptureFixture) -> None:
    written.write("users: {alice: {password: geheim}}")
    assert opened(written).current.find("alice", SHA_256).credential.verifies("geheim")
    assert "holds clear-text passwords (1)" in caplog.text
    assert "geheim" not in caplog.text


def test_files_that_no_broker_starts_with(written: Written, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        opened(written)
    written.write("users: {alice: {}, bob: {}}")
    with pytest.raises(UsersError) as refused:
        opened(written)
    lines = str(refused.value).splitlines()
    assert len(lines) == 2
    assert all(line.startswith(f"{written.path}: user ") for line in lines)
    written.path.write_bytes(b"users: \xff")
    with pytest.raises(UsersError, match="not UTF-8"):
        opened(written)
    as_json = Written(tmp_path / "users.json")
    as_json.write("users: {}")
    with pytest.raises(UsersError, match="line 1 is not JSON"):
        opened(as_json)


class Away:
    """A cluster store that answers only when it is back."""

    def __init__(self) -> None:
        self.back: SqliteStore | None = None

    async def get(self, kind: str, name: str) -> Object:
        if self.back is None:
            raise Unavailable("away")
        return await self.back.get(kind, name)


def test_without_the_store_a_start_takes_the_users_that_the_pod_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("strandline_broker.authentication.sasl._RETRY_S", 0.01)

    async def scenario() -> None:
        store, away = SqliteStore(":memory:"), Away()
        await store.create(CLUSTER_STATE, ClusterState(cluster="c").to_object())
        for name in ("alice", "bob"):
            made = {client_key(name): UserEntry(name, entry(name))}
            await change_credentials(store, "c", lambda _, made=made: made)
            if name == "alice":  # the copy in the pod is older
                for key, text in (await read_credentials(store, "c")).items():
                    (tmp_path / key).write_bytes(base64.b64decode(text))
        (tmp_path / "..data").mkdir()
        view = ClusterView(away, "c")
        users = UserDirectory(None, away, view, b"s" * 32, str(tmp_path), lambda names: None)
        await users.begin()
        assert "alice" in users.current
        assert "bob" not in users.current
        assert not users.is_unknown
        without_copy = UserDirectory(None, away, view, b"s" * 32, None, lambda names: None)
        new_cluster = UserDirectory(None, SqliteStore(":memory:"), view, b"s" * 32, None, lambda names: None)
        await without_copy.begin()
        await new_cluster.begin()
        assert without_copy.is_unknown
        assert not new_cluster.is_unknown
        following = asyncio.create_task(users.follow_cluster())
        async with asyncio.timeout(10):
            while "keeping the current ones: away" not in caplog.text:
                await asyncio.sleep(0.01)
            away.back = store
            while "bob" not in users.current:
                await asyncio.sleep(0.01)
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
        await store.close()

    run_with_virtual_threads(scenario())
