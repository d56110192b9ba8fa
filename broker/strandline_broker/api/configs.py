"""Changes the configurations of topics, brokers and groups, for AlterConfigs and IncrementalAlterConfigs.

AlterConfigs sends a resource's complete configuration, and IncrementalAlterConfigs sends operations on single keys. The
handlers convert both into one `ConfigChange` per resource and call `alter`. Each resource succeeds or fails on its own.

A resource stores only its own values, its *overrides*, and inherits all other settings from the cluster. A change computes
the new overrides from the latest stored ones, validates them, and writes them to the cluster store (`api.changes`). The
overrides of brokers and groups are in the ClusterState object. A topic's change takes a longer way:

1. This module writes the overrides to the Topic object.
2. The operator combines them with the cluster's defaults, and writes the result to the topic's slices.
3. This module waits until every slice shows the new values, and only then responds.

Tools often read all settings of a resource, edit one, and send all of them back. `api.repeated_defaults` removes the
inherited values that would make such a request invalid. `api.config_entries` is the reading side.

Besides ACLs, the policy `Cluster.spec.kafkaAdmin` limits what Kafka clients may change. Topic defaults and dynamic broker
settings require the policy `All`, because they affect every topic or client. Throttles and group settings are allowed by
every policy except `None`.

Source: Apache Kafka 4.2, `ConfigurationControlManager`, `ConfigAdminManager`, `ConfigResource.Type`; KIP-339.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_broker.api import repeated_defaults, topics
from strandline_broker.api.authorization import (
    ALTER_CLUSTER_CONFIGS,
    ALTER_GROUP_CONFIGS,
    ALTER_TOPIC_CONFIGS,
    DESCRIBE_CLUSTER_CONFIGS,
    DESCRIBE_GROUP_CONFIGS,
    DESCRIBE_TOPIC_CONFIGS,
    WRITE_TOPIC,
)
from strandline_broker.api.changes import (
    BROKER_SECTION,
    GROUP_SECTION,
    check_group_limit,
    check_group_name,
    configs_in,
    write_configs,
)
from strandline_broker.api.config_entries import ConfigEntry, broker_entries, group_entries, inherited_entries
from strandline_broker.api.context import BrokerApi
from strandline_broker.api.partition_changes import change_internal_topic
from strandline_broker.api.retention_approval import approve_on_topic, settings_to_approve
from strandline_broker.api.topic_changes import check_topic, wait_until_done, write_topic
from strandline_broker.api.topics import check_min_isr
from strandline_broker.share import dead_letters
from strandline_cluster.access import tenancy
from strandline_cluster.access.acl import normal_host
from strandline_cluster.model import ALL_BROKERS, Topic
from strandline_cluster.settings import broker_config, group_config, topic_config
from strandline_cluster.settings.cluster_settings import ConfigDefaults, config_defaults, has_tiering
from strandline_cluster.settings.config_losses import held_retention
from strandline_cluster.settings.group_config import DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, GROUP_CONFIGS
from strandline_cluster.settings.mirroring import (
    MIRROR_PROMOTED,
    MIRROR_SETTINGS,
    mirror_rejection,
    mirror_settings,
)
from strandline_cluster.settings.topic_config import (
    TOPIC_CONFIGS,
    ConfigType,
    InvalidTopicConfig,
    TopicConfig,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import Operation
from strandline_cluster.views.cache import TopicView
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection

ListDefault = Callable[[str], str | None]
"""Returns the value that APPEND and SUBTRACT start from if a key is unset, or None if the key is not a list."""
MAX_RESOURCES = 5_000
"""Most resources that one request may change."""
_MAX_WAIT_S = 15.0
"""Time to wait for a change to reach the partitions. These requests have no timeout field."""
_MAX_CONCURRENCY = 16
"""The most resources of one request that are changed at the same time."""


class ResourceType(IntEnum):
    """Config resource types, with their wire values."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


