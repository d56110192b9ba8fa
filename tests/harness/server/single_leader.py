"""A fake replica manager that leads at most one partition."""

from __future__ import annotations

from uuid import UUID

from tests.harness.replica.tiered_support import KEYS

from strandline_broker.replica.partition import Partition


class Replicas:
    """A replica manager that leads one partition or none."""

    protects_compacted = True

    def __init__(self, *partitions: Partition) -> None:
        self._partitions = partitions

    def led(self, _keys: object = None) -> list[tuple[tuple[UUID, int], Partition]]:
        return [((KEYS.topic_id, 0), partition) for partition in self._partitions]
