"""Mutants that switch off a rule for hanging or damaged volumes."""

import dataclasses
from dataclasses import dataclass

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.deletion import DELETABLE, LOCAL_CONFIG
from tests.simulation.combined.mutants import CombinedMutant
from tests.simulation.combined.tiering import TIERED, tiered_config
from tests.simulation.combined.volumes import SCRUB_SETTINGS
from tests.simulation.mutant import step
from tests.simulation.schedule import Schedule, TopicPlan

from strandline_broker.log import recovery
from strandline_broker.log.state import checkpoints
from strandline_broker.replica import repair
from strandline_broker.replica.good_copies import Missing, Source
from strandline_broker.server.disk_health import DiskHealthWatch
from strandline_broker.server.scrub import VolumeScrub


@dataclass(frozen=True)
class VolumeMutant(CombinedMutant):
    """A mutant whose schedule scrubs the volumes every few seconds."""

    has_journal: bool = True

    @property
    def schedule(self) -> Schedule:
        """See `CombinedMutant.schedule`."""
        schedule = super().schedule
        settings = schedule.settings | SCRUB_SETTINGS
        if not self.has_journal:
            settings["journal_bytes"] = "0"
        return dataclasses.replace(schedule, settings=settings)


def _no_deadline() -> list[Patch]:
    return [(DiskHealthWatch, "set_stalled", lambda self, is_stalled: None)]


def _no_scrub() -> list[Patch]:
    async def skip(self: VolumeScrub) -> None:
        """Verify nothing."""

    return [(VolumeScrub, "scrub", skip)]


def _cut_at_flipped_bit() -> list[Patch]:
    return [(recovery, "flipped_batch", lambda *args: None)]


def _no_checksums() -> list[Patch]:
    return [(checkpoints, "verified", lambda data: data)]


def _truncate_damaged_leader() -> list[Patch]:
    async def nothing(*args: object) -> Missing:
        return Missing.UNAVAILABLE

    return [
        (repair, "read_replacement", nothing),
        (repair, "_is_uncommitted", lambda partition, _: partition.is_leader),
    ]


def _unreachable_counts_as_lost() -> list[Patch]:
    read = Source.read

    async def mutated(self: Source, offset: int) -> list[bytes] | Missing:
        found = await read(self, offset)
        return Missing.NO_COPY if found is Missing.UNAVAILABLE else found

    return [(Source, "read", mutated)]


_LOCAL = (TopicPlan(DELETABLE, 2, LOCAL_CONFIG),)
_FLIP_ALL = {"topic": DELETABLE, "seed": 1, "replicas": 3}

VOLUME_MUTANTS: dict[str, CombinedMutant] = {
    "hung-disk-keeps-leading": VolumeMutant(
        "a broker whose disk hangs keeps announcing that it can write",
        _no_deadline,
        (step(3.0, "hang-disk", node=0, lasts=17.0), step(18.0, "elect-preferred")),
        rule="hung disk keeps its partitions",
        topics=_LOCAL,
    ),
    "volume-not-scrubbed": VolumeMutant(
        "damage is found only by a reader",
        _no_scrub,
        (step(4.0, "flip-batches", **_FLIP_ALL, then=""),),
        rule="damage not repaired",
        topics=_LOCAL,
    ),
    "recovery-cuts-at-a-flipped-bit": VolumeMutant(
        "recovery takes a flipped bit above the recovery point for a torn write",
        _cut_at_flipped_bit,
        (step(4.5, "flip-batches", **_FLIP_ALL, then="kill", newest=True),),
        rule="transaction not whole",
        has_journal=False,  # A journal would hold the durable copy of the newest batches.
        topics=_LOCAL,
    ),
    "damaged-leader-truncates": VolumeMutant(
        "a leader truncates committed records that are damaged, instead of fetching them",
        _truncate_damaged_leader,
        (step(4.0, "flip-batches", **_FLIP_ALL, then=""),),
        rule="cut below the high watermark",
        topics=_LOCAL,
    ),
    "loss-reported-too-early": VolumeMutant(
        "a leader reports a loss although a replica has not responded",
        _unreachable_counts_as_lost,
        (
            step(4.0, "flip-batches", **_FLIP_ALL, then=""),
            *(step(4.01, "isolate", node=node, store="no", lasts=50.0) for node in range(3)),
            step(50.0, "elect-preferred"),
        ),
        rule="loss reported despite a good copy",
        topics=_LOCAL,
    ),
    "log-start-without-checksum": VolumeMutant(
        "a broker trusts a damaged tier-log-start",
        _no_checksums,
        (
            step(
                8.0,
                "flip-file",
                topic=TIERED,
                seed=1,
                replicas=3,
                kind="tier-log-start",
                position=4,
                mask=8,
                then="kill",
            ),
        ),
        rule="log start too high",
        topics=(TopicPlan(TIERED, 1, tiered_config()),),
    ),
}
