"""Shell completion of the names of topics, groups and brokers.

When the user presses Tab, the shell runs `strandline`, and click calls the callback that `names_of` returns. The names
of topics and brokers of a local `strandline dev` cluster are read from its data directory. All other names are
requested from the brokers.
"""

import contextlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.options import target_of
from strandline_cli.store.layout import open_store

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


_COMPLETION_TIMEOUT_S = 1.0
"""Timeout during shell completion."""
_MAX_NAMES = 1000
"""The most names that shell completion offers."""


def names_of(kind: str) -> Callable[[click.Context, click.Parameter, str], list[str]]:
    """Return a shell completion callback for the names of `topics`, `groups` or `brokers`.

    The user is waiting at the prompt, so a slow or unreachable cluster yields no names and no error.
    """

    def complete(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
        try:
            target = replace(target_of(ctx), connect_timeout_s=_COMPLETION_TIMEOUT_S)
            if target.server or kind == "groups":
                names = _fetch_names(target, kind)
            else:
                import asyncio

                names = asyncio.run(_stored_names(target.existing_data_dir, kind))
        except Exception:  # noqa: BLE001 - an error message would corrupt the user's command line
            return []
        if incomplete:
            matching = {name for name in names if name.startswith(incomplete)}
        else:
            # Internal topics are offered only after the user has typed a prefix.
            matching = {name for name in names if not name.startswith("__")}
        return sorted(matching)[:_MAX_NAMES]

    return complete


def _fetch_names(target: Target, kind: str) -> list[str]:
    """Request the names of `topics`, `groups` or `brokers` from the running cluster."""
    if kind == "groups":
        return _group_names(target.admin())
    metadata = target.metadata()
    if kind == "brokers":
        return [str(broker_id) for broker_id in metadata.brokers]
    return [str(name) for name in metadata.topics]


def _group_names(admin: AdminClient) -> list[str]:
    from confluent_kafka import KafkaException

    listed = admin.list_consumer_groups(request_timeout=_COMPLETION_TIMEOUT_S).result(_COMPLETION_TIMEOUT_S)
    names = [group.group_id for group in listed.valid]
    # `list_consumer_groups` omits share groups. The older `list_groups` includes them, with an empty protocol type.
    # That call fails if any broker is down, and then only the consumer groups are offered.
    with contextlib.suppress(KafkaException):
        others: list[Any] = admin.list_groups(timeout=_COMPLETION_TIMEOUT_S)
        names += [group.id for group in others if not group.protocol_type]
    return names


async def _stored_names(data_dir: Path, kind: str) -> list[str]:
    """Read the names of `topics` or `brokers` from the store in a data directory, without contacting a broker.

    Each broker has a Lease there. Each topic has one or more PartitionSets, so a topic's name may occur several times.
    """
    from strandline_cluster.model import LEASE, PARTITION_SET, BrokerLease, PartitionSet

    async with open_store(data_dir) as store:
        if kind == "brokers":
            leases, _ = await store.list(LEASE)
            return [str(BrokerLease.from_object(obj).broker_id) for obj in leases]
        objects, _ = await store.list(PARTITION_SET)
        partition_sets = [PartitionSet.from_object(obj) for obj in objects]
    return [partition_set.topic_name for partition_set in partition_sets if not partition_set.deleting]
