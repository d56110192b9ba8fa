"""Decides when an archiver may retry a failed effect, such as an upload or a listing.

The tiering protocol retries as soon as it hears of a failure, so the archiver delays the event `Failed`:

    await retries.back_off(effect, error)
    deliver the event, and call `note_started` for each effect that the protocol returns
    retries.forget_unless_retried(effect)

All effects of one kind share a backoff. If one of them succeeds, the bucket works again, so the others retry at once.
"""

import asyncio
import logging
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline_broker.problems import LONGER_THAN_ELECTION, Kind, Problems
from strandline_broker.seams.waiting import wait_for_event
from strandline_cluster.network.backoff import Backoff
from strandline_tiered.protocol.messages import (
    Delete,
    Effect,
    ListAll,
    ReadPage,
    Repair,
)

if TYPE_CHECKING:
    import random

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_tiered.formats.keys import PartitionKeys

logger = logging.getLogger(__name__)

# The backoff after a failed request to the bucket grows from the first of these delays to the second.
FIRST_RETRY_S = 0.2
LONGEST_RETRY_S = 30.0
_MAINTENANCE_EFFECTS = (Delete, ListAll, ReadPage, Repair)
"""Effects whose failure does not keep new records from reaching the bucket."""


def new_backoff(rng: random.Random) -> Backoff:
    """Return the backoff for a partition's failed requests to the bucket."""
    return Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)


@dataclass
class _FailingKind:
    """A kind of effect whose last attempt has failed."""

    backoff: Backoff
    succeeded: asyncio.Event = field(default_factory=asyncio.Event)
    waiting_count: int = 0
    """The number of failed effects that wait in `back_off`."""
    is_retried: bool = False
    """Whether an effect of this kind has started since the last wait ended."""


class EffectRetries:
    """The failed effects of one archiver. A lasting outage is reported as the problem `UPLOADS_FAILING`."""

    def __init__(
        self,
        partition: Partition,
        keys: PartitionKeys,
        *,
        problems: Problems,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._partition = partition
        self._id = (keys.topic_id, keys.partition)
        self._problems = problems
        self._clock = clock
        self._rng = rng
        self._failing: dict[type[Effect], _FailingKind] = {}
        # When `is_failing` last became true.
        self._failing_since = 0.0
        problems.clear(Kind.UPLOADS_FAILING, self._id)  # this broker may have led the previous epoch too

    @property
    def is_failing(self) -> bool:
        """Whether a request that uploads depend on has failed and waits for its retry."""
        return any(kind not in _MAINTENANCE_EFFECTS for kind in self._failing)

    @property
    def failing_s(self) -> float:
        """How long `is_failing` has been true, or 0 if it is false."""
        return self._clock.monotonic() - self._failing_since if self.is_failing else 0.0

    def note_started(self, effect: Effect) -> None:
        """Record that the protocol has issued an effect, which may be a retry."""
        failing = self._failing.get(type(effect))
        if failing is not None:
            failing.is_retried = True

    def note_success(self, effect: Effect) -> None:
        """End the backoff of all effects of this kind."""
        failing = self._failing.pop(type(effect), None)
        if failing is not None:
            failing.succeeded.set()
            self._clear_if_recovered()

    async def back_off(self, effect: Effect, error: Exception | None) -> None:
        """Record a failed effect, and wait until it may be retried."""
        kind = type(effect)
        failing = self._note_failure(kind, error)
        failing.waiting_count += 1
        try:
            await wait_for_event(failing.succeeded, failing.backoff.next_s())
        finally:
            failing.waiting_count -= 1
        # A success and another failure may have replaced `failing` during the wait.
        if kind in self._failing:
            self._failing[kind].is_retried = False

    def forget_unless_retried(self, effect: Effect) -> None:
        """Forget a failure if no effect of its kind is left, because no success could then clear `is_failing`."""
        failing = self._failing.get(type(effect))
        if failing is not None and not failing.is_retried and failing.waiting_count == 0:
            del self._failing[type(effect)]
            self._clear_if_recovered()

    def _note_failure(self, kind: type[Effect], error: Exception | None) -> _FailingKind:
        if not self.is_failing:
            self._failing_since = self._clock.monotonic()
        if kind not in self._failing:
            self._failing[kind] = _FailingKind(new_backoff(self._rng))
            logger.warning("%r: %s failed: %s", self._partition, kind.__name__, error)
        if kind not in _MAINTENANCE_EFFECTS:
            cause = f"records do not reach the bucket: {error}"
            self._problems.failing(
                Kind.UPLOADS_FAILING, cause, self._id, after=LONGER_THAN_ELECTION, elapsed_s=self.failing_s
            )
        return self._failing[kind]

    def _clear_if_recovered(self) -> None:
        if not self.is_failing:
            self._problems.clear(Kind.UPLOADS_FAILING, self._id)
