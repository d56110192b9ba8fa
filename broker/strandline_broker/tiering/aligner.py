"""Makes a new leader's log agree with the bucket before the leader serves requests.

After an unclean election, the log may lack records that the bucket has. The partition then has `Alignment.LOG`, and the
archiver takes it through these steps:

1. If the log is shorter than the manifest or diverges from it, `reset_log` replaces the log.
2. The tiering protocol confirms a manifest of the new epoch, so that no former leader can contradict new records.
3. `finish` repairs the consequences of a lost tail, such as missing transaction markers, and lets the partition serve.

See docs/design/tiering.md#claim-then-read-write-then-look.
"""

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.problems import LONGER_THAN_ELECTION, Kind, Problems, Tier
from strandline_broker.replica import uncoordinated
from strandline_broker.replica.compaction import prepare_follower_reset, reset_followers_if_incomplete
from strandline_broker.replica.remote import RemoteCorrupt, RemoteError
from strandline_broker.tiering.archiver_tasks import ArchiverTasks
from strandline_broker.tiering.download import LeadershipEndedError, LogDownload
from strandline_broker.tiering.effect_retries import new_backoff
from strandline_protocol.errors import KafkaError
from strandline_tiered.protocol.messages import ResetLocalLog

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.formats.manifest import Manifest

logger = logging.getLogger(__name__)

_SKIP_DAMAGE = (
    "put back a good copy of the object, "
    "or set unclean.leader.election.enable=true on the topic to skip the damaged records"
)
_REPORT_AT_ONCE = float("-inf")
"""As the start time of a problem, this skips the delay of its report."""
_PROBLEM_KEY = "recovery"


