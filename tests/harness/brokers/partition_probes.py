"""Attaches probes (`replica.probe`) to the partitions of all brokers in this process, and has the common faults."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from tests.harness.mutation.patching import patched

from strandline_broker.replica import manager
from strandline_broker.replica.partition import Partition
from strandline_broker.replica.probe import PartitionProbe
from strandline_protocol.errors import ErrorCode, KafkaError

_EVENTS = [name for name in dir(PartitionProbe) if not name.startswith("_")]


class _ProbeGroup(PartitionProbe):
    """Passes each event to those of its probes that override the event's method, oldest probe first."""

    def __init__(self) -> None:
        self.probes: tuple[PartitionProbe, ...] = ()

    def set_probes(self, probes: tuple[PartitionProbe, ...]) -> None:
        self.probes = probes
        for event in _EVENTS:
            default = getattr(PartitionProbe, event)
            methods = [
                getattr(probe, event) for probe in probes if getattr(type(probe), event) is not default
            ]
            if methods:
                setattr(self, event, partial(_call_all, methods))
            else:
                vars(self).pop(event, None)


def _call_all(methods: list[Callable[..., Any]], *arguments: Any, **keywords: Any) -> Any:
    """Call every method, and return the first result that injects a fault, or else the last result."""
    fault = None
    for method in methods:
        result = method(*arguments, **keywords)
        fault = fault or result
    return fault


_group = _ProbeGroup()


@contextlib.contextmanager
def probed(*probes: PartitionProbe) -> Iterator[None]:
    """Call the probes for every partition that is opened in the block."""
    with patched([(manager, "Partition", partial(Partition, probe=_group))]), injected(*probes):
        yield


@contextlib.contextmanager
def injected(*probes: PartitionProbe) -> Iterator[None]:
    """Add probes for a part of an enclosing `probed` block. They also apply to the partitions that are already open."""
    assert manager.Partition is not Partition, "the partitions must be opened in a `probed` block"
    _group.set_probes((*_group.probes, *probes))
    try:
        yield
    finally:
        _group.set_probes(tuple(probe for probe in _group.probes if probe not in probes))


@dataclass(eq=False)
class RejectedAppends(PartitionProbe):
    """Rejects every batch of a topic."""

    topic: str
    message: str
    code: ErrorCode = ErrorCode.KAFKA_STORAGE_ERROR

    def before_stage(self, partition: Partition) -> None:
        if partition.topic == self.topic:
            raise KafkaError(self.code, self.message)


@dataclass(eq=False)
class StuckHighWatermark(PartitionProbe):
    """Commits no record of a topic."""

    topic: str

    def holds_high_watermark(self, partition: Partition) -> bool:
        return partition.topic == self.topic
