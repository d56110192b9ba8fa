"""Keeps the cluster record in the bucket current, so that a restore can rebuild more than topics.

The cluster record holds the cluster's name, its *lineage* (the clusters from which it was restored), the last flush,
and the *access state*: the ACLs, quotas, users and settings that Kafka clients have created. These otherwise exist only
in Kubernetes objects, which a disaster may take with it.

Every broker runs a `ClusterRecorder`, but only the leader of partition 0 of `__consumer_offsets` acts as the *writer*.
Each version of the record is a new object, whose name has an epoch derived from that partition's leader epoch, and a
sequence number. A restore reads the highest name, so a delayed write of a former leader cannot become the newest record.
A new writer proceeds as follows:

1. It loads the newest record, because the lineage exists only in the bucket.
2. It writes a record at once, and again after every change.
3. It *refreshes* an unchanged record by writing it again every `REFRESH_INTERVAL_MS`.
4. After each write, it deletes older records.

The writer also keeps the `SuspensionMark`. The flush of a suspension waits for the record, and so for the mark too.

Deleting a namespace removes AccessRules, Topics and Secrets while brokers still run. The record must survive exactly that
event, so an object that has vanished stays in the record for `ABSENCE_S`, and for as long as the Cluster is being
deleted. A revocation by a Kafka client changes an object instead of deleting it, and is recorded immediately. See
docs/design/backup.md#restoring-from-the-manifest.

A user whose password was not restored stays in the record until it has a new password. After a change of the writer, so
may the name of a user that was just deleted.
"""

import asyncio
import itertools
import logging
from dataclasses import replace
from typing import TYPE_CHECKING

from strandline_broker.backup.flush_duties import DutyTable
from strandline_broker.backup.suspension_mark import SuspensionMark
from strandline_broker.problems import Kind, Lasting, Problems, Tier
from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tiering.gate import UNDISPUTED, Ownership
from strandline_cluster.access.user_credentials import CLIENT_KEY_PREFIX, entries_of, read_credentials
from strandline_cluster.bucket.flush import (
    Duties,
    FlushPhase,
    FlushState,
    flush_of,
    is_being_purged,
)
from strandline_cluster.bucket.flush import problems as flush_problems
from strandline_cluster.model import (
    ACCESS_RULES,
    ALL_BROKERS,
    CLIENT_QUOTAS_MANAGER,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CREATED_BY,
    LEASE,
    PARTITION_SET,
    RESTORED_MANAGER,
    TOPIC,
    AccessRules,
    Cluster,
    GroupDeclaration,
    PartitionSet,
    Topic,
)
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.stores.store import ClusterStore, StoreError, Unavailable
from strandline_tiered.formats.cluster_record import (
    REFRESH_INTERVAL_MS,
    BlockedFlush,
    ClusterRecord,
    Contents,
    Flush,
    encode_record,
)
from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.keys import PURGE_MARK, RecordName
from strandline_tiered.protocol.newest_objects import collect_records, load_newest_record, problem_of
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError, Rejected, put_verified

if TYPE_CHECKING:
    import random
    from collections.abc import Mapping
    from uuid import UUID

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

ABSENCE_S = 120.0
"""How long a vanished object stays in the record. Brokers of a deleted namespace have exited by then."""
SETTLE_S = 0.5
"""Delay before writing, so that a burst of changes causes one write."""
TOPICS_INTERVAL_S = 10.0
"""Minimum interval between two lists of Topics, which are large while a client creates thousands."""
BLOCKED_FLUSH_INTERVAL_S = 3.0
"""Interval at which the problems of an unfinished flush are recorded."""
COLLECT_RETRY_S = 30.0
"""The pause before a failed deletion of older records is repeated."""
_PROBLEM_KEY = "cluster record"
_READ_PROBLEM_KEY = "access state"
_REPORT_AFTER = Lasting(attempts=5)
_CREDENTIALS = "/credentials"
"""Stands for the Secret of the credentials among the names of AccessRules objects, which contain no slash."""
_UNFINISHED = (FlushPhase.UPLOADING, FlushPhase.VERIFYING)


