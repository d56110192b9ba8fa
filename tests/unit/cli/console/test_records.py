"""Paging through a topic returns every match once and in order, whatever the gaps, filters and time limits."""

from __future__ import annotations

import itertools
import random
from collections import deque
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaError, Message

from strandline_cli.client.positions import Kind, Position
from strandline_cli.console import payloads, records
from strandline_cli.console.records import Scan, Search, parse_search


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

    def poll(self, _timeout_s):
        return self.queues[self.rng.choice(list(self.queues))].popleft()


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
        {"cursor": {"a": 1}},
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
