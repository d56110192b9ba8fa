"""Applies the admin requests of Kafka clients by writing objects to the cluster store.

Kafka's controller would append a record to its metadata log. Strandline keeps the desired state in the cluster store, and
the broker that receives a request writes to the store itself:

- *Topic*: topics, their settings and their replication factor (`api.topic_changes`).
- *PartitionSet*: elections, reassignments and the throttles of internal topics (`api.partition_changes`).
- *ClusterState*: dynamic broker and group configurations (this module).
- *AccessRules*: ACLs and quotas (this module). One object holds a limited number of ACLs, so they are spread over several
  objects, called *parts*. What Kafka clients have set is kept in other parts than what User resources declare.

Other brokers and the operator write to the same objects, so every change is a compare-and-swap:

1. Read the latest object from the store.
2. Compute the change, or raise KafkaError to reject the request.
3. Write the change, on the condition that the data it was computed from is unchanged.
4. If the condition fails, start again (`run_change`). The code of step 2, often a callback named `decide`, may therefore
   run several times.
5. Wait until the change appears in this broker's view (`wait_until_seen`). Requests are served from the view, so the client
   could otherwise fail to read its own write.
"""

import contextlib
import dataclasses
import itertools
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from strandline_broker.api.context import BrokerApi
from strandline_broker.api.retention_approval import approve_defaults
from strandline_broker.limits import LimitReached
from strandline_broker.security.quotas import MAX_QUOTAS
from strandline_cluster.access.acl import AclRule
from strandline_cluster.access.quotas import Entity, Limit, Quota
from strandline_cluster.model import (
    ACCESS_RULES,
    ALL_BROKERS,
    CLIENT_QUOTAS_MANAGER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    MALFORMED,
    MAX_RULES,
    AccessRules,
    ClusterState,
    access_rules_name,
    cluster_state_name,
)
from strandline_cluster.settings.group_config import MAX_GROUP_NAME_BYTES
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import (
    AlreadyExists,
    Conflict,
    Invalid,
    NotFound,
    Operation,
    StoreError,
    Test,
    Unavailable,
    retry_on_conflict,
)
from strandline_cluster.views.cache import ClusterCache
from strandline_protocol.errors import ErrorCode, KafkaError

DecideConfigs = Callable[[Mapping[str, str]], dict[str, str]]
"""Computes the new configuration of a broker, a group or an internal topic from the current one."""

BROKER_SECTION, GROUP_SECTION = "brokerConfigs", "groupConfigs"
"""The fields of a ClusterState's spec that hold broker and group configurations."""
MAX_GROUPS = 500
"""Most groups with their own configuration. All of them are stored in a single object."""
MAX_NAME_BYTES = MAX_GROUP_NAME_BYTES
"""The longest name of a group with its own configuration. Topic names have the same limit."""

MAX_RULES_OF_CLIENTS = 10_000
"""Most ACLs that Kafka clients may create."""

_VIEW_WAIT_S = 2.0
"""The longest time that a response waits for the view to show a stored change."""
CONCURRENT_CHANGES = (Conflict, NotFound, AlreadyExists)
"""Errors which show that an object was modified, deleted or created concurrently."""


async def run_change[Result](
    subject: str,
    attempt: Callable[[], Awaitable[Result]],
    retried_errors: tuple[type[StoreError], ...] = (Conflict,),
) -> Result:
    """Run `attempt` with `retry_on_conflict`, and translate conflicts and outages into Kafka errors.

    `subject` names the changed object in the error message. `retried_errors` are the store errors that count as conflicts.

    Raises the attempt's KafkaError, or REQUEST_TIMED_OUT if conflicts persist or the store is unavailable. Other store
    errors propagate, because their error codes depend on the kind of object.
    """
    try:
        return await retry_on_conflict(attempt, changed=retried_errors)
    except retried_errors as error:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT, f"{subject}: too many concurrent changes; try again."
        ) from error
    except Unavailable as error:
        raise unreachable(error) from error


def unreachable(error: Unavailable) -> KafkaError:
    """Return the retriable error that clients receive while the cluster store is unavailable."""
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"the cluster's control plane cannot be reached: {error}")


