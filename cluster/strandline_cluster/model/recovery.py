"""The records of a recovery from an older cluster store (design section 11).

After etcd is restored from a backup, the store can be older than what the brokers have already acted on.

A broker that finds the store older than its own view of the cluster *freezes* that view, and announces a `FrozenView` in
its Lease. The controller then starts a `Recovery` on the ClusterState. Both records are JSON in annotations.

For each kind of object, the controller chooses a *donor*: the broker that writes its newer copies back to the store.
Brokers do not write Topics, Users and the Cluster back, so the recovery is then *held* while those may still be old.

An *era* is the time between two recoveries. Resource versions are comparable only within one era.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import ACCESS_RULES, CLUSTER_STATE, GROUP, PARTITION_SET

ANNOTATION_RECOVERY: Final = f"{GROUP}/recovery"
ANNOTATION_RECOVER_FROM: Final = f"{GROUP}/recover-from"
"""On a Cluster: `<incident>/<broker id>`. The recovery follows that broker's history and waits for no missing broker."""
ANNOTATION_ACCEPT: Final = f"{GROUP}/accept"
"""On a Cluster: the incidents whose consequences an administrator accepts, separated by commas."""

WRITTEN_BACK_KINDS: Final = (PARTITION_SET, ACCESS_RULES, CLUSTER_STATE)
"""The kinds that donors write back, in this order."""


class Evidence(IntEnum):
    """Whether a frozen broker has itself seen that the store is older. Donors are among those with the highest value."""

    NONE = 0
    # The store was restored again while the view was frozen. The view may descend from the first restored copy.
    LATER = 1
    DIRECT = 2


@dataclass(frozen=True, slots=True)
class FrozenView:
    """A broker's announcement that it no longer follows the store."""

    era: int
    # Why the broker froze, as a clause for the Cluster's status.
    reason: str
    evidence: Evidence = Evidence.NONE
    # The recovery that the broker takes part in. Empty until it has seen one and has compared its view with the store.
    incident: str = ""
    # The resource version up to which the view has each of `WRITTEN_BACK_KINDS`. Empty if the broker has no view.
    versions: dict[str, int] = field(default_factory=dict)
    # The brokers that have replicas in the view.
    brokers: tuple[int, ...] = ()
    # The cluster id on the broker's volume. Empty if the volume is empty.
    cluster_id: str = ""
    # Why the broker's last step of the recovery failed.
    error: str = ""
    # The recovery in which the broker has written its copies of lost PartitionSets.
    wrote_lost_in: str = ""
    # A digest of the view's PartitionSets without the lost ones. Empty for a broker before format version 8.
    slices_digest: str = ""
    # The sum of the epochs in the view's copies of lost PartitionSets. Newer copies have a higher sum.
    lost_epochs: int = 0

    def rank(self, kind: str) -> tuple[int, Evidence, int]:
        """Return a sort key by which the view with the newest objects of a kind comes last."""
        return self.era, self.evidence, self.versions.get(kind, -1)

    @classmethod
    def parse(cls, text: str) -> FrozenView:
        """Read the result of `to_annotation`. Raises `MALFORMED`."""
        fields = json.loads(text)
        return cls(
            era=int(fields["era"]),
            reason=str(fields["reason"]),
            evidence=Evidence(fields["evidence"]),
            incident=str(fields["incident"]),
            versions={kind: int(version) for kind, version in fields["versions"].items()},
            brokers=tuple(map(int, fields["brokers"])),
            cluster_id=str(fields["clusterId"]),
            error=str(fields["error"]),
            wrote_lost_in=str(fields.get("wroteLostIn", "")),
            slices_digest=str(fields.get("slicesDigest", "")),
            lost_epochs=int(fields.get("lostEpochs", 0)),
        )

    def to_annotation(self) -> str:
        """Return the announcement as JSON."""
        fields: dict[str, Any] = {
            "era": self.era,
            "reason": self.reason,
            "evidence": self.evidence,
            "incident": self.incident,
            "versions": self.versions,
            "brokers": self.brokers,
            "clusterId": self.cluster_id,
            "error": self.error,
        }
        if self.wrote_lost_in:
            fields["wroteLostIn"] = self.wrote_lost_in
        if self.slices_digest:
            fields |= {"slicesDigest": self.slices_digest, "lostEpochs": self.lost_epochs}
        return json.dumps(fields, sort_keys=True)