def authorize_config(
    broker: BrokerApi, connection: Connection, resource_type: int, name: str, *, alter: bool
) -> None:
    """Raise KafkaError unless the connection may describe the resource's configuration, or change it if `alter` is set."""
    if resource_type == ResourceType.TOPIC:
        broker.access.check(connection, ALTER_TOPIC_CONFIGS if alter else DESCRIBE_TOPIC_CONFIGS, name)
    elif resource_type == ResourceType.GROUP:
        broker.access.check(connection, ALTER_GROUP_CONFIGS if alter else DESCRIBE_GROUP_CONFIGS, name)
    else:
        broker.access.check(connection, ALTER_CLUSTER_CONFIGS if alter else DESCRIBE_CLUSTER_CONFIGS)


def unsupported(resource_type: int) -> KafkaError:
    """Return the error for a resource type that Strandline does not support."""
    if resource_type == ResourceType.BROKER_LOGGER:
        return KafkaError(
            ErrorCode.INVALID_REQUEST,
            "This broker has no Log4j loggers to describe or alter; set log_level in its configuration to control "
            "logs.",
        )
    if resource_type == ResourceType.CLIENT_METRICS:
        return KafkaError(ErrorCode.INVALID_REQUEST, "This broker collects no metrics from clients.")
    return KafkaError(ErrorCode.INVALID_REQUEST, f"Unsupported resource type: {resource_type}")


def check_broker_name(name: str, broker_id: int) -> None:
    """Raise KafkaError(INVALID_REQUEST) unless `name` is this broker's id, or empty for all brokers.

    Clients must send the request to the broker that it names.
    """
    if not name:
        return
    try:
        requested_id = int(name)
    except ValueError as error:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Broker id must be an integer, but it is: {name}"
        ) from error
    if requested_id != broker_id:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Unexpected broker id, expected {broker_id} or empty string, but received {name}",
        )


