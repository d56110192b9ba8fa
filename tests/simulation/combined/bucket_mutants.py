"""Mutants that switch off the verification or the repair of objects in the bucket."""

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.bucket_damage import KEPT_TOPIC
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.mutant import step

from strandline_broker.log.housekeeping import retention
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering import uploader
from strandline_broker.tiering.repair import BucketRepair


def _no_verification() -> list[Patch]:
    async def intact(*args: object) -> bool:
        return True

    return [(uploader, "verify_segment", intact)]


def _separate_verification() -> list[Patch]:
    return [(uploader, "GuardedFile", lambda file, position, content: file)]


def _no_repair() -> list[Patch]:
    return [
        (BucketRepair, "_start_repair", lambda self, damage: None),
        (PartitionTier, "guard_ranges", lambda self, ranges: None),
    ]


def _no_hold() -> list[Patch]:
    return [(PartitionTier, "guard_ranges", lambda self, ranges: None)]


def _no_last_check() -> list[Patch]:
    return [(retention, "_checked_segments", lambda log, count: count)]


_VANISHES = step(5.0, "damage-object", object="segment", vanishes=True)
_NO_UPLOADS = {
    "hosts": [f"broker-{node}" for node in range(3)],
    "rates": {"REFUSED": 1.0},
    "requests": "put segment",
}
_END = step(14.0, "elect-preferred")

BUCKET_MUTANTS: dict[str, CombinedMutant] = {
    "damaged-segment-uploaded": CombinedMutant(
        "a leader uploads a segment without verifying it",
        _no_verification,
        (step(4.0, "misread-segment"),),
        rule="damaged upload",
        topics=(KEPT_TOPIC,),
    ),
    "other-bytes-verified": CombinedMutant(
        "a leader verifies a segment without comparing it with the bytes that it uploads",
        _separate_verification,
        (step(4.0, "misread-segment"),),
        rule="damaged upload",
        topics=(KEPT_TOPIC,),
    ),
    "lost-object-not-repaired": CombinedMutant(
        "a leader only reports a missing object, and local retention deletes the last copies",
        _no_repair,
        (_VANISHES, _END),
        rule="good copy deleted",
        topics=(KEPT_TOPIC,),
    ),
    "no-hold-during-a-repair": CombinedMutant(
        "replicas delete the records of a missing object before its replacement is stored",
        _no_hold,
        (_VANISHES, step(5.5, "bucket", **_NO_UPLOADS, lasts=10.0), _END),
        rule="good copy deleted",
        topics=(KEPT_TOPIC,),
    ),
    "no-last-check": CombinedMutant(
        "local retention deletes records whose object was damaged after its upload",
        _no_last_check,
        (step(5.0, "damage-object", object="segment", vanishes=False), _END),
        rule="good copy deleted",
        topics=(KEPT_TOPIC,),
    ),
}
