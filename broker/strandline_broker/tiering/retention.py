"""Decides which records of a tiered partition have expired under `retention.ms` and `retention.bytes`.

Retention deletes nothing directly. It requests a higher log start offset. The archiver writes that offset into its next
manifest, and deletes records only afterwards. `log.housekeeping.retention` deletes the local copies of records that have
not expired.

`Tiering` examines all partitions in a round every few seconds, and paces those in which records have expired.
See docs/design/tiering.md#reading-limits-faults.
"""

from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.segments.record_times import read_hidden_times
from strandline_broker.replica.partition import Alignment
from strandline_broker.tiering.archiver import Archiver
from strandline_broker.tiering.compacted import bytes_from, expired_below
from strandline_broker.tiering.gate import BucketGate
from strandline_cluster.lifecycle.suspension import RETENTION_PAUSE_MS, Suspension, suspension_of
from strandline_cluster.settings.config_losses import is_retention_paused
from strandline_protocol.batch import NO_TIMESTAMP
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_tiered.formats.manifest import Manifest, Policy, remote_retention
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.protocol.messages import PageNeeded

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.log import Log
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket_log import BucketLog
    from strandline_cluster.views.view import ClusterView

FULL_VOLUME_S = 30.0
"""How long a volume counts as full after a call of `expire_soon`. Retention is applied several times within this period."""


class Expiry(NamedTuple):
    """The records of a partition that have expired."""

    log_start: int
    """The offset of the first record that stays."""
    may_seal: bool = False
    """Whether an active segment with expired records is sealed, so that it can be deleted."""


class RetentionPauses(NamedTuple):
    """Reads the facts about the cluster that postpone retention. With the defaults, nothing is postponed."""

    restored_at_ms: Callable[[], int] = lambda: 0
    """Returns when the cluster was restored from a bucket, or 0 if it never was."""
    is_temporary: Callable[[], bool] = lambda: False
    """Returns whether the cluster is a temporary restore, whose tiered records never expire."""
    is_paused: Callable[[], bool] = lambda: False
    """Returns whether retention is paused after a restore to an earlier time."""
    suspension: Callable[[], Suspension] = Suspension
    """Describes the time for which the cluster was suspended."""

    @classmethod
    def of(cls, view: ClusterView, clock: Clock) -> RetentionPauses:
        """Return pauses that follow the changes of a view."""
        return cls(
            restored_at_ms=lambda: view.state.restored_at_ms if view.state is not None else 0,
            is_temporary=lambda: view.state is not None and view.state.is_temporary,
            is_paused=lambda: is_retention_paused(view.state, view.cluster, clock.earliest_ms()),
            suspension=lambda: suspension_of(view.state),
        )


NO_PAUSES = RetentionPauses()


def _retention_cutoff_ms(log: Log, now_ms: int) -> int:
    """Return the time before which records have expired, or NO_TIMESTAMP if they never expire."""
    retention_ms = log.config.retention_ms
    return now_ms - retention_ms if retention_ms >= 0 else NO_TIMESTAMP


