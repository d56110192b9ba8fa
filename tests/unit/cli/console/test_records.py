"""Paging through a topic returns every match once and in order, whatever the gaps, filters and time limits."""

import itertools
import random
from collections import deque
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaError, Message

from strandline_cli.console import filters, payloads, records
from strandline_cli.console.records import Scan, Search, parse_search
from strandline_client.reading.positions import Kind, Position


class FakeConsumer:
    """Delivers the assigned partitions in a random interleaving, each followed by an end-of-partition event."""

    def __init__(self, log, rng):
        self.log, self.rng, self.queues = log, rng, {}

    def incremental_assign(self, partitions):
        for one in partitions:
            assert one.partition not in self.queues
            end = Message(partition=one.partition, error=KafkaError(KafkaError._PARTITION_EOF))
            self.queues[one.partition] = deque(
                [*(m for m in self.log[one.partition] if m.offset() >= one.offset), end]
            )

    def incremental_unassign(self, partitions):
        for one in partitions:
            del self.queues[one.partition]

    def consume(self, count, _timeout_s):
        queue = self.rng.choice([queue for queue in self.queues.values() if queue])
        return [queue.popleft() for _ in range(self.rng.randint(1, min(count, len(queue))))]


@pytest.mark.parametrize("backward", [False, True])
@pytest.mark.parametrize("key", [None, b"3"])
@pytest.mark.parametrize(("tick_s", "candidates"), [(0, 5000), (0, 12), (0.05, 12)])
def test_pages_cover_every_match_once(monkeypatch, backward, key, tick_s, candidates):
    rng, ticks = random.Random(1), itertools.count()
    monkeypatch.setattr(records, "time", SimpleNamespace(monotonic=lambda: next(ticks) * tick_s))
    monkeypatch.setattr(records, "MAX_CANDIDATES", candidates)
    log, ends = {0: [], 1: [], 2: []}, dict.fromkeys(range(3), 10)
    for number in range(400):
        partition = rng.choice([0, 0, 0, 1, 2])
        fields = {"key": b"%d" % (number % 7), "timestamp": (1, number + 1)}
        log[partition].append(Message(partition=partition, offset=ends[partition], **fields))
        ends[partition] += rng.choice([1, 1, 1, 2, 30])  # markers and compacted records leave gaps
    bounds = {partition: range(5, end) for partition, end in ends.items()}
    wanted = Search("t", Position(Kind.END), backward=backward, key=key)
    cursor, found = ends if backward else dict.fromkeys(ends, 5), []
    while (scan := Scan(wanted, bounds, cursor)).remaining():
        scan.run(FakeConsumer(log, rng))
        found += [record["timestamp"] - 1 for record in scan.take_page()]
        assert scan.cursor != cursor, "every request makes progress"
        cursor = scan.cursor
    expected = sorted((number for number in range(400) if key is None or number % 7 == 3), reverse=backward)
    # A search that runs out of time may return a partition's matches a page later.
    assert (sorted(found, reverse=backward) if tick_s else found) == expected


@pytest.mark.parametrize(
    "body",
    [
        [],
        {"key": 1},
        {"partition": True},
        {"limit": 9},
        {"ranges": {"a": [0, 1]}},
        {"ranges": {"0": [0, 2**63]}},
        {"ranges": {"0": 1}},
        {"floor": {"0": "1"}},
        {"from": "x"},
    ],
)
def test_an_invalid_search_is_rejected(body):
    with pytest.raises(ValueError, match=r"\w"):
        parse_search("t", body, 0)


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (None, None),
        (b"", {"size": 0, "truncated": False, "text": ""}),
        ("abcé".encode(), {"size": 5, "truncated": True, "text": "abc"}),
        (b"ab\xc3", {"size": 3, "truncated": False, "hex": "6162c3"}),
        (b"\0abcd", {"size": 5, "truncated": True, "hex": "00616263"}),
    ],
)
def test_a_payload_is_cut_and_is_text_only_if_it_is_utf_8(data, expected):
    assert payloads.payload(data, 4) == expected


