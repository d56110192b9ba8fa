"""When a broker applies the roles in its view, and what it still does while it cannot save the view to disk."""

import asyncio
import errno
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

from tests.virtual.virtual_time import virtually

from strandline_broker.seams.disk import DiskError
from strandline_broker.server.view_follower import DESCRIPTORS_INTERVAL_S, RETRY_INTERVAL_S, ViewFollower


class Followed:
    """A view that can be changed, and all that its follower moves. It is the view, the replicas and the storage watch."""

    def __init__(self) -> None:
        self.did: list[str] = []
        self.broken = False
        self.error = 5
        self.state = None
        self.health = SimpleNamespace(writable=True)
        self._told: Callable[[Any], None] = lambda change: None
        parts: Any = self
        self.follower = ViewFollower(parts, dynamic_config=parts, manager=parts, storage=parts)

    def on_change(self, callback: Callable[[Any], None]) -> None:
        self._told = callback

    def apply(self, state: object) -> None:
        self.did.append("settings")

    async def reconcile(self) -> None:
        if self.broken:
            raise DiskError(self.error, "the test broke it")
        self.did.append("roles")

    def resign_deposed(self) -> None:
        self.did.append("resigned")

    def write_failed(self, error: OSError) -> None:
        self.health.writable = error.errno == errno.EMFILE

    async def change(self, *, substantial: bool = True) -> list[str]:
        """Change the view, and return what came of it at once."""
        self._told(SimpleNamespace(substantial=substantial))
        return await self.soon()

    async def soon(self) -> list[str]:
        await asyncio.sleep(0.001)
        done, self.did = self.did, []
        return done


def followed(test: Callable[[Followed], Coroutine[Any, Any, None]]) -> None:
    async def scenario() -> None:
        made = Followed()
        task = asyncio.create_task(made.follower.run())
        await test(made)
        task.cancel()

    virtually(scenario)


def test_every_change_is_followed_that_may_mean_something() -> None:
    async def test(made: Followed) -> None:
        assert await made.soon() == []
        assert await made.change() == ["settings", "roles"]
        assert await made.change(substantial=False) == []
        assert await made.change() == ["settings", "roles"]

    followed(test)


def test_a_change_before_it_runs_is_not_missed() -> None:
    async def scenario() -> None:
        made = Followed()
        assert await made.change() == []
        task = asyncio.create_task(made.follower.run())
        assert await made.soon() == ["settings", "roles"]
        task.cancel()

    virtually(scenario)


def test_while_the_disk_takes_nothing_it_only_resigns() -> None:
    async def test(made: Followed) -> None:
        made.broken = True
        assert await made.change() == ["settings", "resigned"]
        assert await made.change() == ["resigned"]
        made.broken, made.health.writable = False, True
        made.follower.request_round()
        assert await made.soon() == ["settings", "roles"]

    followed(test)


def test_a_failed_save_is_retried_without_a_new_change() -> None:
    async def test(made: Followed) -> None:
        made.broken = True
        assert await made.change() == ["settings", "resigned"]
        made.broken = False
        await asyncio.sleep(RETRY_INTERVAL_S - 0.1)
        assert await made.soon() == []
        await asyncio.sleep(0.1)
        assert await made.soon() == ["settings", "roles"]

    followed(test)


def test_too_many_open_files_pass_soon() -> None:
    async def test(made: Followed) -> None:
        made.broken, made.error = True, errno.EMFILE
        assert await made.change() == ["settings", "resigned"]
        assert await made.soon() == [], "it does not try all the time"
        made.broken = False
        await asyncio.sleep(DESCRIPTORS_INTERVAL_S)
        assert await made.soon() == ["settings", "roles"]

    followed(test)
