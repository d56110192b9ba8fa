"""The outcomes that the simulator's checks accept, although a stricter reading of their rule would reject them.

A check calls `journal.excuse(Excuse.NAME)` at the place where it would otherwise have reported a violation. The call only
counts the use, so it changes neither the schedule nor its digest.
"""

from collections.abc import Callable
from enum import Enum, unique
from typing import NamedTuple


class Terms(NamedTuple):
    """What an excuse accepts, and why. The texts are Markdown, with links relative to this folder."""

    outcome: str
    stands_for: str
    """The documented behavior or the injected fault that makes the outcome correct."""
    can_hide_loss: bool
    """Whether a real loss of a record or of a committed offset could look like the accepted outcome."""
    mutants: tuple[str, ...] = ()
    """The mutants that cause such an outcome just outside the excuse's limits. An excuse that can hide a loss needs one."""


@unique
class Excuse(Enum):
    """An accepted outcome."""

    STALE_GROUP_OFFSET = Terms(
        "A deposed coordinator that does not know of its successor, or cannot prove its leadership, returns an "
        "older group offset.",
        "stale reads of an isolated leader ([invariant 3](../../docs/design.md#invariants))",
        can_hide_loss=True,
        mutants=("successor-lacks-offsets",),
    )
    STALE_LOOKUP = Terms(
        "A deposed leader finds no record in a lookup by time.",
        "stale reads of an isolated leader ([invariant 3](../../docs/design.md#invariants))",
        can_hide_loss=True,
        mutants=("successor-finds-no-record",),
    )
    STALE_SHARE_DELIVERY = Terms(
        "A deposed leader delivers a record to a share fetch that was sent before its successor confirmed the "
        "acknowledgement.",
        "stale reads of an isolated leader ([invariant 3](../../docs/design.md#invariants))",
        can_hide_loss=False,
    )
    LOWER_STABLE_OFFSET = Terms(
        "A deposed leader reports a lower last stable offset. So does a new leader, until its high watermark has "
        "caught up.",
        "leader changes, as in Kafka",
        can_hide_loss=False,
    )
    RESUMED_EPOCH = Terms(
        "A broker leads again in the same epoch after a clean stop, even if a start in between never led.",
        "a [resumed epoch](../../docs/design/cluster.md#epochs)",
        can_hide_loss=False,
        mutants=("crashed-leader-resumes",),
    )
    EMPTY_LOG_TRUNCATED = Terms(
        "A follower that has no record and cannot be elected truncates its log below its high watermark.",
        "a log that starts again at the leader's log start",
        can_hide_loss=False,
    )
    UNCLEAN_ELECTION = Terms(
        "A topic with unclean elections loses records that were not uploaded, and its replicas differ for a "
        "while. A share group gets its truncated offsets again.",
        "Kafka's `unclean.leader.election.enable`",
        can_hide_loss=True,
        mutants=("keeps-its-log",),
    )
    UNKNOWN_OUTCOME = Terms(
        "A write, commit or acknowledgement without a response takes effect or not.",
        "an unknown outcome, as in Kafka",
        can_hide_loss=True,
        mutants=("aborted-write-replaces-value",),
    )
    UNEXPLAINED_FENCING = Terms(
        "In a combined schedule, a producer is fenced without a successor or a timeout.",
        "nothing; only the mode `transactions` demands a reason",
        can_hide_loss=False,
    )
    UNSAVED_BUCKET_STAMP = Terms(
        "After a restore of the store, brokers that had all stopped find the bucket newer, if a disk was full, "
        "failing or slow. The takeover is then accepted.",
        "a [stamp that no saved view has](../../docs/design/tiering.md#the-bucket-stamp)",
        can_hide_loss=False,
    )
    EARLY_TIMEOUT = Terms(
        "A transaction or a superseded transactional id expires early after a clock jump.",
        "timeouts on the wall clock, as in Kafka",
        can_hide_loss=False,
    )
    FULL_DISK_PURGE = Terms(
        "A deleted topic is purged within its grace period after a disk was nearly full.",
        "a purge that frees a full volume",
        can_hide_loss=True,
        mutants=("purge-before-the-disk-is-full",),
    )
    RETRIABLE_ERROR = Terms(
        "A fetch gets an error about stale metadata. A write, an offset lookup or a share request gets a "
        "retriable error. So does an offset commit in the topic that the schedule deletes.",
        "Kafka's retriable errors",
        can_hide_loss=False,
    )
    REQUEST_DENIED = Terms(
        "With authorization, a share request or a tenant's write is denied.",
        "ACLs that the schedule changes, and that reach the brokers at different times",
        can_hide_loss=False,
    )
    IMPAIRED_DISK = Terms(
        "Until the cluster is healthy again, a fetch gets KAFKA_STORAGE_ERROR from a broker whose disk was full, "
        "failing or slow, or whose log of that topic has a damaged batch.",
        "the injected disk failures",
        can_hide_loss=False,
    )
    DAMAGED_FILE = Terms(
        "A fetch gets KAFKA_STORAGE_ERROR after damage to an object of its topic, or to another file that its "
        "broker needs for the topic.",
        "damage that is found only by a read",
        can_hide_loss=False,
        mutants=("storage-error-in-another-topic",),
    )
    BUCKET_OVERDUE = Terms(
        "A fetch gets KAFKA_STORAGE_ERROR from a broker whose bucket requests first failed 30 s ago, until 30 s "
        "after their last fault.",
        "the error that ends a long wait for the bucket",
        can_hide_loss=False,
    )
    DELETED_OFFSET = Terms(
        "A fetch is out of range below a requested deletion.",
        "DeleteRecords and retention",
        can_hide_loss=True,
        mutants=("tiered-offset-out-of-range", "reset-skips-the-bucket"),
    )
    OFFSET_OF_ANOTHER_LOG = Terms(
        "A fetch is out of range after its topic was recreated, or until the cluster has recovered from a "
        "restored store.",
        "a position in another log, and [what cannot be "
        "detected](../../docs/limitations.md#older-backups-and-clones)",
        can_hide_loss=True,
        mutants=("out-of-range-beside-a-recreated-topic",),
    )
    DELETED_OBJECT = Terms(
        "After an object of its partition was deleted, a fetch gets KAFKA_STORAGE_ERROR from a deposed leader, "
        "for a purged topic or for deleted records.",
        "a [deposed leader](../../docs/guides/tiering.md#missing-objects)",
        can_hide_loss=False,
    )
    FAILED_START = Terms(
        "A broker fails to start with an I/O error or an identity error, and is started again.",
        "the injected faults of volumes; the broker must start after the faults",
        can_hide_loss=False,
    )
    INJECTED_EXCEPTION = Terms(
        "A broker logs an exception with ENOSPC after a full disk, or with EIO after a failed sync.",
        "the injected disk failures",
        can_hide_loss=False,
        mutants=("timeout-escapes-on-full-disk",),
    )
    ROLLBACK_ALARM = Terms(
        "A broker reports its restored volume as old, or its restored log as lost. A leader counts as old, or a "
        "log is set aside, after a restore of that partition or during the recovery of the store.",
        "[rollbacks](../../docs/guides/kubernetes-backup.md)",
        can_hide_loss=True,
        mutants=("one-lost-log-loses-all", "old-store-taken-for-old-volume"),
    )
    WRITE_BACK_FREEZE = Terms(
        "Views freeze and a recovery begins, without a rollback, after an administrator has accepted a "
        "write-back.",
        "the write-back of [lost objects](../../docs/design/cluster.md#lost-objects)",
        can_hide_loss=False,
    )
    INDEPENDENT_COMPACTION = Terms(
        "Replicas and tiers of a compacted topic have different replaced values, and share groups miss such "
        "values.",
        "[independent compaction](../../docs/design/log.md#compaction-and-replicas), as in Kafka",
        can_hide_loss=True,
        mutants=("last-value-compacted",),
    )
    RECREATED_TOPIC_OFFSETS = Terms(
        "A restore lacks an offset that was committed while the brokers' views had different topics of that name."
        " Two members commit for a partition of a topic that has been recreated.",
        "Kafka's commits by topic name",
        can_hide_loss=True,
        mutants=("recreation-overwrites-offsets",),
    )
    INEXACT_LOSS_COUNT = Terms(
        "A loss count exceeds the committed records that the group has certainly missed, but not the deleted "
        "offsets.",
        "[inexact counts](../../docs/guides/groups.md#lost-and-skipped-records)",
        can_hide_loss=False,
    )
    UNSAVED_USE = Terms(
        "A topic is listed as idle if its only use was on a broker that had a wrong clock, or that stalled or "
        "stopped within 1 s.",
        "a use that the broker could not save",
        can_hide_loss=False,
    )
    DAMAGED_BATCH_READ = Terms(
        "A consumer gets a damaged batch until the repair.",
        "[damage on the volume](../../docs/design/log.md#damage-on-the-volume)",
        can_hide_loss=True,
        mutants=("volume-not-scrubbed",),
    )
    MISREAD_SEGMENT = Terms(
        "A share fetch gets CORRUPT_MESSAGE in a topic whose segment was misread.",
        "[damage on the volume](../../docs/design/log.md#damage-on-the-volume)",
        can_hide_loss=False,
    )
    LATE_ACKNOWLEDGEMENT = Terms(
        "An acknowledgement gets INVALID_RECORD_STATE, or INVALID_REQUEST after a leader change. It succeeds "
        "without a lock if the group has finished the record.",
        "[late acknowledgements](../../docs/guides/share-groups.md#the-life-of-a-job), as in Kafka",
        can_hide_loss=False,
    )
    LOCK_LOST_IN_ELECTION = Terms(
        "A new leader delivers a locked record again, and does not count the earlier delivery.",
        "acquisitions that are not stored, as in Kafka",
        can_hide_loss=False,
    )
    LOCK_LOST_IN_UNDELETE = Terms(
        "A locked record is delivered again after its topic was deleted and undeleted.",
        "[locks that are not stored](../../docs/guides/share-groups.md#the-life-of-a-job)",
        can_hide_loss=False,
    )
    REPEATED_DEAD_LETTER = Terms(
        "A record has more than one dead letter.",
        "[dead letters](../../docs/guides/share-groups.md#dead-letters)",
        can_hide_loss=False,
    )
    DEAD_LETTER_WITHOUT_PAYLOAD = Terms(
        "A dead letter lacks the payload of a record that was deleted, replaced or truncated.",
        "[dead letters](../../docs/guides/share-groups.md#dead-letters)",
        can_hide_loss=True,
        mutants=("letter-without-its-payload",),
    )
    DEAD_LETTER_DROPPED = Terms(
        "A rejected record has no dead letter if a reset, the record's truncation or the topic's purge followed "
        "its delivery, or if it was rejected after its lock had expired and has left the log since.",
        "[dead letters](../../docs/guides/share-groups.md#dead-letters)",
        can_hide_loss=True,
        mutants=("letters-dropped-after-a-reset", "archived-without-letter"),
    )
    POSTPONED_UPLOAD = Terms(
        "An upload misses its deadline during an election, an open transaction or a backoff.",
        "[what is uploaded](../../docs/design/tiering.md#what-is-uploaded)",
        can_hide_loss=False,
    )
    UNACKNOWLEDGED_TOMBSTONE = Terms(
        "A restore to a point lacks a compacted value if a leader appended an unacknowledged tombstone for its "
        "key after that value and before the restored end, and the tombstone was not aborted.",
        "an unknown outcome, as in Kafka",
        can_hide_loss=True,
        mutants=("rejected-tombstone-deletes",),
    )
    TOPIC_OUTSIDE_TAILS = Terms(
        "A restore lacks a tail's records that no manifest lists, if a later point was taken while their topic "
        "was deleted or not uploaded, and no point has covered it since. It lacks a topic that was deleted after "
        "that tail, or whose undelete has not reached the bucket.",
        "topics that [tails leave out](../../docs/design/backup.md#tails)",
        can_hide_loss=True,
        mutants=("tails-ignored-after-a-pause", "tails-ignored-after-an-undelete"),
    )
    OBSOLETE_TAIL_KEPT = Terms(
        "An obsolete tail stays in the bucket, while a broker defers its deletion after all brokers were down.",
        "the [wait for a contest](../../docs/design/tiering.md#a-newer-bucket)",
        can_hide_loss=False,
    )
    FLUSH_OMITS_RECORDS = Terms(
        "A flush omits records whose deletion was requested, and a partition whose uploads were off during the "
        "flush.",
        "[what is uploaded](../../docs/design/tiering.md#what-is-uploaded)",
        can_hide_loss=True,
        mutants=("flush-skips-a-resumed-topic",),
    )
    FLUSH_OMITS_DELETED_TOPIC = Terms(
        "A flush omits a partition of a deleted topic that was offline during the flush.",
        "deleted topics, which a flush names but does not wait for",
        can_hide_loss=True,
        mutants=("flush-skips-a-deleted-topic",),
    )
    FULL_VOLUME_DELETES_COPY = Terms(
        "A full volume deletes its copy of a damaged object, unless the range is guarded.",
        "limitation *unchecked objects*",
        can_hide_loss=True,
        mutants=("full-volume-frees-a-guarded-range",),
    )
    OBJECT_NOT_REPAIRED = Terms(
        "A recovering leader repairs no object, and the manifest of a log that was compacted is not rebuilt. "
        "Neither is a segment whose records an in-sync replica has lost through another fault or a move.",
        "the [limits of repairs](../../docs/design/tiering.md#damage-and-repair)",
        can_hide_loss=True,
        mutants=("lost-object-not-repaired",),
    )
    MISSING_TOPIC_MANIFEST = Terms(
        "A restore stalls for a topic, or leaves it out, if the topic's first topic manifest was not stored yet.",
        "[a topic with records and unknown settings](../../docs/guides/restore.md#missing-objects)",
        can_hide_loss=True,
        mutants=("topic-manifest-overlooked",),
    )
    LEAVING_BROKERS_CHANGE = Terms(
        "The leaving brokers change during a suspension, while the store is being recovered.",
        "the [write-back](../../docs/guides/kubernetes-backup.md#after-a-restore-of-etcd) of the newer "
        "ClusterState",
        can_hide_loss=False,
    )
    STALE_STATUS = Terms(
        "The status names no failure while the store or every controller is unavailable.",
        "limitation *stale status*",
        can_hide_loss=False,
    )
    SHORTENED_STATUS_LIST = Terms(
        "A message that lists only the first few failing partitions counts as naming a coordinator's partition.",
        "shortened lists in statuses",
        can_hide_loss=False,
    )
    PAGE_EVICTED_AGAIN = Terms(
        "The event loop reads a page that was evicted right after its load.",
        "[remaining waits](../../docs/design/log.md#where-the-event-loop-can-still-wait)",
        can_hide_loss=False,
    )
    OVERLOAD = Terms(
        "In a calm schedule, clients wait, tails are late and brokers report slowness during an overload and "
        "shortly after it.",
        "the injected overload",
        can_hide_loss=False,
    )
    MIRROR_LACKS_COMPACTED = Terms(
        "A mirror of a compacted topic lacks tombstones, uncommitted records, and values that the source has "
        "replaced or deleted.",
        "[independent compaction](../../docs/design/log.md#compaction-and-replicas)",
        can_hide_loss=True,
        mutants=("last-value-missing-in-mirror",),
    )
    MIRROR_OPEN_TRANSACTION = Terms(
        "A promotion's status is wrong about an open transaction whose records may have been compacted or "
        "deleted.",
        "a transaction of which the copier saw only a part",
        can_hide_loss=False,
    )
    MIRROR_OUTCOME_FROM_BUCKET = Terms(
        "A restored mirror shows a transaction as committed although its marker was not copied again.",
        "the source's outcome, which the bucket has kept",
        can_hide_loss=False,
    )
    MIRROR_OF_UNCLEAN_TOPIC = Terms(
        "A mirror's status is wrong about the source's end or later writes, for a topic with unclean elections.",
        "Kafka's `unclean.leader.election.enable`",
        can_hide_loss=False,
    )
    SECOND_COPIER_REWINDS = Terms(
        "A mirrored group offset decreases after a second copier has run.",
        "two copiers that commit in turn",
        can_hide_loss=True,
        mutants=("restarted-copier-rewinds",),
    )
    MIRROR_STALLS = Terms(
        "A mirror stalls because its source changed its history, or deleted records or tombstones.",
        "the [reasons of a stall](../../docs/guides/migration.md#reasons)",
        can_hide_loss=True,
        mutants=("stalls-beside-a-recreated-topic",),
    )
    FORCED_PROMOTION_REPORT = Terms(
        "A promotion that is forced during faults reports `not compared`, or a difference that later disappears.",
        "[differences](../../docs/guides/migration.md#what-is-compared) at the time of the promotion",
        can_hide_loss=True,
        mutants=("guarded-promotion-not-compared",),
    )
    LATE_SOURCE_CHANGE = Terms(
        "A promotion omits what the source changes around or after its request.",
        "[differences](../../docs/guides/migration.md#what-is-compared) at the time of the promotion",
        can_hide_loss=True,
        mutants=("deleted-group-not-named",),
    )
    UNFLUSHED_OFFSET = Terms(
        "A restored group offset is older, if no flush followed its commit.",
        "[what a restore returns](../../docs/guides/backup.md#what-comes-back)",
        can_hide_loss=True,
        mutants=("flushed-offsets-not-restored",),
    )
    VANISHED_MANIFEST = Terms(
        "A replica lacks records that only a vanished manifest named, while the newest leader has them. If that "
        "leader is not running, the volume of an in-sync replica must have them.",
        "a manifest that the schedule removed after the replica had relied on it",
        can_hide_loss=True,
        mutants=("vanished-manifest-replaced-by-an-empty-one",),
    )
    CANARY_MISSED_ELECTION = Terms(
        "For up to 20 s, a canary fails at an old leader because its Metadata requests fail, and the status names"
        " no failure.",
        "a client that has missed an election",
        can_hide_loss=False,
    )
    NO_RESTORE_POINT = Terms(
        "A restore to a point stalls, or returns all uploads with whole transactions, if the cluster had never "
        "stored a point.",
        "a disaster before the first [restore point](../../docs/design/backup.md)",
        can_hide_loss=True,
        mutants=("newest-point-collected",),
    )
    LAG_LIMITS_RESTORE = Terms(
        "A restore to a point returns to a cut that is up to a minute older, or stalls, if a lagging partition "
        "may split a transaction.",
        "[lagging partitions](../../docs/design/backup.md#lagging-partitions)",
        can_hide_loss=True,
        mutants=("whole-cut-stalls", "split-cut-taken-for-whole"),
    )
    UNCOVERED_PARTITION = Terms(
        "A restore to a point splits a transaction in a topic whose uploads were off during that point "
        "or its tails. Without tails, it may also do so in a topic that its report names.",
        "partitions that a [point does not cover](../../docs/design/backup.md#restore-points)",
        can_hide_loss=True,
        mutants=("pause-uncovers-another-topic",),
    )
    OFFLINE_TOPIC_LAGS = Terms(
        "A restore loses more than 15 s of a topic whose only replica is stopped.",
        "[lagging partitions](../../docs/design/backup.md#lagging-partitions)",
        can_hide_loss=True,
        mutants=("offline-topic-stops-tails",),
    )
    STALE_CLASSIC_ASSIGNMENT = Terms(
        "A partition of the deletable topic has no owner while all members use the classic protocol.",
        "simulated consumers, which do not rejoin when the metadata changes",
        can_hide_loss=False,
    )

    @property
    def counter(self) -> str:
        """The name under which a run counts the uses."""
        return f"excuse {self.name}"


type CountExcuse = Callable[[Excuse], None]
"""`Journal.excuse`, for a check that has no journal."""
