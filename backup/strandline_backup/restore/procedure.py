"""The steps that restore a cluster from the data that an old cluster (the *source*) has left in a bucket.

The command `tier restore` and the restore that `spec.bootstrap` requests both take these steps:

| step | what it does |
|---|---|
| `prepare_restore` | checks the new cluster and the source, and plans; writes nothing |
| `Restore.copy_objects` | marks the new cluster as incomplete in the bucket, and copies the records and group offsets |
| `Restore.create_objects` | records ACLs, quotas and users in the bucket, and creates them, PartitionSets and Topics |

The caller must also apply `state_operations` to the ClusterState before any broker can serve the PartitionSets.

Each pass through these steps is an *attempt*. After an interruption at any point, a later attempt starts again from the
beginning, and keeps the segments that were already copied. See docs/design/backup.md#restoring-from-the-manifest.

An attempt lists the unused objects of earlier attempts, checks that it is still the newest attempt, and only then deletes
them. It never changes a partition that has had a leader.

`tier restore` has no annotation that holds brokers back, so it numbers its attempts from the bucket and writes
`ClusterState` before the PartitionSets. After the copy, it deletes nothing if the cluster has started or a later attempt
has begun. It does not begin if an earlier run restored a topic that the source has since purged.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from uuid import UUID

from strandline_backup.restore import access, objects
from strandline_backup.restore.copy import Copied, copy_plan
from strandline_backup.restore.planning import RestorePlan, RestoreRequest, check_objects, plan_restore
from strandline_backup.restore.report import Report
from strandline_backup.restore.restorer import Progress
from strandline_backup.restore.source import Source, StalledError, purged
from strandline_backup.restore.whole_point import naming_whole_point
from strandline_cluster.bucket.restore_status import (
    ANNOTATION_NEEDS_AUTHORIZATION,
    ANNOTATION_RESTORED_AT,
    ANNOTATION_TEMPORARY,
)
from strandline_cluster.model import ALL_BROKERS, ANNOTATION_RESTORED_FROM, Cluster, ClusterState
from strandline_cluster.settings.topic_config import InvalidTopicConfig
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import ClusterStore, Operation
from strandline_cluster.validation.quantity import format_time
from strandline_cluster.validation.schema import ManifestError
from strandline_tiered.formats.cluster_record import ClusterRecord, Contents, Lineage
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.protocol.newest_objects import delete_all
from strandline_tiered.reading.cluster_catalog import (
    has_topics,
    read_clusters,
    read_stored_cluster,
    register_restore,
)
from strandline_tiered.reading.lineage import StoredCluster, superseded_by_restore
from strandline_tiered.stores.object_store import ObjectStore

DEFAULT_BROKERS = 3
"""The minimum number of brokers that a restore plans for if neither the user nor a Cluster gives a number."""


@dataclass(frozen=True, slots=True)
class Target:
    """The new cluster, into which the source is restored."""

    store: ClusterStore
    bucket: ObjectStore
    namespace: str
    """Empty for a cluster in a data directory, outside Kubernetes."""
    name: str
    cluster: Cluster | None
    """The Cluster resource, or None if it does not exist yet."""
    brokers: int | None = None
    """The number of brokers to plan for, instead of the Cluster's size."""
    has_users: bool = True
    """Whether the new cluster can store passwords."""
    has_authorizer: bool = False
    """Whether broker settings enable authorization, regardless of the Cluster."""
    is_temporary: bool = False
    """Whether the new cluster must never replace the source, whatever is restored."""

    @property
    def has_authorization(self) -> bool:
        """Whether its brokers will enforce ACLs."""
        return self.has_authorizer or (self.cluster is not None and self.cluster.authorization is not None)


async def prepare_restore(request: RestoreRequest, target: Target) -> Restore:
    """Check everything that can be checked before the copy, and plan. Raises like the steps of `Restore`."""
    _check_protected(request.source, target)
    clusters = await _check_never_ran(target, request.target_id)
    async with naming_whole_point(request):
        plan = await plan_restore(request)
    with plan.state.tails.closing_on_error():
        return Restore(plan, target, clusters)


