"""What a view saves besides its objects, so that an older or lost store can be rebuilt from it (design section 11.5). Pure.

A *lost* object has disappeared from the store although Strandline never deletes it in that state. Brokers stop using it,
but keep its last version, because the deletion of a namespace would otherwise empty every saved view.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from strandline_cluster.model import ACCESS_RULES, PARTITION_SET, FrozenView

_MAX_LOST_OBJECTS: Final = 50_000


class _LostObject(NamedTuple):
    encoded: bytes
    # None for AccessRules.
    topic_id: UUID | None


class Provenance:
    """A view's position in the store's history, its lost objects, and whether it is frozen."""

    def __init__(self) -> None:
        self.versions: dict[str, int] = {}
        """The resource version up to which the view has each kind."""
        self.frozen: FrozenView | None = None
        self.had_format_7 = False
        """Whether the cluster had format version 7 when the store was last known to be current."""
        self._lost: dict[str, dict[str, _LostObject]] = {PARTITION_SET: {}, ACCESS_RULES: {}}

    def lost(self, kind: str) -> list[bytes]:
        """Return the JSON of the lost objects of a kind, in the order of their loss."""
        return [lost.encoded for lost in self._lost[kind].values()]

    def lost_slice(self, name: str) -> bytes | None:
        """Return the JSON of a PartitionSet if it is lost."""
        lost = self._lost[PARTITION_SET].get(name)
        return lost.encoded if lost is not None else None

    def keep(self, kind: str, name: str, encoded: bytes, topic_id: UUID | None = None) -> None:
        """Record a lost object. At the limit, the one that was lost first is dropped."""
        objects = self._lost[kind]
        objects[name] = _LostObject(encoded, topic_id)
        if len(objects) > _MAX_LOST_OBJECTS:
            del objects[next(iter(objects))]

    def forget(self, kind: str, name: str) -> None:
        """Drop the record of an object that exists again."""
        if kind in self._lost:
            self._lost[kind].pop(name, None)

    def forget_kind(self, kind: str) -> None:
        """Drop all lost objects of a kind."""
        self._lost[kind].clear()

    def forget_purged(self, topic_ids: Collection[UUID]) -> None:
        """Drop the slices of purged topics. A view may see their deletion before it sees the purge."""
        slices = self._lost[PARTITION_SET]
        self._lost[PARTITION_SET] = {
            name: lost for name, lost in slices.items() if lost.topic_id not in topic_ids
        }

    def encode_position(self) -> bytes:
        """Return the field `position` of the saved view and of each appended change."""
        frozen = self.frozen.to_annotation() if self.frozen is not None else ""
        return orjson.dumps({"versions": self.versions, "frozen": frozen, "hadFormat7": self.had_format_7})

    def encode_lost(self) -> dict[str, list[bytes]]:
        """Return the field `lost` of the saved view. Appended changes need none, because they list their deletions."""
        return {kind: self.lost(kind) for kind in self._lost}

    def load(self, saved: Mapping[str, Any]) -> None:
        """Read the fields of a saved view or of an appended change, if it has them. Raises `MALFORMED`."""
        if position := saved.get("position"):
            self.versions = dict(position["versions"])
            self.frozen = FrozenView.parse(position["frozen"]) if position["frozen"] else None
            self.had_format_7 = position["hadFormat7"]
        for kind, objects in saved.get("lost", {}).items():
            for obj in objects:
                topic_id = UUID(obj["spec"]["topicId"]) if kind == PARTITION_SET else None
                self.keep(kind, obj["metadata"]["name"], orjson.dumps(obj), topic_id)
