"""Reports the health of the bucket, the upload lag and the disk pressure in the broker's Lease.

A failing bucket does not fail producers at first, so without a report it could go unnoticed until a volume is full. Each
broker therefore publishes a `StorageReport` in its Kubernetes Lease. `BucketWatch` gathers the observations and publishes
them, and `BucketFindings` turns them into the report. They distinguish three conditions:

- An *outage*: the bucket has stopped responding, and a test request, the *ping*, has failed too.
- A *failing operation*: the bucket responds, but one kind of request keeps failing, such as deletions.
- *Late uploads*: a record has been *unprotected*, which means absent from the bucket, for too long.

The watch polls existing counters every few seconds, and updates the Lease only when the `StorageReport` changes. The
controller combines the reports of all brokers into conditions of the Cluster
(docs/design/tiering.md#reading-limits-faults).

If the bucket has not responded for a while, the watch requests a nonexistent object, so that an idle broker also detects
an outage and its end. For an idle bucket this costs one GET per `QUIET_S`, which is a few cents a month.
"""

import asyncio
import logging
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from strandline_broker.membership.lease_keeper import LeaseKeeper, LeaseLost
from strandline_broker.problems import Kind
from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tasks import in_groups
from strandline_cluster.model import BUCKET_READY, MAX_MESSAGE, StorageReport
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStoreError, Rejected
from strandline_tiered.stores.probe import PROBE_PREFIX, Capabilities

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.disk_pressure import DiskPressure
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering

logger = logging.getLogger(__name__)

POLL_INTERVAL_S: Final = 5.0
MIN_POLL_INTERVAL_S: Final = 0.5
"""A request that the bucket rejects brings the next poll forward, but polls stay at least this far apart."""
QUIET_S: Final = 30.0
"""Time without a response before the bucket is pinged. An idle broker or a burst of 503 errors is not an outage."""
PING_TIMEOUT_S: Final = 10.0
LATE_FACTOR: Final = 2
MIN_LATE_MARGIN_MS: Final = 60_000
"""An upload is late at twice the age at which segments are rolled, or a minute after that age if that is later."""
RECOVERY_FRACTION: Final = 0.75
"""Late uploads count as up to date again below this fraction of the threshold, so that the report does not flap."""
FAILING_AFTER_S: Final = 20.0
"""How long one operation must keep failing before it is reported. A rejection is reported at once."""
FAILING_UNTIL_S: Final = 120.0
"""An operation that was not retried for this long is no longer needed, and no longer reported."""
_ANNOUNCE_TIMEOUT_S: Final = 10.0
_MISSING_KEY: Final = f"{PROBE_PREFIX}/nothing"
"""The key that a ping requests. No such object exists, so a healthy bucket responds with "not found"."""
_UNAVAILABLE: Final = "Unavailable"


