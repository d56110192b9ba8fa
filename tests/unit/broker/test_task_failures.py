"""How a failed background task is reported."""

import asyncio
import errno
import os

import pytest
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.tasks import Tasks


@pytest.mark.parametrize("is_periodic", [True, False])
@pytest.mark.parametrize(("number", "has_traceback"), [(errno.ENOSPC, False), (errno.EBADF, True)])
def test_a_full_disk_is_counted_but_has_no_traceback(caplog, is_periodic, number, has_traceback):
    async def write():
        raise OSError(number, os.strerror(number))

    async def scenario():
        tasks = Tasks(asyncio.get_running_loop())
        if is_periodic:
            tasks.every(1, write)
        else:
            tasks.spawn(write())
        await asyncio.sleep(1.5)
        await tasks.cancel()
        assert tasks.failures == {"write": 1}

    run_on_virtual_time(scenario())
    assert os.strerror(number) in caplog.text
    assert ("Traceback" in caplog.text) == has_traceback
