"""Schedules whose steps exercise every feature of the combined mode on purpose.

Which drawn seed exercises a rare case changes with the product's timing. These schedules show that the steps and probes
still work, without depending on a seed.
"""

import dataclasses
from typing import NamedTuple

from tests.simulation.combined.access import Access
from tests.simulation.combined.addresses import DNS_TTL, Addresses
from tests.simulation.combined.balancing import Balancing
from tests.simulation.combined.blocked_deletions import BlockedDeletions
from tests.simulation.combined.bucket_damage import KEPT, KEPT_TOPIC, BucketDamage
from tests.simulation.combined.clocks import MONTH_MS, Clocks
from tests.simulation.combined.cold_pages import ColdPages
from tests.simulation.combined.compaction import COMPACTED, Compaction, compacted_config
from tests.simulation.combined.compression import COMPRESSED, Compression
from tests.simulation.combined.contention import Contention
from tests.simulation.combined.dead_letters import DeadLetters
from tests.simulation.combined.declared_configs import DeclaredConfigs
from tests.simulation.combined.default_replicas import DefaultReplicas
from tests.simulation.combined.deletion import Deletion
from tests.simulation.combined.feature import Feature
from tests.simulation.combined.flush import Flush
from tests.simulation.combined.groups import GROUP_SETTINGS, Groups
from tests.simulation.combined.id_series import SERIES_SETTINGS, IdSeries
from tests.simulation.combined.idle_topics import IdleTopics
from tests.simulation.combined.impaired_store import ONE_BROKER, ImpairedStore
from tests.simulation.combined.local_limit import LocalLimit
from tests.simulation.combined.losses import Losses
from tests.simulation.combined.lost_sets import LostSets
from tests.simulation.combined.mode import fixed_schedule
from tests.simulation.combined.moves import Moves
from tests.simulation.combined.moves_back import MovesBack
from tests.simulation.combined.mutants import COMBINED_MUTANTS, delete_topic
from tests.simulation.combined.old_store import OldStore
from tests.simulation.combined.old_volumes import OldVolumes
from tests.simulation.combined.points import INTERVAL, SPAN, TAIL_INTERVAL, Points
from tests.simulation.combined.policies import Policies
from tests.simulation.combined.racks import Racks, subnet_near
from tests.simulation.combined.records import Records
from tests.simulation.combined.renames import Renames
from tests.simulation.combined.restore import Restore
from tests.simulation.combined.retention_grace import RetentionGrace
from tests.simulation.combined.rollback_mutants import ROLLBACK_MUTANTS, restore_store
from tests.simulation.combined.seals import Seals
from tests.simulation.combined.share_mutants import SHARE_MUTANTS, start_workers
from tests.simulation.combined.shares import GROUP, Shares
from tests.simulation.combined.sick_brokers import SickBrokers
from tests.simulation.combined.status import Status
from tests.simulation.combined.suspension import Suspension
from tests.simulation.combined.tail_mutants import TAIL_MUTANTS
from tests.simulation.combined.tails import Tails
from tests.simulation.combined.tenants import Tenants
from tests.simulation.combined.tiering import QUIET_TOPIC, TIERED, Tiering
from tests.simulation.combined.transactional_offsets import TransactionalOffsets
from tests.simulation.combined.troubled_faults import TroublesDuringFaults
from tests.simulation.combined.troubled_topics import TroubledTopics
from tests.simulation.combined.unclean import Unclean
from tests.simulation.combined.upload_pauses import UploadPauses
from tests.simulation.combined.volumes import SCRUB_SETTINGS, Volumes
from tests.simulation.mutant import step
from tests.simulation.rack_fetcher import FOLLOWER_READS
from tests.simulation.schedule import BROKERS, Schedule, TopicPlan


class Example(NamedTuple):
    """A schedule that must raise all counts of `features` above zero."""

    features: tuple[type[Feature], ...]
    schedule: Schedule


