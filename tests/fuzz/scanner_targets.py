"""The record scanner. Every input goes through both of its forms, which must agree.

The fuzzer sees the coverage of the uncompiled form, and so also reaches every branch of the compiled one.
"""

import random
from contextlib import suppress
from types import ModuleType

from tests.fuzz.target import Target, split
from tests.harness.log.batch_shapes import FRAMINGS, UNUSUAL_RECORDS, random_records, raw_batch
from tests.harness.log.small_batches import random_batches

from strandline_broker.log.batches.validate import validate_records
from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_protocol import scanner, scanner_source
from strandline_protocol.batch import HEADER_SIZE, crc_ok, iter_batches, read_header, scan_batch, set_crc
from strandline_protocol.copy_limits import CopyLimits
from strandline_protocol.errors import DecodeError, KafkaError

_NOW_MS = 1_700_000_000_000
_CALLS = 8
_BASES = (_NOW_MS, -1, LONG_MAX, -LONG_MAX - 1)
_PUBLIC_FIELDS = [name for name in vars(scanner_source.Scanner(b"", 0, 0, 0, 0)) if not name.startswith("_")]
_INDEX_LISTS = [name for name, value in vars(scanner_source.RecordIndex(0)).items() if hasattr(value, "view")]
_CONFIGS = (
    LogConfig(cleanup_policy=frozenset({"compact"})),
    LogConfig(compression_type="lz4", message_timestamp_before_max_ms=1000),
    LogConfig(max_decompressed_message_bytes=100),
)


