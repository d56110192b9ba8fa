"""Searches a topic for the console's record browser, one page at a time, forwards or backwards.

Kafka cannot filter records, so a search reads them all and applies the filters itself. Reading a large topic could take
hours, so each request stops after about `SEARCH_S` and returns the matches so far, which may be none.

A search is one value, which its first request fixes. The response has the search's *scope*: the topic's id, the times
as instants, and a range of offsets in each partition. The server keeps no state, so the browser sends these values
with each later request:

| request | its offsets |
|---|---|
| the next page | `ranges` is the `rest` of the previous response, which has the offsets that were not searched yet |
| an export | `ranges` is that of the scope, so the export has the same records as the pages |
| the live tail | `floor` has the ends of the previous scope, and the response has a new scope that begins there |

`search` builds a page in these steps:

1. For a request without ranges, find the scope (`_find_scope`).
2. Collect the matches that are nearest to one end of each range (`Scan.run`).
3. Merge these matches by timestamp, and keep one page of them (`Scan.take_page`).
4. Report what the page has not covered (`omissions`).
"""

import heapq
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from strandline_cli.client import positions
from strandline_cli.client.connection import Target
from strandline_cli.client.lookups import lookup_topic, no_topic, permitted_topics
from strandline_cli.client.positions import OffsetQuery, known_offsets, list_offsets
from strandline_cli.client.results import read_headers
from strandline_cli.console import filters, omissions, payloads
from strandline_cli.console.omissions import Omission, Reason
from strandline_cli.console.outcomes import find_outcomes
from strandline_cli.console.reading import consumer_settings, read_log_starts, read_ranges
from strandline_client.kafka.model import Extent
from strandline_client.offsets import LOOKAHEAD_OFFSETS
from strandline_client.reading.positions import Kind, Position, parse
from strandline_client.schemas import key_types
from strandline_client.schemas.codec import Codec, schema_id_of
from strandline_client.schemas.records import Decoder, Part, is_text, json_line

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

Json = dict[str, Any]
PAGE_RECORDS: Final = 50
EXPORT_PAGE_RECORDS: Final = 1_000
SEARCH_S: Final = 2.0
"""A search returns after this time, as soon as it has made progress."""
MAX_CANDIDATES: Final = 5_000
"""Matches that a search holds in memory, across partitions, before it merges them into a page."""
_MAX_WINDOW_OFFSETS: Final = 50_000
"""The most offsets of one partition that a backward search reads at a time. See `Scan`."""
_MAX_LINE_BYTES: Final = 8 << 10
"""A page of an export omits longer lines, and the browser requests each of them separately."""
_MAX_OVERRUNS: Final = 2
"""How many records of one schema may exceed the decoder's limits in one request. The number is small, because each such
record takes seconds to fail."""
_MAX_OFFSET: Final = 2**63 - 1


class ReadDeniedError(click.ClickException):
    """The user lacks the permission Read on the topic."""


class TopicGoneError(click.ClickException):
    """The topic of a search was deleted. Another topic may have its name by now."""