_LOGS = fixed_schedule(
    step(2.0, "stop", node=1, down=7.0),
    delete_topic(3.0, "undelete", hidden=1.5, stall=1.0),
    step(4.0, "request-seals", node=2, times=5),
    delete_topic(8.0, "recreate", hidden=0.3, stall=1.0, grace="1s"),
    step(11.0, "scale", brokers=BROKERS + 1),
    step(11.5, "pause-uploads", topic=TIERED, setting="remote.storage.enable", lasts=3.0),
    step(12.5, "move", topic=TIERED, brokers=[3, 0, 2], count=3),
    step(13.0, "delete-oldest", topic=TIERED, share=0.5),
    step(14.0, "change-policy", policy="compact,delete", lasts=1.0, share=0),
    step(16.0, "scale", brokers=BROKERS),
    step(16.5, "suspend", lasts=0.5, delays=[0.0, 1.0, 0.0, 0.0]),
)
_GROUPS = fixed_schedule(
    step(0.5, "create-unclean-topic"),
    step(1.0, "start-members", upgrade_after=6.0),
    step(1.1, "enable-authorization"),
    step(1.2, "add-tenants"),
    start_workers(flush_at_end=True),
    step(2.0, "set-acls", users=[0, 1]),
    step(2.5, "share-tenant-topic", shared=True),
    step(3.0, "deny-workers", type="Group", name=GROUP, lasts=2.0),
    step(3.5, "rename-user", prune_after=0.5),
    step(4.0, "set-acls", users=[1]),
    step(5.0, "pause-worker", worker=1, lasts=4.0, wait=2.0),
    step(6.0, "elect-unclean", alone=9.0, down=1.0),
    step(11.0, "flush"),
    step(16.0, "lose-cluster"),
    step(17.0, "reset-share-offset", topic=COMPACTED, share=0.8),
    topics=(TopicPlan(COMPACTED, 1, compacted_config()), QUIET_TOPIC),
    settings=GROUP_SETTINGS | {INTERVAL: "2000"},
)
_BLOCKED_DELETIONS = fixed_schedule(
    step(2.0, "delete-during-points", lasts=12.0), step(13.0, "lose-cluster"), settings={INTERVAL: "4000"}
)
_TAILS = fixed_schedule(
    step(0.5, "commit-offsets-in-transactions", retention_ms=2_000),
    start_workers(),
    step(9.0, "lose-cluster"),
    deadline_ms=4_000,
    settings={INTERVAL: "3000", TAIL_INTERVAL: "1000", SPAN: "10000"},
)
_LOSSES = fixed_schedule(
    step(1.0, "start-members"),
    step(6.0, "delete-oldest", topic=TIERED, share=0.9),
    step(6.5, "rename-topic", prune_first=[True, False], pause=1.0),
    step(7.0, "watch-losses", times=4),
    step(10.0, "stop", node=1, down=2.0),
    step(17.0, "delete-oldest", topic=TIERED, share=1.0),
    settings=GROUP_SETTINGS,
)
_DAMAGE = fixed_schedule(
    step(1.0, "long-outage", how="disks-full"),
    step(2.0, "corrupt-upload", request="put segment"),
    step(2.5, "misread-segment"),
    step(4.0, "flip-batches", topic=KEPT, seed=1, replicas=2, then=""),
    step(5.0, "damage-object", object="segment", vanishes=True),
    step(6.0, "flip-file", topic=KEPT, seed=1, kind="leader-epoch-checkpoint", then=""),
    step(8.0, "hang-disk", node=0, lasts=12.0),
    step(16.0, "elect-preferred"),
    topics=(KEPT_TOPIC,),
    settings=SCRUB_SETTINGS,
)
_LOAD = fixed_schedule(
    step(0.5, "overload", broker=0),
    step(1.0, "contend", lasts=6.0),
    step(3.0, "evict-pages", times=12, seed=1),
    step(9.0, "suspend", lasts=0.5, delays=[0.0, 1.0, 0.0]),
)
_DEFAULT_REPLICAS = fixed_schedule(
    step(2.0, "stop", node=1, down=5.0),
    step(2.5, "apply-bare-topic", wait=2.0, delay=1.0),
    step(6.0, "elect-preferred"),
)
_ROLLBACKS = fixed_schedule(
    step(1.5, "restore-recent-volume", node=0, age=0.7),
    step(
        3.0,
        "restore-directories",
        node=1,
        age=1.5,
        how="stop",
        others_down=1.0,
        topics=[TIERED],
        remove=False,
    ),
    step(7.0, "restore-volume", node=2, age=1.0, how="kill", others_down=0),
    restore_store(12.0, "recreate", again_in="Writing"),
)
_IMPAIRED_STORE = fixed_schedule(
    step(2.0, "impair-store", how="unreachable", party=ONE_BROKER, lasts=9.0),
    step(8.0, "long-impairment", how="throttled", party="brokers", kills=False),
)
_SICK = fixed_schedule(
    step(3.0, "sicken", node=1, how="volume-125ms", lasts=16.0), step(18.0, "elect-preferred")
)
_ZONES = fixed_schedule(
    step(1.0, "read-in-rack", near=1),
    step(8.0, "stop", node=1, down=0.5),
    step(14.0, "elect-preferred"),  # the caches must outlast the stop
    settings=FOLLOWER_READS,
)
_SUBNETS = fixed_schedule(
    step(1.0, "read-in-rack", near=1),
    step(11.0, "stop", node=1, down=0.5),
    settings=FOLLOWER_READS | subnet_near(1),
)
_TYPO = fixed_schedule(step(2.0, "mistype-retention", lasts=3.0), topics=(QUIET_TOPIC,))
_CLOCKS = fixed_schedule(
    delete_topic(2.0, "nothing", hidden=0.1, stall=0.0),
    step(4.0, "wrong-clock", node=0, ms=MONTH_MS, restart=True, lasts=5.0),
    step(9.5, "wrong-clock", ms=MONTH_MS, restart=True, lasts=3.0),
)
_COMPRESSION = fixed_schedule(step(3.0, "stop", node=1, down=0.5), settings=COMPRESSED)
_ID_SERIES = fixed_schedule(step(0.5, "take-ids"), topics=(QUIET_TOPIC,), settings=SERIES_SETTINGS)
_OFFSETS = fixed_schedule(
    step(0.5, "commit-offsets-in-transactions", retention_ms=300),
    step(3.0, "kill", node=1, down=11.0),
    step(15.0, "elect-preferred"),
    topics=(QUIET_TOPIC,),
)
_IDLE = fixed_schedule(step(0.5, "read-once"), step(5.5, "kill", node=1, down=0.5), topics=(QUIET_TOPIC,))
_LOCAL_LIMIT = fixed_schedule(step(1.0, "limit-segments", allowance=0), topics=(QUIET_TOPIC,))
_LETTERS = SHARE_MUTANTS["archived-without-letter"].schedule
_DECLARED = dataclasses.replace(_LETTERS, steps=(step(0.1, "declare-group-configs"), *_LETTERS.steps))

