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
from collections.abc import Callable, Mapping, Sequence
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
from strandline_cli.client.offsets import LOOKAHEAD_OFFSETS
from strandline_cli.client.positions import Position, known_offsets, list_offsets
from strandline_cli.console import filters, payloads
from strandline_cli.schemas import key_types
from strandline_cli.schemas.records import Decoder, is_text, json_line

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

    from strandline_cli.schemas.codec import Codec

Json = dict[str, Any]
PAGE_RECORDS: Final = 50
EXPORT_PAGE_RECORDS: Final = 1_000
SEARCH_S: Final = 2.0
"""A search returns after this time, as soon as it has made progress."""
MAX_CANDIDATES: Final = 5_000
"""Matches that a search holds in memory, across partitions, before it merges them into a page."""
_MAX_WINDOW: Final = 50_000
_MAX_LINE_BYTES: Final = 8 << 10
"""A page of an export omits longer lines, and the browser requests each of them separately."""
_MAX_OVERRUNS: Final = 2
"""Records per schema that may exceed the limits of decoding in one request. Each takes seconds."""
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
    conditions: Sequence[filters.Condition] = ()
    until_ms: int | None = None
    """Only records with an earlier timestamp match."""
    reads_all: bool = False
    """Whether to look for such records beyond `LOOKAHEAD_OFFSETS`, up to the end of each partition."""
    uncommitted: bool | None = None
    """Whether to include aborted and open transactions. None leaves that to the user's `isolation.level`."""
    is_export: bool = False
    decoder: Decoder = field(default_factory=Decoder)
    undecoded: dict[str, None] = field(default_factory=dict)
    """The first reason why a filter could not look into a record. `select` adds it."""

    @property
    def page_records(self) -> int:
        """The size of a page."""
        return EXPORT_PAGE_RECORDS if self.is_export else PAGE_RECORDS

    def select(self, message: Message) -> Json | None:
        """Return the preview of a record, or its line for an export, if it passes the filters."""
        if self.until_ms is not None and message.timestamp()[1] >= self.until_ms:
            return None
        if self.key is not None and not self.decoder.has_key(message.key(), self.key):
            return None
        headers = read_headers(message)
        key, value = self.decoder.key(message.key()), self.decoder.value(message.value())
        if (
            value.error
            and (self.text or self.conditions)
            and not self.undecoded
            and not is_text(value.data or b"")
        ):
            self.undecoded[value.error] = None
        if key.error and not self.undecoded and any(rule.path[0] == filters.KEY for rule in self.conditions):
            self.undecoded[key.error] = None
        contents = key.json or key.data, value.json or value.data
        if wanted := self.text.lower():
            pairs = (name.encode() + b"=" + (data or b"") for name, data in headers or ())
            if not any(filters.contains(data or b"", wanted) for data in (*contents, *pairs)):
                return None
        if not filters.matches(self.conditions, *contents):
            return None
        if not self.is_export:
            return payloads.to_json(message, key, value, headers, payloads.PREVIEW)
        line = json_line(message, key, value, headers or ())
        return {
            "partition": message.partition(),
            "offset": message.offset(),
            "timestamp": message.timestamp()[1],
            "line": line.decode() if len(line) <= _MAX_LINE_BYTES else None,
        }


def decoder_for(topic: str, codec: Codec | None, key_type: str | None) -> Decoder:
    """Return the decoder for one request. Raises ValueError."""
    if key_type is not None and key_type not in key_types.KEY_TYPES:
        raise ValueError(f"the key type must be one of {', '.join(key_types.KEY_TYPES)}")
    return Decoder(codec, key_type, _MAX_OVERRUNS, topic=topic)