class ConfigOperation(IntEnum):
    """Operations on a single key, with their wire values."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class Step(NamedTuple):
    """One operation on one key. `operation` is the number that the client sent, which `ConfigChange.check` validates."""

    name: str
    operation: int
    value: str | None


@dataclass(frozen=True, slots=True)
class ConfigChange:
    """A change to one resource. If `replace` is set (AlterConfigs), all other keys revert to their defaults."""

    resource_type: int
    resource_name: str
    steps: tuple[Step, ...]
    replace: bool

    def check(self) -> None:
        """Raise KafkaError(INVALID_REQUEST) for duplicate keys, unknown operations and missing values."""
        key_counts = Counter(step.name for step in self.steps)
        if any(count > 1 for count in key_counts.values()):
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Error due to duplicate config keys")
        for step in self.steps:
            if step.operation not in tuple(ConfigOperation):
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown operations type {step.operation}")
        missing = [
            step.name
            for step in self.steps
            if step.value is None and step.operation != ConfigOperation.DELETE
        ]
        if missing:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Null value not supported for : {', '.join(missing)}"
            )

    def apply(self, current: Mapping[str, str], list_default: ListDefault) -> dict[str, str]:
        """Return `current` with this change applied. Values are not validated.

        Raises KafkaError(INVALID_CONFIG) for APPEND or SUBTRACT on a key that is not a list.
        """
        result = {} if self.replace else dict(current)
        for name, operation, value in self.steps:
            if operation == ConfigOperation.DELETE:
                result.pop(name, None)
                continue
            assert value is not None, "checked"
            if operation in (ConfigOperation.APPEND, ConfigOperation.SUBTRACT):
                default = list_default(name)
                if default is None:
                    raise KafkaError(
                        ErrorCode.INVALID_CONFIG,
                        f"Can't {ConfigOperation(operation).name} to key {name} because its type is not LIST.",
                    )
                value = _changed_list(result.get(name, default), ConfigOperation(operation), value)
            result[name] = value
        return result


def _changed_list(current: str, operation: ConfigOperation, value: str) -> str:
    """Apply APPEND or SUBTRACT to a comma-separated list. APPEND skips the items that the list already has."""
    items = [item.strip() for item in current.split(",") if item.strip()]
    operands = [item.strip() for item in value.split(",")]
    if operation is ConfigOperation.SUBTRACT:
        return ",".join(item for item in items if item not in operands)
    added = [item for item in dict.fromkeys(operands) if item not in items]
    return ",".join(items + added)


def changes_of(resources: Iterable[Any], *, replace: bool) -> list[ConfigChange]:
    """Read the resources of an AlterConfigs (`replace`) or IncrementalAlterConfigs request."""
    changes = []
    for resource in resources:
        steps = tuple(_step_of(config) for config in resource.configs)
        changes.append(ConfigChange(resource.resource_type, resource.resource_name, steps, replace))
    return changes


def _step_of(config: Any) -> Step:
    operation = getattr(config, "config_operation", ConfigOperation.SET)  # AlterConfigs has no such field
    return Step(config.name, operation, config.value)


async def alter(
    broker: BrokerApi, connection: Connection, changes: Sequence[ConfigChange], *, validate_only: bool
) -> list[dict[str, Any]]:
    """Apply or validate each change independently, and return one response row per change."""
    if len(changes) > MAX_RESOURCES:
        excess = KafkaError(
            ErrorCode.POLICY_VIOLATION, f"At most {MAX_RESOURCES} resources can be changed with one request."
        )
        return [_row(change, excess) for change in changes]
    resource_counts = Counter((change.resource_type, change.resource_name) for change in changes)
    concurrency_limit = asyncio.Semaphore(_MAX_CONCURRENCY)

    async def alter_one(change: ConfigChange) -> dict[str, Any]:
        if resource_counts[change.resource_type, change.resource_name] > 1:
            why = "Each resource must appear at most once."
            return _row(change, KafkaError(ErrorCode.INVALID_REQUEST, why))
        async with concurrency_limit:
            await asyncio.sleep(0)  # yield to other connections between resources
            try:
                authorize_config(broker, connection, change.resource_type, change.resource_name, alter=True)
                await _alter_resource(broker, connection, change, validate_only=validate_only)
            except KafkaError as error:
                return _row(change, error)
            return _row(change, KafkaError(ErrorCode.NONE))

    return list(await asyncio.gather(*(alter_one(change) for change in changes)))


async def _alter_resource(
    broker: BrokerApi, connection: Connection, change: ConfigChange, *, validate_only: bool
) -> None:
    """Check a change that is already authorized, and pass it to the code for its type of resource. Raises KafkaError."""
    change.check()
    name = change.resource_name
    match change.resource_type:
        case ResourceType.TOPIC:
            if not name:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Default topic resources are not allowed.")
            topics.check_name(name)
            await alter_topic(broker, change, validate_only=validate_only)
        case ResourceType.BROKER:
            check_broker_name(name, broker.config.broker_id)
            # An empty name stands for all brokers. An id is normalized, so that "01" and "1" are stored under the same
            # key.
            key = str(int(name)) if name else ALL_BROKERS
            await _alter_broker_or_group(
                broker, connection, change, BROKER_SECTION, key, validate_only=validate_only
            )
        case ResourceType.GROUP:
            if not name:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Default group resources are not allowed.")
            await _alter_broker_or_group(
                broker, connection, change, GROUP_SECTION, name, validate_only=validate_only
            )
        case _:
            raise unsupported(change.resource_type)


def _row(change: ConfigChange, error: KafkaError) -> dict[str, Any]:
    return {
        "error_code": error.code,
        "error_message": error.message or None,
        "resource_type": change.resource_type,
        "resource_name": change.resource_name,
    }


async def alter_topic(broker: BrokerApi, change: ConfigChange, *, validate_only: bool) -> None:
    """Change a topic's configuration, and wait until this broker's view shows it.

    Raises KafkaError: INVALID_CONFIG, UNKNOWN_TOPIC_OR_PARTITION, POLICY_VIOLATION or REQUEST_TIMED_OUT. After a timeout
    the change may still take effect.
    """
    defaults, tiering = config_defaults(broker.view), has_tiering(broker.view)
    topic = broker.view.topic_by_name(change.resource_name)
    if topic is None:
        # An invalid configuration takes precedence over the unknown topic, so validate the change first.
        changed_config(change, {}, defaults, tiering=tiering)
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic.")

    def apply(current: Mapping[str, str]) -> dict[str, str]:
        new = changed_config(change, current, defaults, tiering=tiering)
        return _with_mirror_settings(new, current, topic.config)

    if topics.is_internal(topic.topic_name):
        # The cluster configures its internal topics, so no inherited value is valid as an override there. Such values are
        # left out, in case the client has only sent back what it read.
        inherited = _values_of(inherited_entries(defaults, tiering=False).values())

        def apply_to_internal(current: Mapping[str, str]) -> dict[str, str]:
            new = apply(current)
            repeated = repeated_defaults.repeated_names(new, current, inherited)
            return {name: text for name, text in new.items() if name not in repeated}

        await change_internal_topic(broker, topic, apply_to_internal, validate_only=validate_only)
        return
    # `decide` runs again after each write conflict. It leaves here the settings that its last, successful patch affects.
    names_to_wait_for: list[str] = []

    def decide(topic_object: Topic) -> list[Operation]:
        factor = topics.nominal_factor(topic_object, topic)
        old = topic_object.config
        new = repeated_defaults.omit_default_min_isr(apply(old), old, defaults.merged, factor)
        check_min_isr(new, factor)
        patch = _plan_topic_patch(broker, change, topic, topic_object, new, defaults)
        names_to_wait_for[:] = patch.affected_names
        return patch.operations

    if validate_only:
        await check_topic(broker, topic, decide)
        return
    written = await write_topic(broker, topic, decide)
    if not written.changed:
        return
    await wait_until_done(
        broker,
        written.topic,
        lambda: _is_in_effect(broker, topic, written.topic.config, names_to_wait_for),
        asyncio.get_running_loop().time() + _MAX_WAIT_S,
        f"The configuration of topic '{topic.topic_name}' is written, but not every partition has it yet.",
    )


class _TopicPatch(NamedTuple):
    """A JSON patch for a Topic object, and the settings that it affects."""

    operations: list[Operation]
    affected_names: list[str]
    """The settings whose values the request changes or approves."""


def _plan_topic_patch(
    broker: BrokerApi,
    change: ConfigChange,
    topic: TopicView,
    topic_object: Topic,
    overrides: Mapping[str, str],
    defaults: ConfigDefaults,
) -> _TopicPatch:
    """Return the patch that gives a Topic object these `overrides`.

    The operator delays a shorter retention for a grace period, but Kafka clients expect their change to apply at once. The
    patch therefore also approves the retention that the request sets (`api.retention_approval`).

    Raises KafkaError(POLICY_VIOLATION) if the change exceeds the limits of the topic's tenant, or if a restore forbids it.
    """
    view, first_slice = broker.view, topic.slices[0]
    changed_names = sorted(_differing_names(topic_object.config, overrides))
    assigned = {name: overrides[name] for name in changed_names if name in overrides}
    topics.check_tenant_limits(view, topic.topic_name, config=assigned)

    requested_names = [step.name for step in change.steps]
    expected = _expected_config(broker, topic, overrides)
    approved = settings_to_approve(
        view, first_slice, expected, changed=changed_names, requested=requested_names
    )

    # After a restore, the controller holds back settings that would delete the restored records again. Reject such a
    # change before it is written. Otherwise the client would get an error, and the controller would still apply the change
    # later.
    effective = topic_config.effective(defaults.merged | assigned)
    changed_values = {name: effective[name] for name in changed_names if name in effective}
    resulting_config = {**first_slice.config, **changed_values, **approved}
    hold_reason = held_retention(view.state, view.cluster, topic_object, first_slice, resulting_config)
    if hold_reason:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, hold_reason)

    operations = _config_operations(topic_object.config, overrides, changed_names)
    operations += approve_on_topic(topic_object, approved)
    return _TopicPatch(operations, sorted({*changed_names, *approved}))


def _differing_names(old: Mapping[str, str], new: Mapping[str, str]) -> set[str]:
    return {name for name in old.keys() | new.keys() if old.get(name) != new.get(name)}


def changed_config(
    change: ConfigChange, current: Mapping[str, str], defaults: ConfigDefaults, *, tiering: bool
) -> dict[str, str]:
    """Return a topic's overrides after the change. Unchanged values keep their original spelling.

    Raises KafkaError(INVALID_CONFIG). Pure.
    """
    inherited = defaults.merged

    def list_default(name: str) -> str | None:
        definition = TOPIC_CONFIGS.get(name)
        if definition is None or definition.type is not ConfigType.LIST:
            return None
        return inherited.get(name, definition.default)

    new = change.apply(current, list_default)
    new = repeated_defaults.omit_default_uploads(new, current, inherited, tiering=tiering)
    try:
        checked = topic_config.validate(new, defaults=topic_config.effective(inherited), tiering=tiering)
    except InvalidTopicConfig as error:
        raise KafkaError(ErrorCode.INVALID_CONFIG, str(error)) from error
    overrides = {}
    for name, text in new.items():
        is_unchanged = current.get(name) == text
        overrides[name] = text if is_unchanged else checked[name]
    return overrides


def _with_mirror_settings(
    new: dict[str, str], current: Mapping[str, str], stored: Mapping[str, str]
) -> dict[str, str]:
    """Return the overrides `new`, adjusted so that they keep the topic's mirror settings.

    These settings record which topic a mirror copies, and whether the copy was promoted to accept producers. They can
    never be reverted, so a request that omits or deletes them leaves them as they are.

    `current` holds the Topic object's overrides, and `stored` is the config in effect. Raises KafkaError(INVALID_CONFIG)
    if the request sets a mirror setting to a value that is not allowed.
    """
    changed = {name: new[name] for name in MIRROR_SETTINGS if name in new and new[name] != current.get(name)}
    rejection = mirror_rejection(changed, stored)
    is_promoted = stored.get(MIRROR_PROMOTED) == "true" or current.get(MIRROR_PROMOTED) == "true"
    if is_promoted and changed.get(MIRROR_PROMOTED) == "false":
        rejection = "a promotion cannot be reverted; mirror into a new topic"
    if rejection:
        raise KafkaError(ErrorCode.INVALID_CONFIG, rejection)
    kept = {name: current[name] for name in MIRROR_SETTINGS if name in current}
    others = {name: text for name, text in new.items() if name not in MIRROR_SETTINGS}
    return others | kept | mirror_settings(changed)


def _config_operations(
    old: Mapping[str, str], new: Mapping[str, str], changed_names: list[str]
) -> list[Operation]:
    """Return the JSON patch that turns a Topic's `spec.config` from `old` into `new`."""
    if not changed_names:
        return []
    if not old:  # `spec.config` may be absent, and a patch cannot add a key to a missing object
        return [{"op": "add", "path": "/spec/config", "value": dict(new)}]
    operations: list[Operation] = []
    for name in changed_names:
        path = pointer("spec", "config", name)
        if name in new:
            operations.append({"op": "add", "path": path, "value": new[name]})
        else:
            operations.append({"op": "remove", "path": path})
    return operations