class RecoveryPhase(StrEnum):
    """The progress of a recovery. The first three phases stop all other decisions of the controller.

    Gathering ──all brokers have announced──▶ Writing ──all kinds written, new era──▶ Held ──no difference──▶ Done
    Writing ──both histories may have acknowledged records──▶ Diverged ──`recover-from`──▶ Writing
    Gathering ──no broker has evidence, new era──▶ Done, or Held if an earlier hold has not ended
    Held or Done ──a broker freezes──▶ Gathering
    """

    GATHERING = "Gathering"
    WRITING = "Writing"
    DIVERGED = "Diverged"
    HELD = "Held"
    DONE = "Done"


class LostPhase(StrEnum):
    """The progress of a recovery that only writes lost PartitionSets back. Its own phase stays `Gathering`."""

    NONE = ""
    FREEZING = "Freezing"
    WRITING = "Writing"


class Donor(NamedTuple):
    """The broker that writes one kind back, and the era and resource version of the view for which it was chosen."""

    broker_id: int
    era: int
    version: int


@dataclass(frozen=True, slots=True)
class Hold:
    """What the donor knew about the objects that brokers do not write back."""

    # The spec of the Cluster in the donor's view, or None if the view had no Cluster.
    cluster_spec: dict[str, Any] | None = None
    # The credentials changed after the backup, so the Secret may contain revoked passwords.
    has_older_credentials: bool = False
    # The ClusterState has another UID than in the donor's view, so this cluster may be a clone.
    is_recreated: bool = False


@dataclass(frozen=True, slots=True)
class Recovery:
    """The current or last recovery. The default value describes a cluster that has never had one."""

    # The name of this recovery in `recover-from` and `accept`.
    incident: str = ""
    phase: RecoveryPhase = RecoveryPhase.DONE
    # The store's era. It rises, by any amount, when the brokers may follow the store again.
    era: int = 0
    # The highest era of any frozen view when this recovery began.
    view_era: int = 0
    donors: dict[str, Donor] = field(default_factory=dict)
    # The kinds that their donors have written back.
    written: tuple[str, ...] = ()
    # The brokers that share the donors' history. All other brokers are overruled.
    witnesses: tuple[int, ...] = ()
    # An administrator chose the history with `recover-from`.
    is_chosen: bool = False
    # In the phase `Diverged`, what both histories have changed.
    divergence: str = ""
    # Set from the write-back until the phase `Done`.
    hold: Hold | None = None
    # Set if the store is not older, but an administrator has asked for lost PartitionSets (design section 11.9).
    lost_phase: LostPhase = LostPhase.NONE
    # The annotation that this value was read from, for a compare-and-swap.
    stored_text: str = field(default="", compare=False, repr=False)

    @property
    def is_frozen(self) -> bool:
        """Whether the store still waits for the write-back."""
        return self.phase not in (RecoveryPhase.HELD, RecoveryPhase.DONE)

    @property
    def is_held(self) -> bool:
        """Whether the store is current again, but Topics, Users and the Cluster may still be old."""
        return self.phase is RecoveryPhase.HELD

    @property
    def due_kind(self) -> str:
        """The kind that is written back next."""
        return next((kind for kind in WRITTEN_BACK_KINDS if kind not in self.written), CLUSTER_STATE)

    @classmethod
    def parse(cls, text: str) -> Recovery:
        """Read the result of `to_annotation`, or an empty string. Raises `MALFORMED`."""
        if not text:
            return cls()
        fields = json.loads(text)
        hold = fields.get("hold")
        return cls(
            incident=str(fields["incident"]),
            phase=RecoveryPhase(fields["phase"]),
            era=int(fields["era"]),
            view_era=int(fields.get("viewEra", 0)),
            donors={kind: Donor(*map(int, donor)) for kind, donor in fields["donors"].items()},
            written=tuple(fields["written"]),
            witnesses=tuple(map(int, fields["witnesses"])),
            is_chosen=bool(fields["chosen"]),
            divergence=str(fields["divergence"]),
            hold=Hold(hold["clusterSpec"], hold["olderCredentials"], hold["recreated"]) if hold else None,
            lost_phase=LostPhase(fields.get("lostPhase", "")),
            stored_text=text,
        )

    def to_annotation(self) -> str:
        """Return the recovery as JSON."""
        fields: dict[str, Any] = {
            "incident": self.incident,
            "phase": self.phase,
            "era": self.era,
            "viewEra": self.view_era,
            "donors": self.donors,
            "written": self.written,
            "witnesses": self.witnesses,
            "chosen": self.is_chosen,
            "divergence": self.divergence,
        }
        if self.lost_phase:
            fields["lostPhase"] = self.lost_phase
        if self.hold is not None:
            fields["hold"] = {
                "clusterSpec": self.hold.cluster_spec,
                "olderCredentials": self.hold.has_older_credentials,
                "recreated": self.hold.is_recreated,
            }
        return json.dumps(fields, sort_keys=True)
