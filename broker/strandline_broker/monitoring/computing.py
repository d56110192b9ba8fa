"""The threads in which monitoring encodes and sorts its results.

The loop's default pool also reads the volume for uploads, and serves a bucket that is a directory. If such calls hang, they
fill that pool just when the metrics are needed. Monitoring therefore has its own threads, which never do I/O.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

_executor = ThreadPoolExecutor(4, "monitoring")


async def compute[**Arguments, Result](
    work: Callable[Arguments, Result], *arguments: Arguments.args, **keywords: Arguments.kwargs
) -> Result:
    """Run a function that needs only the CPU outside the event loop."""
    return await asyncio.get_running_loop().run_in_executor(_executor, partial(work, *arguments, **keywords))
