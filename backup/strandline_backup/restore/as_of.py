"""Prepares a restore to an earlier time, which undoes a mistake that has already reached the bucket.

An S3 bucket with versioning keeps overwritten and deleted objects. `Past` presents such a bucket as it was at the
chosen time, so that the ordinary restore can read from it. This module checks that the bucket really has that history,
and builds the `Source` for the restore. It writes nothing. For the hazards, see
docs/design/backup.md#restoring-an-earlier-time.

Records, offsets and settings come from the chosen time. *Access* (ACLs, quotas and users) does not, because that would
revive permissions that were revoked since. It comes from the newest cluster record, even if that object was deleted. If a
*successor*, a cluster restored from the source, has replaced the source, the newest record may be the successor's.

The restore guards against these hazards:

- An expired version looks like an object that never existed. The restore therefore requires the cluster record, the point
  and a topic manifest for each of its topics, which reference everything else.
- A lower point or record can outlive the right one. A later delete marker without a version therefore counts as an
  unreadable object, unless a lower object of its kind was written after the time.
- The server's times are coarse, so listings end at a whole second, and a referenced object may be stamped up to 5 s
  later.
- Some servers page through directories instead of keys, so a page that ends at a part is followed by a listing of its
  point. A key that arrives out of order fails the listing.
- `asOf` may stay in Git. The restore therefore stalls if the source has a complete successor with this Cluster's name,
  unless `replaces` has its id.
- The time is pinned together with the source, so that attempts never mix two times.
- A copy of the bucket has the times of the copy, which `copied_history` detects.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from uuid import UUID

import orjson

from strandline_backup.restore.copied_history import find_history_gap
from strandline_backup.restore.source import (
    HAS_SUCCESSOR,
    AsOf,
    Source,
    StalledError,
    describe,
    find_by_id,
    source_of,
)
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.cluster_record import Contents
from strandline_tiered.formats.keys import root_prefix
from strandline_tiered.reading.cluster_catalog import read_clusters, read_stored_cluster
from strandline_tiered.reading.lineage import StoredCluster, last_seen, successors, with_copies
from strandline_tiered.stores.history import AsOfStore, HasHistory, UndeletedStore
from strandline_tiered.stores.long_keys import LongKeyStore
from strandline_tiered.stores.object_store import ObjectStore, Rejected

NO_HISTORY = "NoHistory"
"""The reason of a restore that stalls because the bucket cannot show the chosen time."""
_CAUSES = "the cluster or the versioning began later, the objects were already deleted, or their versions have expired"
"""The possible explanations of an object that the bucket lacks at the chosen time."""
_DAY_MS = 86_400_000


class Past:
    """A versioned bucket as it was at `time_ms`. Its methods raise StalledError and ObjectStoreError.

    The attribute `bucket` is an object store that shows the objects of that time.
    """

    def __init__(self, present: ObjectStore, time_ms: int, now_ms: int) -> None:
        """`present` is the bucket as it is now. Raises StalledError."""
        self._time = format_time(time_ms)
        if not isinstance(present, HasHistory):
            problem = "only an S3 bucket with versioning keeps its earlier states, and this is another kind of store"
            raise StalledError(NO_HISTORY, problem)
        if time_ms > now_ms:
            problem = f"{self._time} is in the future; it is {format_time(now_ms)} now. Check the time zone"
            raise StalledError(NO_HISTORY, problem)
        self._present: ObjectStore = present
        self._history = present.history
        self.time_ms = time_ms
        self._age_ms = now_ms - time_ms
        self.bucket: ObjectStore = LongKeyStore(AsOfStore(self._history, time_ms))

    async def check(self, cluster_id: UUID | None) -> list[str]:
        """Raise StalledError if the bucket's versioning or lifecycle rules have not kept the chosen time.

        Return warnings for what is uncertain, as when the bucket denies reading these settings. `cluster_id` limits the
        check to the lifecycle rules for that cluster's prefix, and None checks the whole bucket.
        """
        warnings = []
        try:
            has_versioning = await self._history.is_enabled()
            if not has_versioning:
                raise StalledError(
                    NO_HISTORY,
                    f"versioning is not enabled on the bucket, so its state of {self._time} is unknown. Versioning "
                    "protects only against later mistakes",
                )
        except Rejected as error:
            warnings.append(f"cannot check that the bucket has versioning: {error}")
        prefix = root_prefix(cluster_id) if cluster_id else ""
        try:
            kept_days = await self._history.kept_days(prefix)
            readable_days = await self._history.readable_days(prefix)
        except Rejected as error:
            return [*warnings, f"cannot check how long the bucket keeps versions: {error}"]
        if kept_days is not None and self._age_ms > kept_days * _DAY_MS:
            raise StalledError(
                NO_HISTORY,
                f"a lifecycle rule of the bucket removes versions after {plural(kept_days, 'day')}, and {self._time} is "
                "earlier. Choose a later time",
            )
        # Archiving is only a warning. The user may have retrieved the versions, or the needed ones may still be current.
        if readable_days is not None and self._age_ms > readable_days * _DAY_MS:
            warnings.append(
                f"a lifecycle rule of the bucket archives versions after {plural(readable_days, 'day')}, and "
                f"{self._time} is earlier. A restore fails at the first archived version, unless you have retrieved the "
                "versions with S3's RestoreObject"
            )
        return warnings

    async def _check_not_copied(self, cluster_id: UUID, recorded_at_ms: int) -> None:
        """Raise StalledError if the bucket is a copy of another bucket, and lacks the history of the chosen time.

        The versions in a copy have the times at which they were copied, so the copy would silently show an older state.
        `recorded_at_ms` is the time of that state's cluster record, for the message.
        """
        gap = await find_history_gap(self._history, cluster_id, self.time_ms)
        if gap is not None:
            raise StalledError(
                NO_HISTORY,
                f"the bucket is a copy that lacks the history of {self._time}, and would return the older state of about "
                f"{format_time(recorded_at_ms)}. Use the original bucket, or choose {format_time(gap.earlier_ms)} for "
                f"that older state, or {format_time(gap.latest_ms)} for the newest one",
            )

    async def load(self, cluster_id: UUID | None) -> None:
        """List the objects of one cluster, or of all if `cluster_id` is None, and raise StalledError if there are none.

        The store caches the listing, so this one pass over the versions serves all later listings.
        """
        prefix = root_prefix(cluster_id) if cluster_id else ""
        objects = [info async for info in self.bucket.list(prefix)]
        if not objects:
            what = f"no objects of cluster {cluster_id}" if cluster_id else "no objects"
            raise StalledError(
                NO_HISTORY,
                f"the bucket has {what} as of {self._time}: {_CAUSES}. Choose another time",
            )

    async def source(
        self, cluster_id: UUID, *, identity: tuple[str, str] | None = None, is_elsewhere: bool = False
    ) -> Source:
        """Return the source for a restore: the cluster's data as of the chosen time, with its newest access state.

        `identity` is the namespace and name of the new Cluster. If the source was restored under that name before, the
        access state comes from that cluster. `is_elsewhere` means that the new cluster uses another bucket.
        """
        warnings = await self.check(cluster_id)
        # This view includes deleted objects, so it has the newest record even of a cluster whose objects were deleted.
        clusters = await read_clusters(LongKeyStore(UndeletedStore(self._history)))
        source_now = find_by_id(clusters, str(cluster_id))
        await self.load(cluster_id)
        source_then = await read_stored_cluster(self.bucket, cluster_id)
        if source_then.record is None or source_then.record.contents is None:
            cause = source_then.damage or _CAUSES
            raise StalledError(
                NO_HISTORY,
                f"the bucket has no record of cluster {cluster_id} as of {self._time}: {cause}. Choose another time",
            )
        await self._check_not_copied(cluster_id, source_then.record.written_at_ms)
        # A successor is a cluster that was restored from the source and has replaced it. Users may have revoked access
        # there, so the access state comes from the cluster that was seen last.
        under_old_name = [source_now, *successors(clusters, cluster_id, source_then.identity)]
        under_new_name = (
            successors(clusters, cluster_id, identity) if identity != source_then.identity else []
        )
        # If the source's own newest record is damaged, it is chosen anyway, so that the restore stalls below.
        access_cluster = source_now if source_now.damage else last_seen(under_new_name or under_old_name)
        access_record = (
            None
            if access_cluster.damage
            else source_of(self._present, access_cluster, clusters).access_record
        )
        if access_record is None or access_record.contents is None:
            raise StalledError(
                NO_HISTORY,
                f"the newest record of cluster {access_cluster.cluster_id} is unreadable, and an older one could "
                f"bring back revoked access: {access_cluster.damage or 'it has no ACLs'}",
            )
        if access_cluster is not source_now:
            warnings.append(
                f"ACLs, quotas and users come from the source's successor {describe(access_cluster)}"
            )
        changes = ", ".join(_access_changes(source_then.record.contents, access_record.contents))
        if changes:
            warnings.append(
                f"access is restored as of {format_time(access_record.written_at_ms)}, with these changes since "
                f"{self._time}: {changes}"
            )
        warnings += _unused_access_warnings(clusters, cluster_id, access_cluster, access_record.contents)
        # The new cluster must not reuse a producer id that the source or any of its successors has issued.
        record = replace(
            access_record,
            contents=_with_access(source_then.record.contents, access_record.contents),
            next_producer_id_block=max(
                cluster.record.next_producer_id_block
                for cluster in (*under_old_name, *under_new_name)
                if cluster.record
            ),
        )
        as_of = AsOf(self._time, self._present, clusters, warnings)
        return Source(
            self.bucket,
            replace(source_then, is_inherited=access_cluster.is_inherited),
            record,
            is_elsewhere,
            as_of,
        )


def _unused_access_warnings(
    clusters: Sequence[StoredCluster], source_id: UUID, chosen: StoredCluster, restored: Contents
) -> Iterator[str]:
    """Warn about related clusters whose access state differs from the one that is restored from `chosen`.

    The source may have been restored several times. The bucket does not show whether such a copy was only a test, or
    has served the applications. In the second case, users may have revoked access there, and this restore would grant
    it again.
    """
    assert chosen.record is not None
    began_ms = chosen.record.lineage.restored_at_ms if chosen.record.lineage else 0
    differing = []
    for cluster in with_copies(clusters, source_id):
        record = cluster.record
        # A cluster that had stopped before `chosen` began has no later revocations.
        if record is None or record.contents is None or record.written_at_ms < began_ms:
            continue
        changes = ", ".join(_access_changes(restored, record.contents))
        if changes:
            differing.append(f"{describe(cluster)} has {changes}")
    if differing:
        yield (
            "revoked access may return, because these changes in related clusters are not restored: "
            f"{first_names(differing)}. If such a cluster served your applications, repeat its changes"
        )
    damaged = [str(cluster.cluster_id) for cluster in clusters if cluster.damage]
    if damaged:
        yield (
            "revoked access may return if the source was replaced by one of these clusters, whose records are "
            f"unreadable: {first_names(damaged)}"
        )


def _with_access(earlier: Contents, newest: Contents) -> Contents:
    """Return the earlier contents of a cluster record, with the ACLs, quotas and users of the newest one."""
    return replace(
        earlier,
        authorization=newest.authorization,
        access_rules=newest.access_rules,
        users=newest.users,
        credentials=newest.credentials,
    )


def _access_changes(earlier: Contents, newest: Contents) -> Iterator[str]:
    """Yield a phrase for each kind of change, such as "2 ACLs removed"."""
    if earlier.authorization != newest.authorization:
        yield f"authorization {'enabled' if newest.authorization else 'disabled'}"
    for noun, before, after in (
        ("ACL", _comparable_entries(earlier, "rules"), _comparable_entries(newest, "rules")),
        ("quota", _comparable_entries(earlier, "quotas"), _comparable_entries(newest, "quotas")),
        ("group declaration", _comparable_entries(earlier, "groups"), _comparable_entries(newest, "groups")),
        ("user", set(earlier.users), set(newest.users)),
    ):
        if removed := before - after:
            yield f"{plural(len(removed), noun)} removed"
        if added := after - before:
            yield f"{plural(len(added), noun)} added"
    common_keys = earlier.credentials.keys() & newest.credentials.keys()
    changed = sum(earlier.credentials[key] != newest.credentials[key] for key in common_keys)
    if changed:
        yield f"{plural(changed, 'password')} changed"


def _comparable_entries(contents: Contents, field: str) -> set[str]:
    """Return the ACLs, the quotas or the declared group configs in a form that can be compared."""
    return {
        orjson.dumps(entry, option=orjson.OPT_SORT_KEYS).decode()
        for spec in contents.access_rules.values()
        for entry in spec.get(field, ())
    }


def check_not_forgotten(
    source: Source, own_bucket: Sequence[StoredCluster], identity: tuple[str, str], confirmed_id: str
) -> None:
    """Raise StalledError if `asOf` may be left over in the manifest from an earlier restore.

    Suppose that a cluster was restored with `asOf`, ran for a month, and is then lost. Applying the same manifest would
    go back to the old time and drop that month. The restore therefore stalls if the source has a successor with this
    `identity` (namespace and name), unless `confirmed_id`, from `spec.bootstrap.replaces`, is that successor's id.
    `own_bucket` has the clusters in the new cluster's bucket, which may differ from the source's.
    """
    assert source.as_of is not None
    later = successors([*source.as_of.clusters, *own_bucket], source.cluster_id, identity)
    if not later:
        return
    successor = last_seen(later)
    if str(successor.cluster_id) != confirmed_id:
        raise StalledError(
            HAS_SUCCESSOR,
            f"cluster {describe(successor)} has already replaced the source, and a restore as of {source.as_of.time} "
            "would leave out its records",
            "To restore that cluster, remove asOf and clusterId from spec.bootstrap. To go back anyway, set "
            f"spec.bootstrap.replaces to {successor.cluster_id}",
        )
