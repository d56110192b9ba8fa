"""The annotations that report lost PartitionSets, and the topics that an administrator has given up.

A lost slice disappeared from the store while clients used it, for example because a user deleted it with
`kubectl`. The records are still on the volumes, and each broker keeps the slice's last version. A loss is handled in these
steps (docs/design/cluster.md#lost-objects):

1. Each broker announces the lost slices of which it has a copy, as a `LossReport` in its Lease.
2. The controller reports the partitions as lost, and creates no empty topic in their place.
3. An administrator either lets the brokers *write back* their copies, or *abandons* the topic. The ClusterState lists the
   ids of abandoned topics, and brokers no longer report those.
"""

import json
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple
from uuid import UUID

from strandline_cluster.model.objects import GROUP, MALFORMED

ANNOTATION_LOST_SLICES: Final = f"{GROUP}/lost-slices"
"""On a Lease: the broker's `LossReport`."""
ANNOTATION_ABANDONED_TOPICS: Final = f"{GROUP}/abandoned-topics"
"""On the ClusterState: the ids of the abandoned topics (`format_abandoned`)."""
ANNOTATION_WRITTEN_BACK: Final = f"{GROUP}/written-back"
"""On a PartitionSet: the name of the recovery (its incident) in which a broker wrote the slice back."""

MAX_ABANDONED_TOPICS: Final = 2_000
"""The ClusterState lists only this many of the most recently abandoned topics."""
# Every renewal of a Lease repeats the report, so its size is limited.
_MAX_REPORT_CHARACTERS: Final = 16_000
# The approximate size of one slice in the report, without the topic's name: the topic id, two numbers and punctuation.
_ROW_CHARACTERS: Final = 50


class LostSlice(NamedTuple):
    """A lost PartitionSet of a topic that clients could use."""

    topic_name: str
    topic_id: UUID
    slice_index: int
    """The position of the slice among the topic's slices, from 0."""
    partition_count: int
    """The number of partitions in this slice, not in the whole topic."""


@dataclass(frozen=True, slots=True)
class LossReport:
    """The lost slices of which a broker has a copy."""

    # The UID of the ClusterState in the broker's view. A Lease can outlive its cluster, and the UID keeps its report from
    # being applied to a new cluster of the same name.
    state_uid: str = ""
    slices: tuple[LostSlice, ...] = ()
    # The number of partitions in the lost slices that did not fit into the report.
    omitted_partitions: int = 0

    @classmethod
    def of(cls, state_uid: str, lost: Iterable[LostSlice], abandoned: Collection[UUID]) -> LossReport:
        """Build a broker's report from its lost slices, leaving out those of `abandoned` topics.

        The report lists slices until it reaches its size limit. Of the remaining slices, it only counts the partitions.
        """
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
    """Read the result of `LossReport.to_annotation`.

    A malformed report counts as empty. Raising an error would make the broker's whole Lease unreadable. Results are cached,
    because every renewal of the Lease repeats the same text.
    """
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
