"""Searches a topic one page at a time, forwards or backwards.

A search assigns partitions to a consumer that joins no group and commits no offsets. It stops after `SEARCH_S`, and returns
its matches with a cursor: for each partition, the boundary between the offsets that the pages so far have covered and the
rest. A live tail repeats a backward search from the end, down to where the previous one began. So it skips records instead
of falling behind a fast producer.

Kafka's protocol reads only forwards, so a backward search reads windows that end at the cursor and grow each round.
"""

from __future__ import annotations

import heapq
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client import positions
from strandline_cli.client.connection import (
    TIMEOUT_S,
    NoResponseError,
    Target,
    find_topic,
    is_end,
    permitted_topics,
    read_headers,
)
from strandline_cli.client.positions import Position, known_offsets, list_offsets
from strandline_cli.console import payloads

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

Json = dict[str, Any]
PAGE_RECORDS: Final = 50
SEARCH_S: Final = 2.0
"""A search returns after this time, as soon as it has made progress."""
MAX_CANDIDATES: Final = 5_000
"""Matches that a search holds in memory, across partitions, before it merges them into a page."""
_MAX_WINDOW: Final = 50_000
_SETTINGS: Final = {
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
    "fetch.queue.backoff.ms": 10,
    "max.partition.fetch.bytes": 256 << 10,
    "queued.max.messages.kbytes": 16 << 10,
}


class ReadDeniedError(click.ClickException):
    """The user lacks the permission Read on the topic."""


@dataclass(frozen=True, slots=True)
class Search:
    """A request for one page. `cursor` overrides `position` for the partitions that it lists."""

    topic: str
    position: Position
    backward: bool = False
    partition: int | None = None
    cursor: Mapping[int, int] = field(default_factory=dict)
    floor: Mapping[int, int] = field(default_factory=dict)
    """The lowest offset to read, by partition."""
    key: bytes | None = None
    text: bytes = b""
    """Text in the key, the value or a header. The case of ASCII letters is ignored."""

    def select(self, message: Message) -> Json | None:
        """Return the preview of a record if it passes the filters."""
        if self.key is not None and message.key() != self.key:
            return None
        headers = read_headers(message)
        if wanted := self.text.lower():
            pairs = (name.encode() + b"=" + (value or b"") for name, value in headers or ())
            if not any(wanted in (data or b"").lower() for data in (message.key(), message.value(), *pairs)):
                return None
        return payloads.to_json(message, headers, payloads.PREVIEW)


def parse_search(topic: str, body: Any, now_ms: int) -> Search:
    """Parse the JSON body of a request. Raises ValueError."""
    types = {
        "from": str,
        "backward": bool,
        "partition": int,
        "cursor": dict,
        "floor": dict,
        "key": str,
        "text": str,
    }
    if not isinstance(body, dict):
        raise ValueError("the body must be a JSON object")
    for name, value in body.items():
        if type(value) is not types.get(name):
            raise ValueError(f"{name} is not a field of a search, or has the wrong type")
    cursor, floor = (
        {int(number): at for number, at in body.get(name, {}).items()} for name in ("cursor", "floor")
    )
    if not all(type(offset) is int for offset in (*cursor.values(), *floor.values())):
        raise ValueError("cursor and floor must map partitions to offsets")
    position = positions.parse(body.get("from", "end"), now_ms)
    key = body["key"].encode() if "key" in body else None
    text = body.get("text", "").encode()
    return Search(
        topic, position, body.get("backward", False), body.get("partition"), cursor, floor, key, text
    )


