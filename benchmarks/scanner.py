"""Prints the CPU time per record that each form of the scanner needs for validation: `python -m benchmarks.scanner`."""

import statistics
import time
import timeit

from strandline_protocol import scanner, scanner_source
from strandline_protocol.batch import HEADER_SIZE, Record, build_batch

_NOW_MS = 1_700_000_000_000
_COUNT = 625
_RECORDS = {
    "100 bytes": Record(value=bytes(100)),
    "100 bytes, a key and two headers": Record(
        key=bytes(16), value=bytes(100), headers=(("trace", bytes(8)),) * 2
    ),
}


def ns_per_record(form: type[scanner.Scanner], record: Record) -> float:
    batch = memoryview(
        build_batch(record._replace(timestamp=_NOW_MS + index // 100) for index in range(_COUNT))
    )
    timer = timeit.Timer(
        lambda: form(batch, HEADER_SIZE, len(batch), _COUNT, _NOW_MS).validate(_COUNT - 1, 2 * _COUNT, None),
        timer=time.thread_time,
    )
    calls, _ = timer.autorange()
    return 1e9 * statistics.median(timer.repeat(5, calls)) / calls / _COUNT


if __name__ == "__main__":
    print("| records | compiled, ns | uncompiled, ns |\n|---|---|---|")
    for title, record in _RECORDS.items():
        compiled = (
            f"{ns_per_record(scanner.Scanner, record):.0f}" if scanner.IS_COMPILED else "run `make scanner`"
        )
        print(f"| {title} | {compiled} | {ns_per_record(scanner_source.Scanner, record):,.0f} |")