class BucketFindings:
    """The observed health of the bucket, without I/O. `now` is monotonic seconds, and `now_ms` is wall-clock time."""

    __slots__ = (
        "_failure",
        "_late_after_ms",
        "_responded_at",
        "_responded_at_ms",
        "_responses",
        "_unavailable_since",
        "_unprotected_since",
        "stuck",
    )

    def __init__(self, max_unuploaded_age_ms: int, now: float, now_ms: int) -> None:
        self._late_after_ms = max(
            LATE_FACTOR * max_unuploaded_age_ms, max_unuploaded_age_ms + MIN_LATE_MARGIN_MS
        )
        self._responses = 0
        # Until the first response, measure from startup.
        self._responded_at, self._responded_at_ms = now, now_ms
        # The start of the current outage in RFC 3339, or an empty string, and the reason and message of its first ping.
        self._unavailable_since = ""
        self._failure = ("", "")
        # While uploads are late: when the oldest waiting record was written, in RFC 3339. Otherwise an empty string.
        self._unprotected_since = ""
        self.stuck = 0
        """The number of partitions whose archiver is stuck."""

    def record_responses(self, count: int, now: float, now_ms: int) -> None:
        """Record the total number of responses. An increase ends an outage."""
        if count > self._responses:
            self._responses, self._responded_at, self._responded_at_ms = count, now, now_ms
            self._unavailable_since, self._failure = "", ("", "")

    @property
    def responded_at(self) -> float:
        """When the last response was noticed."""
        return self._responded_at

    def needs_ping(self, now: float) -> bool:
        """Whether to ping the bucket, because it is unavailable or has not responded recently."""
        return bool(self._unavailable_since) or now - self._responded_at >= QUIET_S

    def record_failure(self, reason: str, message: str) -> None:
        """Record a failed ping with its one-word reason and its message."""
        if not self._unavailable_since:
            self._unavailable_since = format_time(self._responded_at_ms)
            # Keep the first message. Messages vary between attempts, and each change would update the Lease.
            self._failure = reason, message[:MAX_MESSAGE]

    def record_unprotected_age(self, age_ms: int, now_ms: int) -> None:
        """Record the age of the oldest record that this broker has yet to upload, or 0 if there is none."""
        if not self._unprotected_since and age_ms > self._late_after_ms:
            self._unprotected_since = format_time(now_ms - age_ms)
        elif age_ms <= RECOVERY_FRACTION * self._late_after_ms:
            self._unprotected_since = ""

    def report(self, capabilities: Capabilities | None, producers: str) -> StorageReport:
        """Return the report for the Lease. An outage takes precedence over the result of the startup probe.

        `capabilities` is that result, or None before the first probe. `producers` is the level of disk pressure, which
        tells how far the broker restricts its producers.
        """
        if self._unavailable_since:
            reason, message = self._failure
        elif capabilities is None:
            reason = message = ""
        elif capabilities.usable:
            reason, message = BUCKET_READY, ""
        else:
            reason, message = capabilities.reason, capabilities.problem[:MAX_MESSAGE]
        return StorageReport(
            bucket=reason,
            message=message,
            conditional_writes=capabilities is not None and capabilities.conditional_writes,
            unreachable_since=self._unavailable_since,
            unprotected_since=self._unprotected_since,
            stuck=self.stuck,
            producers=producers,
        )


@dataclass(slots=True)
class _FailingOperation:
    """The history of one kind of request whose last attempt has failed. The times are monotonic seconds."""

    failed_requests: int
    first_failed_at: float
    last_failed_at: float
    """When a poll last saw `failed_requests` change."""