class ClusterRecorder:
    """Keeps the cluster record current. `stored` is the last record that this broker wrote or loaded in its epoch."""

    def __init__(
        self,
        config: BrokerConfig,
        bucket: ObjectStore,
        cluster_id: UUID,
        *,
        view: ClusterView,
        store: ClusterStore,
        incarnation: str,
        clock: Clock,
        rng: random.Random,
        problems: Problems | None = None,
        ownership: Ownership = UNDISPUTED,
    ) -> None:
        self._problems = problems if problems is not None else Problems(clock.now_ms)
        self._ownership = ownership
        self._config = config
        self._bucket = bucket
        self._cluster_id = cluster_id
        self._view = view
        self._store = store
        self._incarnation = incarnation
        self._clock = clock
        self._backoff = Backoff(rng, first_s=1.0, cap_s=60.0)
        # Wakes `run`. `_on_change` and `verify` set it. `run` clears it before each attempt, so that a change during a
        # write causes another attempt.
        self._changed = asyncio.Event()
        # A flush calls `record` too, possibly while `run` is writing.
        self._write_lock = asyncio.Lock()
        self._sequence = itertools.count(1)
        # The epoch for which `stored` was loaded, and when the record must be written even if it is unchanged.
        self._epoch: int | None = None
        self._refresh_at = 0.0
        # The name of the last record that this broker stored, and when to retry the deletion of the older ones.
        self._name: RecordName | None = None
        self._retry_deletion_at: float | None = None
        # See `last_change`.
        self._last_change: RecordName | None = None
        # Why the stored record must be replaced, if it is unusable.
        self._damage = ""
        # When each vanished AccessRules object, or the Secret of the credentials, was first missed.
        self._absent_since: dict[str, float] = {}
        # The names of the topics that Kafka clients created, as of the last list of Topics.
        self._client_topics: set[str] = set()
        # The users that a restore could not give a password. They stay in the record until they get one.
        self._without_password: set[str] = set()
        # When to list the Topics again, or None if no topic was created since the last list.
        self._topics_due_at: float | None = None
        self._suspension_mark = SuspensionMark(bucket, cluster_id, view)
        self.stored: ClusterRecord | None = None
        self.failures = 0
        self.duties = DutyTable(view)
        """The duties of all leaders, which only the writer reads, and only during a flush."""

    async def run(self) -> None:
        """Write until cancelled."""
        stop_listening = self._view.on_change(self._on_change)
        try:
            while True:
                self._changed.clear()
                try:
                    await self.record()
                except (ObjectStoreError, StoreError, UnsupportedVersion) as error:
                    self.failures += 1
                    if isinstance(error, StoreError):
                        self._report_failed_read(error)
                    else:
                        self._report_failed_write(error)
                    await asyncio.sleep(self._backoff.next_s())
                    continue
                self._problems.clear(Kind.UPLOADS_FAILING, key=_PROBLEM_KEY)
                self._problems.clear(Kind.UPLOADS_FAILING, key=_READ_PROBLEM_KEY)
                self._backoff.reset()
                await wait_for_event(self._changed, self._seconds_until_due())
                await asyncio.sleep(SETTLE_S)
        finally:
            stop_listening()

    def _report_failed_write(self, error: Exception) -> None:
        logger.warning("cannot write the cluster record to the bucket, retrying: %s", error)
        cause = f"the cluster record, which holds the access state, cannot be written: {error}"
        self._problems.failing(Kind.UPLOADS_FAILING, cause, after=_REPORT_AFTER, key=_PROBLEM_KEY)

    def _report_failed_read(self, error: StoreError) -> None:
        """Report an error of the cluster store, unless the whole store is unavailable, which has its own alerts."""
        cause = f"the access state for the bucket's cluster record cannot be read: {error}"
        logger.warning("%s; retrying", cause)
        # A view that does not even show this broker's own renewals has lost the store without noticing.
        if self._view.fresh_since is None or self._config.broker_id in self._view.stale_brokers():
            self._problems.clear(Kind.UPLOADS_FAILING, key=_READ_PROBLEM_KEY)
            return
        next_step = "Check the API server, the CRDs and the brokers' Role; the bucket is not the cause."
        self._problems.failing(
            Kind.UPLOADS_FAILING, cause, after=_REPORT_AFTER, key=_READ_PROBLEM_KEY, next_step=next_step
        )

    def _seconds_until_due(self) -> float | None:
        """Return the time until the next work that no change of the view announces, or None if there is no such work."""
        if self.epoch is None:
            return None
        due_times = [self._refresh_at]
        due_times.extend(since + ABSENCE_S for since in self._absent_since.values())
        if self._retry_deletion_at is not None:
            due_times.append(self._retry_deletion_at)
        if self._suspension_mark.awaits_deletion:
            due_times.append(self._clock.monotonic() + COLLECT_RETRY_S)
        if self._topics_due_at is not None:
            due_times.append(self._topics_due_at)
        if flush_of(self._view.state).phase in _UNFINISHED:
            due_times.append(self._clock.monotonic() + BLOCKED_FLUSH_INTERVAL_S)
        return max(min(due_times) - self._clock.monotonic(), SETTLE_S)

    def _on_change(self, change: Change) -> None:
        """Wake `run` if a change of the cluster's objects may affect the record or its writer.

        Leases and PartitionSets change all the time, and the record holds neither. Only a new PartitionSet and a change
        of `__consumer_offsets` matter.
        """
        if change.kind != PARTITION_SET:
            if change.kind != LEASE and change.substantial:
                self._changed.set()
            return
        if change.old is None and self._topics_due_at is None:
            # A Kafka client may have created this topic.
            self._topics_due_at = self._clock.monotonic() + TOPICS_INTERVAL_S
            self._changed.set()
        if isinstance(change.new, PartitionSet) and change.new.topic_name == CONSUMER_OFFSETS:
            self._changed.set()  # this broker may have become the writer

    @property
    def epoch(self) -> int | None:
        """The epoch of this broker's records, or None if another broker is responsible for them."""
        state = self._view.partition(CONSUMER_OFFSETS, 0)
        if state is None:
            return None
        if state.leader != self._config.broker_id or state.leader_incarnation != self._incarnation:
            return None
        return state.leader_epoch + 1

    @property
    def last_change(self) -> RecordName | None:
        """The name of the last stored record that was more than a refresh, or None if this broker has none as the writer.

        The broker's inventory lists this name. It ignores refreshes, so that an idle cluster writes no inventories.
        """
        return self._last_change if self.epoch is not None else None

    async def record(self) -> bool:
        """Bring the record up to date. Return False if this broker is not responsible for it.

        Raises ObjectStoreError, StoreError, or UnsupportedVersion if a newer release wrote the newest record.
        """
        async with self._write_lock:
            epoch, cluster = self.epoch, self._view.last_cluster
            if epoch is None:
                return False
            if cluster is None:
                raise Unavailable(f"there is no Cluster {self._config.cluster_name}")
            if epoch != self._epoch:
                await self._begin_epoch(epoch)
            wanted = await self._build_record(cluster)
            is_refresh_due = self._clock.monotonic() >= self._refresh_at
            if is_refresh_due or not _is_unchanged(wanted, self.stored):
                await self._write(wanted, epoch)
            elif self._retry_deletion_at is not None and self._clock.monotonic() >= self._retry_deletion_at:
                await self._delete_older_records()
            await self._suspension_mark.update(may_delete=self._ownership.may_remove_objects)
            return True

    async def _begin_epoch(self, epoch: int) -> None:
        """Load the newest record, and make a write and a list of the Topics due at once."""
        self.stored = await self._load()
        self._epoch = epoch
        self._refresh_at = 0.0
        self._topics_due_at = 0.0
        self._absent_since = {}
        self._suspension_mark = SuspensionMark(self._bucket, self._cluster_id, self._view)
        self._without_password = _users_without_password(self.stored)

    async def _write(self, record: ClusterRecord, epoch: int) -> None:
        # A write that fails may still reach the bucket. If the change is then undone, `stored` looks current although the
        # bucket has the change. Keeping the refresh due until the write has succeeded forces another write in that case.
        self._refresh_at = 0.0
        name = RecordName(epoch, next(self._sequence))
        await put_verified(self._bucket, name.key(self._cluster_id), (encode_record(record),))
        if self._last_change is None or not _is_unchanged(record, self.stored):
            self._last_change = name
        self.stored = record
        self._name = name
        self._note_repair()
        await self._delete_older_records()
        self._refresh_at = self._clock.monotonic() + REFRESH_INTERVAL_MS / 1000

    async def _delete_older_records(self) -> None:
        """Delete the older records. A failure is retried later, and does not affect the record that is stored."""
        assert self._name is not None
        try:
            await collect_records(self._bucket, self._cluster_id, self._name, self._note_outranked)
        except ObjectStoreError as error:
            self.failures += 1
            self._retry_deletion_at = self._clock.monotonic() + COLLECT_RETRY_S
            logger.warning("cannot delete older cluster records, retrying: %s", error)
        else:
            self._retry_deletion_at = None

    def _note_outranked(self, epoch: int) -> None:
        """Request a higher leader epoch, because a restore would prefer the bucket's record of `epoch` to this broker's."""
        topic = self._view.topic_by_name(CONSUMER_OFFSETS)
        if topic is not None and self._name is not None:
            # A record's epoch is one above its writer's leader epoch.
            self._ownership.note_outranked(topic.topic_id, 0, self._name.epoch - 1, epoch - 1)

    async def verify(self) -> None:
        """Have the record written again if it is missing or damaged. Raises ObjectStoreError."""
        name = self._name
        if name is None or name.epoch != self.epoch:
            return
        problem = await problem_of(self._bucket, name.key(self._cluster_id))
        # A record that was replaced during the read may have been deleted legitimately.
        if problem and name == self._name:
            logger.error("%s; writing it again", problem)
            self._damage = problem
            self._refresh_at = 0.0
            self._changed.set()

    def _note_repair(self) -> None:
        topic = self._view.topic_by_name(CONSUMER_OFFSETS)
        if self._damage and topic is not None:
            self._problems.record_repair((topic.topic_id, 0), Tier.BUCKET, f"replaced because {self._damage}")
        self._damage = ""

    async def _load(self) -> ClusterRecord | None:
        """Return the newest record, or None if it is absent or damaged.

        Raises UnsupportedVersion for a newer format, and Rejected if the mark of a purge would hide every new record.
        """
        try:
            record = await load_newest_record(self._bucket, self._cluster_id)
        except UnsupportedVersion:
            raise
        except FormatError as error:
            logger.error("replacing a damaged cluster record, so the cluster's lineage is lost: %s", error)
            return None
        if record is not None and record.is_purge_mark:
            raise Rejected(
                "Purged",
                "`strandline tier purge` has begun to delete this cluster's objects, so it cannot be restored. To keep "
                f"the cluster, end the purge and delete the object {PURGE_MARK.key(self._cluster_id)}",
            )
        return record

    async def _build_record(self, cluster: Cluster) -> ClusterRecord:
        """Return the record to store. The lineage and the last completed flush carry over from the last one."""
        assigned = await self._read_duties()
        contents = await self._build_contents(cluster)
        state = self._view.state
        former = self.stored or ClusterRecord(self._cluster_id, "", "", 0)
        deleted_at_ms = None
        if is_being_purged(cluster):
            deleted_at_ms = former.deleted_at_ms or self._clock.now_ms()
        next_producer_id_block = state.next_producer_id_block if state else 0
        return replace(
            former,
            namespace=cluster.meta.namespace,
            name=cluster.name,
            written_at_ms=self._clock.now_ms(),
            contents=contents,
            flush=_finished_flush(flush_of(state)) or former.flush,
            blocked_flush=self._blocked_flush(assigned) if assigned is not None else None,
            deleted_at_ms=deleted_at_ms,
            next_producer_id_block=max(former.next_producer_id_block, next_producer_id_block),
        )

    async def _read_duties(self) -> Mapping[int, Duties] | None:
        """Return the duties of an unfinished flush, or None if there is no such flush."""
        if flush_of(self._view.state).phase in _UNFINISHED:
            return await self.duties.read()
        self.duties.clear()
        return None

    def _blocked_flush(self, assigned: Mapping[int, Duties]) -> BlockedFlush | None:
        """Return the problems of an unfinished flush, so that a restore can name the partitions that it lacks."""
        view, flush = self._view, flush_of(self._view.state)
        if flush.phase not in _UNFINISHED:
            return None
        problems = flush_problems(flush, view.leases, assigned)
        return BlockedFlush(flush.requested_at_ms, tuple(problems)) if problems else None

    async def _build_contents(self, cluster: Cluster) -> Contents:
        """Collect the ACLs, quotas, users and topics that clients created, and the broker and group configurations.

        SCRAM credentials are included only if the Cluster opts in. Raises Unavailable if the view's AccessRules may be
        stale.
        """
        view = self._view
        former = (self.stored.contents if self.stored else None) or Contents()
        secret = await self._read_secret()
        await self._list_client_topics(cluster)
        sources, state = view.access_rules(), view.state
        if sources is None or view.fresh_since is None or not view.follows(ACCESS_RULES):
            raise Unavailable("the cluster's access rules are not known to be current")
        rules = {
            source.name: source.spec_object()
            for source in sources
            if source.managed_by in (CREATED_BY_KAFKA_ADMIN, CLIENT_QUOTAS_MANAGER)
        }
        rules |= {source.name: source.spec_object() for source in _declarations_to_restore(view)}

        all_entries = entries_of(secret)
        client_entries = {
            key: entry for key, entry in all_entries.items() if key.startswith(CLIENT_KEY_PREFIX)
        }
        self._without_password -= {entry.name for entry in all_entries.values()}
        client_users = {entry.name for entry in client_entries.values()}
        users = tuple(sorted(client_users | self._without_password))
        credentials = {key: secret[key] for key in client_entries}

        # Vanished objects keep their former contents for a while, because the namespace may be being deleted.
        vanished = former.access_rules.keys() - rules.keys()
        had_passwords = not self._without_password.issuperset(former.users)
        if had_passwords and not secret:
            vanished.add(_CREDENTIALS)
        kept = self._track_absences(vanished)
        rules |= {name: former.access_rules[name] for name in kept - {_CREDENTIALS}}
        if _CREDENTIALS in kept:
            users, credentials = former.users, dict(former.credentials)

        # A topic stays listed while it exists, even without its Topic object.
        surviving_topics = {name for name in former.client_topics if state is None or name in view.topics}
        tiering_spec = cluster.spec.get("tiering") or {}
        includes_credentials = tiering_spec.get("scramCredentials") == "Include"
        return Contents(
            authorization=cluster.authorization is not None or self._config.authorization is not None,
            access_rules=rules,
            users=users,
            credentials=credentials if includes_credentials else {},
            client_topics=tuple(sorted(self._client_topics | surviving_topics)),
            broker_defaults=state.broker_configs.get(ALL_BROKERS, {}) if state else former.broker_defaults,
            group_configs=state.group_configs if state else former.group_configs,
        )

    async def _list_client_topics(self, cluster: Cluster) -> None:
        """Update `_client_topics` from a list of the Topic objects, if a topic was created since the last list.

        Such a list can be large, so it waits until `_topics_due_at`, unless a flush is waiting for the record.
        """
        due_at = self._topics_due_at
        if due_at is None:
            return
        is_flush_waiting = flush_of(self._view.state).phase == FlushPhase.RECORDING
        if self._clock.monotonic() < due_at and not is_flush_waiting:
            return
        # Reset this before the request, so that a topic that is created meanwhile schedules another list.
        self._topics_due_at = None
        try:
            objects, _ = await self._store.list(TOPIC, (LABEL_CREATED_BY, CREATED_BY_KAFKA_ADMIN))
        except StoreError:
            self._topics_due_at = due_at
            raise
        topics = map(Topic.from_object, objects)
        self._client_topics = {topic.topic_name for topic in topics if topic.cluster == cluster.name}

    async def _read_secret(self) -> dict[str, str]:
        """Return the credentials Secret's data. Brokers may read it only if a listener uses passwords."""
        if not self._config.sasl_users_directory and self._config.store == "kubernetes":
            return {}
        return await read_credentials(self._store, self._config.cluster_name)

    def _track_absences(self, names: set[str]) -> set[str]:
        """Note since when each of these objects has been missing, and return those that must still stay in the record.

        While the Cluster is gone or being deleted, all of them stay, and their absence is not timed.
        """
        cluster, now = self._view.cluster, self._clock.monotonic()
        if cluster is None or cluster.meta.deletion_timestamp is not None:
            self._absent_since = {}
            return names
        self._absent_since = {name: self._absent_since.get(name, now) for name in names}
        return {name for name, since in self._absent_since.items() if now < since + ABSENCE_S}