async def _check_never_ran(target: Target, target_id: UUID) -> list[StoredCluster]:
    """Raise StalledError if the new cluster has ever run, because a restore would delete what it has uploaded.

    Return the clusters in the bucket, which this check has to read anyway.
    """
    await objects.unstarted_partition_sets(target.store, target.name)
    clusters = await read_clusters(target.bucket)
    if any(stored.cluster_id == target_id and stored.is_being_purged for stored in clusters):
        raise StalledError(
            "NotEmpty",
            f"a purge of the unfinished copy {target_id} has begun. Finish it first, with "
            f"`strandline tier purge --cluster {target_id} --execute`",
        )
    if any(stored.cluster_id == target_id and stored.is_complete for stored in clusters):
        raise StalledError(
            "NotEmpty",
            f"the cluster has run, and the bucket has its data under the id {target_id}",
            "Restore into a Cluster of another name, with spec.bootstrap.clusterId",
        )
    return clusters


def _check_protected(source: Source, target: Target) -> None:
    """Raise StalledError if the source had authorization enabled and the new Cluster has none."""
    is_unprotected = target.cluster is not None and not target.has_authorization
    if source.contents.authorization and is_unprotected:
        raise StalledError(
            "AuthorizationRequired",
            f"cluster {source.cluster_id} had authorization enabled, and this Cluster would serve its records to "
            "every client. Add spec.authorization",
        )


