"""Keeps the coordinators' logs short, because a new coordinator replays its whole log while its clients wait.

These logs have a `LogCleaner` of their own. A user's topic that takes minutes to clean therefore does not delay them, and
busy coordinators do not starve that topic.

The work happens in rounds, with `log.cleaner.backoff.ms` between two rounds. A round seals the logs that `early_seals.py`
chooses, and cleans each one before it seals the next. It then cleans the other logs that are due. It pauses before every
step, so the syncs of many logs do not compete with producers all at once.

A log of `__consumer_offsets` can also be due without new records, because of its markers (`marker_retention.py`). Only a
cleaning finds out which markers a log has, so each such log of some size is cleaned once after the broker has opened it.
"""

import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.log.compaction.cleaner import (
    Candidate,
    CleaningPolicy,
    CleaningResult,
    LogCleaner,
    RemovalLimit,
)
from strandline_broker.log.compaction.early_seals import choose_seals, min_dirty_ratio
from strandline_broker.log.compaction.marker_retention import (
    MARKER_RETENTION_MS,
    PendingMarkers,
    may_have_many_markers,
)
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, INTERNAL_TOPICS
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.log import Log
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

PAUSE_S: Final = 0.1
"""The pause before each step of a round."""
_MAX_PAUSES_AFTER_SEAL: Final = 10
"""How long a round waits for a sealed segment to become cleanable. An open transaction can prevent that for minutes."""
_CLEANINGS_PER_LOG: Final = 2
"""Limits the end of a round, so that a log which is always due does not keep the others from being sealed."""


class CoordinatorPolicy(CleaningPolicy):
    """The rules by which the cleaning of the coordinators' logs differs from that of users' topics."""

    def __init__(
        self,
        clock: Clock,
        logs_of: Callable[[str], list[Log]],
        removal_limit_of: Callable[[Log], RemovalLimit],
    ) -> None:
        """`logs_of` returns this broker's open logs of a topic."""
        self._clock = clock
        self._logs_of = logs_of
        self._removal_limit_of = removal_limit_of
        self._offsets_logs: set[Log] = set()
        # An entry is outdated after a truncation. That costs at most one needless cleaning, which replaces the entry.
        self._pending_markers: dict[Log, PendingMarkers] = {}

    def refresh_logs(self) -> list[Log]:
        """Return the open logs of the internal topics, and forget the closed ones."""
        self._offsets_logs = set(self._logs_of(CONSUMER_OFFSETS))
        for log in self._pending_markers.keys() - self._offsets_logs:
            del self._pending_markers[log]
        return [log for topic in sorted(INTERNAL_TOPICS) for log in self._logs_of(topic)]

    def wants_cleaning(self, entry: Candidate) -> bool:
        """See `CleaningPolicy.wants_cleaning`."""
        return entry.dirty_ratio > min_dirty_ratio(entry.log) or self._is_due_for_markers(entry)

    def _is_due_for_markers(self, entry: Candidate) -> bool:
        log = entry.log
        if log not in self._offsets_logs or log.compaction.replays:
            return False
        if entry.upper_offset < entry.first_dirty_offset:
            return False  # After a start, the high watermark has yet to reach the end of the clean part.
        pending = self._pending_markers.get(log)
        if pending is None:
            return may_have_many_markers(entry.clean_bytes + entry.dirty_bytes)
        return pending.are_worth_cleaning(self._clock.earliest_ms(), self._removal_limit_of(log).offset)

    def marker_retention_ms(self, log: Log) -> int | None:
        """See `CleaningPolicy.marker_retention_ms`."""
        if log not in self._offsets_logs:
            return None
        return min(MARKER_RETENTION_MS, log.config.delete_retention_ms)

    def note_cleaned(self, log: Log, outcome: CleaningResult) -> None:
        """See `CleaningPolicy.note_cleaned`."""
        if log in self._offsets_logs:
            self._pending_markers[log] = PendingMarkers(
                outcome.transactional_batches_removed, outcome.marker_runs, outcome.records_kept
            )


class CoordinatorRounds:
    """Seals and cleans the coordinators' logs. `LogCleaner.run` repeats `run_round`."""

    def __init__(
        self,
        cleaner: LogCleaner,
        policy: CoordinatorPolicy,
        clock: Clock,
        stable_offset_of: Callable[[Log], int],
    ) -> None:
        self._cleaner = cleaner
        self._policy = policy
        self._clock = clock
        self._stable_offset_of = stable_offset_of

    async def run_round(self) -> None:
        """Run one round. It ends early if the cleaner is stopped."""
        cleaner = self._cleaner
        logs = self._policy.refresh_logs()
        for log in choose_seals(logs):
            if cleaner.is_stopping:
                return
            self._seal(log)
            await self._wait_until_cleanable(log)
            await cleaner.clean_once()
        for _ in range(_CLEANINGS_PER_LOG * len(logs)):
            has_progressed = await cleaner.clean_once()
            if not has_progressed:
                return
            await cleaner.pause(PAUSE_S)

    def _seal(self, log: Log) -> None:
        try:
            log.seal(self._clock.now_ms())
        except KafkaError as error:
            logger.warning("cannot seal %s for compaction: %s", log.directory, error)

    async def _wait_until_cleanable(self, log: Log) -> None:
        """Pause until the sealed segments are synced and their transactions have ended, but only for a limited time."""
        for _ in range(_MAX_PAUSES_AFTER_SEAL):
            await self._cleaner.pause(PAUSE_S)
            if log.failed or min(log.recovery_point, self._stable_offset_of(log)) >= log.active.base_offset:
                return