async def wait_until_seen(broker: BrokerApi, is_seen: Callable[[ClusterCache], bool]) -> None:
    """Wait briefly until this broker's view shows a change. A timeout is not an error, because the change is stored."""
    with contextlib.suppress(TimeoutError):
        await broker.view.wait_until(is_seen, _VIEW_WAIT_S)


async def write_configs(broker: BrokerApi, section: str, key: str, decide: DecideConfigs) -> None:
    """Store the configuration that `decide` computes from the latest one, and wait until this broker's view shows it.

    `section` is `BROKER_SECTION` or `GROUP_SECTION`. `key` is a broker id, `ALL_BROKERS` or a group id.

    Raises KafkaError: the error of `decide` or `check_group_limit`, POLICY_VIOLATION if a limit of the schema is exceeded,
    or REQUEST_TIMED_OUT if the store is unavailable.
    """
    name = cluster_state_name(broker.view.cluster_name)

    async def attempt() -> dict[str, str] | None:
        """Return the written configuration, or None if nothing changes."""
        state = ClusterState.from_object(await broker.store.get(CLUSTER_STATE, name))
        old = configs_in(state, section, key)
        new = decide(old)
        if new == old:
            return None
        check_group_limit(state, section, key, new)
        path = pointer("spec", section, key)
        # Only this entry must be unchanged, so changes to other brokers or groups cause no conflict. An empty
        # configuration is not stored, and None tests that the entry is absent.
        tests: list[Test] = [(path, dict(old) or None)]
        operations: list[Operation] = []
        if new:
            operations.append({"op": "add", "path": path, "value": new})
        else:
            operations.append({"op": "remove", "path": path})
        if (section, key) == (BROKER_SECTION, ALL_BROKERS):
            # The operator delays a shorter default retention for a grace period, but Kafka clients expect their change to
            # apply at once. The same write therefore approves the change (`api.retention_approval`).
            approval = approve_defaults(broker.view, state, new)
            tests += approval.tests
            operations += approval.operations
        await broker.store.patch_if(CLUSTER_STATE, name, uid=state.uid, tests=tests, operations=operations)
        return new

    try:
        new = await run_change(f"The configuration of {key}", attempt)
    except NotFound as error:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT, "the cluster is still being set up; try again"
        ) from error
    except Invalid as error:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, str(error)) from error
    if new is not None:
        await wait_until_seen(broker, lambda view: configs_in(view.state, section, key) == new)


def configs_in(state: ClusterState | None, section: str, key: str) -> Mapping[str, str]:
    """Return the dynamic configuration of one broker, of all brokers, or of one group."""
    if state is None:
        return {}
    if section == BROKER_SECTION:
        return state.broker_configs.get(key, {})
    return state.group_configs.get(key, {})


def check_group_name(section: str, key: str) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if a group name is too long to store."""
    if section == GROUP_SECTION and len(key.encode()) > MAX_NAME_BYTES:
        raise LimitReached(
            "configured_group_name",
            ErrorCode.POLICY_VIOLATION,
            f"The name of a configured group may have at most {MAX_NAME_BYTES} bytes, not {len(key.encode())}.",
        )


def check_group_limit(state: ClusterState | None, section: str, key: str, new: Mapping[str, str]) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if configuring this group would exceed `MAX_GROUPS`."""
    if section != GROUP_SECTION or state is None:
        return
    if not new or key in state.group_configs:
        return  # the change adds no group
    if len(state.group_configs) >= MAX_GROUPS:
        raise LimitReached(
            "configured_groups",
            ErrorCode.POLICY_VIOLATION,
            f"{len(state.group_configs)} groups are configured, which is the limit; delete a configuration.",
        )


