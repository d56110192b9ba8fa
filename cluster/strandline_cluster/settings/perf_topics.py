"""Names the temporary topics of `strandline perf`, so that brokers can create them without a deletion grace period.

Kafka's protocol cannot set that period. With the default, the deleted topics of a few runs would use up a tenant's limits
for a day.
"""

import re
from typing import Final

RANDOM_BYTES: Final = 6
_STEM: Final = "strandline-perf-"
_NAME: Final = re.compile(rf".*{_STEM}[0-9a-f]{{{2 * RANDOM_BYTES}}}")


def perf_topic_name(prefix: str, random_part: bytes) -> str:
    """Return the name of a run's topic. `random_part` has the length `RANDOM_BYTES`."""
    return f"{prefix}{_STEM}{random_part.hex()}"


def is_perf_topic(name: str) -> bool:
    """Return whether `perf_topic_name` can return this name."""
    return _NAME.fullmatch(name) is not None