def parse_search(topic: str, body: Any, now_ms: int, codec: Codec | None = None) -> Search:
    """Parse the JSON body of a request. Raises ValueError."""
    types = {
        **dict.fromkeys(("from", "until", "key", "keyType", "text", "fields"), str),
        **dict.fromkeys(("backward", "readsAll", "uncommitted", "export"), bool),
        "partition": int,
        "cursor": dict,
        "floor": dict,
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
    until = positions.parse(body["until"], now_ms) if "until" in body else None
    if until is not None and until.kind is not positions.Kind.TIME:
        raise ValueError("the end must be a time, such as 18:00, 2026-12-24 18:00 or 15m")
    decoder = decoder_for(topic, codec, body.get("keyType"))
    return Search(
        topic,
        positions.parse(body.get("from", "end"), now_ms),
        body.get("backward", False),
        body.get("partition"),
        cursor,
        floor,
        key=key_types.to_bytes(body["key"], decoder.key_type) if "key" in body else None,
        text=body.get("text", "").encode(),
        conditions=filters.parse(body.get("fields", "")),
        until_ms=None if until is None else until.number,
        reads_all=body.get("readsAll", False),
        uncommitted=body.get("uncommitted"),
        is_export=body.get("export", False),
        decoder=decoder,
    )


def search(target: Target, admin: AdminClient, wanted: Search) -> Json:
    """Return the next page. Raises ClickException."""
    topic = wanted.topic
    online, offline = _partitions(admin, topic, wanted.partition)
    uncommitted = not target.reads_committed if wanted.uncommitted is None else wanted.uncommitted
    ends = list_offsets(admin, [(topic, number) for number in online], "latest", committed=not uncommitted)
    stops = _stops(admin, wanted, ends)
    after_until = sum(ends[partition] - stop for partition, stop in stops.items())
    ends |= stops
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
        with target.consumer(_settings(uncommitted=uncommitted)) as consumer:
            scan.run(consumer)
    records = scan.take_page()
    if uncommitted and records:
        _mark_transactions(target, admin, topic, records)
    # A search by time starts at the next record, so it needs no warning.
    warnings = clamps if wanted.position.kind is positions.Kind.OFFSET else []
    return {
        "records": records,
        "origin": {str(number): offset for number, offset in origin.items()},
        # An offline partition keeps its position for a later request.
        "cursor": {str(number): offset for number, offset in {**wanted.cursor, **scan.cursor}.items()},
        "searched": sum(abs(scan.cursor[number] - offset) for number, offset in origin.items()),
        "remaining": scan.remaining(),
        "offline": offline,
        "undecoded": next(iter(wanted.undecoded), wanted.decoder.key_failure),
        "afterUntil": after_until,
        "warnings": warnings,
    }


def _stops(
    admin: AdminClient, wanted: Search, ends: Mapping[positions.Partition, int]
) -> dict[positions.Partition, int]:
    """Return the offsets at which the end time stops a search before the end of a partition."""
    if wanted.until_ms is None or wanted.reads_all:
        return {}
    return {
        partition: offset + LOOKAHEAD_OFFSETS
        for partition, offset in list_offsets(admin, ends, wanted.until_ms).items()
        if 0 <= offset < ends[partition] - LOOKAHEAD_OFFSETS
    }


def _settings(*, uncommitted: bool) -> Json:
    return {**_SETTINGS, "isolation.level": "read_uncommitted" if uncommitted else "read_committed"}


def _mark_transactions(target: Target, admin: AdminClient, topic: str, records: list[Json]) -> None:
    """Set `transaction` in records that are not committed. Only a second read tells which were aborted."""
    offsets: dict[int, list[int]] = {}
    for record in records:
        offsets.setdefault(record["partition"], []).append(record["offset"])
    stable = list_offsets(admin, [(topic, number) for number in offsets], "latest", committed=True)
    ranges = {n: range(min(offsets[n]), min(max(offsets[n]) + 1, end)) for (_, n), end in stable.items()}
    committed = offsets_in(target, topic, ranges, uncommitted=False)
    for record in records:
        number, offset = record["partition"], record["offset"]
        if number in ranges and offset not in committed[number]:
            record["transaction"] = "aborted" if offset in ranges[number] else "open"


def offsets_in(
    target: Target, topic: str, ranges: Mapping[int, range], *, uncommitted: bool
) -> dict[int, set[int]]:
    """Return the offsets in `ranges` at which a consumer receives a record. Raises ClickException."""
    found: dict[int, set[int]] = {number: set() for number in ranges}

    def visit(message: Message) -> None:
        found[message.partition() or 0].add(message.offset() or 0)

    if wanted := {number: offsets for number, offsets in ranges.items() if offsets}:
        with target.consumer(_settings(uncommitted=uncommitted)) as consumer:
            _read(consumer, topic, wanted, visit, lambda _: False)
    return found


def read_record(
    target: Target, admin: AdminClient, topic: str, partition: int, offset: int, *, uncommitted: bool = False
) -> Message:
    """Return the record at an offset. `uncommitted` overrides the user's `isolation.level`. Raises ClickException."""
    settings = _settings(uncommitted=uncommitted or not target.reads_committed)
    found: list[Message] = []
    if _partitions(admin, topic, partition)[0]:
        # With this reset policy, an offset outside the log yields the end of the partition instead of other records.
        with target.consumer({**settings, "auto.offset.reset": "latest"}) as consumer:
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
        self._quota = min(wanted.page_records, max(1, MAX_CANDIDATES // max(1, unfinished)))

    def _unread(self, number: int) -> range:
        bounds, cursor = self._bounds[number], self.cursor[number]
        return range(bounds.start, cursor) if self._wanted.backward else range(cursor, bounds.stop)

    def remaining(self) -> int:
        """Return the number of offsets beyond the cursor."""
        return sum(len(self._unread(number)) for number in self._bounds)

    def run(self, consumer: Consumer) -> None:
        """Read until each partition has its quota of matches or no more records, or until the time is up."""
        deadline, window = time.monotonic() + SEARCH_S, min(self._quota, PAGE_RECORDS)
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
        # later rounds have longer windows.
        has_advanced = any(len(offsets) > min(self._quota, PAGE_RECORDS) for offsets in ranges.values())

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
        for record in islice(merged, self._wanted.page_records):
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
