"""External clients that write and read during a fault, and the check of their history.

The producers are idempotent and use `acks=all`. The history and its checker come from the crash tests. A permanently failed
delivery, a stuck client or any violation in the history fails the test.
"""

import time
import uuid
from collections.abc import Iterable
from types import TracebackType

from tests.checks.history import check
from tests.crash.ack_watch import AckWatch
from tests.crash.kill_load import Load, Plan, create_topic_of

from e2e.demo import Demo
from e2e.kube import wait_for

PARTITIONS = 6
_RECOVERY_S = 120.0


class Underway:
    """Runs two producers and a consumer on a dedicated topic for the duration of a `with` block.

    Times are seconds on the monotonic clock. `check` runs at the end of the block unless the block failed.
    """

    def __init__(self, demo: Demo, *, records_per_s: int = 100) -> None:
        self.partitions = PARTITIONS
        self.topic = f"load-{uuid.uuid4().hex[:8]}"
        bootstrap = demo.outside()
        plan = Plan(
            partitions=PARTITIONS,
            producers=2,
            records_per_s=records_per_s,
            topic=self.topic,
            replicas=3,
            min_isr=2,
        )
        create_topic_of(bootstrap, plan)
        self._load = Load(bootstrap, plan)
        self.history = self._load.history
        self._watch = AckWatch(self.history)
        self.summary = ""

    def __enter__(self) -> Underway:
        self._load.start()
        try:
            self.recovery(range(PARTITIONS), time.monotonic())
        except BaseException:
            self._load.abandon()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            self._load.abandon()
            return
        self._check()

    def recovery(self, partitions: Iterable[int], since: float, timeout_s: float = _RECOVERY_S) -> float:
        """Wait until each partition has acknowledged a record sent after `since`, and return when the last one did."""
        wanted = list(partitions)

        def look() -> float | None:
            self._watch.update()
            return self._watch.recovered_at(wanted, since)

        found = wait_for(look, timeout_s, f"partitions {wanted} of {self.topic} to take records", 0.02)
        assert found is not None
        return found

    def longest_gap(self, since: float, until: float, partitions: Iterable[int] = range(PARTITIONS)) -> float:
        """Return the longest time between two acknowledgements in a partition, in seconds."""
        self._watch.update()
        return self._watch.longest_gap(partitions, since, until)

    def _check(self) -> None:
        load = self._load
        load.finish()
        load.read_everything()
        verdict = check(load.history)
        failed = [text for text in load.client_errors if text.startswith("delivery failed")]
        self.summary = f"{verdict.acked:,} acknowledged records, {verdict}"
        assert not load.findings, load.findings
        assert not failed, load.client_errors
        assert verdict.ok, str(verdict)
        assert verdict.acked == verdict.sent
