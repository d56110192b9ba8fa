"""Reads the restored cluster through the Kafka protocol, and reports each difference from the bucket's promise."""

import contextlib
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

from strandline_backup.drill.digest import Digest, Span
from strandline_backup.drill.promise import Promise, PromisedPartition, PromisedTopic
from strandline_backup.drill.report import DrillReport
from strandline_backup.drill.tail_digest import TailSpan
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import result_of
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.access import describe_acls
from strandline_client.kafka.requests.groups import fetch_offsets, read_share_offsets
from strandline_client.kafka.retry import retry
from strandline_client.reading.committed import committed_batches
from strandline_client.reading.protocol_source import RETRIES, ProtocolSource
from strandline_client.reading.source import Excerpt, PartitionState
from strandline_cluster.reports.wording import plural


class _ServedRecords:
    """The digests of the records that the broker serves for one partition."""

    def __init__(self, promised: PromisedPartition) -> None:
        self._spans = promised.spans
        self._ends = [span.offsets.stop for span in promised.spans]
        self.by_span_index: dict[int, Digest] = defaultdict(Digest)
        self.unpromised = Digest()
        """The records that are outside all spans."""

    def add(self, excerpt: Excerpt) -> None:
        for header, batch in committed_batches(excerpt):
            index = bisect_right(self._ends, header.last_offset)
            is_promised = index < len(self._spans) and header.last_offset in self._spans[index].offsets
            digest = self.by_span_index[index] if is_promised else self.unpromised
            digest.add(header, batch)


class Comparison:
    """Adds what it has checked, and the differences, to `report`. `digests` has the source's digest of each span."""

    def __init__(
        self,
        connections: Connections,
        endpoint: Endpoint,
        promise: Promise,
        digests: Mapping[Span | TailSpan, Digest],
        report: DrillReport,
    ) -> None:
        self._cluster = Cluster(connections)
        self._reader = ProtocolSource(connections, endpoint)
        self._promise = promise
        self._digests = digests
        self._checked = report.checked
        self._fail = report.add_problem
        self._warn = report.warnings.append

    async def run(self) -> None:
        """Compare everything. Raises CommandError or RequestError if the broker cannot serve a request."""
        await retry(self._cluster, RETRIES, partial(self._cluster.refresh, None))
        for name, topic in self._promise.topics.items():
            await self._compare_topic(name, topic)
        for group in sorted(self._promise.groups):
            await self._compare_group(group)
        for group in sorted(self._promise.share_groups):
            await self._compare_share_group(group)
        await self._compare_acls()

    async def _compare_topic(self, name: str, topic: PromisedTopic) -> None:
        if name not in self._cluster.topics:
            self._fail(f"topic {name} did not come back")
            return
        snapshot = await self._reader.take_snapshot(name, None)
        if len(snapshot.partitions) != len(topic.partitions):
            count = plural(len(snapshot.partitions), "partition")
            self._fail(f"topic {name} has {count} instead of {len(topic.partitions)}")
            return
        served = [_ServedRecords(partition) for partition in topic.partitions]
        ranges = {
            index: range(state.extent.readable_from, state.stable_end)
            for index, state in snapshot.partitions.items()
        }
        async with contextlib.aclosing(self._reader.read(snapshot, ranges)) as excerpts:
            async for excerpt in excerpts:
                served[excerpt.partition].add(excerpt)
                self._checked.bytes += len(excerpt.data)
        for index, promised in enumerate(topic.partitions):
            state, partition_name = snapshot.partitions[index], f"{name}-{index}"
            self._compare_extent(partition_name, promised.offsets, state)
            spans = promised.spans
            if state.stable_end < state.extent.end:
                self._report_open_transaction(partition_name, topic, state.stable_end)
                spans = tuple(span for span in spans if span.offsets.stop <= state.stable_end)
            self._compare_records(partition_name, spans, served[index])
        self._checked.topics += 1
        self._checked.partitions += len(topic.partitions)

    def _compare_extent(self, name: str, promised: range, state: PartitionState) -> None:
        if state.extent.readable_from != promised.start:
            self._fail(f"{name} starts at offset {state.extent.readable_from} instead of {promised.start}")
        # The end may be higher, because the new leader appends a marker for each open transaction.
        if state.extent.end < promised.stop:
            self._fail(f"{name} ends at offset {state.extent.end} instead of {promised.stop}")

    def _report_open_transaction(self, name: str, topic: PromisedTopic, offset: int) -> None:
        if topic.is_following:
            self._warn(
                f"{name} has a transaction at offset {offset} that only its mirror can end, so the segments from "
                "there on were not compared"
            )
        else:
            self._fail(f"{name} has an open transaction, which blocks consumers at offset {offset}")

    def _compare_records(self, name: str, spans: Sequence[Span | TailSpan], served: _ServedRecords) -> None:
        for index, span in enumerate(spans):
            expected, actual = self._digests[span], served.by_span_index[index]
            self._checked.records += actual.records
            if actual != expected:
                self._fail(
                    f"{name} differs at offsets {span.offsets.start} to {span.offsets.stop - 1}: its "
                    f"{actual.records} committed records are not the {expected.records} of {span.key}"
                )
        if served.unpromised.records:
            records = plural(served.unpromised.records, "committed record")
            self._fail(f"{name} has {records} that the restore should have left out")

    async def _compare_group(self, group: str) -> None:
        served = await retry(self._cluster, RETRIES, partial(fetch_offsets, self._cluster, group))
        for key, promised in self._promise.groups[group].items():
            actual = served.get(key)
            if actual is None and promised.expires_at_ms >= 0:
                continue  # An old client has set an expiry time, which a restore does not extend.
            self._compare_offset(f"group {group}", key, promised.offset, actual.offset if actual else None)
            if actual is not None and actual.metadata != promised.metadata:
                self._fail(f"group {group} has other metadata for {_name_of(key)} than in the bucket")
        self._checked.groups += 1

    async def _compare_share_group(self, group: str) -> None:
        async def read_starts() -> dict[Key, int | None]:
            results = await read_share_offsets(self._cluster, group)
            return {key: result_of(result).start for key, result in results.items()}

        served = await retry(self._cluster, RETRIES, read_starts)
        for key, promised in self._promise.share_groups[group].items():
            topic, index = key
            # A share group skips deleted records, so all offsets up to the log start are equivalent.
            log_start = self._promise.topics[topic].partitions[index].offsets.start
            start = served.get(key)
            actual = None if start is None else max(start, log_start)
            self._compare_offset(f"share group {group}", key, max(promised.offset, log_start), actual)
        self._checked.groups += 1

    def _compare_offset(self, group: str, key: Key, expected: int, actual: int | None) -> None:
        self._checked.offsets += 1
        if actual != expected:
            position = "no offset" if actual is None else f"offset {actual}"
            self._fail(f"{group} has {position} instead of {expected} for {_name_of(key)}")

    async def _compare_acls(self) -> None:
        served = await retry(self._cluster, RETRIES, partial(describe_acls, self._cluster)) or set()
        for rule in sorted(map(str, self._promise.acls - served)):
            self._fail(f"an ACL did not come back: {rule}")
        for rule in sorted(map(str, served - self._promise.acls)):
            self._fail(f"the restored cluster has an ACL that the bucket lacks: {rule}")
        self._checked.acls = len(self._promise.acls)


def _name_of(key: Key) -> str:
    topic, index = key
    return f"{topic}-{index}"
