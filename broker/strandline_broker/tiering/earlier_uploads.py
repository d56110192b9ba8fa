"""Finds out whether a partition that is not tiered now has uploads from an earlier time.

A topic may have uploaded records before it was set to `remote.storage.enable=false`. A replica normally knows that from
its own files. An empty replica does not, and after an unclean election it would assign the uploaded offsets to new
records. The untiered leader of a `recovering` partition therefore searches the bucket for a manifest before it serves:

| result | the leader |
|---|---|
| a manifest | becomes tiered, and *aligns* its log, which means that it adopts the bucket's records if it lacks them |
| no manifest | serves, and stays untiered |
| no response from the bucket for `WAIT_S` | serves, because an untiered topic must not depend on the bucket |

In the last case the search continues until the leadership ends. If it finds a manifest, the partition becomes tiered
then. Its archiver aligns a log that is still a prefix of the bucket's records, and reports any other log as diverging.

`Tiering` creates one `UploadSearch` for each such leadership. All searches of a broker share one `Listings`. See
docs/design/tiering.md#claim-then-read-write-then-look.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.replica.compaction import prepare_follower_reset, reset_followers_if_incomplete
from strandline_broker.tiering.effect_retries import new_backoff
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.keys import ManifestName
from strandline_tiered.protocol.messages import Listed, ListManifests

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_tiered.protocol.effects import BucketEffects

logger = logging.getLogger(__name__)

WAIT_S: Final = 3.0
"""How long a leader waits while the bucket responds to none of this broker's searches."""
LISTINGS_AT_ONCE: Final = 16


class Listings:
    """Limits the concurrent listings of all searches of a broker."""

    def __init__(self, clock: Clock, rng: random.Random) -> None:
        self._clock = clock
        self._rng = rng
        self._slots = asyncio.Semaphore(LISTINGS_AT_ONCE)
        self._responded_at = float("-inf")

    async def has_manifest(self, bucket: BucketEffects) -> bool:
        """Return whether a partition has a manifest. Retries until the bucket responds."""
        backoff = new_backoff(self._rng)
        while True:
            async with self._slots:
                event = await bucket.execute(ListManifests())
            if isinstance(event, Listed):
                self._responded_at = self._clock.monotonic()
                return any(isinstance(name, ManifestName) for name in event.names)
            await asyncio.sleep(backoff.next_s())

    async def wait_while_responsive(self, listing: asyncio.Task[bool]) -> None:
        """Wait until `listing` is done, or until the bucket has responded to no search of this broker for `WAIT_S`.

        When many partitions are elected together, a listing may wait long for its turn. A fixed timeout would mistake
        that queue for an outage, so the wait continues while other listings succeed.
        """
        await asyncio.wait([listing], timeout=WAIT_S)
        while not listing.done() and self._clock.monotonic() < self._responded_at + WAIT_S:
            await asyncio.wait([listing], timeout=WAIT_S)


class UploadSearch:
    """The search of one leadership, which starts at once. `on_found` is called when the partition has become tiered."""

    def __init__(
        self, partition: Partition, bucket: BucketEffects, listings: Listings, on_found: Callable[[], None]
    ) -> None:
        self._partition = partition
        self._leadership = partition.leadership
        self._bucket = bucket
        self._listings = listings
        self._on_found = on_found
        self.task = asyncio.create_task(self._run())

    def belongs_to(self, partition: Partition) -> bool:
        """Whether the search belongs to the partition's current leadership, and the partition is still untiered."""
        is_same = partition is self._partition and partition.leadership is self._leadership
        return is_same and partition.tier is None

    @property
    def _is_needed(self) -> bool:
        return self.belongs_to(self._partition) and not self._partition.log.failed

    async def _run(self) -> None:
        """Follow the table in the module's docstring."""
        listing = asyncio.create_task(self._listings.has_manifest(self._bucket))
        try:
            await self._listings.wait_while_responsive(listing)
            if not listing.done():
                logger.warning(
                    "%r: serving before the bucket has shown whether it has earlier uploads: %s",
                    self._partition,
                    self._bucket.last_failure or "no response",
                )
            is_known_tiered = listing.done() and listing.result()
            if not is_known_tiered:
                await self._serve_local_log()
            has_manifest = await listing
            if has_manifest and self._is_needed:
                logger.warning("%r: comparing the log with its earlier uploads", self._partition)
                self._partition.start_tiering()
                self._on_found()
        except KafkaError as error:
            logger.error("%r cannot recover, because its log has failed: %s", self._partition, error)
        finally:
            listing.cancel()

    async def _serve_local_log(self) -> None:
        """End the alignment with the local log, as a leader without a bucket does when it is elected."""
        partition = self._partition
        if self._is_needed:
            prepare_follower_reset(partition.log)
            await partition.log.changes.wait()
        # The leadership may have ended during the wait.
        if self._is_needed:
            reset_followers_if_incomplete(partition.log, partition.leader_epoch)
            partition.finish_alignment()
