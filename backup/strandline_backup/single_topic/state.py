"""Identifies the state of a topic that a copy has read from a bucket, so that an interrupted copy continues with it.

Each run of the command restores a new temporary cluster, and the bucket may have moved on between two runs. A copy that
continued with a later state would mix two times, and could split transactions. The copy's setting `mirror.source`
therefore has the id of a `RestoredState` instead of a cluster id. The topic is created with that setting, so no
interruption can leave records without it.
"""

import hashlib
import re
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.planning import RestorePlan
from strandline_cluster.validation.quantity import format_time, parse_time_ms

_ID: Final = re.compile(r"bucket=(.+)\+asOf=(.+)\+time=(.+)\+state=([0-9a-f]+)")
_DIGEST_CHARACTERS: Final = 12


class RestoredState(NamedTuple):
    """One topic of a cluster in a bucket, at one time."""

    cluster_id: UUID
    as_of_ms: int
    """A time at which the bucket had this state, in whole seconds."""
    time: str
    """The time of the restore point, tail, flush or last upload, in RFC 3339."""
    digest: str
    """A hash of the topic's id, the exact time, and the offsets at which its partitions start and end."""

    @classmethod
    def of(cls, plan: RestorePlan, as_of_ms: int) -> RestoredState:
        """Return the state that a plan of one topic restores."""
        (topic,) = plan.topics.topics
        time_ms = plan.basis.restored_at_ms
        assert time_ms is not None, "only a plan without records has no time"
        ranges = [(part.manifest.log_start, part.manifest.end_offset) for part in topic.partitions]
        digest = hashlib.sha256(f"{topic.keys.topic_id} {time_ms} {ranges}".encode()).hexdigest()
        whole_seconds_ms = as_of_ms - as_of_ms % 1000
        return cls(
            plan.source.cluster_id, whole_seconds_ms, format_time(time_ms), digest[:_DIGEST_CHARACTERS]
        )

    @classmethod
    def parse(cls, text: str) -> RestoredState | None:
        """Return the state with this `id`, or None for any other text, such as the id of a cluster."""
        match = _ID.fullmatch(text)
        if match is None:
            return None
        try:
            return cls(UUID(match[1]), parse_time_ms(match[2]), match[3], match[4])
        except ValueError, OverflowError:
            return None

    @property
    def id(self) -> str:
        """The text that precedes the slash in `mirror.source`."""
        return (
            f"bucket={self.cluster_id}+asOf={format_time(self.as_of_ms)}+time={self.time}+state={self.digest}"
        )

    def is_restored_by(self, plan: RestorePlan) -> bool:
        """Return whether a plan restores exactly this state."""
        return self.of(plan, self.as_of_ms) == self
