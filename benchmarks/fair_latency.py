"""Decides which of Kafka's latencies the pages may show.

A JVM that still compiles, or whose threads wait for a processor, is slower than the Kafka that people run. A latency
from such a run would favor Strandline, so it is left out. It stays if Kafka beats either sync mode in spite of that.
"""

import math
import re
from dataclasses import replace

from benchmarks.experiment import KAFKA, Values
from benchmarks.results import Results
from benchmarks.warm_kafka import MAX_BUSY_PERCENT, WARM_JIT_PERCENT

_LATENCY_KEY = re.compile(r"(?P<load_prefix>.*)p\d+_ms")


def without_unfair_latencies(results: Results) -> Results:
    """Return a copy of the results, in which Kafka's columns lack those latencies."""
    fair = {name: dict(columns) for name, columns in results.items()}
    for columns in fair.values():
        if kafka := columns.get(KAFKA.label):
            ours = [column.values for label, column in columns.items() if label != KAFKA.label]
            shown = {key: value for key, value in kafka.values.items() if _is_shown(key, kafka.values, ours)}
            columns[KAFKA.label] = replace(kafka, values=shown)
    return fair


def _is_shown(key: str, kafka: Values, ours: list[Values]) -> bool:
    latency = _LATENCY_KEY.fullmatch(key)
    if latency is None:
        return True
    prefix = latency["load_prefix"]
    is_warm = kafka.get(f"{prefix}jit_percent", math.inf) < WARM_JIT_PERCENT
    has_idle_time = kafka.get(f"{prefix}machine_percent", math.inf) <= MAX_BUSY_PERCENT
    does_kafka_win = any(kafka[key] < values[key] for values in ours if key in values)
    return (is_warm and has_idle_time) or does_kafka_win
