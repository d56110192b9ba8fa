"""Every background task of a broker restarts after a failure."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.harness.brokers.in_process import cluster, leads, running, until
from tests.harness.brokers.raw_client import batch, produce, row
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.server.layers import base
from strandline_broker.tasks import Tasks, name_of
from strandline_protocol.apis import ApiKey

BESIDE_TASKS = {"LogCleaner.run"}
"""Runs until it is told to stop, and outlives whatever fails in it (tests/unit/broker/log/test_cleaner_schedule.py)."""


class FailingOnce(Tasks):
    """Whatever is begun fails the first time; rounds come quickly."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.begun: dict[str, int] = {}

    def keep(self, work: Any) -> None:
        super().keep(self._failing_once(work))

    def every(self, interval_s: float, work: Any) -> None:
        super().every(min(interval_s, 0.05), self._failing_once(work))

    def _failing_once(self, work: Any) -> Any:
        name = name_of(work)
        self.begun[name] = 0

        async def failing_once() -> None:
            self.begun[name] += 1
            if self.begun[name] == 1:
                raise RuntimeError("dictionary changed size during iteration")
            await work()

        failing_once.__qualname__ = name
        return failing_once


def test_all_background_tasks_restart_after_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(base, "Tasks", FailingOnce)

    async def scenario() -> None:
        async with cluster(tmp_path) as made:
            made.bucket = MemoryStore()
            async with running(made) as broker:
                tasks = broker.tasks
                assert isinstance(tasks, FailingOnce)
                assert len(tasks.begun) >= 15
                await until(lambda: min(tasks.begun.values()) >= 2)
                assert {name: tasks.failures[name] for name in tasks.begun} == dict.fromkeys(tasks.begun, 1)
                for name in tasks.begun:
                    assert f"{name} failed, restarting" in caplog.text
                await made.create_topic("orders")
                await leads(broker, "orders")
                client = await made.connect(broker)
                answer = await client.ask(ApiKey.PRODUCE, 9, produce("orders", {0: batch(b"a")}))
                assert row(answer).error_code == 0

    run_on_virtual_time(scenario())


async def test_a_restarted_background_task_does_not_run_twice(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        made.bucket = MemoryStore()
        await made.create_topic("orders")
        async with running(made) as broker:
            await leads(broker, "orders")
            await made.stop_controller()
            kept = set(broker.tasks.failures) | BESIDE_TASKS
            parts = {"Tasks._keep", "Tasks._repeat", "ClusterView._follow", "LocalRetention.run"}
            # Of the test itself, and the parts of `BucketWatch` and `DiskSpace`.
            parts |= {"run_with_processes.<locals>.run_and_close", "BucketWatch._poll_forever"}
            parts |= {
                "DiskSpace._measure_periodically",
                "DiskSpace._make_room_when_measured",
                "Tiering.probe",
            }
            parts |= {"WatchProbe.run", "ClusterView._follow_unless_frozen"}  # of `ClusterView.run`

            def others() -> set[str]:
                running_now = {task.get_coro().__qualname__ for task in asyncio.all_tasks()}
                return running_now - kept - parts

            await until(lambda: not others())
