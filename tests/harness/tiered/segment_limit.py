"""Lowers the limit of small segments in broker processes. No setting does that, and a test cannot wait for 50,000."""

from contextlib import AbstractContextManager

from tests.real.startup_code import with_startup_code

_STARTUP_CODE = """
from strandline_broker.log.housekeeping import small_segments
small_segments.MAX_SMALL_SEGMENTS = 0
"""


def at_small_segment_limit() -> AbstractContextManager[None]:
    """Make the brokers that start within the block keep only each log's allowance of small segments."""
    return with_startup_code(_STARTUP_CODE)