def search(target: Target, admin: AdminClient, wanted: Search) -> Json:
    """Return the next page. Raises ClickException."""
    topic = wanted.topic
    online, offline = _partitions(admin, topic, wanted.partition)
    ends = list_offsets(
        admin, [(topic, number) for number in online], "latest", committed=target.reads_committed
    )
    # The newest records can be read even if the earliest offset is unknown, because the bucket is unavailable.
    starts = dict.fromkeys(ends, 0) | known_offsets(admin, ends, "earliest")
    bounds = {
        partition[1]: range(max(starts[partition], wanted.floor.get(partition[1], 0)), end)
        for partition, end in ends.items()
    }
    unplaced = [partition for partition in ends if partition[1] not in wanted.cursor]
    clamps: list[str] = []
    resolved = positions.resolve(admin, unplaced, wanted.position, clamps.append)
    placed = {partition[1]: at for partition, at in resolved.items()}
    placed |= wanted.cursor
    origin = {
        number: min(max(placed.get(number, offsets.stop), offsets.start), offsets.stop)
        for number, offsets in bounds.items()
    }
    scan = Scan(wanted, bounds, origin)
    if scan.remaining():
        with target.consumer(_SETTINGS) as consumer:
            scan.run(consumer)
    records = scan.take_page()
    return {
        "records": records,
        "origin": {str(number): offset for number, offset in origin.items()},
        # An offline partition keeps its position for a later request.
        "cursor": {str(number): offset for number, offset in {**wanted.cursor, **scan.cursor}.items()},
        "searched": sum(abs(scan.cursor[number] - offset) for number, offset in origin.items()),
        "remaining": scan.remaining(),
        "offline": offline,
        # A search by time starts at the next record, so it needs no warning.
        "warnings": clamps if wanted.position.kind is positions.Kind.OFFSET else [],
    }


def read_record(target: Target, admin: AdminClient, topic: str, partition: int, offset: int) -> Message:
    """Return the record at an offset. Raises ClickException."""
    found: list[Message] = []
    if _partitions(admin, topic, partition)[0]:
        # With this reset policy, an offset outside the log yields the end of the partition instead of other records.
        with target.consumer({**_SETTINGS, "auto.offset.reset": "latest"}) as consumer:
            _read(consumer, topic, {partition: range(offset, offset + 1)}, found.append, lambda _: False)
    if not found:
        raise click.ClickException(
            f"{topic}-{partition} has no record at offset {offset}; it was deleted, or the partition is offline"
        )
    return found[0]


def _partitions(admin: AdminClient, topic: str, only: int | None) -> tuple[list[int], list[int]]:
    """Return the partitions to read, and those without a leader. Raises ClickException."""
    described = find_topic(admin, topic).partitions
    if not permitted_topics(admin, [topic], "READ"):
        raise ReadDeniedError(f"your user does not have the permission Read on topic {topic}")
    chosen = [partition for partition in described if only in (None, partition.id)]
    if not chosen:
        raise click.ClickException(f"{topic} has no partition {only}, only 0 to {len(described) - 1}")
    online = [partition.id for partition in chosen if partition.leader and partition.leader.id >= 0]
    return online, sorted({partition.id for partition in chosen}.difference(online))


