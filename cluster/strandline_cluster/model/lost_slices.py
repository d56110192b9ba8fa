"""The records of PartitionSets that have disappeared from the store without a deletion (design section 11.9).

Each broker announces a `LossReport` in its Lease. The ClusterState lists the lost topics that were given up.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple
from uuid import UUID

from strandline_cluster.model.objects import GROUP, MALFORMED

ANNOTATION_LOST_SLICES: Final = f"{GROUP}/lost-slices"
ANNOTATION_ABANDONED_TOPICS: Final = f"{GROUP}/abandoned-topics"
ANNOTATION_WRITTEN_BACK: Final = f"{GROUP}/written-back"
"""On a PartitionSet: the incident in which a broker created it again."""

MAX_ABANDONED_TOPICS: Final = 2_000
# Every renewal of a Lease repeats the report, so its size is limited.
_MAX_REPORT_CHARACTERS: Final = 16_000
_ROW_CHARACTERS: Final = 50  # without the topic's name


class LostSlice(NamedTuple):
    """A lost PartitionSet of a topic that clients could use."""

    topic_name: str
    topic_id: UUID
    slice_index: int
    partition_count: int


@dataclass(frozen=True, slots=True)
class LossReport:
    """The lost slices of which a broker has a copy."""

    # The UID of the ClusterState in the broker's view. A Lease can outlive its cluster.
    state_uid: str = ""
    slices: tuple[LostSlice, ...] = ()
    # The number of partitions in the lost slices that did not fit into the report.
    omitted_partitions: int = 0

    @classmethod
    def of(cls, state_uid: str, lost: Iterable[LostSlice], abandoned: Collection[UUID]) -> LossReport:
        """Return the report of as many slices as fit, except those of abandoned topics."""
        listed: list[LostSlice] = []
        omitted_partitions = 0
        characters = 0
        for lost_slice in lost:
            if lost_slice.topic_id in abandoned:
                continue
            characters += len(lost_slice.topic_name) + _ROW_CHARACTERS
            if characters <= _MAX_REPORT_CHARACTERS:
                listed.append(lost_slice)
            else:
                omitted_partitions += lost_slice.partition_count
        return cls(state_uid, tuple(listed), omitted_partitions) if listed else NO_LOSSES

    def to_annotation(self) -> str:
        """Return the report as JSON, or an empty string if nothing is lost."""
        if not self.slices:
            return ""
        rows = [(name, topic_id.hex, index, count) for name, topic_id, index, count in self.slices]
        fields = {"state": self.state_uid, "slices": rows, "omitted": self.omitted_partitions}
        return json.dumps(fields, separators=(",", ":"))


NO_LOSSES: Final = LossReport()


@lru_cache(maxsize=16)
def parse_loss_report(text: str) -> LossReport:
    """Read the result of `LossReport.to_annotation`. A malformed report counts as none, so that its Lease stays valid."""
    if not text:
        return NO_LOSSES
    try:
        fields = json.loads(text)
        slices = tuple(
            LostSlice(str(name), UUID(topic_id), int(index), int(count))
            for name, topic_id, index, count in fields["slices"]
        )
        return LossReport(str(fields["state"]), slices, int(fields["omitted"]))
    except MALFORMED:
        return NO_LOSSES


@lru_cache(maxsize=16)
def parse_abandoned(text: str) -> tuple[UUID, ...]:
    """Read the result of `format_abandoned`. A malformed list counts as empty, so its topics are reported again."""
    try:
        return tuple(map(UUID, text.split()))
    except ValueError:
        return ()


def format_abandoned(topic_ids: Iterable[UUID]) -> str:
    """Return the ids of abandoned topics as the value of their annotation."""
    return " ".join(topic_id.hex for topic_id in topic_ids)
