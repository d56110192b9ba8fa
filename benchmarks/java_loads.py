"""The loads that Java clients put on a cluster of three brokers."""

from typing import NamedTuple

from benchmarks.java_clients import Shape


class Load(NamedTuple):
    """The clients of one topic, and the rate of all producers together."""

    name: str
    records_per_s: int
    shape: Shape


_ONE_PRODUCER = Shape(partitions=100, producers=1, groups=1, members=1, value_bytes=1000)
QUIET = Load("quiet", 100, Shape(partitions=12, producers=5, groups=2, members=2))
SERVICES = Load("services", 300, Shape(partitions=24, producers=20, groups=3, members=3))
STEADY = Load("steady", 2000, _ONE_PRODUCER._replace(partitions=6))
HEAVY = Load("heavy", 10_000, _ONE_PRODUCER)
WIDE = Load("wide", 500, _ONE_PRODUCER)
WIDER = Load("wider", 2000, _ONE_PRODUCER._replace(partitions=1000))
PEAK = Load("peak", 1_000_000_000, _ONE_PRODUCER._replace(partitions=24))
"""All records are due at once, so the producer sends as fast as the cluster accepts them."""


def describe(*loads: Load) -> str:
    """Return a Markdown list of the loads."""
    return "\n".join(
        f"- *{name}*: {records_per_s:,} records of {shape.value_bytes:,} bytes a second, with {shape.partitions} "
        f"partitions, {_count(shape.producers, 'producer')} and {_count(shape.groups, 'consumer group')}"
        for name, records_per_s, shape in loads
    )


def _count(number: int, noun: str) -> str:
    return f"one {noun}" if number == 1 else f"{number} {noun}s"
