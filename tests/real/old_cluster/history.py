"""Writes the logs that the applications of `workload.py` and the cleaner leave behind after a given time.

Time passes in blocks of one or ten minutes. All commits of one client within a block have the same batches, apart from
their offsets. Moments are milliseconds since the cluster's creation.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from tests.real.old_cluster import commits, workload
from tests.real.old_cluster.cleanings import (
    CHANGELOG_RULES,
    CompactedLog,
    Rules,
    Traffic,
    compacted_log,
)
from tests.real.old_cluster.commits import Layout, LogName, Writes
from tests.real.old_cluster.segments import LogWriter, Volumes
from tests.real.old_cluster.workload import COMMIT_INTERVAL_MS, DAY_MS, HOUR_MS, MINUTE_MS, WEEK_MS

from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS, TRANSACTION_STATE
from strandline_protocol.batch import build_batch, iter_records, read_header

_UPLOAD_INTERVAL_MS = 10 * MINUTE_MS
"""A cluster with a bucket seals each log this often."""
_SINK_COMMIT_MS = workload.SINK_INTERVAL_MS // workload.SINK_SUBTASKS
_GOLDEN_RATIO = 0.618
"""Its multiples spread the logs' phases evenly."""


class _Client(NamedTuple):
    """A client that repeats the same commit. `write` takes the number of the repetition and the time since 1970."""

    interval_ms: int
    write: Callable[[int, int], Writes]


def _clients(layout: Layout) -> Iterator[_Client]:
    def commit_and_abort(number: int, time_ms: int) -> Writes:
        committed, aborted = (commits.aborter_commit(layout, 2 * number + step, time_ms) for step in (0, 1))
        return {log: batches + aborted[log] for log, batches in committed.items()}

    def unnumbered(write: Callable[..., Writes], *arguments: object) -> Callable[[int, int], Writes]:
        return lambda _, time_ms: write(layout, *arguments, time_ms)

    yield _Client(2 * COMMIT_INTERVAL_MS, commit_and_abort)
    for thread in range(workload.STREAMS_THREADS):
        yield _Client(COMMIT_INTERVAL_MS, partial(commits.streams_commit, layout, thread))
    for group in workload.GROUPS:
        yield _Client(workload.GROUP_INTERVAL_MS, unnumbered(commits.group_commit, group))
    for group in workload.SHARE_GROUPS:
        for partition in range(workload.JOBS.partitions):
            yield _Client(COMMIT_INTERVAL_MS, unnumbered(commits.share_commit, group, partition))


def _markers_of(batches: Sequence[bytes], horizon_ms: int | None) -> list[bytes]:
    """Return the markers among the batches as the cleaner leaves them."""
    return [
        build_batch(
            iter_records(batch),
            producer_id=header.producer_id,
            producer_epoch=header.producer_epoch,
            transactional=True,
            control=True,
            delete_horizon_ms=horizon_ms,
        )
        for batch in batches
        if (header := read_header(batch)).is_control
    ]


def _blocks(start_ms: int, end_ms: int) -> Iterator[tuple[int, int]]:
    length_ms = MINUTE_MS if end_ms - start_ms <= HOUR_MS else _UPLOAD_INTERVAL_MS
    return pairwise([*range(start_ms, end_ms, length_ms), end_ms])