def _is_in_effect(
    broker: BrokerApi, topic: TopicView, overrides: Mapping[str, str], names: Sequence[str]
) -> bool:
    """Return whether the operator has applied `overrides` to all of the topic's slices. Only `names` are compared."""
    newest = broker.view.topic_by_id(topic.topic_id)
    if newest is None:
        return False
    expected = _expected_config(broker, newest, overrides)
    return all(part.config.get(name) == expected.get(name) for part in newest.slices for name in names)


def _expected_config(broker: BrokerApi, topic: TopicView, overrides: Mapping[str, str]) -> dict[str, str]:
    """Return the config that the operator derives from a Topic's valid `overrides`."""
    expected = config_defaults(broker.view).merged
    expected |= {name: TOPIC_CONFIGS[name].normalise(text) for name, text in overrides.items()}
    tenants = tenancy.recorded_tenants(broker.view.state)
    tenant = tenancy.tenant_of_topic(tenants, topic.topic_name, topic.slices[0].owner)
    return expected if tenant is None else tenancy.cap_retention(tenant, expected)


async def _alter_broker_or_group(
    broker: BrokerApi,
    connection: Connection,
    requested: ConfigChange,
    section: str,
    key: str,
    *,
    validate_only: bool,
) -> None:
    """Change or validate a configuration that is stored in the ClusterState. Raises KafkaError.

    `section` is `BROKER_SECTION` or `GROUP_SECTION`, and `key` is a broker id, `ALL_BROKERS` or a group id.
    """
    if section == GROUP_SECTION:
        _check_not_declared_by_user(broker, key)
    topics.check_admin(broker.view, "change configurations")
    check_group_name(section, key)

    def decide(old: Mapping[str, str]) -> dict[str, str]:
        change = _omit_invalid_defaults(broker, requested, old)
        if section == GROUP_SECTION:
            return _authorized_group_configs(broker, connection, change, old)
        return _changed_broker_configs(broker, change, old, one_broker=key != ALL_BROKERS)

    if validate_only:
        new = decide(configs_in(broker.view.state, section, key))
        check_group_limit(broker.view.state, section, key, new)
    else:
        await write_configs(broker, section, key, decide)