@dataclass(frozen=True, slots=True)
class Search:
    """A request for one page."""

    topic: str
    position: Position
    """Where the first page begins, such as the end, an offset or a time."""
    backward: bool = False
    partition: int | None = None
    """The only partition to search, or None for all."""
    topic_id: str | None = None
    """The id that the topic must have. It is None for the first page."""
    ranges: Mapping[int, range] | None = None
    """The offsets to search, by partition number. With None, `position`, `partition` and `floor` select them."""
    floor: Mapping[int, int] = field(default_factory=dict)
    """The lowest offset to read, by partition number."""
    key: bytes | None = None
    """The key that a record must have."""
    text: bytes = b""
    """Text in the key, the value or a header. Letter case is ignored."""
    conditions: Sequence[filters.Condition] = ()
    until_ms: int | None = None
    """Only records with an earlier timestamp match."""
    reads_all: bool = False
    """Whether a search with `until_ms` reads each partition to its end. Otherwise it stops early: see
    `_stop_offsets`."""
    uncommitted: bool | None = None
    """Whether to include aborted and open transactions. None leaves that to the user's `isolation.level`."""
    is_export: bool = False
    """Whether the page has whole records as JSON lines, instead of previews."""
    decoder: Decoder = field(default_factory=Decoder)
    omitted: dict[Reason, Omission] = field(default_factory=dict)
    """An output of the search: `select` stores here the first omission of each kind of content that it cannot read."""

    @property
    def from_ms(self) -> int | None:
        """If the search starts from a time, only records with this or a later timestamp match."""
        return self.position.number if self.position.kind is Kind.TIME and not self.backward else None

    @property
    def page_records(self) -> int:
        """The size of a page."""
        return EXPORT_PAGE_RECORDS if self.is_export else PAGE_RECORDS

    def select(self, run: Sequence[Message]) -> Iterator[tuple[Message, Json | None]]:
        """Yield records in their order, each with its entry for the page, or with None if a filter rejects it.

        The entry is a preview, or for an export the whole record as a line of JSON. Records that are cheap to reject are
        not yielded. This method may add to `omitted`.
        """
        candidates = run
        if self.from_ms is not None or self.until_ms is not None:
            candidates = [message for message in run if self._is_in_period(message.timestamp()[1])]
        if self.key is not None:
            candidates = list(self.decoder.with_key(candidates, self.key))
            self._note_undecoded(self.decoder.key_failure)
        keys = [message.key() for message in candidates]
        values = [message.value() for message in candidates]
        headers = [read_headers(message) for message in candidates]
        plain_text = self._plain_text(keys, values, headers)
        if plain_text is None:
            parts = zip(
                candidates, self.decoder.keys(keys), self.decoder.values(values), headers, strict=True
            )
            for message, key, value, pairs in parts:
                yield message, self._entry(message, key, value, pairs)
            return
        if self.text and not filters.contains(plain_text, filters.fold_case(self.text)):
            return
        screen = filters.FieldScreen(self.conditions)
        for message, key_data, value_data, pairs in zip(candidates, keys, values, headers, strict=True):
            if screen.rejects(value_data):
                yield (
                    message,
                    None,
                )  # A large value takes long to screen, so the caller must check its deadline.
            else:
                yield message, self._entry(message, Part(key_data), Part(value_data), pairs)

    def _plain_text(
        self, keys: list[bytes | None], values: list[bytes | None], headers: list[payloads.Headers | None]
    ) -> bytes | None:
        """Return the joined text of these records, if a filter may reject them without a call of `_entry`.

        The result is None without a filter, if records are decoded, and if a record may have to be reported as an
        omission because it is binary.
        """
        if not (self.text or self.conditions) or self.decoder.is_active or None in headers:
            return None
        texts = [*keys, *values]
        if self.text:  # A field filter does not examine the headers.
            texts += [text for pairs in headers if pairs for text in _header_texts(pairs)]
        joined = b"\n".join(filter(None, texts))
        return joined if is_text(joined) else None

    def _entry(
        self, message: Message, key: Part, value: Part, headers: payloads.Headers | None
    ) -> Json | None:
        if headers is None and (self.text or self.is_export):
            self.omitted[Reason.HEADERS] = omissions.UNREADABLE_HEADERS
        # The filters see the decoded JSON if there is any, and otherwise the stored bytes.
        contents = key.json or key.data, value.json or value.data
        has_text = not self.text or self._contains_text(contents, headers)
        if not has_text or not filters.matches(self.conditions, *contents, self._note_undecoded):
            if Reason.UNDECODED not in self.omitted:
                self._note_undecoded(self._hidden_content(key, value))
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

    def _is_in_period(self, timestamp_ms: int) -> bool:
        if self.from_ms is not None and timestamp_ms < self.from_ms:
            return False
        return self.until_ms is None or timestamp_ms < self.until_ms

    def _note_undecoded(self, error: str | None) -> None:
        if error is not None and Reason.UNDECODED not in self.omitted:
            self.omitted[Reason.UNDECODED] = omissions.undecoded(error)

    def _hidden_content(self, key: Part, value: Part) -> str | None:
        """Return why a filter could not examine the key or the value of a record, or None if it could."""
        if (
            key.error is None
            and value.error is None
            and is_text(key.data or b"")
            and is_text(value.data or b"")
        ):
            return None
        paths = [condition.path for condition in self.conditions]
        filters_key = any(path[0] == filters.KEY for path in paths)
        filters_value = any(path[0] != filters.KEY for path in paths)
        if filters_key and (error := key.error or _why_binary(key)):
            return error
        # A text filter examines binary data as it is stored. Only a schema would give the data other text.
        has_schema = value.error is not None or schema_id_of(value.data or b"") is not None
        if filters_value or (self.text and has_schema):
            return _why_binary(value)
        return None

    def _contains_text(self, contents: Iterable[bytes | None], headers: payloads.Headers | None) -> bool:
        """Return whether the key, the value or a header has the text. A header is searched as `name=value`."""
        folded = filters.fold_case(self.text)
        return any(
            filters.contains(data or b"", folded) for data in (*contents, *_header_texts(headers or []))
        )


