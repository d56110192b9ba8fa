"""The records through which the brokers and the controller repair a cluster store that has gone back in time.

After etcd is restored from a backup, the store can be older than what the brokers have already acted on. It may, for
example, list a broker as in sync that has since fallen behind, and electing that broker would lose records. Each broker
keeps its own view, so the brokers can repair the store:

1. A broker that finds the store older than its view *freezes* the view, which means that it stops applying the store's
   changes. It announces that with a `FrozenView` in its Lease, and the other brokers then freeze too.
2. The controller starts a `Recovery` on the ClusterState, and waits for the announcements.
3. For each kind of object, the controller chooses a donor, the broker with the newest copies. The donors write their
   copies back to the store.
4. The brokers follow the store again. They do not write back the Cluster, Topics and Users, and applying old versions of
   those could undo the repair. The recovery is therefore *held* until those objects agree with the repaired state, or until
   an administrator accepts the differences.

An administrator's approval must name the incident, so that an old approval in Git does not apply to a later recovery. A
restored store issues the same resource versions again, so versions are comparable only within one era.

The same records serve a smaller repair. If an otherwise current store has lost slices, the brokers can write just those
back (`LostPhase`).

Both records are stored as JSON in annotations. See docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one.
"""

import json
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import ACCESS_RULES, CLUSTER_STATE, GROUP, PARTITION_SET

ANNOTATION_RECOVERY: Final = f"{GROUP}/recovery"
ANNOTATION_RECOVER_FROM: Final = f"{GROUP}/recover-from"
"""An administrator sets this on a Cluster to decide which broker's view is right.

The value is `<incident>/<broker id>`. The recovery then follows that broker's history and stops waiting for missing
brokers.
"""
ANNOTATION_ACCEPT: Final = f"{GROUP}/accept"
"""On a Cluster: the incidents whose consequences an administrator accepts, separated by commas."""

WRITTEN_BACK_KINDS: Final = (PARTITION_SET, ACCESS_RULES, CLUSTER_STATE)
"""The kinds that donors write back, in this order."""


class Evidence(IntEnum):
    """How a frozen broker knows that the store is older. Donors are chosen among the brokers with the highest value."""

    # The broker has seen no sign itself. It froze because another broker or the controller announced a recovery.
    NONE = 0
    # The broker saw a sign only after it had compared its whole frozen view with the store and found none, so the store was
    # restored a second time. This ranks below `DIRECT`, because the view may descend from the first restored copy.
    LATER = 1
    # The broker itself found the store older than its view, at the latest in that comparison.
    DIRECT = 2


@dataclass(frozen=True, slots=True)
class FrozenView:
    """A broker's announcement that it no longer follows the store."""

    # The era in which the view last followed the store.
    era: int
    # Why the broker froze, as a clause for the Cluster's status.
    reason: str
    evidence: Evidence = Evidence.NONE
    # The recovery that the broker takes part in. Empty until it has seen one and has compared its view with the store.
    incident: str = ""
    # For each of `WRITTEN_BACK_KINDS`, the resource version up to which the view has seen the store's changes. Empty if the
    # broker has no view, for example because its volume is empty.
    versions: dict[str, int] = field(default_factory=dict)
    # The brokers that have replicas in the view. The controller waits for their announcements too.
    brokers: tuple[int, ...] = ()
    # The cluster id on the broker's volume. Empty if the volume is empty.
    cluster_id: str = ""
    # Why the broker's last step of the recovery failed.
    error: str = ""
    # The incident in which the broker has written its copies of lost PartitionSets, or empty. The controller waits until
    # this names the current incident.
    wrote_lost_in: str = ""
    # A digest of the view's PartitionSets without the lost ones.
    slices_digest: str = ""
    # The sum of the epochs in the view's copies of lost PartitionSets. Epochs only rise, so newer copies have a higher sum.
    # The sum decides between possible donors that have the same `slices_digest`.
    lost_epochs: int = 0

    def rank(self, kind: str) -> tuple[int, Evidence, int]:
        """Return a sort key that is highest for the view with the newest objects of `kind`.

        The era comes first, because the resource versions of different eras cannot be compared.
        """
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
    """The progress of a recovery. In the first three phases, the controller makes no other decisions.

        from          when                                                      to
        Held or Done  a broker freezes                                          Gathering
        Gathering     all brokers have announced their views                    Writing
        Gathering     no broker has evidence (a new era starts)                 Done, or Held if an earlier hold continues
        Writing       all kinds are written back (a new era starts)             Held
        Writing       two histories may both have acknowledged records          Diverged
        Diverged      an administrator chooses a history with `recover-from`    Writing
        Held          no difference is left, or an administrator accepts them   Done

    Two histories arise if a broker that was down since the backup accepts the restored store and leads partitions from it,
    while the other brokers remember a later state.
    """

    GATHERING = "Gathering"
    WRITING = "Writing"
    DIVERGED = "Diverged"
    HELD = "Held"
    DONE = "Done"


class LostPhase(StrEnum):
    """The progress of a recovery that only writes lost PartitionSets back.

    Such a recovery needs no donors, because every broker writes its own copies. `Recovery.phase` stays `Gathering` while
    the brokers first freeze and then write. `NONE` means that no such recovery is running.
    """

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
    """What the donor knew about the objects that brokers do not write back.

    During the hold, the controller uses these facts to tell an administrator what the restored objects would change.
    """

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
    # The store's era. It rises, possibly by more than one, to tell the frozen brokers that they may follow the store again.
    era: int = 0
    # The highest era of the store or any frozen view when this recovery began. If a view of a later era appears, this
    # record may itself come from a backup, so the controller starts a new incident.
    view_era: int = 0
    # The donor of each of `WRITTEN_BACK_KINDS`. Empty until the controller has chosen them.
    donors: dict[str, Donor] = field(default_factory=dict)
    # The kinds that their donors have written back.
    written: tuple[str, ...] = ()
    # The brokers that share the donors' history. Any other broker may have accepted the restored store, so its view is
    # overruled.
    witnesses: tuple[int, ...] = ()
    # An administrator chose the history with `recover-from`.
    is_chosen: bool = False
    # In the phase `Diverged`, what both histories have changed.
    divergence: str = ""
    # Set from the write-back until the phase `Done`.
    hold: Hold | None = None
    # Set if the store is not older, but an administrator has asked for lost PartitionSets
    # (docs/design/cluster.md#lost-objects).
    lost_phase: LostPhase = LostPhase.NONE
    # The annotation that this value was read from. A write tests that the annotation still has this text, so it cannot
    # overwrite a concurrent change.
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
        """The kind that is written back next. If all kinds are written, the last one is returned."""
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
