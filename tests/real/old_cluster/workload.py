"""The applications that have used an old cluster, their topics and their rates.

| application | what it does |
|---|---|
| streams | Kafka Streams counts payments in four threads with `exactly_once_v2`. Each thread commits every 100 ms. |
| aborter | A producer writes a record and an offset in a transaction every 100 ms, and aborts every second one. |
| sink | Four subtasks each take a new transactional id every 10 s, as Flink's Kafka sink does at a checkpoint. |
| groups | 300 consumer groups each commit 50 partitions every 5 s. |
| share | Two share groups each acknowledge records of three partitions every 100 ms. |
| scripts | Every second, a new idempotent producer writes one record and exits. |

`EverydayApplications.java` has the real applications, and `commits.py` calculates what they write.
"""

from typing import NamedTuple

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
WEEK_MS = 7 * DAY_MS

COMMIT_INTERVAL_MS = 100
STREAMS_GROUP = "totals"
STREAMS_THREADS = 4
ABORTER = "retries"
"""The aborter's group, and also its transactional id."""
SINK_SUBTASKS = 4
SINK_INTERVAL_MS = 10_000
GROUPS = tuple(f"service-{number:03d}" for number in range(300))
GROUP_INTERVAL_MS = 5000
SHARE_GROUPS = ("workers-0", "workers-1")
SCRIPT_INTERVAL_MS = 1000
VALUE = b"x" * 20


class Topic(NamedTuple):
    """A topic of the applications."""

    name: str
    partitions: int


PAYMENTS = Topic("payments", STREAMS_THREADS)
TOTALS = Topic("totals", STREAMS_THREADS)
CHANGELOG = Topic("totals-counts-changelog", STREAMS_THREADS)
ATTEMPTS = Topic("attempts", 1)
SINK = Topic("sink", 1)
ORDERS = Topic("orders", 50)
JOBS = Topic("jobs", 3)
EVENTS = Topic("events", 1)
ARCHIVE = Topic("archive", 6)
"""Stands for a busy topic whose records are only in the bucket. No application writes to it."""
TOPICS = (PAYMENTS, TOTALS, CHANGELOG, ATTEMPTS, SINK, ORDERS, JOBS, EVENTS, ARCHIVE)

COMMITS_PER_S = {
    "streams": STREAMS_THREADS * 1000 / COMMIT_INTERVAL_MS,
    "aborter": 1000 / COMMIT_INTERVAL_MS,
    "sink": SINK_SUBTASKS * 1000 / SINK_INTERVAL_MS,
    "groups": len(GROUPS) * 1000 / GROUP_INTERVAL_MS,
    "share": len(SHARE_GROUPS) * JOBS.partitions * 1000 / COMMIT_INTERVAL_MS,
    "scripts": 1000 / SCRIPT_INTERVAL_MS,
}
"""By application. An aborted transaction, an acknowledgement and a script's record each count as a commit."""