EXAMPLES = {
    "impaired store": Example((ImpairedStore,), _IMPAIRED_STORE),
    "sick broker": Example((SickBrokers,), _SICK),
    "clocks": Example((Clocks,), _CLOCKS),
    "compression": Example((Compression,), _COMPRESSION),
    "zones": Example((Addresses,), dataclasses.replace(_ZONES, constants={DNS_TTL: 1.0})),
    "subnets": Example((Racks,), _SUBNETS),
    "typo": Example((RetentionGrace,), _TYPO),
    "id series": Example((IdSeries,), _ID_SERIES),
    "transactional offsets": Example((TransactionalOffsets,), _OFFSETS),
    "idle topics": Example((IdleTopics,), _IDLE),
    "local limit": Example((LocalLimit,), _LOCAL_LIMIT),
    "logs": Example(
        (Compaction, Tiering, Deletion, Moves, Policies, UploadPauses, Seals, Suspension, Records),
        dataclasses.replace(_LOGS, machines=BROKERS + 1),
    ),
    "groups": Example((Groups, Unclean, Shares, Restore, Access, Tenants, Flush, Points), _GROUPS),
    "moves back": Example((MovesBack,), COMBINED_MUTANTS["removal-not-confirmed"].schedule),
    "blocked deletions": Example((BlockedDeletions,), _BLOCKED_DELETIONS),
    "tails": Example((Tails,), _TAILS),
    "troubled topics": Example((TroubledTopics,), TAIL_MUTANTS["large-chain-stops-tails"].schedule),
    "troubles during faults": Example(
        (TroublesDuringFaults,), TAIL_MUTANTS["ledger-split-during-faults"].schedule
    ),
    "default replicas": Example((DefaultReplicas,), _DEFAULT_REPLICAS),
    "losses": Example((Losses, Renames), _LOSSES),
    "damage": Example((BucketDamage, Volumes, Status), _DAMAGE),
    "rollbacks": Example((OldVolumes, OldStore), _ROLLBACKS),
    "lost sets": Example((LostSets,), ROLLBACK_MUTANTS["lost-partitions-not-counted"].schedule),
    "load": Example((Balancing, Contention, ColdPages), _LOAD),
    "letters": Example((DeadLetters,), _LETTERS),
    "declared configs": Example((DeclaredConfigs,), _DECLARED),
}