class History:
    """The past of a cluster that is `age_ms` old now."""

    def __init__(self, volumes: Volumes, age_ms: int) -> None:
        self._volumes = volumes
        self._layout = volumes.layout
        self._age_ms = age_ms
        self._created_ms = time.time_ns() // 1_000_000 - age_ms
        self._clients: dict[LogName, list[_Client]] = defaultdict(list)
        for client in _clients(self._layout):
            for log in client.write(0, self._created_ms):
                self._clients[log].append(client)

    # -- the topics of the applications ----------------------------------------------------------------------------------

    def write_topics(self) -> None:
        """Write the changelogs, all of the aborter's records, and the last day of the scripts and the sink."""
        for partition in range(workload.CHANGELOG.partitions):
            log = LogName(workload.CHANGELOG.name, partition)
            state = compacted_log(self._traffic(log), self._age_ms, CHANGELOG_RULES, phase=0.5)
            with self._volumes.appending(log) as writer:
                self._write_clean_part(writer, log, state)
                sealed_ms = max(state.dirty_from_ms, self._age_ms - _UPLOAD_INTERVAL_MS)
                self._write_commits(writer, log, state.dirty_from_ms, sealed_ms)
                writer.roll()
                self._write_commits(writer, log, sealed_ms, self._age_ms)
        self._write_attempts()
        self._write_last_day(
            workload.EVENTS.name,
            workload.SCRIPT_INTERVAL_MS,
            lambda number, time_ms: commits.script_commit(number, time_ms)[LogName(workload.EVENTS.name, 0)],
        )
        self._write_last_day(workload.SINK.name, _SINK_COMMIT_MS, partial(commits.sink_output, self._layout))

    def _write_attempts(self) -> None:
        log = LogName(workload.ATTEMPTS.name, 0)
        with self._volumes.appending(log) as writer:
            for start_ms in range(max(0, self._age_ms - WEEK_MS), self._age_ms, _UPLOAD_INTERVAL_MS):
                writer.roll(with_snapshot=self._age_ms - start_ms < HOUR_MS)
                self._write_commits(writer, log, start_ms, min(start_ms + _UPLOAD_INTERVAL_MS, self._age_ms))

    def _write_last_day(self, topic: str, interval_ms: int, write: Callable[[int, int], list[bytes]]) -> None:
        """Write the commits of an application that has a new producer for each."""
        with self._volumes.appending(LogName(topic, 0)) as writer:
            for moment_ms in range(max(0, self._age_ms - DAY_MS), self._age_ms, interval_ms):
                if moment_ms % _UPLOAD_INTERVAL_MS == 0:
                    writer.roll(with_snapshot=self._age_ms - moment_ms <= 2 * _UPLOAD_INTERVAL_MS)
                writer.append(write(moment_ms // interval_ms, self._created_ms + moment_ms))

    # -- the logs of the coordinators ------------------------------------------------------------------------------------

    def write_coordinators(self, rules: Rules, is_wanted: Callable[[LogName], bool] | None = None) -> None:
        """Write all or some logs of the internal topics as a cleaner with the given rules leaves them."""
        sink_numbers = self._sink_numbers()
        logs = sorted(log for log in {*self._clients, *sink_numbers} if log.topic in INTERNAL_TOPICS)
        traffic = {log: self._traffic(log, sink_ids=len(sink_numbers.get(log, ()))) for log in logs}
        for log in filter(is_wanted, logs):
            state = compacted_log(
                traffic[log],
                self._age_ms,
                rules,
                phase=0.5 if traffic[log].marker_bytes_per_ms else (log.partition + 1) * _GOLDEN_RATIO % 1,
            )
            with self._volumes.appending(log) as writer:
                self._write_coordinator(writer, log, state, sink_numbers.get(log, ()))

    def _sink_numbers(self) -> dict[LogName, list[int]]:
        """Return the sink's commits of which the coordinators still have a record or a tombstone."""
        numbers = defaultdict(list)
        oldest_ms = max(0, self._age_ms - WEEK_MS - DAY_MS)
        for number in range(oldest_ms // _SINK_COMMIT_MS, self._age_ms // _SINK_COMMIT_MS):
            numbers[self._layout.transaction_log(commits.sink_id(number))].append(number)
        return numbers

    def _write_coordinator(
        self, writer: LogWriter, log: LogName, state: CompactedLog, sink_numbers: Sequence[int]
    ) -> None:
        dirty_batches = []
        for number in sink_numbers:
            moment_ms = number * _SINK_COMMIT_MS
            time_ms = self._created_ms + moment_ms
            if moment_ms >= state.dirty_from_ms:
                dirty_batches += commits.sink_commit(self._layout, number, time_ms)[log]
            elif moment_ms < self._age_ms - WEEK_MS:
                writer.append([commits.sink_tombstone(number, time_ms + WEEK_MS, time_ms + WEEK_MS + DAY_MS)])
            else:
                writer.append([commits.sink_remains(self._layout, number, time_ms)])
        self._write_clean_part(writer, log, state)
        for batch in dirty_batches:
            writer.append([batch])
        self._write_commits(writer, log, state.dirty_from_ms, self._age_ms)

    # -- any log ---------------------------------------------------------------------------------------------------------

    def _batches(self, client: _Client, log: LogName, moment_ms: int) -> list[bytes]:
        return client.write(moment_ms // client.interval_ms, self._created_ms + moment_ms)[log]

    def _traffic(self, log: LogName, sink_ids: int = 0) -> Traffic:
        rate = marker_rate = live_bytes = 0.0
        for client in self._clients[log]:
            batches = self._batches(client, log, 0)
            rate += sum(map(len, batches)) / client.interval_ms
            marker_rate += sum(map(len, _markers_of(batches, self._created_ms + DAY_MS))) / client.interval_ms
            live_bytes += max(map(len, batches))
        if sink_ids:
            batches = commits.sink_commit(self._layout, 0, 0)[
                self._layout.transaction_log(commits.sink_id(0))
            ]
            rate += sink_ids * sum(map(len, batches)) / min(self._age_ms, WEEK_MS + DAY_MS)
            live_bytes += sink_ids * len(batches[-1])
        return Traffic(rate, marker_rate, live_bytes)

    def _runs(self, log: LogName, start_ms: int, end_ms: int) -> Iterator[tuple[list[bytes], int]]:
        """Yield the batches of a commit and their repetitions, for each block and client."""
        for block_start_ms, block_end_ms in _blocks(start_ms, end_ms):
            for client in self._clients[log]:
                repeats = block_end_ms // client.interval_ms - block_start_ms // client.interval_ms
                yield self._batches(client, log, block_end_ms), repeats

    def _write_commits(self, writer: LogWriter, log: LogName, start_ms: int, end_ms: int) -> None:
        for batches, repeats in self._runs(log, start_ms, end_ms):
            writer.append(batches, repeats)

    def _write_clean_part(self, writer: LogWriter, log: LogName, state: CompactedLog) -> None:
        if not state.dirty_from_ms:
            return
        for markers in state.markers:
            horizon_ms = markers.horizon_ms and self._created_ms + markers.horizon_ms
            for batches, repeats in self._runs(log, markers.start_ms, markers.end_ms):
                if cleaned := _markers_of(batches, horizon_ms):
                    writer.append(cleaned, repeats)
        for client in self._clients[log]:
            writer.append(self._live_batches(client, log, state.dirty_from_ms))
        writer.end_clean_part()

    def _live_batches(self, client: _Client, log: LogName, moment_ms: int) -> list[bytes]:
        """Return the batch with the client's latest values, and its marker if it has one."""
        batches = self._batches(client, log, moment_ms)
        return batches[-1:] if log.topic == TRANSACTION_STATE else batches[:2]
