"""Restores the ACLs, quotas and users that Kafka clients created in a lost cluster (the *source*).

These make up a cluster's *access state*. Clients create them through the Kafka API, so applying the Kubernetes
manifests again does not bring them back. The source's brokers therefore write them to the cluster record in the bucket.

`inherited_contents` selects what the new cluster gets from that record, and `restore_access` creates it in the new
cluster's store. `first_producer_id_block` uses the same record to keep the producer ids of the two clusters apart.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from strandline_backup.restore.source import Source
from strandline_cluster.access.user_credentials import UserEntry, change_credentials, entries_of
from strandline_cluster.model import (
    ACCESS_RULES,
    CLIENT_QUOTAS_MANAGER,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CLUSTER,
    MALFORMED,
    AccessRules,
    GroupDeclaration,
    new_object,
)
from strandline_cluster.stores.store import ClusterStore
from strandline_tiered.formats.cluster_record import Contents
from strandline_tiered.formats.envelope import FormatError

_PRODUCER_ID_MARGIN = 100_000
"""Blocks of producer ids that the source may have allocated after its last record."""


class RestoredAccess(NamedTuple):
    """The numbers of restored ACLs, quotas and users, and the users that need a new password."""

    acls: int
    quotas: int
    users: int
    users_without_password: tuple[str, ...]


def inherited_contents(source: Source, cluster: str, *, has_users: bool) -> Contents:
    """Return the access state and settings that the new cluster, whose name is `cluster`, gets from the source.

    `has_users` is whether the new cluster can store passwords. A restore from another bucket gets no passwords either,
    and no broker defaults, which suit only the source's hardware. Raises FormatError for an invalid ACL or quota.
    """
    contents = source.contents
    objects = [rules.to_object() for rules in _access_rules(contents, cluster)]
    return replace(
        contents,
        access_rules={obj["metadata"]["name"]: obj["spec"] for obj in objects},
        credentials=contents.credentials if has_users and not source.is_elsewhere else {},
        broker_defaults={} if source.is_elsewhere else contents.broker_defaults,
    )


def _access_rules(contents: Contents, cluster: str) -> list[AccessRules]:
    """Return the record's ACLs and quotas as AccessRules that belong to `cluster`. Raises FormatError."""
    try:
        return [
            AccessRules.from_object(new_object(ACCESS_RULES, name, spec, labels={LABEL_CLUSTER: cluster}))
            for name, spec in sorted(contents.access_rules.items())
        ]
    except MALFORMED as error:
        raise FormatError(f"the cluster record has an invalid ACL or quota: {error!r}") from error


def declared_groups(contents: Contents) -> dict[str, GroupDeclaration]:
    """Return the group configs that Users had declared, by group id, from the result of `inherited_contents`."""
    entries = (entry for spec in contents.access_rules.values() for entry in spec.get("groups", ()))
    return {group.name: group for group in map(GroupDeclaration.from_object, entries)}


def count(contents: Contents) -> RestoredAccess:
    """Return what `restore_access` restores from the result of `inherited_contents`."""
    specs = contents.access_rules.values()
    users_with_password = {entry.name for entry in entries_of(contents.credentials).values()}
    return RestoredAccess(
        acls=sum(len(spec.get("rules", ())) for spec in specs),
        quotas=sum(len(spec.get("quotas", ())) for spec in specs),
        users=len(users_with_password),
        users_without_password=tuple(name for name in contents.users if name not in users_with_password),
    )


async def restore_access(store: ClusterStore, cluster: str, contents: Contents) -> None:
    """Create the ACLs, quotas and users of `contents` in the new cluster. Raises StoreError.

    The AccessRules that Kafka clients or earlier attempts have created are deleted first, so the call can be repeated.
    Other AccessRules and existing users stay.
    """
    existing, _ = await store.list(ACCESS_RULES, (LABEL_CLUSTER, cluster))
    for obj in existing:
        # An earlier attempt may have restored a rule that the source has revoked since.
        stored = AccessRules.fail_closed(obj)
        if stored.is_restored or stored.managed_by in (CREATED_BY_KAFKA_ADMIN, CLIENT_QUOTAS_MANAGER):
            await store.delete_if(ACCESS_RULES, obj["metadata"]["name"], uid=obj["metadata"]["uid"])
    for rules in _access_rules(contents, cluster):
        await store.create(ACCESS_RULES, rules.to_object())
    entries = entries_of(contents.credentials)

    def add_unclaimed(current: Mapping[str, UserEntry]) -> dict[str, UserEntry]:
        """Return the restored users, except those whose name the cluster already has under another key."""
        taken_names = {entry.name for key, entry in current.items() if key not in entries}
        return {key: entry for key, entry in entries.items() if entry.name not in taken_names}

    if entries:
        await change_credentials(store, cluster, add_unclaimed)


def first_producer_id_block(source: Source, restored_at_ms: int) -> int:
    """Return a block of producer ids above all that the source has issued.

    Producers of the source may still be running, and restored logs keep their sequence numbers. If a new producer got a
    used id, its batches could be discarded as duplicates.

    The result is the source's last recorded block plus a margin, and at least the current time in seconds. The time
    covers a source without a record, which is assumed to have allocated less than one block per second since 1970.
    """
    record = source.access_record
    after_record = record.next_producer_id_block + _PRODUCER_ID_MARGIN if record else 0
    return max(restored_at_ms // 1000, after_record)
