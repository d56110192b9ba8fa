"""The broker's settings of the C library's allocator."""

import platform
import subprocess
import sys

import pytest

THREADS_THAT_ALLOCATE = """
import ctypes
from concurrent.futures import ThreadPoolExecutor
from strandline_broker.run import configure_malloc

configure_malloc()
pools = [ThreadPoolExecutor(1) for _ in range(4)]
for pool in pools:
    pool.submit(bytearray, 1 << 20).result()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")
def test_threads_share_the_memory_that_malloc_retains() -> None:
    done = subprocess.run(
        [sys.executable, "-c", THREADS_THAT_ALLOCATE], capture_output=True, text=True, check=True
    )
    assert done.stderr.count("Arena ") == 1, done.stderr