class Scan:
    """Collects each partition's matches that are nearest to its cursor, and merges them by timestamp."""

    def __init__(self, wanted: Search, bounds: Mapping[int, range], cursor: Mapping[int, int]) -> None:
        self._wanted = wanted
        self._bounds = bounds
        self.cursor = dict(cursor)
        self._matches: dict[int, list[Json]] = {number: [] for number in bounds}
        unfinished = sum(bool(self._unread(number)) for number in bounds)
        self._quota = min(PAGE_RECORDS, max(1, MAX_CANDIDATES // max(1, unfinished)))

    def _unread(self, number: int) -> range:
        bounds, cursor = self._bounds[number], self.cursor[number]
        return range(bounds.start, cursor) if self._wanted.backward else range(cursor, bounds.stop)

    def remaining(self) -> int:
        """Return the number of offsets beyond the cursor."""
        return sum(len(self._unread(number)) for number in self._bounds)

    def run(self, consumer: Consumer) -> None:
        """Read until each partition has its quota of matches or no more records, or until the time is up."""
        deadline, window = time.monotonic() + SEARCH_S, self._quota
        while pending := [n for n in self._bounds if self._unread(n) and len(self._matches[n]) < self._quota]:
            if self._wanted.backward:
                self._read_backward(consumer, {n: self._unread(n)[-window:] for n in pending}, deadline)
            else:
                self._read_forward(consumer, {n: self._unread(n) for n in pending}, deadline)
            if time.monotonic() > deadline:
                return
            window = min(4 * window, _MAX_WINDOW)

    def _read_forward(self, consumer: Consumer, ranges: Mapping[int, range], deadline: float) -> None:
        def visit(message: Message) -> bool:
            number = message.partition() or 0
            self.cursor[number] = (message.offset() or 0) + 1
            if record := self._wanted.select(message):
                self._matches[number].append(record)
            return len(self._matches[number]) >= self._quota

        def should_stop(complete: set[int]) -> bool:
            if time.monotonic() < deadline:
                return False
            return bool(complete) or any(self.cursor[n] > offsets.start for n, offsets in ranges.items())

        for number in _read(consumer, self._wanted.topic, ranges, visit, should_stop):
            self.cursor[number] = ranges[number].stop

    def _read_backward(self, consumer: Consumer, ranges: Mapping[int, range], deadline: float) -> None:
        newest = {n: deque[Json](maxlen=self._quota - len(self._matches[n])) for n in ranges}
        # A partly read window is discarded, so the first round ignores the deadline until it completes a window. Only
        # later rounds have windows longer than the quota.
        has_advanced = any(len(offsets) > self._quota for offsets in ranges.values())

        def visit(message: Message) -> None:
            if record := self._wanted.select(message):
                newest[message.partition() or 0].append(record)

        def should_stop(complete: set[int]) -> bool:
            return time.monotonic() > deadline and (has_advanced or bool(complete))

        for number in _read(consumer, self._wanted.topic, ranges, visit, should_stop):
            found = newest[number]
            self._matches[number] += reversed(found)
            # A full deque may have dropped older matches, which the next page must read again.
            self.cursor[number] = found[0]["offset"] if len(found) == found.maxlen else ranges[number].start

    def take_page(self) -> list[Json]:
        """Return the first matches in the search's direction, and move the cursor back to the first one left over."""
        backward = self._wanted.backward
        merged = heapq.merge(*self._matches.values(), key=lambda match: match["timestamp"], reverse=backward)
        page: list[Json] = []
        taken = dict.fromkeys(self._matches, 0)
        for record in islice(merged, PAGE_RECORDS):
            page.append(record)
            number = record["partition"]
            taken[number] += 1
            # This partition's next match is unknown, and may precede the other partitions' remaining matches.
            if taken[number] == self._quota and self._unread(number):
                break
        for number, matches in self._matches.items():
            if taken[number] < len(matches):
                self.cursor[number] = matches[taken[number]]["offset"] + backward
        return page


def _read(
    consumer: Consumer,
    topic: str,
    ranges: Mapping[int, range],
    visit: Callable[[Message], bool | None],
    should_stop: Callable[[set[int]], bool],
) -> set[int]:
    """Call `visit` with each record in `ranges`, and return the partitions whose range was read completely.

    If `visit` returns True, the rest of that partition is skipped. Raises ClickException.
    """
    from confluent_kafka import TopicPartition

    pending, complete = set(ranges), set[int]()
    consumer.incremental_assign([TopicPartition(topic, number, ranges[number].start) for number in pending])
    deadline = time.monotonic() + TIMEOUT_S
    while pending and not should_stop(complete):
        if time.monotonic() > deadline:
            raise NoResponseError(f"the brokers did not return the records within {TIMEOUT_S:.0f} s")
        message = consumer.poll(0.1)
        if message is None:
            continue
        number, offset, error = message.partition() or 0, message.offset() or 0, message.error()
        if (error is not None and not is_end((topic, number), error)) or number not in pending:
            continue
        has_enough = error is None and offset in ranges[number] and visit(message)
        if error is not None or offset + 1 >= ranges[number].stop:
            complete.add(number)
        if has_enough or number in complete:
            pending.remove(number)
            consumer.incremental_unassign([TopicPartition(topic, number)])
    if pending:
        consumer.incremental_unassign([TopicPartition(topic, number) for number in pending])
    return complete
