"""What a view saves besides its objects, so that an older or lost store can be rebuilt from it (design section 11.5). Pure.

A *lost* object has disappeared from the store although Strandline never deletes it in that state. Brokers stop using it,
but keep its last version, because the deletion of a namespace would otherwise empty every saved view.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from strandline_cluster.model import ACCESS_RULES, NO_LEADER, PARTITION_SET, FrozenView
from strandline_cluster.model.lost_slices import LostSlice

_MAX_LOST_OBJECTS: Final = 50_000


class _LostObject(NamedTuple):
    encoded: bytes
    # None for AccessRules.
    topic_id: UUID | None
    # None unless this is a slice that clients could use.
    served: LostSlice | None


def has_never_run(spec: Mapping[str, Any]) -> bool:
    """Return whether a PartitionSet is as a restore from the bucket created it. Another attempt may delete it."""
    return all(
        state.get("recovering")
        and state.get("leader", NO_LEADER) == NO_LEADER
        and not state.get("isr")
        and not state.get("elr")
        for state in spec["partitions"]
    )


def _served_slice(encoded: bytes) -> LostSlice | None:
    """Describe a lost slice, or return None if clients could not use it before it was lost."""
    spec = orjson.loads(encoded)["spec"]
    if spec.get("deleting") or has_never_run(spec):
        return None
    return LostSlice(spec["topicName"], UUID(spec["topicId"]), spec["slice"], len(spec["partitions"]))


class Provenance:
    """A view's position in the store's history, its lost objects, and whether it is frozen."""

    def __init__(self) -> None:
        self.versions: dict[str, int] = {}
        """The resource version up to which the view has each kind."""
        self.frozen: FrozenView | None = None
        self.had_format_7 = False
        """Whether the cluster had format version 7 when the store was last known to be current."""
        self._lost: dict[str, dict[str, _LostObject]] = {PARTITION_SET: {}, ACCESS_RULES: {}}
        # The result of `served_slices`, until the lost objects change.
        self._served: tuple[LostSlice, ...] | None = None
        # The ids of the topics that lack slice 0 in that result, by name.
        self._lost_topic_ids: dict[str, UUID] = {}

    def lost(self, kind: str) -> list[bytes]:
        """Return the JSON of the lost objects of a kind, in the order of their loss."""
        return [lost.encoded for lost in self._lost[kind].values()]

    def lost_slice(self, name: str) -> bytes | None:
        """Return the JSON of a PartitionSet if it is lost."""
        lost = self._lost[PARTITION_SET].get(name)
        return lost.encoded if lost is not None else None

    def served_slices(self) -> tuple[LostSlice, ...]:
        """Return the lost slices that clients could use, in the order of their loss."""
        if self._served is None:
            slices = self._lost[PARTITION_SET].values()
            self._served = tuple(lost.served for lost in slices if lost.served is not None)
            self._lost_topic_ids = {
                lost.topic_name: lost.topic_id for lost in self._served if lost.slice_index == 0
            }
        return self._served

    def lost_topic_id(self, name: str) -> UUID | None:
        """Return the id of the last topic of this name that has lost its slice 0 while clients could use it."""
        if not self.served_slices():  # this call also brings `_lost_topic_ids` up to date
            return None
        return self._lost_topic_ids.get(name)

    def keep(self, kind: str, name: str, encoded: bytes, topic_id: UUID | None = None) -> None:
        """Record a lost object. At the limit, the one that was lost first is dropped."""
        objects = self._lost[kind]
        served = _served_slice(encoded) if kind == PARTITION_SET else None
        objects[name] = _LostObject(encoded, topic_id, served)
        self._served = None
        if len(objects) > _MAX_LOST_OBJECTS:
            del objects[next(iter(objects))]

    def forget(self, kind: str, name: str) -> None:
        """Drop the record of an object that exists again."""
        if name in self._lost.get(kind, {}):
            del self._lost[kind][name]
            self._served = None

    def forget_kind(self, kind: str) -> None:
        """Drop all lost objects of a kind."""
        self._lost[kind].clear()
        self._served = None

    def forget_purged(self, topic_ids: Collection[UUID]) -> None:
        """Drop the slices of purged topics. A view may see their deletion before it sees the purge."""
        slices = self._lost[PARTITION_SET]
        self._lost[PARTITION_SET] = {
            name: lost for name, lost in slices.items() if lost.topic_id not in topic_ids
        }
        if len(self._lost[PARTITION_SET]) < len(slices):
            self._served = None

    def encode_position(self) -> bytes:
        """Return the field `position` of the saved view and of each appended change."""
        frozen = self.frozen.to_annotation() if self.frozen is not None else ""
        return orjson.dumps({"versions": self.versions, "frozen": frozen, "hadFormat7": self.had_format_7})

    def encode_lost(self) -> dict[str, list[bytes]]:
        """Return the field `lost` of the saved view. Appended changes need none, because they list their deletions."""
        return {kind: self.lost(kind) for kind in self._lost}

    def load(self, saved: Mapping[str, Any]) -> None:
        """Read the fields of a saved view or of an appended change, if it has them. Raises `MALFORMED`."""
        position = saved.get("position")
        if position:
            self.versions = dict(position["versions"])
            self.frozen = FrozenView.parse(position["frozen"]) if position["frozen"] else None
            self.had_format_7 = position["hadFormat7"]
        for kind, objects in saved.get("lost", {}).items():
            for obj in objects:
                topic_id = UUID(obj["spec"]["topicId"]) if kind == PARTITION_SET else None
                self.keep(kind, obj["metadata"]["name"], orjson.dumps(obj), topic_id)