def _header_texts(headers: payloads.Headers) -> list[bytes]:
    return [name.encode() + b"=" + (data or b"") for name, data in headers]


def _why_binary(part: Part) -> str | None:
    """Return why a key or a value is still binary after decoding, or None if it is not."""
    if part.json is not None or not part.data or is_text(part.data):
        return None
    if part.error is not None:
        return part.error
    if schema_id_of(part.data) is not None:
        return "they seem to have a schema, so start the console with --schema-registry"
    return "they are binary, and so have no fields"


def decoder_for(topic: str, codec: Codec | None, key_type: str | None) -> Decoder:
    """Return the decoder for one request. Raises ValueError."""
    if key_type is not None and key_type not in key_types.KEY_TYPES:
        raise ValueError(f"the key type must be one of {', '.join(key_types.KEY_TYPES)}")
    return Decoder(codec, key_type, _MAX_OVERRUNS, topic=topic)


def parse_search(topic: str, body: Any, now_ms: int, codec: Codec | None = None) -> Search:
    """Parse the JSON body of a request. Raises ValueError."""
    types = {
        **dict.fromkeys(("from", "until", "key", "keyType", "text", "fields", "topicId"), str),
        **dict.fromkeys(("backward", "readsAll", "uncommitted", "export"), bool),
        "partition": int,
        "ranges": dict,
        "floor": dict,
    }
    if not isinstance(body, dict):
        raise ValueError("the body must be a JSON object")
    for name, value in body.items():
        if type(value) is not types.get(name):
            raise ValueError(f"{name} is not a field of a search, or has the wrong type")
    floor = {int(number): _parse_offset(offset) for number, offset in body.get("floor", {}).items()}
    ranges = {int(number): _parse_range(pair) for number, pair in body.get("ranges", {}).items()}
    until = parse(body["until"], now_ms) if "until" in body else None
    if until is not None and until.kind is not Kind.TIME:
        raise ValueError("the end must be a time, such as 18:00, 2026-12-24 18:00 or 15m")
    decoder = decoder_for(topic, codec, body.get("keyType"))
    return Search(
        topic,
        parse(body.get("from", "end"), now_ms),
        body.get("backward", False),
        body.get("partition"),
        topic_id=body.get("topicId"),
        ranges=ranges if "ranges" in body else None,
        floor=floor,
        key=key_types.to_bytes(body["key"], decoder.key_type) if "key" in body else None,
        text=body.get("text", "").encode(),
        conditions=filters.parse(body.get("fields", "")),
        until_ms=None if until is None else until.number,
        reads_all=body.get("readsAll", False),
        uncommitted=body.get("uncommitted"),
        is_export=body.get("export", False),
        decoder=decoder,
    )


def _parse_offset(offset: Any) -> int:
    if type(offset) is not int or not 0 <= offset <= _MAX_OFFSET:
        raise ValueError("ranges and floor must consist of offsets")
    return offset


def _parse_range(pair: Any) -> range:
    if not isinstance(pair, list) or len(pair) != 2:
        raise ValueError("a range must be a list of two offsets")
    return range(*map(_parse_offset, pair))


def _ranges_json(ranges: Mapping[int, range]) -> Json:
    return {str(number): [offsets.start, offsets.stop] for number, offsets in ranges.items()}


class _Topic(NamedTuple):
    """The topic of a request, with the selected partitions."""

    name: str
    id: str
    online: list[int]
    offline: list[int]


class _Scope(NamedTuple):
    """The offsets that a search covers, and what it leaves out from the start."""

    ranges: dict[int, range]
    omitted: list[Omission]
    warnings: list[str]
    """How the position was changed to fit into the log."""