@pytest.mark.parametrize(
    ("value", "is_reported"),
    [
        (b'{"id": 7, "score": NaN}', True),
        (b'\xef\xbb\xbf{"id": 7}', True),
        (b'[{"id": 7, "na', True),
        (b'{"id": 8}', False),
        (b"[INFO] id 7", False),
        (None, False),
    ],
)
def test_a_field_filter_reports_json_that_it_cannot_parse(value, is_reported):
    wanted = Search("t", Position(Kind.END), conditions=filters.parse("id = 7"))
    message = Message(partition=0, offset=0, value=value, timestamp=(1, 1))
    assert [entry for _, entry in wanted.select([message])] == [None]
    assert list(wanted.omitted) == ["undecoded"] * is_reported


def test_a_field_search_can_stop_at_its_deadline_within_a_run_without_matches(monkeypatch):
    monkeypatch.setattr(records, "SEARCH_S", 0)
    run = [Message(topic="t", partition=0, offset=offset, value=b'{"a":1}') for offset in range(10)]

    def read_ranges(_consumer, _topic, _ranges, visit, _should_stop):
        return set() if visit(run) else {0}

    monkeypatch.setattr(records, "read_ranges", read_ranges)
    scan = Scan(Search("t", Position(Kind.END), conditions=filters.parse("a = 2")), {0: range(10)}, {0: 0})
    scan.run(None)
    assert scan.cursor == {0: 1}


@pytest.fixture
def offsets_of_partition_0(monkeypatch):
    """A topic has two partitions with leaders, but only partition 0 reports offsets. All its records are deleted."""

    def offsets(_admin, partitions, *_, **__):
        return {partition: 10 for partition in partitions if partition[1] == 0}

    for module in (records, records.positions):
        monkeypatch.setattr(module, "list_offsets", offsets)
    monkeypatch.setattr(records, "known_offsets", offsets)
    monkeypatch.setattr(records, "read_log_starts", lambda _target, _topic, earliest, _ends: dict(earliest))
    monkeypatch.setattr(records, "_find_readable", lambda *_: records._Topic("t", "id", [0, 1], []))
    monkeypatch.setattr(records, "_describe", lambda *_: None)


@pytest.mark.usefixtures("offsets_of_partition_0")
def test_a_partition_that_its_leader_does_not_know_yet_is_reported():
    page = records.search(None, None, Search("t", Position(Kind.END), backward=True, uncommitted=False))
    assert [omission["reason"] for omission in page["scope"]["omissions"]] == ["offline"]


@pytest.mark.usefixtures("offsets_of_partition_0")
def test_skipped_offsets_are_reported_even_if_the_check_after_the_read_fails(monkeypatch):
    responses = iter([{("t", 0): 10}, {}])
    monkeypatch.setattr(records, "known_offsets", lambda *_: next(responses))
    page = records.search(
        None, None, Search("t", Position(Kind.END), ranges={0: range(10)}, uncommitted=False)
    )
    assert [omission["reason"] for omission in page["omissions"]] == ["deleted"]


@pytest.mark.usefixtures("offsets_of_partition_0")
def test_a_tail_beyond_the_end_reports_the_truncation():
    wanted = Search("t", Position(Kind.END), backward=True, floor={0: 12}, uncommitted=False)
    omitted = {
        row["reason"]: row["message"] for row in records.search(None, None, wanted)["scope"]["omissions"]
    }
    assert "offsets 10 to 11 of partition 0" in omitted["truncated"]


@pytest.mark.parametrize(
    ("fields", "reasons"), [({}, []), ({"is_export": True}, ["headers"]), ({"text": b"trace"}, ["headers"])]
)
def test_unreadable_headers_are_reported_where_they_matter(monkeypatch, fields, reasons):
    monkeypatch.setattr(records, "read_headers", lambda _: None)
    wanted = Search("t", Position(Kind.END), **fields)
    list(wanted.select([Message(topic="t", partition=0, offset=0, value=b"x", timestamp=(1, 1))]))
    assert list(wanted.omitted) == reasons