def _declarations_to_restore(view: ClusterView) -> list[AccessRules]:
    """Return the group configurations that User objects declare, converted to AccessRules.

    A restore creates these AccessRules, so that the configurations apply until the User objects are applied again.
    """
    by_owner: dict[str, list[GroupDeclaration]] = {}
    for group_id, source in sorted(view.group_configs().declared_in.items()):
        declaration = next(group for group in source.groups if group.name == group_id)
        by_owner.setdefault(source.owner, []).append(declaration)
    return [
        AccessRules(view.cluster_name, f"{RESTORED_MANAGER}{owner}", (), groups=tuple(groups))
        for owner, groups in by_owner.items()
    ]


def _users_without_password(record: ClusterRecord | None) -> set[str]:
    """Return the users of a restored cluster whose passwords its record does not have."""
    if record is None or record.lineage is None or record.contents is None:
        return set()
    with_password = {entry.name for entry in entries_of(record.contents.credentials).values()}
    return set(record.contents.users) - with_password


def _finished_flush(flush: FlushState) -> Flush | None:
    """Return the record's entry for a flush whose data is in the bucket, and None for an unfinished one."""
    if flush.phase not in (FlushPhase.RECORDING, FlushPhase.COMPLETE):
        return None
    # The digest omits topics that opted out, and a restore cannot recognize them if they have opted in since.
    quiescent = flush.quiescent and not flush.opted_out_count
    return Flush(flush.requested_at_ms, flush.completed_at_ms, flush.contents, quiescent, flush.written_after)


def _is_unchanged(wanted: ClusterRecord, stored: ClusterRecord | None) -> bool:
    """Whether the records differ only in the fields that wait for the next refresh."""
    if stored is None:
        return False
    without_refresh = replace(
        wanted, written_at_ms=stored.written_at_ms, next_producer_id_block=stored.next_producer_id_block
    )
    return stored == without_refresh
