"""Restores the ACLs, quotas and users that Kafka clients created, from a cluster record. `tier restore` uses it too."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from strandline_broker.cluster.model import (
    ACCESS_RULES,
    CLIENT_QUOTAS_MANAGER,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CLUSTER,
    MALFORMED,
    AccessRules,
    new_object,
)
from strandline_broker.cluster.store import ClusterStore
from strandline_broker.cluster.user_credentials import UserEntry, change_credentials, entries_of
from strandline_tiered.cluster_record import ClusterRecord, Contents
from strandline_tiered.envelope import FormatError

_PRODUCER_ID_MARGIN = 100_000
"""Blocks of producer ids that the source may have allocated after its last record."""


class RestoredAccess(NamedTuple):
    """The numbers of restored ACLs, quotas and users, and the users that need a new password."""

    acls: int = 0
    quotas: int = 0
    users: int = 0
    users_without_password: tuple[str, ...] = ()


def access_rules_of(contents: Contents, cluster: str) -> list[AccessRules]:
    """Return the record's AccessRules for the Cluster of this name. Raises FormatError."""
    try:
        return [
            AccessRules.from_object(new_object(ACCESS_RULES, name, spec, labels={LABEL_CLUSTER: cluster}))
            for name, spec in sorted(contents.access_rules.items())
        ]
    except MALFORMED as error:
        raise FormatError(f"the cluster record has an invalid ACL or quota: {error!r}") from error


async def restore_access(
    store: ClusterStore, cluster: str, contents: Contents, *, with_credentials: bool
) -> RestoredAccess:
    """Make the clients' AccessRules equal to those of the record, and add its users. Raises FormatError, StoreError."""
    wanted = access_rules_of(contents, cluster)
    for obj in (await store.list(ACCESS_RULES, (LABEL_CLUSTER, cluster)))[0]:
        # An earlier attempt may have restored a rule that the source has revoked since.
        if AccessRules.fail_closed(obj).managed_by in (CREATED_BY_KAFKA_ADMIN, CLIENT_QUOTAS_MANAGER):
            await store.delete_if(ACCESS_RULES, obj["metadata"]["name"], uid=obj["metadata"]["uid"])
    for rules in wanted:
        await store.create(ACCESS_RULES, rules.to_object())
    entries = entries_of(contents.credentials) if with_credentials else {}

    def add_unclaimed(current: Mapping[str, UserEntry]) -> dict[str, UserEntry]:
        taken = {one.name for key, one in current.items() if key not in entries}
        return {key: one for key, one in entries.items() if one.name not in taken}

    if entries:
        await change_credentials(store, cluster, add_unclaimed)
    restored = {one.name for one in entries.values()}
    return RestoredAccess(
        sum(len(one.rules) for one in wanted),
        sum(len(one.quotas) for one in wanted),
        len(restored),
        tuple(name for name in contents.users if name not in restored),
    )


def first_producer_id_block(record: ClusterRecord | None, restored_at_ms: int) -> int:
    """Return a block of producer ids above all that the source has issued.

    Producers of the source may still be running, and restored logs keep their sequence numbers, so a reused id could have
    its batches discarded as duplicates. A cluster without a record is assumed to have allocated less than one block per
    second since 1970.
    """
    recorded = record.next_producer_id_block + _PRODUCER_ID_MARGIN if record is not None else 0
    return max(restored_at_ms // 1000, recorded)
