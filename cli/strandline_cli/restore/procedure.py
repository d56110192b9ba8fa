"""The steps that restore a cluster from the data that an old cluster (the *source*) has left in a bucket.

The command `tier restore` and the restore that `spec.bootstrap` requests both call these methods of `Restore`:

| step | what it does |
|---|---|
| `prepare` | checks the new cluster and the source, and plans; writes nothing |
| `copy_objects` | marks the new cluster as incomplete in the bucket, and copies the records and group offsets |
| `create_objects` | records the ACLs, quotas and users in the bucket, and creates them, the PartitionSets and the Topics |

The caller must also apply `state_operations` to the ClusterState before any broker can serve the PartitionSets.

Each pass through these steps is an *attempt*. After an interruption at any point, a later attempt starts again from the
beginning, and keeps the segments that were already copied. See docs/design/restore.md#restoring-from-the-manifest.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from uuid import UUID

from strandline_cli.restore import access, objects
from strandline_cli.restore.copy import Copy
from strandline_cli.restore.report import Report
from strandline_cli.restore.source import StalledError, purged
from strandline_cli.restore.whole_point import naming_whole_point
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
from strandline_tiered.restore.cluster_catalog import (
    has_objects,
    read_clusters,
    read_stored_cluster,
    register_restore,
)
from strandline_tiered.restore.lineage import StoredCluster, superseded_by_restore

DEFAULT_BROKERS = 3
"""The minimum number of brokers that a restore plans for if neither the user nor a Cluster gives a number."""


@dataclass(frozen=True, slots=True)
class Target:
    """The new cluster, into which the source is restored."""

    store: ClusterStore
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


class Restore:
    """One attempt. Its steps raise StalledError, SourceChangedError, ObjectStoreError and StoreError."""

    def __init__(self, copy: Copy, target: Target) -> None:
        self.copy = copy
        self._source = copy.source
        self._target = target
        self._supersedes: tuple[UUID, ...] = ()
        """The ids of the clusters that the new cluster replaces."""

    async def prepare(self) -> None:
        """Check everything that can be checked before the copy."""
        self.check_target(self._target)
        clusters = await self._check_never_ran()
        if not self._is_temporary:
            identity = (self._target.namespace, self._target.name)
            self._supersedes = superseded_by_restore(clusters, identity, self._source.cluster_id)
        async with naming_whole_point(self.copy):
            await self.copy.prepare()
        # The results are not needed yet, but both calls raise StalledError for an invalid topic, ACL or quota.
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
        if as_of is None or not self.copy.choice.topics:
            return False
        if not self._target.namespace:
            return True
        identity = (self._target.namespace, self._target.name)
        return any(cluster.is_complete and cluster.identity == identity for cluster in as_of.clusters)

    async def _check_never_ran(self) -> list[StoredCluster]:
        """Raise StalledError if the new cluster has ever run, because a restore would delete what it has uploaded.

        Return the clusters in the bucket, which this check has to read anyway.
        """
        await objects.unstarted_partition_sets(self._target.store, self._target.name)
        clusters = await read_clusters(self.copy.bucket)
        if any(stored.cluster_id == self.copy.target_id and stored.is_being_purged for stored in clusters):
            raise StalledError(
                "NotEmpty",
                f"a purge of the unfinished copy {self.copy.target_id} has begun. Finish it first, with "
                f"`strandline tier purge --cluster {self.copy.target_id} --execute`",
            )
        if any(stored.cluster_id == self.copy.target_id and stored.is_complete for stored in clusters):
            raise StalledError(
                "NotEmpty",
                f"the cluster has run, and the bucket has its data under the id {self.copy.target_id}",
                "Restore into a Cluster of another name, with spec.bootstrap.clusterId",
            )
        return clusters

    def check_target(self, target: Target) -> None:
        """Replace the target with its current state, and check that it will protect the records.

        Raises StalledError if the source had authorization enabled and the new Cluster has none. The Cluster can be
        edited during a long copy, so a caller repeats this check before it completes the restore.
        """
        self._target = target
        is_unprotected = target.cluster is not None and not target.has_authorization
        if self._source.contents.authorization and is_unprotected:
            raise StalledError(
                "AuthorizationRequired",
                f"cluster {self._source.cluster_id} had authorization enabled, and this Cluster would serve its records to "
                "every client. Add spec.authorization",
            )

    @property
    def brokers(self) -> int:
        """The number of brokers that get the replicas."""
        target = self._target
        if target.brokers:
            return target.brokers
        if target.cluster:
            return target.cluster.replicas
        replication_factors = [topic.manifest.replicas for topic in self.copy.topics.topics]
        return max([DEFAULT_BROKERS, *replication_factors])

    def planned_objects(self) -> objects.RestoredObjects:
        """Return the PartitionSets and Topics of the current plan."""
        target, plan = self._target, self.copy.topics
        try:
            return objects.make_objects(
                (*plan.topics, *plan.deleted),
                self.copy.offsets,
                source=self._source.cluster_id,
                cluster=target.name,
                brokers=self.brokers,
                cluster_config=target.cluster.config if target.cluster else None,
                client_topics=frozenset(self._source.contents.client_topics),
                now_ms=self.copy.started_at_ms,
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

    async def copy_objects(self) -> None:
        """Copy the records and group offsets to the new cluster's prefix of the bucket.

        A cluster record is written first. It marks the new cluster as an unfinished restore, so that no later restore
        chooses the partial copy as its source.
        """
        await register_restore(self.copy.bucket, self._cluster_record(), self.copy.attempt)
        async with naming_whole_point(self.copy):
            await self.copy.run()
        await self._check_source_not_purged()
        # Brokers can start during `tier restore`. Their uploads would then be among the leftovers, which the next step
        # deletes.
        await self._check_never_ran()

    async def _check_source_not_purged(self) -> None:
        """Raise StalledError if a purge began after the source was chosen, because the plan may then lack whole topics."""
        source = self._source
        if source.as_of is not None:
            return
        current = await read_stored_cluster(source.bucket, source.cluster_id)
        if current.is_being_purged or not await has_objects(source.bucket, source.cluster_id):
            raise purged(source.cluster_id)

    def _cluster_record(self) -> ClusterRecord:
        """Return the new cluster's record for the bucket, with its name and its origin, but without ACLs and users."""
        target, started_at_ms = self._target, self.copy.started_at_ms
        return ClusterRecord(
            self.copy.target_id,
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
        target, copy, contents = self._target, self.copy, self._inherited_contents()
        await delete_all(copy.bucket, copy.leftovers)
        # The new cluster may be lost after its brokers have begun to upload, but before they have written a cluster
        # record. It is then restored from the record below, which must therefore have the ACLs. Passwords go into the
        # bucket only if the Cluster permits that.
        tiering = (target.cluster.spec.get("tiering") if target.cluster else None) or {}
        recorded = replace(
            contents,
            authorization=contents.authorization or target.has_authorization,
            credentials=contents.credentials if tiering.get("scramCredentials") == "Include" else {},
        )
        await register_restore(copy.bucket, replace(self._cluster_record(), contents=recorded), copy.attempt)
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

    def report(self, *, is_done: bool = True) -> Report:
        """Return what was restored, or what would be."""
        return Report(
            self.copy,
            access.count(self._inherited_contents()),
            self.brokers,
            is_done,
            is_temporary=self._is_temporary,
        )
