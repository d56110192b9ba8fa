"""Finds the source of a restore to an earlier time in a versioned bucket (design 7.9). Only reads.

Records, offsets and settings come from the chosen time. Access comes from the newest cluster record, even if that was
deleted, so that the restore revives nothing that was revoked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from uuid import UUID

import orjson

from strandline_cli.restore.source import AsOf, Source, StalledError, describe, find_by_id, source_of
from strandline_cli.text import plural
from strandline_cluster.validation.quantity import format_time
from strandline_cluster.wording import first_names
from strandline_tiered.formats.cluster_record import Contents
from strandline_tiered.formats.keys import root_prefix
from strandline_tiered.restore.cluster_catalog import read_clusters, read_stored_cluster
from strandline_tiered.restore.copied_history import find_history_gap
from strandline_tiered.restore.lineage import StoredCluster, last_seen, successors, with_copies
from strandline_tiered.stores.history import AsOfStore, HasHistory, UndeletedStore
from strandline_tiered.stores.long_keys import LongKeyStore
from strandline_tiered.stores.object_store import ObjectStore, Rejected

NO_HISTORY = "NoHistory"
_CAUSES = "the cluster or the versioning began later, the objects were already deleted, or their versions have expired"
_DAY_MS = 86_400_000


class Past:
    """A bucket as of `time_ms`. Its methods raise StalledError and ObjectStoreError."""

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
        """Check that the bucket's settings keep the versions of the time. Return warnings for what is uncertain."""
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
        """Stall if the bucket is a copy that would show an older state, whose record has the given time."""
        gap = await find_history_gap(self._history, cluster_id, self.time_ms)
        if gap is not None:
            raise StalledError(
                NO_HISTORY,
                f"the bucket is a copy that lacks the history of {self._time}, and would return the older state of about "
                f"{format_time(recorded_at_ms)}. Use the original bucket, or choose {format_time(gap.earlier_ms)} for "
                f"that older state, or {format_time(gap.latest_ms)} for the newest one",
            )

    async def load(self, cluster_id: UUID | None) -> None:
        """List the objects of one cluster or all, so that one pass over the versions serves all later listings."""
        prefix = root_prefix(cluster_id) if cluster_id else ""
        objects = [info async for info in self.bucket.list(prefix)]
        if not objects:
            what = f"no objects of cluster {cluster_id}" if cluster_id else "no objects"
            raise StalledError(
                NO_HISTORY, f"the bucket has {what} as of {self._time}: {_CAUSES}. Choose another time"
            )

    async def source(
        self, cluster_id: UUID, *, identity: tuple[str, str] | None = None, is_elsewhere: bool = False
    ) -> Source:
        """Return a cluster as of the time, with today's access.

        `identity` names the new Cluster. If the source was restored under that name before, that cluster's access applies.
        """
        warnings = await self.check(cluster_id)
        clusters = await read_clusters(LongKeyStore(UndeletedStore(self._history)))
        today = find_by_id(clusters, str(cluster_id))
        await self.load(cluster_id)
        at_time = await read_stored_cluster(self.bucket, cluster_id)
        if at_time.record is None or at_time.record.contents is None:
            cause = at_time.damage or _CAUSES
            raise StalledError(
                NO_HISTORY,
                f"the bucket has no record of cluster {cluster_id} as of {self._time}: {cause}. Choose another time",
            )
        await self._check_not_copied(cluster_id, at_time.record.written_at_ms)
        # A successor is a cluster that was restored from the source and has replaced it. Users may have revoked access
        # there, so the access state comes from the cluster that was seen last.
        under_old_name = [today, *successors(clusters, cluster_id, at_time.identity)]
        under_new_name = successors(clusters, cluster_id, identity) if identity != at_time.identity else []
        access_cluster = today if today.damage else last_seen(under_new_name or under_old_name)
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
        if access_cluster is not today:
            warnings.append(
                f"ACLs, quotas and users come from the source's successor {describe(access_cluster)}"
            )
        changes = ", ".join(_access_changes(at_time.record.contents, access_record.contents))
        if changes:
            warnings.append(
                f"access is restored as of {format_time(access_record.written_at_ms)}, with these changes since "
                f"{self._time}: {changes}"
            )
        warnings += _unused_access_warnings(clusters, cluster_id, access_cluster, access_record.contents)
        record = replace(
            access_record,
            contents=_with_access(at_time.record.contents, access_record.contents),
            next_producer_id_block=max(
                cluster.record.next_producer_id_block
                for cluster in (*under_old_name, *under_new_name)
                if cluster.record
            ),
        )
        as_of = AsOf(self._time, self._present, clusters, warnings)
        return Source(
            self.bucket,
            replace(at_time, is_inherited=access_cluster.is_inherited),
            record,
            is_elsewhere,
            as_of,
        )


def _unused_access_warnings(
    clusters: Sequence[StoredCluster], source_id: UUID, chosen: StoredCluster, restored: Contents
) -> Iterator[str]:
    """Name the clusters besides `chosen` in which users may have revoked access.

    The bucket does not show whether a copy of the source is a drill, or has taken over the applications.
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
        ("ACL", _entries(earlier, "rules"), _entries(newest, "rules")),
        ("quota", _entries(earlier, "quotas"), _entries(newest, "quotas")),
        ("group declaration", _entries(earlier, "groups"), _entries(newest, "groups")),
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


def _entries(contents: Contents, field: str) -> set[str]:
    """Return the ACLs, the quotas or the declared group configs in a form that can be compared."""
    return {
        orjson.dumps(entry, option=orjson.OPT_SORT_KEYS).decode()
        for spec in contents.access_rules.values()
        for entry in spec.get(field, ())
    }


def check_not_forgotten(
    source: Source, own_bucket: Sequence[StoredCluster], identity: tuple[str, str], confirmed_id: str
) -> None:
    """Raise StalledError if `asOf` may be left over from an earlier restore, whose cluster has newer records."""
    assert source.as_of is not None
    later = successors([*source.as_of.clusters, *own_bucket], source.cluster_id, identity)
    if not later:
        return
    successor = last_seen(later)
    if str(successor.cluster_id) != confirmed_id:
        raise StalledError(
            "HasSuccessor",
            f"cluster {describe(successor)} has already replaced the source, and a restore as of {source.as_of.time} "
            "would leave out its records",
            "To restore that cluster, remove asOf and clusterId from spec.bootstrap. To go back anyway, set "
            f"spec.bootstrap.replaces to {successor.cluster_id}",
        )