class TieredRetention:
    """The retention of all tiered partitions that one broker leads. `gate` reports whether records may be deleted."""

    def __init__(
        self, gate: BucketGate, pauses: RetentionPauses, clock: Clock, *, check_interval_ms: int
    ) -> None:
        self._gate = gate
        self._pauses = pauses
        self._clock = clock
        self._check_interval_s = check_interval_ms / 1000
        # When retention next examines the records that are not uploaded yet.
        self._next_expiry_at = clock.monotonic() + self._check_interval_s
        # Until this monotonic time the volume counts as full.
        self._full_until = float("-inf")
        self.expires_unuploaded = False
        """Whether the current round lets records expire that are not uploaded yet."""

    def begin_round(self) -> None:
        """Decide whether this round lets records expire that are not uploaded yet.

        They are checked as often as the records of an untiered log, because each new log start costs a manifest.
        """
        now = self._clock.monotonic()
        self.expires_unuploaded = now >= self._next_expiry_at
        if self.expires_unuploaded:
            self._next_expiry_at = now + self._check_interval_s

    def expire_soon(self) -> None:
        """Apply retention to all records within a few seconds, because the volume is full."""
        self._next_expiry_at = self._clock.monotonic()
        self._full_until = self._clock.monotonic() + FULL_VOLUME_S

    @property
    def is_volume_full(self) -> bool:
        """Whether `expire_soon` was called recently."""
        return self._clock.monotonic() < self._full_until

    def apply(self, archiver: Archiver, *, with_unuploaded: bool) -> bool:
        """Request the log start offset that retention requires. Raises KafkaError.

        Return whether a seal of the active segment was requested too.
        """
        expiry = self.find_expiry(archiver, with_unuploaded=with_unuploaded)
        if expiry is None:
            return False
        archiver.tier.request_log_start(expiry.log_start)
        if expiry.may_seal and expiry.log_start > archiver.partition.log.active.base_offset:
            # A later record would keep the expired ones on the volume. A segment below the log start is not uploaded.
            archiver.tier.request_seal(expiry.log_start - 1)
            return True
        return False

    def find_expiry(self, archiver: Archiver, *, with_unuploaded: bool) -> Expiry | None:
        """Return which records have expired, if any, and start loading what is needed to tell. Raises KafkaError.

        The oldest records are in the bucket, so they are examined first. The local log follows only when all of them have
        expired.
        """
        state, partition = archiver.state, archiver.partition
        manifest, remote = state.draft, archiver.remote
        if state.phase is not ArchiverPhase.READY or manifest is None or not state.may_write:
            return None
        if partition.alignment is Alignment.LOG or not self._gate.ownership.may_delete_records:
            return None
        config, tier = partition.log.config, partition.tier
        if not config.delete or tier is None or remote is None or self._keeps_restored_records(archiver):
            return None
        now_ms = self._retention_time_ms(config.retention_ms)
        # After `compact` is removed, the bucket still holds removed records until its last rewrite.
        is_copy = (config.compact or manifest.compacted) and tier.is_fully_local
        if is_copy:
            # The local log decides, because the bucket has only a copy of it.
            expiry = Expiry(self._local_log_start(archiver, now_ms))
        else:
            expiry = Expiry(self._uploaded_log_start(archiver, manifest, remote, now_ms))
            if expiry.log_start >= manifest.end_offset and (with_unuploaded or not archiver.should_copy):
                local_start = self._local_log_start(archiver, now_ms)
                if local_start >= expiry.log_start:
                    expiry = Expiry(local_start, may_seal=True)
        return expiry if expiry.log_start > manifest.log_start else None

    def _uploaded_log_start(
        self, archiver: Archiver, manifest: Manifest, remote: BucketLog, now_ms: int
    ) -> int:
        """Return the log start that retention requires of the manifest's objects. Raises KafkaError."""
        partition = archiver.partition
        config = partition.log.config
        cutoff_ms = _retention_cutoff_ms(partition.log, now_ms)
        policy = Policy(retention_ms=config.retention_ms, retention_bytes=config.retention_bytes)
        pending_bytes = bytes_from(partition.log, manifest.end_offset)
        if remote.times.needs_reading(remote.manifest, cutoff_ms):
            archiver.spawn(remote.times.read(remote, cutoff_ms, archiver.uploader.read_slots))
        plan = remote_retention(manifest, pending_bytes, now_ms, policy, remote.times.newest_ms)
        # A new leader's high watermark may still be low. The archiver would cut a higher request down to that watermark,
        # and then ignore the same request as a repetition. Request only what it can grant now.
        log_start = min(plan.log_start, partition.high_watermark)
        if plan.needs_page is not None:
            # The new log start lies within a page of older manifest entries, which the archiver must load first.
            archiver.handle(PageNeeded())
        return log_start

    def _local_log_start(self, archiver: Archiver, now_ms: int) -> int:
        """Return the log start that retention requires of the local segments. Raises KafkaError."""
        log = archiver.partition.log
        try:
            read_hidden_times(log, log.segments, _retention_cutoff_ms(log, now_ms), self._clock.latest_ms())
            return expired_below(log, archiver.partition.high_watermark, now_ms)
        except OSError as error:
            raise KafkaError(
                ErrorCode.KAFKA_STORAGE_ERROR, f"retention cannot read a time index: {error}"
            ) from error

    def _keeps_restored_records(self, archiver: Archiver) -> bool:
        """Return whether a restore to an earlier time has turned retention off or paused it.

        See docs/design/backup.md#restoring-an-earlier-time.
        """
        if self._pauses.is_temporary():
            return True
        if not self._pauses.is_paused():
            return False
        # The pause yields to a full volume, unless offloading can free the space without deleting records.
        can_offload = archiver.should_copy and not archiver.partition.log.config.compact
        return can_offload or not self.is_volume_full

    def _retention_time_ms(self, retention_ms: int) -> int:
        """Return the time that retention treats as the present.

        The records of a restored cluster may already be older than `retention_ms`. To give consumers time to read them,
        the result is 0 for a while after a restore, so that no record looks old. A suspension of the cluster does not use
        up that time, because no consumer can read during it.
        """
        now_ms = self._clock.earliest_ms()
        now_ms -= self._pauses.suspension().retention_delay_ms(now_ms, retention_ms)
        paused_until_ms = self._pauses.restored_at_ms() + min(retention_ms, RETENTION_PAUSE_MS)
        return 0 if now_ms < paused_until_ms else now_ms
