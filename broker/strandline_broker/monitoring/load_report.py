"""Reports how busy a broker is and which replicas cause that, so that the operator can plan which replicas to move.

The report is the `load` object of `/v1/tiers`, and covers the time since the previous report. A broker's *load* is the
fraction of that time in which its event loop was busy.

Timing each partition would slow down every request. Instead, a replica's *work* is estimated in CPU seconds from its
traffic counters, and the measured load is divided in proportion. For example, if the load is 0.6 and one replica has a
third of the estimated work, that replica is reported with a load of 0.2.
"""

import heapq
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.loop_time import LoopTime

MAX_REPLICAS: Final = 200
"""The length limit of each list of replicas."""
# Rough CPU seconds for each transfer of records and for each byte, from the results for requests and throughput in
# docs/benchmarks.md.
_TRANSFER_S: Final = 100e-6
_BYTE_S: Final = 2e-9
# A replica is charged at most this multiple of its estimate. Load with another cause, such as TLS handshakes, therefore
# does not make a quiet partition look hot.
_MAX_ESTIMATE_FACTOR: Final = 20


def estimate_work_s(partition: Partition) -> float:
    """Return the estimated CPU seconds of a replica's traffic since its log was opened."""
    byte_count = partition.bytes_in + partition.bytes_out + partition.replicated_in + partition.replicated_out
    return partition.transfers * _TRANSFER_S + byte_count * _BYTE_S


class LoadReporter:
    """Builds successive reports. For each report, call `add` until it has seen all replicas, and then `finish`.

    Adding the replicas in several calls lets the caller yield to the event loop in between.
    """

    def __init__(self) -> None:
        # The event loop's time and each replica's work at the previous report.
        self._previous: LoopTime | None = None
        self._previous_work_s: dict[Partition, float] = {}
        # The replicas of the current report, each with its work since its log was opened.
        self._work_s: dict[Partition, float] = {}
        # The replicas with the most work since the previous report, and those with the most bytes.
        self._busiest: list[tuple[float, Partition]] = []
        self._largest: list[tuple[int, Partition]] = []
        self._total_work_s = 0.0
        self._total_bytes = 0

    def add(self, partitions: Iterable[Partition]) -> None:
        """Add some replicas to the current report."""
        for partition in partitions:
            if partition in self._work_s:
                continue  # an earlier request added it, and was cancelled before it called `finish`
            total_s = estimate_work_s(partition)
            self._work_s[partition] = total_s
            work_s = total_s - self._previous_work_s.get(partition, 0.0)
            if work_s > 0:
                self._total_work_s += work_s
                self._busiest.append((work_s, partition))
            size_bytes = partition.log.size_bytes
            if size_bytes:
                self._total_bytes += size_bytes
                self._largest.append((size_bytes, partition))
        self._busiest = heapq.nlargest(MAX_REPLICAS, self._busiest, key=itemgetter(0))
        self._largest = heapq.nlargest(MAX_REPLICAS, self._largest, key=itemgetter(0))

    def finish(self, now: LoopTime) -> dict[str, Any] | None:
        """Return the current report, and start the next one at `now`.

        A load needs two measurements, so the result is None for the first report, and if no time has passed since the
        previous one.
        """
        body = None
        if self._previous is not None and now.elapsed_s > self._previous.elapsed_s:
            body = self._body(now.elapsed_s - self._previous.elapsed_s, now.busy_s - self._previous.busy_s)
        self._previous, self._previous_work_s = now, self._work_s
        self._work_s, self._busiest, self._largest = {}, [], []
        self._total_work_s, self._total_bytes = 0.0, 0
        return body

    def _body(self, elapsed_s: float, busy_s: float) -> dict[str, Any]:
        # Scale the estimates so that they add up to the time for which the event loop was busy.
        factor = 0.0
        if self._total_work_s:
            factor = min(_MAX_ESTIMATE_FACTOR, busy_s / self._total_work_s)
        return {
            "seconds": round(elapsed_s, 3),
            "load": round(busy_s / elapsed_s, 4),
            "sizeBytes": self._total_bytes,
            "replicas": len(self._work_s),
            "busiest": [
                {
                    **_identity_fields(partition),
                    "leader": partition.is_leader,
                    "load": round(work_s * factor / elapsed_s, 4),
                }
                for work_s, partition in self._busiest
            ],
            "largest": [
                {**_identity_fields(partition), "sizeBytes": size_bytes}
                for size_bytes, partition in self._largest
            ],
        }


def _identity_fields(partition: Partition) -> dict[str, Any]:
    return {"topicId": str(UUID(bytes=partition.topic_id)), "partition": partition.index}
