"""All tasks of one Cluster stop together."""

import asyncio

import pytest
from tests.virtual.async_plugin import run_with

from strandline_operator.process.application import run_together

pytestmark = run_with(asyncio.run)


async def for_ever(ended: list[str]) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        ended.append("for ever")


async def cancelled() -> None:
    raise asyncio.CancelledError


async def failing() -> None:
    raise ValueError("broken")


async def ending() -> None:
    return None


async def test_all_tasks_stop_when_one_is_cancelled_or_returns() -> None:
    for work in (cancelled, ending):
        ended: list[str] = []
        with pytest.raises(RuntimeError, match="short ended"):
            await run_together({"long": for_ever(ended), "short": work()})
        assert ended == ["for ever"]


async def test_an_exception_is_raised_after_all_tasks_have_stopped() -> None:
    ended: list[str] = []
    with pytest.raises(ValueError, match="broken"):
        await run_together({"long": for_ever(ended), "short": failing()})
    assert ended == ["for ever"]


async def test_a_cancellation_ends_all() -> None:
    ended: list[str] = []
    task = asyncio.create_task(run_together({"one": for_ever(ended), "two": for_ever(ended)}))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert ended == ["for ever", "for ever"]
