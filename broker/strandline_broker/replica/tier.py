"""A tiered partition's second tier, as its replicas and its leader know it.

`Log.tier` holds the two offsets that every replica needs; here is what belongs to a role. A leader knows the bucket only
through a manifest that it loaded after its claim (design section 7.3): until then `remote` is None, and whoever needs it
is told to try again, never that the log begins at 0 or that an offset is out of range. A follower knows what its leader
sent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.wire.fetch import TierNews

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.log import Log
    from strandline_broker.log.tier import LogTier
    from strandline_broker.replica.remote import RemoteLog
    from strandline_broker.wire.fetch import TierStart


class Renewal(NamedTuple):
    """Why a leader needs another epoch: see `transitions.renew_epoch`."""

    above: int
    recovering: bool


class PartitionTier:
    """The bucket's part of one partition. What only a leader knows is forgotten with its epoch."""

    __slots__ = (
        "_log",
        "_moved",
        "lost_until",
        "on_newcomer",
        "on_wanted",
        "remote",
        "renewal",
        "segment_key",
        "start",
        "wanted_log_start",
    )

    def __init__(self, log: Log, moved: Callable[[], None]) -> None:
        """Let a log have a second tier; `moved` is called when there is news for followers, or for who deletes records.

        Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        log.start_tiering()
        self._log = log
        self._moved = moved
        self.remote: RemoteLog | None = None
        """While leading: the bucket's part, once its manifest is loaded."""
        self.segment_key = ""
        """While leading: key of the segment object that ends at `tiered_through`; empty where there is none."""
        self.wanted_log_start = 0
        """While leading: where the log is to begin, once that is in the bucket."""
        self.lost_until = 0
        """While leading: the bucket lacks every record below it, though no one deleted them here."""
        self.on_wanted: Callable[[], None] | None = None
        """Called, while leading, when `wanted_log_start` rose."""
        self.start: TierStart | None = None
        """While leading: where followers begin that begin anew; None: they have to ask the bucket."""
        self.on_newcomer: Callable[[], bool] | None = None
        """Called, while leading, when a follower begins anew; returns whether `start` is worked out."""
        self.renewal: Renewal | None = None
        """While leading: the other epoch that it needs to go on in the bucket; `IsrKeeper` asks the store for it."""

    @property
    def _bounds(self) -> LogTier:
        bounds = self._log.tier
        assert bounds is not None, "a log that is tiered stays so"
        return bounds

    @property
    def log_start(self) -> int:
        """First offset that can be read, in whatever tier."""
        return self._bounds.log_start

    @property
    def readable_from(self) -> int:
        """The log start for consumers: behind what the bucket lost, unless it is here.

        Replicas never hear of it: nothing is deleted by it.
        """
        return max(self._bounds.log_start, min(self.lost_until, self._log.start_offset))

    @property
    def tiered_through(self) -> int:
        """First offset that must stay on the local disks."""
        return self._bounds.tiered_through

    def holds(self, offset: int) -> bool:
        """Whether an offset can be read in the bucket only."""
        return self._bounds.log_start <= offset < self._log.start_offset

    @property
    def is_whole_here(self) -> bool:
        """Whether everything there is can be read here, whatever the bucket holds."""
        return self._bounds.log_start >= self._log.start_offset

    # -- roles ---------------------------------------------------------------------------------------------------------

    def forget_role(self) -> None:
        """Forget what only the leader of an epoch knows: the epoch ended."""
        self.remote = None
        self.segment_key = ""
        self.wanted_log_start = 0
        self.lost_until = 0
        self.on_wanted = None
        self.start = None
        self.on_newcomer = None
        self.renewal = None

    def authorise(self, offset: int, segment_key: str) -> None:
        """Let everything below `offset` be deleted on local disks: this leader wrote its manifest, and looked.

        `segment_key` names the segment object that ends there, from which new replicas learn what came before.
        """
        assert self.remote is not None, "who did not load the manifest cannot have looked"
        assert offset <= self.remote.end_offset, "below the manifest's end"
        if offset >= self.tiered_through:
            self._bounds.raise_tiered_through(offset)
            self._log.append_times.note_uploaded(offset)
            self.segment_key = segment_key
            self._moved()

    def learn(self, news: TierNews, requested_at_ms: int) -> None:
        """Take over, as a follower, what the leader of this epoch authorised."""
        self._bounds.raise_tiered_through(news.tiered_through)
        self._log.append_times.note_uploaded(news.tiered_through)
        if news.ages:
            self._log.append_times.learn(news.ages, requested_at_ms, self._log.active.base_offset)

    @property
    def news(self) -> TierNews:
        """What followers are told."""
        return TierNews(self.tiered_through, self._log.start_offset, self.segment_key)

    @property
    def beginning(self) -> TierNews:
        """What followers are told that have to begin elsewhere."""
        return self.news._replace(start=self.start)

    def has_moved(self, fetch_offset: int, last_fetched_epoch: int, *, is_added: bool = False) -> bool:
        """Whether a follower has to begin elsewhere: what it asks for is not here, or it need not copy all of it.

        `is_added`: it becomes a replica by a reassignment. While it is worked out where it begins, raises
        KafkaError(UNKNOWN_LEADER_EPOCH), upon which followers ask again soon.
        """
        if not self._begins_anew(fetch_offset, last_fetched_epoch, is_added=is_added):
            return False
        if self.on_newcomer is None:
            return True
        if not self.on_newcomer():
            raise KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH, "new replicas wait until the bucket has more")
        start = self.start
        if start is None or fetch_offset < self._log.start_offset:
            return bool(self.segment_key) or fetch_offset < self._log.start_offset
        if fetch_offset == start.offset:
            return last_fetched_epoch < 0 and bool(start.epochs)
        return last_fetched_epoch < 0 or fetch_offset < start.offset

    def _begins_anew(self, fetch_offset: int, last_fetched_epoch: int, *, is_added: bool) -> bool:
        """Whether a follower is to begin behind the bucket, as far as its fetch shows.

        One without any epoch has never held a record, or was interrupted when it began. One that returns with an old log
        keeps it if that is more than what it lacks: otherwise each restart would leave the volume without older records.
        """
        log, end = self._log, self.tiered_through
        if fetch_offset < log.start_offset:
            return True
        if not self.segment_key:
            # The manifest is being loaded.
            return is_added and self.on_newcomer is not None and fetch_offset < log.end_offset
        if last_fetched_epoch < 0:
            return fetch_offset <= end
        if fetch_offset >= end or log.segment_of(fetch_offset) == log.segment_of(end):
            return False
        return is_added or end - fetch_offset > fetch_offset - log.start_offset

    # -- the log start -------------------------------------------------------------------------------------------------

    def ask_log_start(self, offset: int) -> None:
        """Want the log to begin at `offset`: it does so when every later leader will know.

        A leader that was replaced without knowing would else delete what its successor goes on serving.
        """
        if offset > self.wanted_log_start:
            self.wanted_log_start = offset
            if self.on_wanted is not None:
                self.on_wanted()

    def raise_log_start(self, offset: int) -> None:
        """Let the log begin at `offset` in both tiers, durably. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        try:
            moved = self._bounds.raise_log_start(offset)
        except OSError as error:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self._log.directory}: {error}") from error
        if moved:
            self._log.epochs.truncate_from_start(offset)

    def loaded(self) -> RemoteLog:
        """Return the bucket's part. Raises KafkaError(LEADER_NOT_AVAILABLE), retriable, while it is not known.

        After OFFSET_NOT_AVAILABLE for the log start librdkafka's `query_watermark_offsets` takes the log end for it, and
        says nothing: its request for the end, sent along, succeeded. This code it retries by itself.
        """
        if self.remote is None:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "the manifest in the bucket is not loaded yet")
        return self.remote
