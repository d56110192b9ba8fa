"""What a broker saves with its view, so that the cluster store can be rebuilt from it. This module does no I/O.

Each broker saves its view on its volume. If the store is restored from an old backup or loses objects, the brokers write
their copies back (docs/design/cluster.md#the-newest-view-is-written-back and docs/design/cluster.md#lost-objects). That
needs two things besides the current objects, and `Provenance` holds both:

- The view's *position*: how far it has followed the store, and whether it has stopped following (is *frozen*). The
  positions of all brokers show which view is the newest.
- The *lost objects*, each of which has disappeared from the store although Strandline never deletes it in that state.
  For example, deleting the namespace removes the slices of topics that are in use. Brokers stop using a lost object, but
  keep its last version. Otherwise every view would follow the deletion, and no copy would be left.

A saved view consists of a full copy, followed by appended changes. `ClusterCache` includes the results of `encode_position`
and `encode_lost` in them, and passes them to `load` when it reads them again.

Deleted AccessRules of Kafka clients are kept for a minute, and are written back only if the ClusterState was deleted too.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from strandline_cluster.model import ACCESS_RULES, NO_LEADER, PARTITION_SET, FrozenView
from strandline_cluster.model.lost_slices import LostSlice

# The number of lost objects that are kept of each kind.
_MAX_LOST_OBJECTS: Final = 50_000


class _LostObject(NamedTuple):
    """The last version of a lost PartitionSet or AccessRules object."""

    encoded: bytes
    """The object's JSON."""
    topic_id: UUID | None
    """The topic of a slice, or None for AccessRules."""
    served: LostSlice | None
    """The description of a slice whose partitions clients could use. None for other slices and for AccessRules."""


def has_never_run(spec: Mapping[str, Any]) -> bool:
    """Return whether the `spec` of a PartitionSet is still as a restore from the bucket created it.

    Such partitions are recovering and have never had a leader, so no client has used them. A repeated restore may delete
    the slice, and its disappearance is therefore not reported as a loss.
    """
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
        """For each kind, the store's resource version up to which the view has applied all changes."""
        self.frozen: FrozenView | None = None
        """What the broker announces about its frozen view, or None while the view follows the store."""
        # The lost objects by kind and name. Each inner dict is in the order of loss.
        self._lost: dict[str, dict[str, _LostObject]] = {PARTITION_SET: {}, ACCESS_RULES: {}}
        # The cached result of `served_slices`. Every change of the lost objects resets it to None.
        self._served: tuple[LostSlice, ...] | None = None
        # The id of each topic whose slice 0 is in that result, by topic name. It is rebuilt together with `_served`.
        self._lost_topic_ids: dict[str, UUID] = {}

    def lost(self, kind: str) -> list[bytes]:
        """Return the JSON of the lost objects of a kind, in the order of their loss."""
        return [lost.encoded for lost in self._lost[kind].values()]

    def lost_slice(self, name: str) -> bytes | None:
        """Return the JSON of a PartitionSet if it is lost."""
        lost = self._lost[PARTITION_SET].get(name)
        return lost.encoded if lost is not None else None

    def served_slices(self) -> tuple[LostSlice, ...]:
        """Return the lost slices that clients could use, in the order of their loss.

        These are the losses that the broker reports. Slices of a deleted topic, or of a restore that has not started, are
        left out.
        """
        if self._served is None:
            slices = self._lost[PARTITION_SET].values()
            self._served = tuple(lost.served for lost in slices if lost.served is not None)
            self._lost_topic_ids = {
                lost.topic_name: lost.topic_id for lost in self._served if lost.slice_index == 0
            }
        return self._served

    def lost_topic_id(self, name: str) -> UUID | None:
        """Return the id of the topic with this name if its first slice is among `served_slices`, and otherwise None.

        A view has no topic without its first slice, so this tells a lost topic from one that does not exist. If several
        topics of this name were lost, the result is the id of the last one.
        """
        if not self.served_slices():  # this call also brings `_lost_topic_ids` up to date
            return None
        return self._lost_topic_ids.get(name)

    def keep(self, kind: str, name: str, encoded: bytes, topic_id: UUID | None = None) -> None:
        """Record that an object is lost. `encoded` is the JSON of its last version, and `topic_id` is the topic of a slice.

        Above `_MAX_LOST_OBJECTS`, the object of this kind that was lost first is dropped.
        """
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
        """Drop the slices of topics whose data was purged on purpose.

        A purge is recorded on the ClusterState, and watches have no order across kinds. A view may therefore see the slices
        disappear first, and take them for lost until it sees the purge.
        """
        slices = self._lost[PARTITION_SET]
        self._lost[PARTITION_SET] = {
            name: lost for name, lost in slices.items() if lost.topic_id not in topic_ids
        }
        if len(self._lost[PARTITION_SET]) < len(slices):
            self._served = None

    def encode_position(self) -> bytes:
        """Return the field `position` of the saved view and of each appended change."""
        frozen = self.frozen.to_annotation() if self.frozen is not None else ""
        return orjson.dumps({"versions": self.versions, "frozen": frozen})

    def encode_lost(self) -> dict[str, list[bytes]]:
        """Return the field `lost` of the saved view: the JSON of the lost objects, by kind.

        An appended change needs no such field. It lists the objects that it deletes, from which the losses follow.
        """
        return {kind: self.lost(kind) for kind in self._lost}

    def load(self, saved: Mapping[str, Any]) -> None:
        """Read the fields of a saved view or of an appended change, if it has them. Raises `MALFORMED`."""
        position = saved.get("position")
        if position:
            self.versions = dict(position["versions"])
            self.frozen = FrozenView.parse(position["frozen"]) if position["frozen"] else None
        for kind, objects in saved.get("lost", {}).items():
            for obj in objects:
                topic_id = UUID(obj["spec"]["topicId"]) if kind == PARTITION_SET else None
                self.keep(kind, obj["metadata"]["name"], orjson.dumps(obj), topic_id)
