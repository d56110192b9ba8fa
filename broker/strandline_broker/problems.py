"""The registry through which a broker's components tell the user that something is wrong.

Many failures cannot be returned to a client, because they happen in the background. The registry holds three things:

- A *problem* is a condition that lasts, such as uploads that keep failing. A component calls `Problems.report` when the
  problem begins, and `Problems.clear` when it is over. A component that retries calls `Problems.failing` instead of
  `report`, so that a brief failure does not become a problem.
- A *damage incident* is a single event: damaged records were repaired, or were found to be lost.
- A *verification* is the time at which a scrub last finished a partition.

The broker's monitoring exports the registry, and the operator turns it into conditions in the status of Kubernetes
resources. A component therefore needs no other code to reach the user. The registry only informs, and never affects a
health probe or a leader election. See docs/design/control-loop.md#status-from-outcomes.

The registry is in memory. A component reports a problem again after a restart, and the operator keeps the history in the
Topic's status. Use the registry only on the event loop's thread.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum
from typing import Final, NamedTuple
from uuid import UUID

type PartitionId = tuple[UUID, int]
"""A topic id and a partition index."""

MAX_PROBLEMS_PER_KIND: Final = 1000
"""Further problems of a kind are dropped until one is cleared. The limit is per kind, so that no kind hides another."""
MAX_INCIDENTS: Final = 200
"""The number of recent repairs and losses that are kept."""
MAX_CAUSE: Final = 1200
"""The length limit of a cause, which may contain an object key of 1,024 characters."""
MAX_SUBJECTS: Final = 20
"""The number of subjects that a problem keeps."""


class Kind(StrEnum):
    """The kinds of problems. Each value is the reason of a condition and the `reason` label of a metric."""

    PARTITION_UNAVAILABLE = "PartitionUnavailable"
    """The leader knows that it cannot accept or serve records of a partition."""
    REQUESTS_FAILING = "RequestsFailing"
    """Requests keep failing or hanging on a partition, on the broker's storage, or on the way to another broker."""
    COORDINATOR_LOADING = "CoordinatorLoading"
    """The coordinator of an internal partition has been loading its state for long, and serves no requests meanwhile."""
    ERRORS_RETURNED = "ErrorsReturned"
    """An API keeps returning an error that is probably the cluster's, but that one client could also provoke."""
    CONNECTIONS_FAILING = "ConnectionsFailing"
    """The connections of a listener keep failing, which a stranger could also cause."""
    AUTHENTICATION_UNAVAILABLE = "AuthenticationUnavailable"
    """The broker lacks the keys or the users that it needs to authenticate clients."""
    DISK_STALLED = "DiskStalled"
    """A call to the volume has missed its deadline."""
    SLOW_ACKNOWLEDGEMENTS = "SlowAcknowledgements"
    """Many writes to the partitions that this broker leads are acknowledged late."""
    JOURNAL_UNAVAILABLE = "JournalUnavailable"
    """The volume is slow, and the journal keeps filling up or cannot be created."""
    CLOCK_SKEW = "ClockSkew"
    """The machine's clock disagrees with those of other brokers, or none of them has confirmed it."""
    INODES_LOW = "InodesLow"
    """The volume can hold few more files."""
    LIMIT_NEARLY_REACHED = "LimitNearlyReached"
    """A limit that all clients share is almost exhausted, or already causes rejections."""
    NO_ROOM_FOR_REPLICA = "NoRoomForReplica"
    """A new replica waits, because its records do not fit on this broker's volume."""
    INTER_BROKER_TOKEN_REJECTED = "InterBrokerTokenRejected"  # noqa: S105 - the name of a reason
    """Another broker does not accept this broker's token."""
    LEADER_UNREACHABLE = "LeaderUnreachable"
    """A broker that leads partitions does not respond to this follower's fetches."""
    DNS_FAILING = "DnsFailing"
    """The lookups of a host name keep hanging or failing."""
    UNKNOWN_RACK = "UnknownRack"
    """The setting `rack_subnets` names a rack that no broker has."""
    REPLICA_DAMAGED = "ReplicaDamaged"
    """This broker's copy of a partition is damaged and not repaired yet."""
    OBJECT_DAMAGED = "ObjectDamaged"
    """An object in the bucket is damaged or missing and not repaired yet."""
    CLEANER_STOPPED = "CleanerStopped"
    """A log, or every log, is no longer compacted."""
    UPLOADS_FAILING = "UploadsFailing"
    """Records or metadata that a restore needs do not reach the bucket."""
    BUCKET_OPERATION_FAILING = "BucketOperationFailing"
    """Another operation on the bucket keeps failing, such as a deletion, a listing or a read."""
    SHARE_PARTITION_BLOCKED = "SharePartitionBlocked"
    """A share group waits for records that cannot be read."""
    DEAD_LETTERS_BLOCKED = "DeadLettersBlocked"
    """A share group cannot write to its dead-letter topic."""
    CERTIFICATE_EXPIRING = "CertificateExpiring"
    """A certificate expires soon, or a CA has expired that clients may not need."""
    CERTIFICATE_EXPIRED = "CertificateExpired"
    """New connections to a listener fail, because a certificate has expired."""
    CERTIFICATE_NAME_MISMATCH = "CertificateNameMismatch"
    """A listener's certificate is not valid for the host that the listener advertises."""
    BUCKET_IS_NEWER = "BucketIsNewer"
    """Another copy of this cluster has written to the bucket, so this cluster leaves the bucket unchanged."""
    BUCKET_CONTESTED = "BucketContested"
    """This cluster has taken the bucket from a running copy of itself, so it removes no objects."""
    SUPERSEDED = "Superseded"
    """Another cluster was restored from this cluster's bucket and has replaced this cluster."""