def search(target: Target, admin: AdminClient, wanted: Search) -> Json:
    """Return the next page. Raises ClickException."""
    topic = _find_readable(admin, wanted.topic, wanted.topic_id, wanted.partition)
    uncommitted = not target.reads_committed if wanted.uncommitted is None else wanted.uncommitted
    if wanted.ranges is not None:
        return _read_page(target, admin, wanted, topic, wanted.ranges, uncommitted=uncommitted)
    scope = _find_scope(target, admin, wanted, topic, uncommitted=uncommitted)
    return {
        **_read_page(target, admin, wanted, topic, scope.ranges, uncommitted=uncommitted),
        "scope": {
            "topicId": topic.id,
            "fromMs": wanted.from_ms,
            "untilMs": wanted.until_ms,
            "ranges": _ranges_json(scope.ranges),
            "omissions": [omission._asdict() for omission in scope.omitted],
            "warnings": scope.warnings,
        },
    }


def _read_page(
    target: Target,
    admin: AdminClient,
    wanted: Search,
    topic: _Topic,
    ranges: Mapping[int, range],
    *,
    uncommitted: bool,
) -> Json:
    """Search the part of `ranges` that the brokers can serve, and return a page."""
    online = [number for number in topic.online if ranges.get(number)]
    ends = _offsets(admin, topic, online, "latest")
    earliest = _earliest_offsets(admin, topic, ends)
    bounds = _readable_bounds(ranges, earliest, ends)
    origin = {
        number: offsets.stop if wanted.backward else offsets.start for number, offsets in bounds.items()
    }
    scan = Scan(wanted, bounds, origin)
    if scan.remaining():
        with target.consumer(consumer_settings(uncommitted=uncommitted)) as consumer:
            scan.run(consumer)
    records = scan.take_page()
    if uncommitted and records:
        _mark_transactions(target, admin, topic.name, records)
    omitted = [*_find_missing(target, admin, topic, ranges, earliest, ends), *wanted.omitted.values()]
    unserved = {number: offsets for number, offsets in ranges.items() if offsets and number not in bounds}
    if unserved:
        omitted.append(omissions.offline(unserved))
    if bounds:
        _describe(
            admin, topic.name, topic.id
        )  # The consumer would not have noticed a new topic of this name.
    return {
        "records": records,
        "searched": sum(abs(scan.cursor[number] - offset) for number, offset in origin.items()),
        "remaining": scan.remaining(),
        "rest": _ranges_json(unserved | scan.rest()),
        "omissions": [omission._asdict() for omission in omitted],
    }


def _offsets(
    admin: AdminClient, topic: _Topic, numbers: Iterable[int], at: OffsetQuery, *, committed: bool = False
) -> dict[int, int]:
    """Like `list_offsets`, by partition number."""
    offsets = list_offsets(admin, [(topic.name, number) for number in numbers], at, committed=committed)
    return {number: offset for (_, number), offset in offsets.items()}


def _earliest_offsets(admin: AdminClient, topic: _Topic, numbers: Iterable[int]) -> dict[int, int]:
    """Return the earliest offsets, with 0 for an unknown one. The newest records are readable even without the bucket."""
    partitions = [(topic.name, number) for number in numbers]
    known = known_offsets(admin, partitions, "earliest")
    return {number: known.get((name, number), 0) for name, number in partitions}


def _readable_bounds(
    ranges: Mapping[int, range], earliest: Mapping[int, int], ends: Mapping[int, int]
) -> dict[int, range]:
    """Return the part of each range that lies in the log, for the partitions in `ends`."""
    bounds = {}
    for number, end in ends.items():
        stop = min(ranges[number].stop, end)
        bounds[number] = range(min(max(ranges[number].start, earliest[number]), stop), stop)
    return bounds


def _find_missing(
    target: Target,
    admin: AdminClient,
    topic: _Topic,
    ranges: Mapping[int, range],
    earliest_before: Mapping[int, int],
    ends: Mapping[int, int],
) -> list[Omission]:
    """Return the omissions of the offsets in `ranges` that have left the log.

    This runs after the read, because a consumer silently passes records that are deleted or found to be lost meanwhile.
    The read began at `earliest_before`, so it has missed the offsets below even if the earliest offset is unknown by now.
    """
    earliest_after = _earliest_offsets(admin, topic, ends)
    earliest = {number: max(offset, earliest_before[number]) for number, offset in earliest_after.items()}
    passed = {number: offset for number, offset in earliest.items() if offset > ranges[number].start}
    log_starts = earliest | read_log_starts(target, topic.name, passed, ends)
    extents = {number: Extent(log_starts[number], earliest[number], end) for number, end in ends.items()}
    return omissions.missing_offsets(ranges, extents)


