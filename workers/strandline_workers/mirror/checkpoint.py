"""The *checkpoint* of a partition: what a copier must remember about it across restarts.

After a restart, the copier must know how far it got and whether the source still has the same history. The copier has no
disk, so it commits each checkpoint as a consumer group's offset in the target. `Checkpoint.offset` is the committed offset,
and the other fields are JSON in that offset's metadata (docs/formats.md).

Some fields serve special cases. The *final* checkpoint records the state at the topic's promotion. A *topic copy*
(`strandline topics copy`) copies a topic once, up to a fixed offset, instead of following it.
"""

import json
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final, NamedTuple

from strandline_cluster.validation.quantity import MAX_TIME_MS
from strandline_workers.mirror.spec import Selector
from strandline_workers.mirror.status import Problem, Reason

_MAX_MESSAGE_CHARACTERS: Final = 400
_MAX_NUMBER: Final = (1 << 63) - 1


class Checkpoint(NamedTuple):
    """The state of one partition. None means unknown. Times are the copier's wall clock."""

    offset: int = 0
    """The target had committed the records below this offset."""
    epoch: int | None = None
    """The newest source epoch that the copier may have appended. It is stored before that epoch's first batch."""
    epoch_start: int | None = None
    """The first offset of `epoch` that the copier saw."""
    first_offset: int | None = None
    """Records from this offset on must be copied. Until it is set, an empty target starts wherever the source does."""
    complete_ms: int | None = None
    """The target has every record that the source had at this time, or the first pass began at this time."""
    source_end: int | None = None
    """The last known end offset of the source."""
    observed_ms: int | None = None
    """When the source last reported `source_end`."""
    changed_ms: int | None = None
    """When the source first reported `source_end`."""
    saved_ms: int | None = None
    """When a copier committed this checkpoint."""
    cut: int | None = None
    """The fixed offset at which a topic copy stops. None for a mirror, which keeps following its source."""
    expired_below: int | None = None
    """The source's own settings explain why the target has no records below this offset."""
    missing_below: int | None = None
    """Set while the source retains records below this offset that the target has deleted."""
    tombstone_gap: int | None = None
    """A topic copy with `allow_incomplete` may lack tombstones from this offset on."""
    problem: Problem | None = None
    """Why the partition is stalled."""
    request: Selector | None = None
    """Only in `PROMOTIONS_GROUP`: the topic is promoted together with all others that have an equal request."""
    final: bool = False
    """Whether this checkpoint was written immediately before `mirror.promoted`. The fields below apply only then."""
    forced: bool = False
    """Whether the promotion was forced."""
    groups_copied: bool = False
    """Whether the promotion has copied the group offsets."""
    open_transaction: int | None = None
    """The first offset of the oldest transaction that was open at the promotion."""
    differences: tuple[str, ...] | None = None
    """Only for partition 0: the topic's differences at the promotion, as far as they fit."""
    omitted_differences: int | None = None
    """The number of differences that did not fit."""

    def with_differences(self, differences: Sequence[str], max_characters: int) -> Checkpoint:
        """Return the checkpoint with the first differences that fit, and with the number of the others."""
        running_sizes = accumulate(len(json.dumps(text)) + 1 for text in differences)
        fitting_count = sum(size <= max_characters for size in running_sizes)
        return self._replace(
            differences=tuple(differences[:fitting_count]) or None,
            omitted_differences=len(differences) - fitting_count or None,
        )


_FLAGS: Final = ("final", "forced", "groups_copied")
_NUMBERS: Final = tuple(
    name
    for name in Checkpoint._fields
    if name not in (*_FLAGS, "offset", "problem", "request", "differences")
)


def encode(checkpoint: Checkpoint, topic_id: str) -> str:
    """Return the metadata of the committed offset. `topic_id` is the id of the target topic."""
    fields: dict[str, Any] = {
        name: value
        for name, value in checkpoint._asdict().items()
        if value is not None and value is not False
    }
    del fields["offset"]
    if checkpoint.problem is not None:
        fields["problem"] = checkpoint.problem.reason, checkpoint.problem.message[:_MAX_MESSAGE_CHARACTERS]
    return json.dumps({"topic_id": topic_id, **fields}, separators=(",", ":"))


def decode(offset: int, metadata: str, topic_id: str) -> Checkpoint | None:
    """Return a checkpoint, or None if another program wrote the offset or the topic was created again."""
    try:
        stored = json.loads(metadata)
        if stored["topic_id"] != topic_id:
            return None
        fields: dict[str, Any] = {name: _number(name, stored[name]) for name in _NUMBERS if name in stored}
        fields |= {name: stored.get(name) is True for name in _FLAGS}
        if "problem" in stored and stored["problem"][0] in list(Reason):
            fields["problem"] = Problem(Reason(stored["problem"][0]), str(stored["problem"][1]))
        if "differences" in stored:
            fields["differences"] = tuple(map(str, stored["differences"]))
        if "request" in stored:
            text, is_prefix, force = stored["request"]
            fields["request"] = Selector(str(text), is_prefix is True, force is True)
    except ValueError, TypeError, LookupError, OverflowError, RecursionError:
        return None
    return Checkpoint(offset, **fields)


def _number(name: str, value: Any) -> int:
    """Return the value of a numeric field. Raises ValueError if it is out of range."""
    number = int(value)
    limit = MAX_TIME_MS if name.endswith("_ms") else _MAX_NUMBER
    if not -1 <= number <= limit:
        raise ValueError(name)
    return number