# The kinds that end for a partition when this broker stops leading it. The four exceptions concern this broker's own copy
# or disk, so they also apply to a follower.
_LEADER_ONLY_KINDS: Final = frozenset(Kind) - {
    Kind.REPLICA_DAMAGED,
    Kind.CLEANER_STOPPED,
    Kind.DISK_STALLED,
    Kind.NO_ROOM_FOR_REPLICA,
}


class Tier(StrEnum):
    """Where a copy of records is stored."""

    VOLUME = "volume"
    BUCKET = "bucket"


class Lasting(NamedTuple):
    """When repeated failures become a problem. They must reach both limits."""

    attempts: int = 1
    seconds: float = 0.0


LONGER_THAN_ELECTION: Final = Lasting(seconds=10.0)
"""An ordinary election of a leader takes less time, so the failures that it causes are not reported."""


class Problem(NamedTuple):
    """A problem that has lasted since `since_ms`. `partition` is None if it concerns the whole broker."""

    kind: Kind
    partition: PartitionId | None
    cause: str
    """What is wrong, as a clause for the user."""
    next_step: str
    """What the user should do, or an empty string for the usual advice for this kind."""
    since_ms: int
    subjects: tuple[str, ...] = ()
    """What the problem is about, for programs that must not parse `cause`. `DNS_FAILING` lists host names."""


class Incident(NamedTuple):
    """A repair or a loss in one tier of a partition."""

    partition: PartitionId
    tier: Tier
    what: str
    """A description of the affected records or file, for the user."""
    at_ms: int
    lost: bool
    """True for a loss, and False for a repair."""