def _find_scope(
    target: Target, admin: AdminClient, wanted: Search, topic: _Topic, *, uncommitted: bool
) -> _Scope:
    """Turn the position and the end time of a search into a range of offsets in each partition that has a leader."""
    # The last stable offsets are read after the ends, so that only an open transaction puts them before the ends.
    ends = _offsets(admin, topic, topic.online, "latest")
    # A leader reports no end for a partition that it does not know yet.
    unserved = {*topic.offline, *topic.online} - ends.keys()
    omitted = [omissions.offline(unserved)] if unserved else []
    stops = ends | _stop_offsets(admin, wanted, topic, ends)
    if offsets_after_stops := sum(ends.values()) - sum(stops.values()):
        omitted.append(omissions.after_until(offsets_after_stops))
    clamps: list[str] = []
    resolved = positions.resolve(
        admin, [(topic.name, number) for number in ends], wanted.position, clamps.append
    )
    origins = {number: offset for (_, number), offset in resolved.items()}
    if wanted.backward:
        stops = {number: min(stop, origins.get(number, stop)) for number, stop in stops.items()}
    if not uncommitted:
        stable_offsets = _offsets(admin, topic, stops, "latest", committed=True)
        blocked = {number: offset for number, offset in stable_offsets.items() if offset < stops[number]}
        if blocked:
            omitted.append(omissions.open_transactions(blocked))
        stops |= blocked
    starts = _start_offsets(target, admin, wanted, topic, origins, ends)
    ranges = {number: range(min(starts[number], stop), stop) for number, stop in stops.items()}
    # The tail's floor is beyond the end if the log was truncated.
    passed = {number: range(end, wanted.floor.get(number, 0)) for number, end in ends.items()}
    omitted += omissions.missing_offsets(passed, {number: Extent(0, 0, end) for number, end in ends.items()})
    # A search by time is expected to start at the next record, so only a changed offset needs a warning.
    return _Scope(ranges, omitted, clamps if wanted.position.kind is Kind.OFFSET else [])


def _start_offsets(
    target: Target,
    admin: AdminClient,
    wanted: Search,
    topic: _Topic,
    origins: Mapping[int, int],
    ends: Mapping[int, int],
) -> dict[int, int]:
    """Return the lowest offset of the search in each partition. `origins` has the offsets of the search's position.

    A search that reaches the earliest offset starts at the log start instead. Lost records before the earliest offset
    are then part of its range, and so are reported.
    """
    starts = dict(wanted.floor)
    earliest = _earliest_offsets(admin, topic, ends.keys() - starts.keys())
    if not wanted.backward:
        starts |= {
            number: origins[number] for number in earliest if origins.get(number, 0) > earliest[number]
        }
    unbounded = {number: offset for number, offset in earliest.items() if number not in starts}
    is_from_offset = wanted.position.kind is Kind.OFFSET and not wanted.backward
    lowest_wanted = wanted.position.number if is_from_offset else 0
    for number, log_start in read_log_starts(target, topic.name, unbounded, ends).items():
        starts[number] = max(log_start, lowest_wanted)
    return starts


def _stop_offsets(
    admin: AdminClient, wanted: Search, topic: _Topic, ends: Mapping[int, int]
) -> dict[int, int]:
    """Return the offset at which a search with an end time stops, for each partition where that is before the log end.

    Producers set the timestamps, so older records can follow the first record that reaches the end time. The search
    reads `LOOKAHEAD_OFFSETS` further to find them. The browser can request the rest with `Search.reads_all`.
    """
    if wanted.until_ms is None or wanted.reads_all:
        return {}
    stops = {}
    for number, offset in _offsets(admin, topic, ends, wanted.until_ms).items():
        if offset < 0:
            continue  # All records are older than the end time.
        stop = offset + LOOKAHEAD_OFFSETS
        if stop < ends[number]:
            stops[number] = stop
    return stops


def _mark_transactions(target: Target, admin: AdminClient, topic: str, records: list[Json]) -> None:
    """Set the field `transaction` in each of the `records` that has an `Outcome`."""
    offsets: dict[int, list[int]] = {}
    for record in records:
        offsets.setdefault(record["partition"], []).append(record["offset"])
    outcomes = find_outcomes(target, admin, topic, offsets)
    for record in records:
        if outcome := outcomes.get(record["partition"], {}).get(record["offset"]):
            record["transaction"] = outcome