async def create_rules(broker: BrokerApi, rules: Collection[AclRule]) -> None:
    """Store ACLs for a Kafka client, skipping existing ones, and wait until this broker enforces them.

    Raises KafkaError: POLICY_VIOLATION if there would be too many, or REQUEST_TIMED_OUT if the store is unavailable.
    """

    async def attempt() -> None:
        stored = await _read_stored_rules(broker)
        # An earlier attempt may have written some parts before it met a conflict. Its ACLs now count as existing.
        existing = {rule for part in stored.of_clients for rule in part.rules}
        added = [rule for rule in dict.fromkeys(rules) if rule not in existing]
        if len(existing) + len(added) > MAX_RULES_OF_CLIENTS:
            raise LimitReached(
                "access_rules",
                ErrorCode.POLICY_VIOLATION,
                f"Kafka clients may create at most {MAX_RULES_OF_CLIENTS} ACLs; delete some, or use prefixes.",
            )
        for part in _parts_with_room(broker.view.cluster_name, stored):
            if not added:
                break
            room = MAX_RULES - len(part.rules)
            await _write_rules(broker, part, (*part.rules, *added[:room]))
            added = added[room:]

    try:
        await run_change("The ACLs", attempt, CONCURRENT_CHANGES)
    except Invalid as error:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, str(error)) from error
    await wait_until_seen(broker, lambda view: _rules_in(view).issuperset(rules))


def _parts_with_room(cluster: str, stored: _StoredRules) -> Iterator[AccessRules]:
    """Yield the parts that can take more ACLs of clients: first the stored ones that are not full, then empty ones.

    The new parts are not stored yet. There is no end to them, so the caller must stop when it has placed all its ACLs.
    """
    for part in stored.of_clients:
        if len(part.rules) < MAX_RULES:
            yield part
    for number in itertools.count():
        if access_rules_name(cluster, CREATED_BY_KAFKA_ADMIN, number) not in stored.all_names:
            yield AccessRules(cluster, CREATED_BY_KAFKA_ADMIN, (), number)


async def read_client_rules(broker: BrokerApi) -> list[AccessRules]:
    """Read the ACLs of Kafka clients from the store, because the view may lag. Raises KafkaError(REQUEST_TIMED_OUT)."""
    try:
        stored = await _read_stored_rules(broker)
    except Unavailable as error:
        raise unreachable(error) from error
    return stored.of_clients


async def delete_rules(broker: BrokerApi, rules: Collection[AclRule]) -> None:
    """Delete ACLs that Kafka clients created, and wait until the view shows it. Raises KafkaError(REQUEST_TIMED_OUT)."""
    never_seen_in_store = set(rules)

    async def attempt() -> None:
        stored = await _read_stored_rules(broker)
        for part in stored.of_clients:
            never_seen_in_store.difference_update(part.rules)
            kept = tuple(rule for rule in part.rules if rule not in rules)
            if kept != part.rules:
                await _write_rules(broker, part, kept)

    await run_change("The ACLs", attempt, CONCURRENT_CHANGES)
    await wait_until_seen(broker, lambda view: _rules_in(view, CREATED_BY_KAFKA_ADMIN).isdisjoint(rules))
    # The view can still hold an ACL whose object has disappeared from the store or has become unreadable. The attempts
    # above could not delete such an ACL, and this broker still enforces it, so the request must not report success.
    if never_seen_in_store & _rules_in(broker.view, CREATED_BY_KAFKA_ADMIN):
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            "This broker still enforces a matching ACL whose AccessRules object is missing, malformed or has changed; "
            "check the Cluster's status and try again.",
        )


def _rules_in(view: ClusterCache, managed_by: str | None = None) -> set[AclRule]:
    """Return the ACLs in the view, either all of them or those from one source."""
    rules: set[AclRule] = set()
    for part in view.access_rules() or ():
        if managed_by is None or part.managed_by == managed_by:
            rules.update(part.rules)
    return rules


