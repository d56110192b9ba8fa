"""Reads a topic's committed records for a Table's writer, and notices every record that the table would miss.

An ordinary consumer trusts its offset. That is not enough here: after a restore or an unclean election, the log may
have other records at offsets that the table already contains, and retention may have deleted records that it does not
contain yet. The follower therefore *verifies* a partition before it fetches from it, by comparing the log with the
partition's *position* (the next offset, and a digest of the last batch that was read).

A verification is valid for one cluster id and one leader epoch. It ends when either changes, and after every failed
request. Each call of `Follower.poll` is one round:

1. Verify the partitions that are not verified.
2. Fetch from the verified partitions. A leader rejects a fetch with another epoch.
3. Read the metadata again, and discard the responses of the partitions whose verification has ended meanwhile.
4. Check the remaining responses for lost records, and add them to the *backlog*, from which the caller takes them.

A failed request is retried in the next round, and is reported by `Follower.problem` if it keeps failing. Lost records
raise ProblemError, and a log that contradicts its position raises DivergedError.

The follower has nothing to do with a follower replica in Kafka's replication.
"""

import contextlib
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from strandline_broker.seams.clock import Clock
from strandline_client.kafka.cluster import Cluster, for_each
from strandline_client.kafka.errors import RequestError, result_of
from strandline_client.kafka.requests.configs import topic_settings
from strandline_client.kafka.requests.offsets import list_ranges, read_extents
from strandline_client.reading.fetch import Batches, Damaged, Empty, Failed, Fetched, fetch_round
from strandline_client.reading.source import Excerpt
from strandline_cluster.model.table import OpenTransaction, TableProblem, TableReason, TableSpec
from strandline_protocol.errors import ErrorCode
from strandline_workers.table import history, losses
from strandline_workers.table.backlog import Backlog
from strandline_workers.table.checkpoint import Checkpoint, Position
from strandline_workers.table.errors import NEW_TABLE, ProblemError

GRACE_S: Final = 15.0
"""How long requests may fail, as during an election, before that is a problem."""
_SETTINGS_INTERVAL_S: Final = 60.0
"""How often the topic's settings are read while nothing depends on them."""
_SETTINGS_AGE_S: Final = 10.0
"""Whether missing offsets are harmless depends on the topic's settings. Older settings than this are read again first."""
_DENIALS: Final = (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.SASL_AUTHENTICATION_FAILED)
"""These errors need a user's action, so they are reported without waiting for `GRACE_S`."""


class DivergedError(Exception):
    """The logs of these partitions have lost or replaced records that were already read."""

    def __init__(self, partitions: Collection[int]) -> None:
        super().__init__(partitions)
        self.partitions = sorted(partitions)


@dataclass
class _Failure:
    """A series of failed requests without a success in between."""

    error: RequestError
    """The latest error."""
    since: float
    """When the first error in a row occurred, on the monotonic clock."""


@dataclass
class _Partition:
    """What the follower knows about one partition."""

    position: Position | None
    """None until the log start of a new table's partition is known."""
    verified_epoch: int | None = None
    """The leader epoch under which the log was verified, or None if the partition needs a verification."""
    high_watermark: int | None = None
    """None while it is unknown or in doubt. The lag is then unknown too."""
    stable_end: int | None = None
    """The last stable offset, as of the last fetch."""
    first_stable_end: int | None = None
    """The last stable offset, as of the first fetch. The follower has caught up once it reaches this offset."""
    failure: _Failure | None = None
    """Set from a failed request until the next fetch that makes progress or reaches the end."""

    def has_reached(self, offset: int | None) -> bool:
        return self.position is not None and offset is not None and self.position.next_offset >= offset

    @property
    def has_unfetched_records(self) -> bool:
        """Whether the last fetch showed committed records after the position."""
        return self.stable_end is not None and not self.has_reached(self.stable_end)


