"""The record scanner: both forms against each other, and against the plain decoder."""

import random
import runpy
import shutil
from itertools import pairwise
from pathlib import Path

import pytest
from tests.fuzz.scanner_targets import both_forms, both_forms_of_batch_loops
from tests.harness.log.batch_shapes import mutated, random_records, raw_batch, raw_record
from tests.harness.log.small_batches import random_batches

from strandline_broker.log.config import LONG_MAX
from strandline_protocol import scanner_binary
from strandline_protocol.batch import Record, iter_records, scan_batch
from strandline_protocol.errors import DecodeError
from strandline_protocol.scanner import IS_COMPILED, RecordIndex, Scanner

NOW_MS = 1_700_000_000_000


@pytest.mark.skipif(not IS_COMPILED, reason="the record scanner is not compiled; run `make scanner`")
def test_both_forms_agree_on_valid_and_mutated_records() -> None:
    rng = random.Random(1)
    for _ in range(600):
        count = rng.randint(1, 6)
        arguments = bytes((count, rng.randrange(256), rng.choice((0, 2, 200)), rng.randrange(4)))
        records = random_records(rng, count)
        for content in (records, *(mutated(rng, records) for _ in range(4))):
            both_forms(arguments + content)


@pytest.mark.skipif(not IS_COMPILED, reason="the record scanner is not compiled; run `make scanner`")
def test_both_forms_agree_on_valid_and_mutated_batches() -> None:
    rng = random.Random(4)
    for _ in range(150):
        chunk = b"".join(random_batches(rng, 8))
        for content in (chunk, *(mutated(rng, chunk) for _ in range(4))):
            both_forms_of_batch_loops(rng.randbytes(2) + content)


def test_the_scanner_reads_what_the_decoder_reads() -> None:
    rng = random.Random(2)
    for _ in range(200):
        count = rng.randint(1, 80)
        batch = raw_batch(random_records(rng, count), count, NOW_MS)
        records = list(iter_records(batch))
        times = [record.timestamp for record in records]
        scanner = scan_batch(batch)
        scanner.validate(count - 1, LONG_MAX, rng.choice((None, lambda: 7)))
        assert (scanner.min_timestamp, scanner.max_timestamp) == (min(times), max(times))
        assert scanner.keyless_count == sum(record.key is None for record in records)

        first, wanted_ms = rng.randrange(count), rng.choice(times)
        scanner = scan_batch(batch)
        scanner.search(wanted_ms, first, count, rng.choice((None, lambda: 7)))
        newest = max(records[first:], key=lambda record: record.timestamp)
        expected = next((record for record in records[first:] if record.timestamp >= wanted_ms), newest)
        assert (scanner.max_timestamp_offset_delta, scanner.max_timestamp) == expected[:2]


def indexed_records(index: RecordIndex) -> list[Record]:
    data, bounds = b"".join(index.parts), index.bounds.view()

    def fields(numbers) -> list:
        return [
            data[bounds[number] : bounds[number + 1]] if number >= 0 else None for number in numbers.view()
        ]

    names = [name.decode(errors="surrogateescape") for name in fields(index.header_names)]
    pairs = tuple(zip(names, fields(index.header_values), strict=True))
    headers = [pairs[start:end] for start, end in pairwise(index.header_bounds.view())]
    columns = (
        index.offsets.view(),
        index.timestamps.view(),
        fields(index.keys),
        fields(index.values),
        headers,
    )
    return [Record(*row) for row in zip(*columns, strict=True)]


def test_an_index_locates_what_the_decoder_reads() -> None:
    rng = random.Random(3)
    for _ in range(60):
        count, max_bytes = rng.randint(1, 300), rng.choice((1, 2000, 1 << 20))
        start, end = sorted((rng.randint(0, count), rng.randint(0, count)))
        data = random_records(rng, count)
        scanner = Scanner(data, 0, len(data), count, NOW_MS)
        located: list[Record] = []
        while scanner.remaining:
            index = RecordIndex(max_bytes)
            scanner.index_records(data, index, 0, start, end, -1)
            assert index.is_full() or not scanner.remaining
            assert max_bytes > 1 or index.offsets.size <= 1
            located += indexed_records(index)
        assert located == list(iter_records(raw_batch(data, count, NOW_MS)))[start:end]


@pytest.mark.parametrize(
    ("start", "end", "count"), [(-9, 9, 1), (0, -1, 1), (0, 10, 1), (5, 4, 1), (0, 9, -1)]
)
def test_positions_outside_the_buffer_are_rejected(start: int, end: int, count: int) -> None:
    with pytest.raises(DecodeError):
        Scanner(raw_record(), start, end, count, 0)


@pytest.mark.parametrize(("base", "delta", "expected"), [(LONG_MAX, LONG_MAX, -2), (-2, -LONG_MAX, LONG_MAX)])
def test_timestamps_overflow_as_in_java(base: int, delta: int, expected: int) -> None:
    scanner = scan_batch(raw_batch(raw_record(0, delta), 1, base))
    assert scanner.advance()
    assert scanner.timestamp == expected


@pytest.mark.parametrize("changed", ["scanner_source.py", "scanner_source.pxd"])
def test_a_changed_source_does_not_match_the_old_binary(tmp_path: Path, changed: str) -> None:
    for source in (*scanner_binary.SOURCES, scanner_binary.__file__):
        shutil.copy(source, tmp_path)
    module_name = runpy.run_path(str(tmp_path / "scanner_binary.py"))["scanner_module"]
    assert module_name() == scanner_binary.scanner_module()
    with (tmp_path / changed).open("a") as file:
        file.write("\n")
    assert module_name() != scanner_binary.scanner_module()
