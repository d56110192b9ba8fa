"""Queries and changes group configs. A cluster stores them by group id, whether or not the group exists.

A *group config* overrides a default of the brokers for one group, such as its session timeout. The functions here take
many groups at once. They return the failures by group instead of raising them, so that a command can still report on
the other groups.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from strandline_cli.client.admin.group_descriptions import request_descriptions
from strandline_cli.client.admin.topic_changes import configure
from strandline_cli.client.results import is_error, rejection_of, result_of

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_DESCRIBE_TIMEOUT_S: Final = 5.0
"""The configs only supplement a description, so they must not delay it for long."""
_DENIED: Final = "they need the permission DescribeConfigs on the group"


class Entry(NamedTuple):
    """A config of a group. `is_default` means that the group does not set it."""

    name: str
    value: str
    is_default: bool


def describe_configs(
    admin: AdminClient, names: Collection[str], *, check_permission: bool = True
) -> tuple[dict[str, dict[str, str]], dict[str, str]]:
    """Return the configs that each group sets, and the reason for each group whose configs cannot be read.

    A request from a user without the permission DescribeConfigs makes the broker log a denial. With `check_permission`,
    this function first requests the user's permissions on the groups, and omits the groups that would be denied. That
    check itself needs the permission Describe.
    """
    entries_by_group, omitted = describe_entries(admin, names, check_permission=check_permission)
    configs = {}
    for name, entries in entries_by_group.items():
        configs[name] = {entry.name: entry.value for entry in entries if not entry.is_default}
    return configs, omitted


def describe_entries(
    admin: AdminClient, names: Collection[str], *, check_permission: bool = True
) -> tuple[dict[str, list[Entry]], dict[str, str]]:
    """Like `describe_configs`, but include the defaults."""
    from confluent_kafka import KafkaError
    from confluent_kafka.admin import ConfigResource, ConfigSource  # type: ignore[attr-defined]

    # The empty group id is valid for offsets, but it cannot have configs.
    entries_by_group: dict[str, list[Entry]] = {name: [] for name in names if not name}
    wanted = [name for name in names if name]
    omitted: dict[str, str] = {}
    if check_permission:
        omitted = dict.fromkeys(_groups_without_permission(admin, wanted), _DENIED)
    resources = [ConfigResource(ConfigResource.Type.GROUP, name) for name in wanted if name not in omitted]
    futures = admin.describe_configs(resources, request_timeout=_DESCRIBE_TIMEOUT_S) if resources else {}
    for resource, future in futures.items():
        # Kafka before 4.0 has no group configs, and rejects the resource type.
        if is_error(future, KafkaError.INVALID_REQUEST, KafkaError._UNSUPPORTED_FEATURE):
            entries_by_group[resource.name] = []
        elif is_error(future, KafkaError.GROUP_AUTHORIZATION_FAILED):
            omitted[resource.name] = _DENIED
        else:
            try:
                entries = result_of(future)
            except click.ClickException as error:
                omitted[resource.name] = f"the request failed: {error.message}"
                continue
            entries_by_group[resource.name] = [
                Entry(key, entry.value, entry.source != ConfigSource.GROUP_CONFIG.value)
                for key, entry in sorted(entries.items())
            ]
    return entries_by_group, omitted


def _groups_without_permission(admin: AdminClient, names: list[str]) -> list[str]:
    """Return the groups on which the user is known to lack DescribeConfigs. The broker logs no denial for this check."""
    if not names:
        return []
    futures = request_descriptions(admin, names, _DESCRIBE_TIMEOUT_S, with_permissions=True)
    denied = []
    for name, future in futures.items():
        try:
            allowed = {operation.name for operation in result_of(future).authorized_operations or ()}
        except click.ClickException:
            continue  # The permissions are unknown, so the caller requests the configs and reports any error.
        # Older Kafka versions report only Read, Describe and Delete, even for a user who has all permissions.
        may_have_all = "READ" in allowed and "DELETE" in allowed
        if allowed and "DESCRIBE_CONFIGS" not in allowed and not may_have_all:
            denied.append(name)
    return denied


def alter_configs(
    admin: AdminClient, names: Collection[str], wanted: Mapping[str, str | None], *, validate_only: bool
) -> dict[str, str]:
    """Set configs, or remove those whose value is None. Returns the error of each group that was not changed.

    Raises NoResponseError.
    """
    futures = configure(admin, list(names), wanted, validate_only=validate_only, kind="group")
    failures = {}
    for name, future in futures.items():
        if (rejection := rejection_of(future)) is not None:
            is_unsupported = "resource type" in rejection.lower()
            advice = "; group configs need Kafka 4.0 or later" if is_unsupported else ""
            failures[name] = rejection + advice
    return failures