class Follower:
    """Follows one topic from a checkpoint, or from the log starts if the table has no checkpoint yet.

    Call `poll` repeatedly, and `take_backlog` whenever the backlog is full.
    """

    def __init__(
        self, cluster: Cluster, clock: Clock, spec: TableSpec, checkpoint: Checkpoint | None
    ) -> None:
        self._cluster = cluster
        self._clock = clock
        self._spec = spec
        self._topic = spec.topic
        self.topic_id = None if checkpoint is None else checkpoint.topic_id
        """None until the topic of a new table is found."""
        self.start_positions = dict(checkpoint.positions) if checkpoint else {}
        """The checkpoint's positions, or else the log starts."""
        self.backlog = Backlog()
        self._partitions = {number: _Partition(position) for number, position in self.start_positions.items()}
        """By partition number, in the order in which they are fetched."""
        self.cluster_id: str | None = None
        """None until the topic's metadata was read for the first time."""
        self._metadata_failure: _Failure | None = None
        """Set while whole rounds fail, as opposed to the requests for single partitions."""
        self._losses: list[losses.Loss] = []
        """The losses found in this round. They are raised together, so that a user can accept them in one edit."""
        self._settings: dict[str, str] = {}
        """The topic's settings. They are empty until they were read."""
        self._settings_read_at: float | None = None
        self._settings_due = clock.monotonic()

    # -- results -----------------------------------------------------------------------------------------------------

    @property
    def positions(self) -> dict[int, Position]:
        """The positions at the end of the backlog."""
        return {number: state.position for number, state in self._partitions.items() if state.position}

    @property
    def has_started(self) -> bool:
        """Whether every partition has a position."""
        return bool(self._partitions) and all(state.position for state in self._partitions.values())

    @property
    def has_reached_first_end(self) -> bool:
        """Whether all records are fetched that were committed when this follower started."""
        states = self._partitions.values()
        return bool(states) and all(state.has_reached(state.first_stable_end) for state in states)

    def take_backlog(self) -> Backlog:
        """Return the backlog, and begin an empty one."""
        backlog, self.backlog = self.backlog, Backlog()
        return backlog

    def lag_of(self, positions: Mapping[int, Position]) -> int | None:
        """Return the number of offsets after these positions, or None if the end of a partition is unknown."""
        if not self._partitions or self._metadata_failure is not None:
            return None
        lag = 0
        for number, state in self._partitions.items():
            if state.high_watermark is None:
                return None
            next_offset = positions[number].next_offset if number in positions else 0
            lag += max(state.high_watermark - next_offset, 0)
        return lag

    def open_transactions(self) -> tuple[OpenTransaction, ...]:
        """Return the transactions that held a partition back at its last fetch."""
        return tuple(
            OpenTransaction(number, state.stable_end)
            for number, state in sorted(self._partitions.items())
            if state.stable_end is not None and state.stable_end < (state.high_watermark or 0)
        )

    def problem(self) -> TableProblem | None:
        """Return why the topic or a partition cannot be read. Once `has_started`, the other partitions continue."""
        failures = {self._topic: self._metadata_failure}
        for number, state in sorted(self._partitions.items()):
            failures[f"{self._topic}-{number}"] = state.failure
        for name, failure in failures.items():
            if failure is not None and self._must_report(failure):
                return self._describe(name, failure.error)
        return None

    def _must_report(self, failure: _Failure) -> bool:
        """Return whether a failure is a problem. The grace period applies only once the topic was found."""
        if failure.error.code in _DENIALS or self.cluster_id is None:
            return True
        return self._clock.monotonic() - failure.since >= GRACE_S

    def _describe(self, name: str, error: RequestError) -> TableProblem:
        """Return the problem for an error of the topic or the partition `name`."""
        if error.code in _DENIALS:
            step = "check the credentials, and the permissions Read and DescribeConfigs on the topic"
            return TableProblem(TableReason.ACCESS_DENIED, f"cannot read {name}: {error}; {step}")
        if name == self._topic and error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            message = f"there is no topic {name}; create it, or correct spec.topic"
            return TableProblem(TableReason.TOPIC_NOT_FOUND, message)
        step = "check the address and the client settings, or find the cause with: strandline status"
        return TableProblem(TableReason.SOURCE_UNAVAILABLE, f"cannot read {name}: {error}; {step}")

    # -- one round ---------------------------------------------------------------------------------------------------

    async def poll(self) -> bool:
        """Run one round, and return whether more records are ready. Raises ProblemError and DivergedError."""
        try:
            if self.cluster_id is None or self._metadata_failure is not None:
                await self._refresh_metadata()
            await self._verify_partitions()
            await self._watch_settings()
            requested_ms = self._clock.now_ms()
            responses = await self._fetch_round() if self.has_started else {}
            # The responses are valid only if the cluster, the topic and the leaders are still the verified ones.
            await self._refresh_metadata()
        except RequestError as error:
            self._metadata_failure = self._next_failure(self._metadata_failure, error)
            for state in self._partitions.values():
                state.verified_epoch = None
            return False
        self._metadata_failure = None
        for number, result in responses.items():
            if number not in self._partitions or self._partitions[number].verified_epoch is None:
                continue  # The new metadata has removed the partition, or has ended its verification.
            try:
                await self._add_to_backlog(number, result, requested_ms)
            except RequestError as error:
                self._record_failure(number, error)
        self._raise_losses()
        return any(
            state.has_unfetched_records and state.failure is None for state in self._partitions.values()
        )

    def _next_failure(self, previous: _Failure | None, error: RequestError) -> _Failure:
        """Return the failure with the latest error, and with the time of the first error in a row."""
        return _Failure(error, self._clock.monotonic() if previous is None else previous.since)

    def _record_failure(self, number: int, error: RequestError) -> None:
        """Record a partition's failed request, which ends its verification and makes its lag unknown."""
        state = self._partitions[number]
        state.failure = self._next_failure(state.failure, error)
        state.verified_epoch = state.high_watermark = None

    def _raise_losses(self) -> None:
        """Raise one ProblemError for the losses that this round has found, if there are any."""
        if self._losses:
            stall = losses.stall_for(self._topic, self._losses)
            self._losses = []
            raise stall

    async def _refresh_metadata(self) -> None:
        """Read the topic's metadata, add new partitions, and end the verifications that are now outdated.

        Raises RequestError, DivergedError, and ProblemError if the topic was deleted and created again.
        """
        cluster = self._cluster
        await cluster.refresh([self._topic])
        topic = cluster.require_topic(self._topic)
        if self.topic_id not in (None, topic.id_text):
            for state in self._partitions.values():
                state.high_watermark = None
            raise ProblemError(
                TableReason.TOPIC_RECREATED,
                f"the table has the records of the topic with the id {self.topic_id}, but {self._topic} has the id "
                f"{topic.id_text}; {NEW_TABLE}",
            )
        is_other_cluster = cluster.id != self.cluster_id
        # A partition can disappear only when the cluster is restored. Within one cluster, a missing partition means
        # that the broker's metadata is stale, so the partition is kept.
        if is_other_cluster:
            self._drop_missing_partitions(topic.leaders)
        # A new table begins at each partition's log start, which the verification looks up. A partition that is added
        # later must be read from offset 0, so that deleted records are noticed as a loss.
        first_position = None if self.topic_id is None else Position(0)
        for number in topic.leaders:
            self._partitions.setdefault(number, _Partition(first_position))
        for number, state in self._partitions.items():
            if is_other_cluster or cluster.leader((self._topic, number)).epoch != state.verified_epoch:
                state.verified_epoch = None
        self.topic_id, self.cluster_id = topic.id_text, cluster.id

    def _drop_missing_partitions(self, present: Collection[int]) -> None:
        """Forget the partitions that a restore has removed. Raises DivergedError if one of them was read."""
        diverged = history.missing_partitions(self.positions, present)
        if diverged:
            for number in diverged:
                self._partitions[number].high_watermark = None
            raise DivergedError(diverged)
        for number in self._partitions.keys() - present:
            del self._partitions[number]
            self.start_positions.pop(number, None)

    # -- verification ------------------------------------------------------------------------------------------------

    async def _verify_partitions(self) -> None:
        """Verify all unverified partitions. Raises DivergedError, and ProblemError if records were lost."""
        keys = [
            (self._topic, number)
            for number, state in self._partitions.items()
            if state.verified_epoch is None
        ]
        if not keys:
            return
        ranges = await list_ranges(self._cluster, keys)
        diverged: list[int] = []

        async def verify(key: tuple[str, int]) -> None:
            _, number = key
            try:
                is_continued = await self._verify(number, result_of(ranges[key]))
            except RequestError as error:
                self._record_failure(number, error)
                return
            if not is_continued:
                diverged.append(number)

        await for_each(keys, verify)
        if diverged:
            raise DivergedError(diverged)
        self._raise_losses()

    async def _verify(self, number: int, readable: range) -> bool:
        """Compare a partition's log with its position, and return False if the log has diverged. Raises RequestError.

        `readable` has the offsets that the leader can serve. If the position is below them, records were lost. The
        position then skips them if the spec accepts that loss. Otherwise the loss is recorded and the partition stays
        unverified, although the result is True.
        """
        state = self._partitions[number]
        key = (self._topic, number)
        if state.position is None:
            log_start = await self._log_start(number, readable)
            state.position = Position(log_start)
            self.start_positions[number] = state.position
        is_continued = await history.continues(self._cluster, key, state.position, readable)
        if not is_continued:
            state.high_watermark = None
            return False
        state.high_watermark = readable.stop
        lost = range(state.position.next_offset, readable.start)
        if lost:
            if not losses.is_accepted(number, lost, self._spec.accepted_losses):
                log_start = await self._log_start(number, readable)
                self._losses.append(losses.before_log_start(number, lost, log_start))
                return True
            state.position = state.position._replace(next_offset=lost.stop)
        state.verified_epoch = self._cluster.leader(key).epoch
        return True

    async def _log_start(self, number: int, readable: range) -> int:
        """Return the true log start. It is below the readable offsets if the cluster's bucket has lost objects."""
        if readable.start == 0:
            return 0
        key = (self._topic, number)
        extents = await read_extents(self._cluster, {key: readable})
        return result_of(extents[key]).log_start

    async def agrees_with(self, checkpoint: Checkpoint) -> bool:
        """Return whether all logs continue an earlier checkpoint. Raises RequestError."""
        present = self._cluster.topics[self._topic].leaders
        if history.missing_partitions(checkpoint.positions, present):
            return False
        keys = [(self._topic, number) for number in checkpoint.positions if number in present]
        ranges = await list_ranges(self._cluster, keys)
        for key, result in ranges.items():
            readable = result_of(result)
            _, number = key
            is_continued = await history.continues(self._cluster, key, checkpoint.positions[number], readable)
            if not is_continued:
                return False
        return True

    # -- records -----------------------------------------------------------------------------------------------------

    async def _fetch_round(self) -> dict[int, Fetched]:
        """Fetch once from the verified partitions."""
        offsets = {
            number: position.next_offset
            for number, position in self.positions.items()
            if self._partitions[number].verified_epoch is not None
        }
        lagging = {number for number in offsets if self._partitions[number].has_unfetched_records}
        results: dict[int, Fetched] = {}
        for response in await fetch_round(self._cluster, self._topic, offsets, lagging):
            results |= response
            if all(isinstance(result, Empty) for result in response.values()):
                # These partitions have records that the leader does not return. They stay verified, and are fetched again.
                no_records = RequestError(self._cluster.side, "the leader returns no records")
                for number in lagging.intersection(response):
                    state = self._partitions[number]
                    state.failure = self._next_failure(state.failure, no_records)
        return results

    async def _add_to_backlog(self, number: int, result: Fetched, requested_ms: int) -> None:
        """Add a partition's fetched records to the backlog. Raises RequestError.

        If records are missing from the response, the loss is recorded instead. `requested_ms` is the time before the
        fetch was sent. A partition that reaches its end has every tombstone that was written until then.
        """
        if isinstance(result, Damaged | Failed):
            raise result.error
        log = result.log
        if log is None:
            return
        state = self._partitions[number]
        assert state.position is not None, "only verified partitions are fetched"
        state.high_watermark, state.stable_end = log.high_watermark, log.stable_end
        if state.first_stable_end is None:
            state.first_stable_end = log.stable_end
        if state.position.last_batch is None:
            # The table has no record of this partition, so it needs none of the tombstones that are already gone.
            state.position = losses.mark_complete(state.position, requested_ms, self._settings)
        if isinstance(result, Batches):
            excerpt = Excerpt(number, result.data, result.offsets, result.aborts)
            loss = await self._find_loss(excerpt, state.position, log.stable_end)
            if loss is not None:
                self._losses.append(loss)
                return
            state.position = self.backlog.add(excerpt, state.position)
        if not state.has_unfetched_records:
            state.position = losses.mark_complete(state.position, requested_ms, self._settings)
        if isinstance(result, Batches) or not state.has_unfetched_records:
            state.failure = None
            # The partition moves to the end, because a broker serves the first partitions of a fetch first.
            self._partitions[number] = self._partitions.pop(number)

    async def _find_loss(self, excerpt: Excerpt, position: Position, stable_end: int) -> losses.Loss | None:
        """Return the first gap in an excerpt's offsets that is neither harmless compaction nor accepted by the spec."""
        for hole in losses.find_holes(excerpt):
            if losses.is_accepted(excerpt.partition, hole.offsets, self._spec.accepted_losses):
                continue
            settings = await self._read_settings()
            now_ms = self._clock.now_ms()
            loss = losses.judge_hole(excerpt.partition, hole, stable_end, position, now_ms, settings)
            if loss is not None:
                return loss
        return None

    async def _watch_settings(self) -> None:
        """Read the topic's settings periodically. Failures are ignored, because `_find_loss` reads them again."""
        if self._clock.monotonic() >= self._settings_due:
            self._settings_due = self._clock.monotonic() + _SETTINGS_INTERVAL_S
            with contextlib.suppress(RequestError):
                await self._read_settings()

    async def _read_settings(self) -> Mapping[str, str]:
        """Return the topic's settings, from the cache unless it is older than `_SETTINGS_AGE_S`. Raises RequestError."""
        now = self._clock.monotonic()
        if self._settings_read_at is None or now - self._settings_read_at > _SETTINGS_AGE_S:
            settings = await topic_settings(self._cluster, self._topic)
            self._settings = {name: setting.value for name, setting in settings.items()}
            self._settings_read_at = now
        return self._settings