async def write_quotas(broker: BrokerApi, changes: Mapping[Entity, Mapping[Limit, float | None]]) -> None:
    """Store quota changes, in which None removes a limit, and wait until this broker enforces them.

    Raises KafkaError: POLICY_VIOLATION if there would be too many, or REQUEST_TIMED_OUT if the store is unavailable.
    """
    name = access_rules_name(broker.view.cluster_name, CLIENT_QUOTAS_MANAGER)

    async def attempt() -> tuple[Quota, ...]:
        try:
            part = AccessRules.from_object(await broker.store.get(ACCESS_RULES, name))
        except NotFound:
            part = AccessRules(broker.view.cluster_name, CLIENT_QUOTAS_MANAGER, ())
        quotas = _changed_quotas(part.quotas, changes)
        # A set of quotas that is already over the limit may be changed, as long as it does not grow.
        if len(quotas) > max(MAX_QUOTAS, len(part.quotas)):
            raise LimitReached(
                "client_quotas",
                ErrorCode.POLICY_VIOLATION,
                f"Kafka clients may set quotas for {MAX_QUOTAS} users and client ids: delete some, or use defaults.",
            )
        if quotas != part.quotas:
            await _write_quotas(broker, part, quotas)
        return quotas

    try:
        written = await run_change("The quotas", attempt, CONCURRENT_CHANGES)
    except Invalid as error:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, str(error)) from error
    await wait_until_seen(broker, lambda view: _quotas_in_object(view, name) == written)


def _changed_quotas(
    quotas: tuple[Quota, ...], changes: Mapping[Entity, Mapping[Limit, float | None]]
) -> tuple[Quota, ...]:
    """Return the quotas after the changes. An entity that loses its last limit is removed."""
    limits_by_entity = {quota.entity: dict(quota.limits) for quota in quotas}
    for entity, change in changes.items():
        old_limits = limits_by_entity.pop(entity, {})
        merged = {**old_limits, **change}
        new_limits = {limit: value for limit, value in merged.items() if value is not None}
        if new_limits:
            limits_by_entity[entity] = new_limits
    return tuple(Quota(entity, limits) for entity, limits in limits_by_entity.items())


def _quotas_in_object(view: ClusterCache, object_name: str) -> tuple[Quota, ...]:
    for part in view.access_rules() or ():
        if part.name == object_name:
            return part.quotas
    return ()


async def _write_quotas(broker: BrokerApi, part: AccessRules, quotas: tuple[Quota, ...]) -> None:
    """Replace the quotas of an AccessRules object, unless it has changed since it was read."""
    if not part.uid:  # the object is not stored yet
        await broker.store.create(ACCESS_RULES, dataclasses.replace(part, quotas=quotas).to_object())
        return
    tests = [("/metadata/resourceVersion", part.resource_version)]
    value = [quota.to_object() for quota in quotas]
    operations: list[Operation] = [{"op": "add", "path": "/spec/quotas", "value": value}]
    await broker.store.patch_if(ACCESS_RULES, part.name, uid=part.uid, tests=tests, operations=operations)


class _StoredRules(NamedTuple):
    """The AccessRules objects that the store holds at the moment."""

    of_clients: list[AccessRules]
    """The objects that hold the ACLs which Kafka clients of this cluster have created."""
    all_names: set[str]
    """The names of all AccessRules objects, which a new object cannot have."""


async def _read_stored_rules(broker: BrokerApi) -> _StoredRules:
    """Read the AccessRules objects from the store, because a change must not start from a view that may lag."""
    objects, _ = await broker.store.list(ACCESS_RULES)
    of_clients = []
    for obj in objects:
        try:
            part = AccessRules.from_object(obj)
        except MALFORMED:
            continue  # written by a newer version or corrupt, so leave it untouched
        if part.cluster == broker.view.cluster_name and part.managed_by == CREATED_BY_KAFKA_ADMIN:
            of_clients.append(part)
    return _StoredRules(of_clients, {obj["metadata"]["name"] for obj in objects})


async def _write_rules(broker: BrokerApi, part: AccessRules, rules: tuple[AclRule, ...]) -> None:
    """Replace the ACLs of an AccessRules object, unless it has changed since it was read."""
    new = dataclasses.replace(part, rules=rules)
    if not part.uid:  # the object is not stored yet
        await broker.store.create(ACCESS_RULES, new.to_object())
        return
    tests = [("/metadata/resourceVersion", part.resource_version)]
    operations: list[Operation] = [
        {"op": "replace", "path": "/spec/rules", "value": new.spec_object()["rules"]}
    ]
    await broker.store.patch_if(ACCESS_RULES, part.name, uid=part.uid, tests=tests, operations=operations)