class BucketWatch:
    """Probes the bucket at startup, and then monitors it and publishes the findings in the Lease."""

    def __init__(
        self,
        tiering: Tiering,
        max_unuploaded_age_ms: int,
        *,
        pressure: DiskPressure,
        lease_keeper: LeaseKeeper,
        clock: Clock,
        filled_by: Callable[[], str] = lambda: "",
    ) -> None:
        """`filled_by` returns `StorageReport.filled_by`."""
        self._filled_by = filled_by
        self._tiering = tiering
        self._pressure = pressure
        self._lease_keeper = lease_keeper
        self._clock = clock
        self.findings = BucketFindings(max_unuploaded_age_ms, clock.monotonic(), clock.now_ms())
        self._failing: dict[str, _FailingOperation] = {}

    @property
    def is_usable(self) -> bool | None:
        """Whether the bucket responds and has passed the probe, or None if neither is known yet."""
        state = self.findings.report(self._tiering.capabilities, self._pressure.level.value).bucket
        return state == BUCKET_READY if state else None

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._tiering.probe())
            group.create_task(self._poll_forever())

    async def _poll_forever(self) -> None:
        rejected = asyncio.Event()
        self._tiering.counts.on_rejected = rejected.set
        while True:
            await asyncio.sleep(MIN_POLL_INTERVAL_S)
            await wait_for_event(rejected, POLL_INTERVAL_S - MIN_POLL_INTERVAL_S)
            rejected.clear()
            await self.poll()

    async def poll(self) -> None:
        """Update the findings, pinging the bucket if necessary, and publish the report if it changed."""
        tiering, clock = self._tiering, self._clock
        self.findings.record_responses(tiering.counts.responses, clock.monotonic(), clock.now_ms())
        if self.findings.needs_ping(clock.monotonic()):
            await self._ping()
        await self._check_partitions()
        report = self.findings.report(tiering.capabilities, self._pressure.level.value)
        failing = self._check_operations(is_reachable=not report.unreachable_since)
        report = replace(report, failing=failing, filled_by=self._filled_by())
        former = self._lease_keeper.lease.storage
        if report != former:
            self._log_changes(former, report)
            await self._announce(report)

    async def _ping(self) -> None:
        """Request a nonexistent object, and record whether the bucket responded."""
        clock, tiering = self._clock, self._tiering
        try:
            async with asyncio.timeout(PING_TIMEOUT_S):
                await tiering.store.get(_MISSING_KEY, 0, 1)
        except NoSuchObject:
            pass  # the expected response
        except Rejected as rejected:
            self.findings.record_failure(rejected.reason, str(rejected))
        except ObjectStoreError as error:
            self.findings.record_failure(_UNAVAILABLE, str(error))
        except TimeoutError:
            # The store is still retrying, so report its most recent error.
            why = tiering.counts.last_failure or f"no response within {PING_TIMEOUT_S:.0f} s"
            self.findings.record_failure(_UNAVAILABLE, why)
        self.findings.record_responses(tiering.counts.responses, clock.monotonic(), clock.now_ms())

    def _check_operations(self, *, is_reachable: bool) -> str:
        """Report the operations that keep failing while others succeed, and return their names."""
        problems, now = self._tiering.problems, self._clock.monotonic()
        reported = []
        for operation in sorted({*self._failing, *self._tiering.counts.failing}):
            self._track_operation(operation, now)
            cause = self._cause_to_report(operation) if is_reachable else ""
            if cause:
                problems.report(Kind.BUCKET_OPERATION_FAILING, cause, key=operation)
                reported.append(operation)
            else:
                problems.clear(Kind.BUCKET_OPERATION_FAILING, key=operation)
        return ",".join(reported)

    def _track_operation(self, operation: str, now: float) -> None:
        """Update an operation's history, and forget the operation if it has succeeded or is no longer retried."""
        counted = self._tiering.counts.failing
        failing = counted.get(operation)
        if failing is None:
            self._failing.pop(operation, None)
            return
        history = self._failing.setdefault(operation, _FailingOperation(0, now, now))
        if failing.requests != history.failed_requests:
            history.failed_requests = failing.requests
            history.last_failed_at = now
        if now >= history.last_failed_at + FAILING_UNTIL_S:
            del self._failing[operation]
            del counted[operation]

    def _cause_to_report(self, operation: str) -> str:
        """Describe an operation that is rejected or has failed for long enough. Return an empty string otherwise."""
        history = self._failing.get(operation)
        if history is None:
            return ""
        error = self._tiering.counts.failing[operation].error
        if isinstance(error, Rejected):
            return f"the bucket denies {operation} requests: {error}"
        is_lasting = history.last_failed_at >= history.first_failed_at + FAILING_AFTER_S
        has_responded_since = self.findings.responded_at > history.first_failed_at
        # If no other request has had a response either, the cause is an outage, which is reported separately.
        if is_lasting and has_responded_since:
            return f"the bucket keeps failing {operation} requests: {error}"
        return ""

    async def _check_partitions(self) -> None:
        """Record the number of stuck archivers, and the age of the oldest record that awaits its upload."""
        oldest_ms = stuck = 0
        async for archivers in in_groups(self._tiering):
            for archiver in archivers:
                stats = self._tiering.stats(archiver.partition)
                if stats is None:
                    continue
                if stats.phase == ArchiverPhase.STUCK.value:
                    stuck += 1
                if archiver.should_copy:
                    oldest_ms = max(oldest_ms, stats.unprotected_age_ms)
        self.findings.stuck = stuck
        self.findings.record_unprotected_age(oldest_ms, self._clock.now_ms())

    def _log_changes(self, former: StorageReport, report: StorageReport) -> None:
        if report.unreachable_since and not former.unreachable_since:
            logger.error("no response from the bucket since %s: %s", report.unreachable_since, report.message)
        elif former.unreachable_since and not report.unreachable_since:
            logger.warning("the bucket is reachable again")
        if report.unprotected_since and not former.unprotected_since:
            logger.error(
                "uploads are late: records written at %s are not in the bucket yet", report.unprotected_since
            )
        elif former.unprotected_since and not report.unprotected_since:
            logger.warning("uploads are up to date again")

    async def _announce(self, report: StorageReport) -> None:
        try:
            async with asyncio.timeout(_ANNOUNCE_TIMEOUT_S):
                await self._lease_keeper.update(storage=report)
        except TimeoutError:
            logger.warning("publishing the bucket's status timed out; the next Lease renewal includes it")
        except LeaseLost:
            pass  # this process is about to exit