def outcomes(form: type[scanner.Scanner], data: bytes) -> list[object]:
    """Return the result or error of every method, and the fields after it. The first four bytes choose the arguments."""
    (count, base_index, limit, step), records = split(data, 4)
    base = _BASES[base_index % len(_BASES)]
    pause = (lambda: step) if step else None
    latest: dict[bytes, int] = {}
    calls = {
        "advance": (),
        "validate": (count - 1 + base_index // 128, limit, pause),
        "search": (_NOW_MS + limit, step % 3, count, pause),
        "index_keys": (records, latest, limit, base, 0),
        "select": (records, latest, base, _NOW_MS + limit, step % 2 == 1),
        "rebase": (records, LONG_MAX >> limit),
    }
    results: list[object] = [latest]
    for method, arguments in calls.items():
        instance = form(records, 0, len(records), count, base)
        try:
            result = getattr(instance, method)(*arguments)
        except DecodeError as error:
            result = repr(error)
        results.append((method, result, [getattr(instance, name) for name in _PUBLIC_FIELDS]))
    return results


def indexes(form: ModuleType, data: bytes) -> list[object]:
    """Return the contents of the record indexes that the records fill, followed by the error, if there is one."""
    (count, base_index, limit, step), records = split(data, 4)
    base = _BASES[base_index % len(_BASES)]
    instance = form.Scanner(records, 0, len(records), count, base)
    results: list[object] = []
    while instance.remaining:
        index = form.RecordIndex(1 + 4 * limit)
        try:
            instance.index_records(records, index, base, -LONG_MAX, LONG_MAX - step, step - 1)
        except DecodeError as error:
            return [*results, repr(error)]
        results += [index.parts, *(getattr(index, name).view().tolist() for name in _INDEX_LISTS)]
    return results


def both_forms(data: bytes) -> None:
    assert outcomes(scanner.Scanner, data) == outcomes(scanner_source.Scanner, data)
    assert indexes(scanner, data) == indexes(scanner_source, data)


def with_checksums(data: bytes) -> bytes:
    """Correct the checksum of each batch, so that mutations reach the code after that check."""
    chunk = bytearray(data)
    with suppress(DecodeError):
        for position, header in iter_batches(data):
            set_crc(memoryview(chunk)[position : position + header.size])
    return bytes(chunk)


def replayed(form: ModuleType, chunk: bytes, limit: int) -> list[object]:
    """Return the entries and the state after each call of a `ReplayScanner`."""
    open_producers: set[int] = set()
    instance = form.ReplayScanner(chunk, 0, open_producers)
    results: list[object] = [open_producers]
    for _ in range(_CALLS):
        entries = instance.read_entries(LONG_MAX >> limit % 64, limit)
        results += [public_fields(item) for item in (*entries, instance)]
    return results


def verified(form: ModuleType, chunk: bytes, limit: int) -> list[object]:
    """Return the result and the state after each call of a `VerifyScanner`."""
    first_offsets: dict[int, int] = {}
    markers: dict[int, int] = {}
    instance = form.VerifyScanner(chunk, LONG_MAX, limit, first_offsets, markers, 1 + limit % 4)
    instance.epoch, instance.epoch_end_offset = 0, LONG_MAX
    results: list[object] = [first_offsets, markers]
    for _ in range(_CALLS):
        is_intact = instance.pass_routine(instance.position + 8 * limit, LONG_MAX)
        results.append((is_intact, public_fields(instance)))
        if is_intact:
            header = read_header(chunk, instance.position)
            instance.position += header.size
            instance.next_offset, instance.epoch = header.next_offset, header.leader_epoch
    return results


def cleaned(form: ModuleType, chunk: bytes, limit: int) -> list[object]:
    """Return the offset map of a chunk, and the state after each call of a `CopyScanner`."""
    latest: dict[bytes, int] = {}
    last_markers: dict[int, int] = {}
    open_producers: set[int] = set()
    form.BatchScanner(chunk).find_last_markers({0, 1}, last_markers)
    keys = form.KeyScanner(chunk, latest, {3})
    results: list[object] = [
        latest,
        last_markers,
        open_producers,
        keys.index_routine(limit, limit % 4, LONG_MAX),
        keys.position,
    ]
    limits = CopyLimits(LONG_MAX, limit % 2, limit, LONG_MAX >> limit % 64, frozenset({limit}), {2: 0})
    instance = form.CopyScanner(chunk, latest, {3}, open_producers, limits)
    for call in range(_CALLS):
        instance.copy_routine(len(chunk) + 1, LONG_MAX)
        results.append(public_fields(instance))
        if instance.needs_example:
            instance.follow_example((limit + call) % 3 == 0, (-1, _NOW_MS)[(limit + call) % 2])
        elif instance.position + HEADER_SIZE <= len(chunk):
            instance.position += max(read_header(chunk, instance.position).size, HEADER_SIZE)
    return results


def public_fields(instance: object) -> dict[str, object]:
    fields = {name: getattr(instance, name) for name in dir(instance) if not name.startswith("_")}
    return {name: value for name, value in fields.items() if not callable(value)}


def both_forms_of_batch_loops(data: bytes) -> None:
    """The first two bytes choose the arguments, and the rest is a chunk of a log."""
    (limit, keeps_checksums), chunk = split(data, 2)
    chunk = chunk if keeps_checksums % 8 == 7 else with_checksums(chunk)
    for loop in (replayed, verified, cleaned):
        assert loop(scanner, chunk, limit) == loop(scanner_source, chunk, limit)


def produced_batch(data: bytes) -> None:
    """Whatever the leader accepts can be read back, and has its largest timestamp in the header."""
    (codec, count, config_index), payload = split(data, 3)
    batch = raw_batch(payload, count + 1, _NOW_MS, attributes=codec % 5)
    stored = validate_records(memoryview(batch), _CONFIGS[config_index % len(_CONFIGS)], _NOW_MS)
    records = scan_batch(stored)
    records.validate(count, LONG_MAX, None)
    assert crc_ok(stored)
    assert read_header(stored).max_timestamp == records.max_timestamp


_RECORD_SEEDS = (*UNUSUAL_RECORDS.values(), random_records(random.Random(1), 2))
_BATCH_SEEDS = [bytes((codec, 1, 0)) + payload for codec, payload, is_valid in FRAMINGS.values() if is_valid]
_CHUNK_SEEDS = tuple(b"\x28\0" + b"".join(random_batches(random.Random(seed), 8)) for seed in range(6))
SCANNER_TARGETS = (
    Target("scanner", both_forms, (), tuple(b"\2\0\x09\1" + records for records in _RECORD_SEEDS)),
    Target("batch-scanner", both_forms_of_batch_loops, (), _CHUNK_SEEDS),
    Target("produced-batch", produced_batch, (KafkaError,), (*_BATCH_SEEDS, b"\0\1\0" + _RECORD_SEEDS[0])),
)
