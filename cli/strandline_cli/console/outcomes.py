"""Finds out which records belong to an aborted or an open transaction, for a search that shows such records.

A consumer with read_uncommitted does not learn whether a record is committed, or even whether it is transactional.

- Before a partition's last stable offset, a record was aborted if a second read with read_committed omits it.
- From that offset on, such a read returns nothing. Plain records and finished transactions can follow the start of the
  oldest open transaction, so only the headers of the batches and the transaction markers tell them apart.
"""

import contextlib
from collections.abc import Collection, Mapping
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.positions import Partition, list_offsets
from strandline_cli.console.reading import offsets_in
from strandline_client.reading.fetch import Batches, fetch_one
from strandline_protocol.batch import iter_batches, iter_records, read_end_txn_marker

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.connection import Target
    from strandline_client.kafka.cluster import Cluster

_FETCH_BYTES: Final = 1 << 20
_MAX_FETCHES: Final = 64
"""The most fetches from one partition for one page. Outcomes that they do not reach are unknown."""


class Outcome(StrEnum):
    """The state of the transaction of a record that is not known to be committed."""

    ABORTED = "aborted"
    OPEN = "open"
    UNKNOWN = "unknown"


def find_outcomes(
    target: Target, admin: AdminClient, topic: str, offsets_by_partition: Mapping[int, Collection[int]]
) -> dict[int, dict[int, Outcome]]:
    """Return the outcomes by partition and offset. Plain and committed records have none. Raises ClickException."""
    partitions = [(topic, number) for number in offsets_by_partition]
    stable_ranges, unstable = {}, {}
    for (_, number), stable_offset in list_offsets(admin, partitions, "latest", committed=True).items():
        offsets = offsets_by_partition[number]
        stable_ranges[number] = range(min(offsets), min(max(offsets) + 1, stable_offset))
        if later_offsets := [offset for offset in offsets if offset >= stable_offset]:
            unstable[number] = _Tracker(later_offsets)
    committed = offsets_in(target, topic, stable_ranges, uncommitted=False)
    outcomes: dict[int, dict[int, Outcome]] = {}
    for number, stable_range in stable_ranges.items():
        omitted = set(offsets_by_partition[number]) - committed[number]
        outcomes[number] = {offset: Outcome.ABORTED for offset in omitted if offset in stable_range}
    if unstable:
        with contextlib.closing(ProtocolAdmin(target)) as protocol:
            for number, tracker in unstable.items():
                # After a failure, the remaining records keep the outcome UNKNOWN, which the browser shows.
                with contextlib.suppress(click.ClickException):
                    protocol.call_once(partial(_follow, (topic, number), tracker))
                outcomes[number] |= tracker.outcomes
    return outcomes


class _Tracker:
    """Derives the outcomes of some offsets of a partition from its batches, which `add` receives in order."""

    def __init__(self, offsets: Collection[int]) -> None:
        self.outcomes = dict.fromkeys(offsets, Outcome.UNKNOWN)
        self._unseen = sorted(offsets, reverse=True)
        """The offsets whose batches have not arrived yet, with the lowest last."""
        self._awaiting_marker: dict[int, list[int]] = {}
        """The offsets in each producer's current transaction, by producer id."""

    def next_offset(self, read_until: int) -> int | None:
        """Return the offset to fetch after the batches before `read_until`, or None if all outcomes are known."""
        if self._awaiting_marker:
            return read_until
        return self._unseen[-1] if self._unseen else None

    def add(self, batches: memoryview) -> None:
        for position, header in iter_batches(batches):
            if header.is_control:
                self._add_marker(header.producer_id, batches[position : position + header.size])
            while self._unseen and self._unseen[-1] < header.next_offset:
                offset = self._unseen.pop()
                if header.is_transactional:
                    self._awaiting_marker.setdefault(header.producer_id, []).append(offset)
                else:
                    del self.outcomes[offset]

    def _add_marker(self, producer_id: int, batch: memoryview) -> None:
        for marker in filter(None, map(read_end_txn_marker, iter_records(batch))):
            is_committed, _ = marker
            for offset in self._awaiting_marker.pop(producer_id, ()):
                if is_committed:
                    del self.outcomes[offset]
                else:
                    self.outcomes[offset] = Outcome.ABORTED

    def reach_end(self) -> None:
        """Note that the partition has no further batches, so the transactions without a marker are open."""
        for offsets in self._awaiting_marker.values():
            self.outcomes |= dict.fromkeys(offsets, Outcome.OPEN)


async def _follow(partition: Partition, tracker: _Tracker, cluster: Cluster) -> None:
    """Pass the partition's batches to `tracker` until it needs no more. Raises RequestError."""
    topic, _ = partition
    await cluster.refresh([topic])
    read_until = 0
    for _ in range(_MAX_FETCHES):
        offset = tracker.next_offset(read_until)
        if offset is None:
            return
        fetched = await fetch_one(cluster, partition, offset, _FETCH_BYTES)
        if not isinstance(fetched, Batches):
            return
        tracker.add(fetched.data)
        read_until = fetched.offsets.stop
        if read_until >= fetched.log.high_watermark:
            tracker.reach_end()
            return