def _omit_invalid_defaults(broker: BrokerApi, change: ConfigChange, old: Mapping[str, str]) -> ConfigChange:
    """Return the change of a group or a broker, without the steps that would fail although they change nothing.

    A client may send back a value that the resource already inherits. Some of those values are valid as defaults but not
    as overrides, and would make the whole change fail (`api.repeated_defaults`).
    """
    assigned = {
        step.name: step.value
        for step in change.steps
        if step.operation == ConfigOperation.SET and step.value is not None
    }
    settings = broker.config.kafka_configs()
    omitted = set()
    if change.resource_type == ResourceType.GROUP:
        lock_range_ms = broker.config.share_lock_range_ms
        inherited = _values_of(group_entries({}, settings))
        for name in repeated_defaults.repeated_names(assigned, old, inherited):
            if not repeated_defaults.is_valid_for_group(name, assigned[name], lock_range_ms):
                omitted.add(name)
    elif change.resource_name:  # one broker, as opposed to all brokers
        for_all = configs_in(broker.view.state, BROKER_SECTION, ALL_BROKERS)
        entries = broker_entries(settings, ConfigDefaults(), {}, for_all)
        inherited = _values_of(entry for entry in entries if not entry.read_only)
        for name in repeated_defaults.repeated_names(assigned, old, inherited):
            if not repeated_defaults.is_valid_for_broker(name, assigned[name]):
                omitted.add(name)
    steps = tuple(step for step in change.steps if step.name not in omitted)
    return ConfigChange(change.resource_type, change.resource_name, steps, change.replace)