def read_record(
    target: Target,
    admin: AdminClient,
    topic: str,
    partition: int,
    offset: int,
    *,
    uncommitted: bool = False,
    topic_id: str | None = None,
) -> Message:
    """Return the record at an offset. `uncommitted` overrides the user's `isolation.level`. Raises ClickException."""
    settings = consumer_settings(uncommitted=uncommitted or not target.reads_committed)
    messages: list[Message] = []
    if _find_readable(admin, topic, topic_id, partition).online:
        # With this reset policy, an offset outside the log yields the end of the partition instead of other records.
        with target.consumer({**settings, "auto.offset.reset": "latest"}) as consumer:
            read_ranges(
                consumer, topic, {partition: range(offset, offset + 1)}, messages.extend, lambda _: False
            )
    if not messages:
        raise click.ClickException(
            f"{topic}-{partition} has no record at offset {offset}; it was deleted, or the partition is offline"
        )
    return messages[0]


def _describe(admin: AdminClient, name: str, topic_id: str | None) -> Any:
    """Return a topic's description. Raises ClickException, which is TopicGoneError if `topic_id` no longer exists."""
    description = lookup_topic(admin, name)
    if topic_id is not None and (description is None or str(description.topic_id) != topic_id):
        raise TopicGoneError(f"the topic {name} was deleted after this search began")
    if description is None:
        raise no_topic(admin, name)
    return description


def _find_readable(admin: AdminClient, name: str, topic_id: str | None, only: int | None) -> _Topic:
    """Return a topic that the user may read, with all partitions or the partition `only`. Raises ClickException."""
    description = _describe(admin, name, topic_id)
    if not permitted_topics(admin, [name], "READ"):
        _describe(
            admin, name, str(description.topic_id)
        )  # A topic that was just deleted is not permitted either.
        raise ReadDeniedError(f"your user does not have the permission Read on topic {name}")
    chosen = [partition for partition in description.partitions if only in (None, partition.id)]
    if not chosen:
        raise click.ClickException(
            f"{name} has no partition {only}, only 0 to {len(description.partitions) - 1}"
        )
    online = [partition.id for partition in chosen if partition.leader and partition.leader.id >= 0]
    offline = sorted({partition.id for partition in chosen}.difference(online))
    return _Topic(name, str(description.topic_id), online, offline)