class Problems:
    """The problems of one broker. `now_ms` returns the wall-clock time."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        # The problems of each kind, by the partition and the key that were passed to `report`.
        self._open: dict[Kind, dict[tuple[PartitionId | None, str], Problem]] = {kind: {} for kind in Kind}
        # The number of calls of `failing` since the last `clear`. `prune` limits the entries to this broker's partitions.
        self._failed_attempts: Counter[tuple[Kind, PartitionId | None, str]] = Counter()
        self._verified_ms: dict[PartitionId, dict[Tier, int]] = {}
        self.incidents: deque[Incident] = deque(maxlen=MAX_INCIDENTS)
        """The most recent repairs and losses, oldest first."""
        self.repairs: Counter[Tier] = Counter()
        """The number of repairs in each tier since the broker started, including those that have left `incidents`."""
        self.losses: Counter[Tier] = Counter()
        """The number of losses, counted in the same way."""

    def report(
        self,
        kind: Kind,
        cause: str,
        partition: PartitionId | None = None,
        *,
        key: str = "",
        next_step: str = "",
        subjects: Sequence[str] = (),
    ) -> None:
        """Report a problem, or update its text. It lasts until `clear` is called with the same kind, partition and key.

        `cause` is a clause without a final period, and must hold no secret. It must also hold no count or duration that
        keeps changing, because the operator writes a resource's status again for each new text.

        Omit `partition` for a problem of the whole broker. `key` separates problems of the same kind and partition, such
        as two different operations that both fail. `next_step` replaces the usual advice for the kind. Only the first
        `MAX_SUBJECTS` of `subjects` are kept.
        """
        problems = self._open[kind]
        former = problems.get((partition, key))
        if former is None and len(problems) >= MAX_PROBLEMS_PER_KIND:
            return
        since_ms = former.since_ms if former is not None else self._now_ms()
        problems[partition, key] = Problem(
            kind, partition, cause[:MAX_CAUSE], next_step, since_ms, tuple(subjects[:MAX_SUBJECTS])
        )

    def failing(
        self,
        kind: Kind,
        cause: str,
        partition: PartitionId | None = None,
        *,
        after: Lasting,
        elapsed_s: float = 0.0,
        key: str = "",
        next_step: str = "",
        updates_cause: bool = False,
    ) -> bool:
        """Count a failed attempt, and `report` it if the failures are lasting. Return whether they are.

        Call `clear` after a success. If `after` has a duration, pass the time without progress as `elapsed_s`.

        The problem keeps its first text unless `updates_cause` is set, because each attempt's error may name another
        object.
        """
        self._failed_attempts[kind, partition, key] += 1
        if self._failed_attempts[kind, partition, key] < after.attempts or elapsed_s < after.seconds:
            return False
        if updates_cause or (partition, key) not in self._open[kind]:
            self.report(kind, cause, partition, key=key, next_step=next_step)
        return True

    def is_failing(self, kind: Kind, partition: PartitionId | None = None, *, key: str = "") -> bool:
        """Return whether `failing` was called since the last `clear`, even if no problem is reported yet."""
        return (kind, partition, key) in self._failed_attempts

    def clear(self, kind: Kind, partition: PartitionId | None = None, *, key: str = "") -> None:
        """End a problem, if it exists, and forget its failed attempts."""
        self._failed_attempts.pop((kind, partition, key), None)
        self._open[kind].pop((partition, key), None)

    def record_repair(self, partition: PartitionId, tier: Tier, what: str) -> None:
        """Record that a copy in `tier` was replaced by a verified one. `what` names the records or the file."""
        self.repairs[tier] += 1
        self.incidents.append(Incident(partition, tier, what[:MAX_CAUSE], self._now_ms(), lost=False))

    def record_loss(self, partition: PartitionId, tier: Tier, what: str) -> None:
        """Record that no good copy exists of the records that `what` names. Call it once for each loss."""
        self.losses[tier] += 1
        self.incidents.append(Incident(partition, tier, what[:MAX_CAUSE], self._now_ms(), lost=True))

    def record_verification(self, partition: PartitionId, tier: Tier) -> None:
        """Record that a scrub has just checked all of a partition in `tier`."""
        self._verified_ms.setdefault(partition, {})[tier] = self._now_ms()

    def verifications(self) -> Iterator[tuple[PartitionId, Tier, int]]:
        """Yield each partition and tier that a scrub has finished, with the time."""
        for partition, times in self._verified_ms.items():
            for tier, at_ms in times.items():
                yield partition, tier, at_ms

    def __iter__(self) -> Iterator[Problem]:
        """Yield the open problems, by kind and then oldest first."""
        for problems in self._open.values():
            yield from problems.values()

    def prune(self, is_hosted: Callable[[PartitionId], bool], is_led: Callable[[PartitionId], bool]) -> None:
        """Drop the problems of partitions for which this broker is no longer responsible.

        All problems of a partition end when its replica leaves this broker, which `is_hosted` reports. Most kinds already
        end when the broker stops leading the partition, which `is_led` reports.
        """
        reported = [(kind, partition, key) for kind in Kind for partition, key in self._open[kind]]
        for kind, partition, key in [*reported, *self._failed_attempts]:
            applies = is_led if kind in _LEADER_ONLY_KINDS else is_hosted
            if partition is not None and not applies(partition):
                self.clear(kind, partition, key=key)

    def prune_verifications(self, is_hosted: Callable[[PartitionId], bool]) -> None:
        """Forget when the partitions that have left this broker were verified."""
        for partition in list(self._verified_ms):
            if not is_hosted(partition):
                del self._verified_ms[partition]