def _values_of(entries: Iterable[ConfigEntry]) -> dict[str, str | None]:
    return {entry.name: entry.value for entry in entries}


def _check_not_declared_by_user(broker: BrokerApi, group_id: str) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if a User resource declares the group's configs, and so owns them."""
    source = broker.view.group_configs().declared_in.get(group_id)
    if source is None:
        return
    message = f"User {source.owner} declares the configs of this group; change its spec.groups instead."
    if source.is_restored:
        message = (
            f"The configs of this group were restored from User {source.owner}; apply that User again, or delete "
            f"AccessRules {source.name}."
        )
    raise KafkaError(ErrorCode.POLICY_VIOLATION, message)


def _authorized_group_configs(
    broker: BrokerApi, connection: Connection, change: ConfigChange, old: Mapping[str, str]
) -> dict[str, str]:
    """Return a group's configuration after a change, if the client may make that change. Raises KafkaError.

    A share group can have a *dead-letter topic*, to which the broker reports the records that the group could not process.
    The broker writes there on behalf of a client, so the client that chooses the topic needs Write on it. So does a client
    that removes or replaces the topic.

    The configuration also records the principal and the host of the client that last changed these settings, its *author*,
    in two hidden keys. The broker checks the author's permission again before each write, because ACLs change.
    """
    author = {name: old[name] for name in (dead_letters.PRINCIPAL, dead_letters.HOST) if name in old}
    # Clients can neither see nor set the author's keys, so they are kept out of the change and its validation.
    old_settings = {name: text for name, text in old.items() if name not in author}
    new = _changed_group_configs(broker, change, old_settings)
    old_dead_letter_topic = old.get(DEAD_LETTER_TOPIC)
    if old_dead_letter_topic and old_dead_letter_topic != new.get(DEAD_LETTER_TOPIC):
        _authorize_dead_letter_topic(broker, connection, old_dead_letter_topic)
    if any(step.name in (DEAD_LETTER_TOPIC, DEAD_LETTER_COPY) for step in change.steps):
        _check_dead_letters(broker, connection, change, new)
        host = normal_host(connection.peer[0])
        author = {dead_letters.PRINCIPAL: connection.principal, dead_letters.HOST: host}
    if new.get(DEAD_LETTER_TOPIC):
        return new | author
    return new