class Scan:
    """Reads the records for one page. Call `run` to collect matches, and then `take_page` once.

    Any partition could supply the whole page, so the scan collects up to a page of matches from each partition. With
    many partitions it collects fewer, so that the total stays within `MAX_CANDIDATES`.

    Kafka's protocol reads only forwards. A backward scan therefore works in rounds. Each round reads a *window*, the
    last offsets before the cursor, from each partition that needs more matches, and then moves the cursor to the start
    of the window. The first window is small, because without a filter every record matches. Each later window is four
    times as long, so that a search for rare records needs few rounds. For example, from offset 1000 the scan reads 950
    to 999, then 750 to 949, and then the rest.
    """

    def __init__(self, wanted: Search, bounds: Mapping[int, range], cursor: Mapping[int, int]) -> None:
        self._search = wanted
        self._bounds = bounds
        self.cursor = dict(cursor)
        """By partition number, the boundary between the offsets that were searched and the rest."""
        self._matches: dict[int, list[Json]] = {number: [] for number in bounds}
        """Each partition's matches, in the search's direction."""
        unfinished = sum(bool(self._unread(number)) for number in bounds)
        equal_share = MAX_CANDIDATES // max(1, unfinished)
        self._max_matches_per_partition = min(wanted.page_records, max(1, equal_share))
        """The most matches that are collected in one partition."""

    def _unread(self, number: int) -> range:
        """Return the offsets of partition `number` that the scan has not searched yet."""
        bounds, cursor = self._bounds[number], self.cursor[number]
        return range(bounds.start, cursor) if self._search.backward else range(cursor, bounds.stop)

    def remaining(self) -> int:
        """Return the number of offsets beyond the cursor."""
        return sum(len(self._unread(number)) for number in self._bounds)

    def rest(self) -> dict[int, range]:
        """Return the offsets beyond the cursor, for each partition that has any."""
        return {number: unread for number in self._bounds if (unread := self._unread(number))}

    def run(self, consumer: Consumer) -> None:
        """Read until each partition has enough matches or no more records, or until `SEARCH_S` has passed."""
        deadline = time.monotonic() + SEARCH_S
        window = min(self._max_matches_per_partition, PAGE_RECORDS)
        while True:
            pending = self._pending_ranges()
            if not pending:
                return
            if self._search.backward:
                windows = {number: unread[-window:] for number, unread in pending.items()}
                self._read_backward(consumer, windows, deadline)
            else:
                self._read_forward(consumer, pending, deadline)
            if time.monotonic() > deadline:
                return
            window = min(4 * window, _MAX_WINDOW_OFFSETS)

    def _pending_ranges(self) -> dict[int, range]:
        """Return the unread offsets of each partition that has any and needs more matches."""
        pending = {}
        for number in self._bounds:
            unread = self._unread(number)
            if unread and len(self._matches[number]) < self._max_matches_per_partition:
                pending[number] = unread
        return pending

    def _read_forward(self, consumer: Consumer, ranges: Mapping[int, range], deadline: float) -> None:
        """Read each range until its partition has enough matches, and advance the cursor past what was read."""

        def visit(run: list[Message]) -> bool:
            number = run[0].partition() or 0
            matches = self._matches[number]
            for message, record in self._search.select(run):
                if record:
                    matches.append(record)
                if len(matches) >= self._max_matches_per_partition or time.monotonic() >= deadline:
                    self.cursor[number] = (message.offset() or 0) + 1
                    return True
            self.cursor[number] = (run[-1].offset() or 0) + 1
            return False

        def should_stop(complete: set[int]) -> bool:
            if time.monotonic() < deadline:
                return False
            # After the deadline, stop as soon as the search has made any progress.
            if complete:
                return True
            return any(self.cursor[number] > offsets.start for number, offsets in ranges.items())

        for number in read_ranges(consumer, self._search.topic, ranges, visit, should_stop):
            self.cursor[number] = ranges[number].stop

    def _read_backward(self, consumer: Consumer, ranges: Mapping[int, range], deadline: float) -> None:
        """Read one round of windows. For each complete window, keep its newest matches and move the cursor."""
        # A window is read forwards, so a deque with a maximum length keeps the newest matches.
        newest = {
            number: deque[Json](maxlen=self._max_matches_per_partition - len(self._matches[number]))
            for number in ranges
        }
        # A request must move the cursor, or the browser would repeat the same request forever. A partly read window is
        # discarded, so the first round ignores the deadline until it completes a window. A window that is longer than
        # the first one shows that an earlier round has already moved the cursor.
        first_window = min(self._max_matches_per_partition, PAGE_RECORDS)
        has_advanced = any(len(offsets) > first_window for offsets in ranges.values())

        def visit(run: list[Message]) -> bool:
            for _, record in self._search.select(run):
                if record:
                    newest[run[0].partition() or 0].append(record)
                if has_advanced and time.monotonic() > deadline:
                    return True
            return False

        def should_stop(complete: set[int]) -> bool:
            return time.monotonic() > deadline and (has_advanced or bool(complete))

        for number in read_ranges(consumer, self._search.topic, ranges, visit, should_stop):
            matches = newest[number]
            self._matches[number] += reversed(matches)
            if len(matches) == matches.maxlen:
                # A full deque may have dropped older matches, which the next page must read again.
                self.cursor[number] = matches[0]["offset"]
            else:
                self.cursor[number] = ranges[number].start

    def take_page(self) -> list[Json]:
        """Merge the partitions' matches by timestamp, and return the first page of them in the search's direction.

        The scan may have collected more matches than fit. The cursor of such a partition is moved back to its first
        match that is not on the page, so that the next page finds that match again.
        """
        backward = self._search.backward
        merged = heapq.merge(*self._matches.values(), key=lambda match: match["timestamp"], reverse=backward)
        page: list[Json] = []
        taken = dict.fromkeys(self._matches, 0)
        for record in islice(merged, self._search.page_records):
            page.append(record)
            number = record["partition"]
            taken[number] += 1
            # The page now has all the matches that were collected from this partition. If the partition has unread
            # offsets, its next match may belong before the other partitions' remaining matches. End the page here to
            # keep the order.
            if taken[number] == self._max_matches_per_partition and self._unread(number):
                break
        for number, matches in self._matches.items():
            if taken[number] < len(matches):
                next_offset = matches[taken[number]]["offset"]
                # A backward search reads the offsets before its cursor.
                self.cursor[number] = next_offset + 1 if backward else next_offset
        return page