class Aligner:
    """The alignment of one partition in one leader epoch.

    `may_lose_records` returns whether a reset may skip records that are damaged in the bucket. `on_damage` is called with
    the first offset of each skipped range.
    """

    def __init__(
        self,
        partition: Partition,
        keys: PartitionKeys,
        tasks: ArchiverTasks,
        *,
        reader: BucketReader,
        problems: Problems,
        clock: Clock,
        rng: random.Random,
        may_lose_records: Callable[[], bool],
        on_damage: Callable[[int], None],
    ) -> None:
        assert partition.tier is not None, "only tiered partitions are archived"
        self._partition = partition
        self._tier = partition.tier
        self._leader_epoch = partition.leader_epoch
        self._id = (keys.topic_id, keys.partition)
        self._keys = keys
        self._tasks = tasks
        self._reader = reader
        self._problems = problems
        self._clock = clock
        self._rng = rng
        self._may_lose_records = may_lose_records
        self._on_damage = on_damage
        # Whether `_repair_log` was started. It runs at most once.
        self._has_started_log_repair = False
        self.problem = ""
        """Why the alignment has not finished, or an empty string."""
        self._clear_problem()  # this broker may have led the previous epoch too

    # -- replacing the log ---------------------------------------------------------------------------------------------

    async def reset_log(self, effect: ResetLocalLog, remote: BucketLog | None) -> None:
        """Replace the local log, and retry until that succeeds. Raises LeadershipEndedError.

        A compacted log is downloaded in full. Any other log restarts empty at the manifest's end.
        """
        backoff = new_backoff(self._rng)
        replace_log: Callable[[], Awaitable[None]] = partial(self._restart_log, effect)
        since = self._clock.monotonic()
        is_download = self._partition.log.config.compact and effect.log_start < effect.start_offset
        if is_download:
            assert remote is not None, "the manifest is loaded"
            replace_log = LogDownload(
                self._partition,
                remote,
                effect,
                now_ms=self._clock.now_ms,
                may_skip=self._may_lose_records,
                skipped=self._note_skipped,
            ).run
        while True:
            try:
                await replace_log()
                break
            except (RemoteError, KafkaError) as error:
                next_step = ""
                if isinstance(error, RemoteCorrupt):
                    since = _REPORT_AT_ONCE
                    if is_download:
                        next_step = _SKIP_DAMAGE
                self._set_problem(
                    f"cannot replace the local log yet: {error}", since=since, next_step=next_step
                )
                logger.warning("%r: %s", self._partition, self.problem)
            await asyncio.sleep(backoff.next_s())
        self._clear_problem()

    def _note_skipped(self, records: range, problem: str) -> None:
        what = f"records {records.start} to {records.stop - 1}, which the download has skipped: {problem}"
        logger.error("%r: lost %s", self._partition, what)
        self._problems.record_loss(self._id, Tier.BUCKET, what)
        self._on_damage(records.start)  # the copy is rewritten once the alignment has ended

    async def _restart_log(self, effect: ResetLocalLog) -> None:
        """Restart the log empty at the manifest's end. Raises RemoteError, KafkaError, LeadershipEndedError."""
        tail = await self._reader.state_at(self._keys, effect.last, effect.epochs)
        if self._tasks.has_ended:
            raise LeadershipEndedError
        self._tier.raise_log_start(effect.log_start)
        self._partition.start_over(effect.start_offset, tail)
        await self._partition.log.wait_for_changes()

    # -- starting to serve ---------------------------------------------------------------------------------------------

    def finish(self, manifest: Manifest | None, remote: BucketLog | None) -> None:
        """Start serving, after a repair if the log needs one. Call this once the protocol allows appends."""
        if self._has_started_log_repair:
            return
        log = self._partition.log
        uploaded_end = 0
        if manifest is not None and manifest.parts:
            uploaded_end = manifest.parts[-1].end_offset
        # Only completed transactions are uploaded, so one that is open in the uploaded range has lost its marker.
        lacks_markers = log.first_unstable_offset < uploaded_end
        # The cleaner has removed records in favour of newer ones, and the log now ends before those newer ones.
        lacks_superseding_records = log.end_offset < log.compaction.offsets.compacted_below
        if lacks_markers or lacks_superseding_records:
            self._has_started_log_repair = True
            self._tasks.spawn(self._repair_log(remote, uploaded_end))
        else:
            self._start_serving()

    async def _repair_log(self, remote: BucketLog | None, end: int) -> None:
        """Repair a log that lost its tail in the election, and then start serving.

        The lost tail may have held transaction markers, or records that the cleaner relied on. `end` is the end offset
        of the last object in the bucket.
        """
        log = self._partition.log
        prepare_follower_reset(log)
        await log.changes.wait()
        if self._tasks.has_ended or log.failed:
            return
        reset_followers_if_incomplete(log, self._leader_epoch)
        if log.first_unstable_offset < end and not log.config.is_following:
            assert remote is not None, "the manifest is loaded"
            await self._end_transactions(remote, end)
        if not self._tasks.has_ended:
            self._start_serving()

    async def _end_transactions(self, remote: BucketLog, end: int) -> None:
        """Complete the transactions whose markers this log has lost.

        A segment is uploaded only after all its transactions have completed. If a transaction that began below `end`,
        the end of the last object, is still open, then its marker was lost with the later records. The transaction was
        aborted if that object's index lists it, and committed otherwise.
        """
        partition, since = self._partition, self._clock.monotonic()
        backoff = new_backoff(self._rng)
        while True:
            try:
                listed = await remote.aborted_transactions(end - 1)
                if self._tasks.has_ended:
                    return
                # First offsets are not compared, because the cleaner may have removed a transaction's first batches.
                producer_ids = {
                    transaction.producer_id for transaction in listed if transaction.last_offset >= end
                }
                aborted = {
                    (producer.producer_id, producer.txn_first_offset)
                    for producer in partition.producers
                    if producer.producer_id in producer_ids
                }
                uncoordinated.end_transactions(partition, end, aborted, self._clock.now_ms())
                break
            except (RemoteError, KafkaError) as error:
                self._set_problem(
                    f"cannot determine the outcome of open transactions yet: {error}", since=since
                )
                logger.warning("%r: %s", partition, self.problem)
            await asyncio.sleep(backoff.next_s())
        self._clear_problem()

    def _start_serving(self) -> None:
        """End the alignment, because the log now agrees with the bucket."""
        partition = self._partition
        logger.info(
            "%r: recovered; the log ends at %d and matches the bucket", partition, partition.log.end_offset
        )
        self._clear_problem()
        partition.finish_alignment()

    # -- problems ------------------------------------------------------------------------------------------------------

    def report_stuck(self, problem: str) -> None:
        """Report that the alignment cannot finish, because the protocol has no usable manifest."""
        self._set_problem(problem, since=_REPORT_AT_ONCE)

    def _set_problem(self, problem: str, *, since: float, next_step: str = "") -> None:
        """Record why the step that began at the monotonic time `since` has not finished, and report a lasting problem."""
        self.problem = problem
        self._problems.failing(
            Kind.PARTITION_UNAVAILABLE,
            problem,
            self._id,
            after=LONGER_THAN_ELECTION,
            elapsed_s=self._clock.monotonic() - since,
            key=_PROBLEM_KEY,
            next_step=next_step,
            updates_cause=True,
        )

    def _clear_problem(self) -> None:
        self.problem = ""
        self._problems.clear(Kind.PARTITION_UNAVAILABLE, self._id, key=_PROBLEM_KEY)