def _changed_group_configs(broker: BrokerApi, change: ConfigChange, old: Mapping[str, str]) -> dict[str, str]:
    """Return a group's validated configuration after a change. Raises KafkaError(INVALID_CONFIG)."""
    new = change.apply(old, lambda name: _list_default(group_config.GROUP_CONFIGS.get(name)))
    try:
        return group_config.validate(new, broker.config.share_lock_range_ms)
    except InvalidTopicConfig as error:
        raise KafkaError(ErrorCode.INVALID_CONFIG, str(error)) from error


def _authorize_dead_letter_topic(broker: BrokerApi, connection: Connection, topic: str) -> None:
    if broker.access.denial(connection, WRITE_TOPIC, topic) is not None:
        raise KafkaError(
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            f"Changing the group's dead letters requires the permission Write on the topic {topic}.",
        )


def _check_dead_letters(
    broker: BrokerApi, connection: Connection, change: ConfigChange, new: Mapping[str, str]
) -> None:
    """Raise KafkaError unless the client may give a group these settings. As in Kafka, the topic need not exist yet."""
    view = broker.view
    topic_name = new.get(DEAD_LETTER_TOPIC)
    if not topic_name:
        return
    _authorize_dead_letter_topic(broker, connection, topic_name)
    topic, tenants = view.topic_by_name(topic_name), tenancy.recorded_tenants(view.state)
    config = topic.config if topic is not None else {}
    reason = dead_letters.unsuitability(tenants, change.resource_name, topic_name, config)
    if reason:
        raise KafkaError(
            ErrorCode.INVALID_CONFIG, str(GROUP_CONFIGS[DEAD_LETTER_TOPIC].invalid_value(topic_name, reason))
        )


def _changed_broker_configs(
    broker: BrokerApi, change: ConfigChange, old: Mapping[str, str], *, one_broker: bool
) -> dict[str, str]:
    """Return the dynamic configuration of one broker or of all brokers after a change. Raises KafkaError."""
    new = change.apply(old, lambda name: _list_default(broker_config.DYNAMIC_CONFIGS.get(name)))
    try:
        new = broker_config.validate(new, one_broker=one_broker)
        changed_names = _differing_names(old, new)
        broker_config.check_minimums({name: new[name] for name in changed_names & new.keys()})
        # Settings that affect every client or every topic need a more permissive `kafkaAdmin` policy than throttles do.
        if changed_names & broker_config.RUNNING.keys():
            topics.check_brokers(broker.view)
        if changed_names & broker_config.TOPIC_DEFAULTS.keys():
            topics.check_defaults(broker.view)
            defaults = {
                broker_config.TOPIC_DEFAULTS[name]: text
                for name, text in new.items()
                if name in broker_config.TOPIC_DEFAULTS
            }
            # Validate the topic defaults together with those from the Cluster's spec, because topics inherit the
            # combination.
            static = config_defaults(broker.view).static
            topic_config.validate({**static, **defaults}, tiering=has_tiering(broker.view))
    except InvalidTopicConfig as error:
        # Kafka reports an invalid broker configuration as INVALID_REQUEST (KAFKA-13609).
        raise KafkaError(ErrorCode.INVALID_REQUEST, str(error)) from error
    return new


def _list_default(definition: TopicConfig | None) -> str | None:
    """Return the default of a setting whose type is a list, or None for any other setting (see `ListDefault`)."""
    if definition is None or definition.type is not ConfigType.LIST:
        return None
    return definition.default