class Restore:
    """One attempt with a plan. Its steps raise StalledError, SourceChangedError, ObjectStoreError and StoreError."""

    def __init__(self, plan: RestorePlan, target: Target, clusters: Sequence[StoredCluster]) -> None:
        """`clusters` are those in the target's bucket. Raises StalledError for an invalid topic, ACL or quota."""
        self.plan = plan
        """`copy_objects` replaces it with the plan that was copied."""
        self.progress = Progress()
        self._source = plan.source
        self._request = plan.request
        self._target = target
        self._copied: Copied | None = None
        self._supersedes: tuple[UUID, ...] = ()
        """The ids of the clusters that the new cluster replaces."""
        if not self._is_temporary:
            identity = (target.namespace, target.name)
            self._supersedes = superseded_by_restore(clusters, identity, self._source.cluster_id)
        # The results are not needed yet, but both calls validate them.
        self.planned_objects()
        self._inherited_contents()

    @property
    def _is_temporary(self) -> bool:
        """Whether the new cluster exists only for a drill, or so that the user can copy single topics out of it.

        Such a cluster does not replace the source. The second kind is a restore of selected topics as of an earlier
        time, either into a data directory, or under a name that a cluster in the bucket already has.
        """
        if self._target.is_temporary:
            return True
        as_of = self._source.as_of
        if as_of is None or not self._request.choice.topics:
            return False
        if not self._target.namespace:
            return True
        identity = (self._target.namespace, self._target.name)
        return any(cluster.is_complete and cluster.identity == identity for cluster in as_of.clusters)

    def refresh_target(self, target: Target) -> None:
        """Replace the target with its current state. Raises StalledError if it would not protect the records.

        The Cluster can be edited during a long copy, so a caller does this before it completes the restore.
        """
        self._target = target
        _check_protected(self._source, target)

    @property
    def brokers(self) -> int:
        """The number of brokers that get the replicas."""
        target = self._target
        if target.brokers:
            return target.brokers
        if target.cluster:
            return target.cluster.replicas
        replication_factors = [topic.manifest.replicas for topic in self.plan.topics.topics]
        return max([DEFAULT_BROKERS, *replication_factors])

    def planned_objects(self) -> objects.RestoredObjects:
        """Return the PartitionSets and Topics of the current plan."""
        target = self._target
        try:
            return objects.make_objects(
                self.plan.copied_topics,
                self.plan.offsets,
                source=self._source.cluster_id,
                cluster=target.name,
                brokers=self.brokers,
                cluster_config=target.cluster.config if target.cluster else None,
                client_topics=frozenset(self._source.contents.client_topics),
                now_ms=self._request.started_at_ms,
            )
        except (ManifestError, InvalidTopicConfig) as error:
            raise self._source.damaged(f"the new cluster cannot have such a topic: {error}") from error

    def _inherited_contents(self) -> Contents:
        """Return the access state and settings that the new cluster gets. Raises StalledError if they are invalid."""
        target = self._target
        try:
            return access.inherited_contents(self._source, target.name, has_users=target.has_users)
        except FormatError as error:
            raise self._source.damaged(str(error)) from error

    async def check_objects(self) -> None:
        """Instead of `copy_objects`, only look for the lost objects at which it would stall."""
        async with naming_whole_point(self._request, self.plan.state.point):
            await check_objects(self.plan)

    async def copy_objects(self, *, deep: bool = False) -> None:
        """Copy the records and group offsets to the new cluster's prefix of the bucket. See `copy_plan` for `deep`.

        A cluster record is written first. It marks the new cluster as an unfinished restore, so that no later restore
        chooses the partial copy as its source.
        """
        bucket = self._target.bucket
        await register_restore(bucket, self._cluster_record(), self._request.attempt)
        async with naming_whole_point(self._request, self.plan.state.point):
            self._copied = await copy_plan(self.plan, bucket, self.progress, deep=deep)
        self.plan = self._copied.plan
        await self._check_source_not_purged()
        # Brokers can start during `tier restore`. Their uploads would then be among the leftovers, which the next step
        # deletes.
        await _check_never_ran(self._target, self._request.target_id)

    async def _check_source_not_purged(self) -> None:
        """Raise StalledError if a purge began after the source was chosen, because the plan may then lack whole topics."""
        source = self._source
        if source.as_of is not None:
            return
        current = await read_stored_cluster(source.bucket, source.cluster_id)
        is_gone = not (current.record or current.damage or await has_topics(source.bucket, source.cluster_id))
        if current.is_being_purged or is_gone:
            raise purged(source.cluster_id)

    def _cluster_record(self) -> ClusterRecord:
        """Return the new cluster's record for the bucket, with its name and its origin, but without ACLs and users."""
        target, started_at_ms = self._target, self._request.started_at_ms
        return ClusterRecord(
            self._request.target_id,
            target.namespace,
            target.name,
            started_at_ms,
            lineage=Lineage(self._source.cluster_id, started_at_ms, self._supersedes),
            next_producer_id_block=access.first_producer_id_block(self._source, started_at_ms),
        )

    async def create_objects(self) -> None:
        """Create the new cluster's ACLs, users, PartitionSets and Topics.

        This first deletes the objects in the bucket that only earlier attempts needed. A later attempt might need them
        again, so the caller must have checked that none has begun.
        """
        assert self._copied is not None, "the records are copied first"
        target, contents = self._target, self._inherited_contents()
        await delete_all(target.bucket, self._copied.leftovers)
        # The new cluster may be lost after its brokers have begun to upload, but before they have written a cluster
        # record. It is then restored from the record below, which must therefore have the ACLs. Passwords go into the
        # bucket only if the Cluster permits that.
        tiering = (target.cluster.spec.get("tiering") if target.cluster else None) or {}
        recorded = replace(
            contents,
            authorization=contents.authorization or target.has_authorization,
            credentials=contents.credentials if tiering.get("scramCredentials") == "Include" else {},
        )
        record = replace(self._cluster_record(), contents=recorded)
        await register_restore(target.bucket, record, self._request.attempt)
        await access.restore_access(target.store, target.name, contents)
        planned = self.planned_objects()
        await objects.remove_outdated_topics(target.store, target.name, planned.topics)
        await objects.replace_partition_sets(target.store, target.name, planned.partition_sets)
        await objects.create_missing_topics(target.store, target.name, planned.topics)

    def state_operations(self, state: ClusterState, now_ms: int) -> list[Operation]:
        """Return the changes to the ClusterState: the origin, the producer ids, and the settings that clients made."""
        contents = self._inherited_contents()
        defaults = {ALL_BROKERS: contents.broker_defaults} if contents.broker_defaults else {}
        block = access.first_producer_id_block(self._source, now_ms)
        values: dict[tuple[str, ...], object] = {
            ("metadata", "annotations", ANNOTATION_RESTORED_FROM): str(self._source.cluster_id),
            ("metadata", "annotations", ANNOTATION_RESTORED_AT): format_time(now_ms),
            ("spec", "nextProducerIdBlock"): max(block, state.next_producer_id_block),
            ("spec", "brokerConfigs"): {**state.broker_configs, **defaults},
            ("spec", "groupConfigs"): {**state.group_configs, **contents.group_configs},
        }
        if self._is_temporary or state.is_temporary:
            values["metadata", "annotations", ANNOTATION_TEMPORARY] = str(self._is_temporary).lower()
        if contents.authorization:
            values["metadata", "annotations", ANNOTATION_NEEDS_AUTHORIZATION] = "true"
        return [{"op": "add", "path": pointer(*path), "value": value} for path, value in values.items()]

    def report(self) -> Report:
        """Return what was restored or, before `copy_objects`, what would be."""
        counts = access.count(self._inherited_contents())
        return Report(self.plan, counts, self.brokers, self._copied, is_temporary=self._is_temporary)
