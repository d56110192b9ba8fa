"""`strandline mirror plan`: what a mirror would copy and skip, and what it lacks. It changes neither cluster.

The plan uses the mirror's own `Copier` to discover topics, groups and ACLs, and then checks the permissions that copying
would need. A failed request usually becomes one of the plan's problems, so that a single run reports as much as possible.
"""

import contextlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Final

from strandline_client.kafka.cluster import Cluster, for_each
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.access import list_scram_users
from strandline_client.kafka.requests.groups import read_group_operations
from strandline_client.kafka.requests.topics import create_topic, read_sizes
from strandline_cluster.access.acl import AclRule, Operation, Permission
from strandline_cluster.settings.mirroring import (
    CUT_OVER_GROUP,
    MIRROR_SOURCE,
    PROMOTIONS_GROUP,
    checkpoint_group,
)
from strandline_protocol.apis import ApiKey
from strandline_workers.mirror import differences, forecast, offsets, rules
from strandline_workers.mirror.acls import AUTHORIZATION_DISABLED, check_rules, read_acls
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.errors import problem_of
from strandline_workers.mirror.state import Mirror, Topic
from strandline_workers.mirror.status import Problem, Reason

# The copier reads records and settings in both clusters. In the target, it also appends records (Write), deletes old
# records (Delete), adds partitions (Alter) and changes settings (AlterConfigs).
_SOURCE_TOPIC_OPERATIONS: Final = (Operation.READ, Operation.DESCRIBE_CONFIGS)
_TARGET_TOPIC_OPERATIONS: Final = (
    *_SOURCE_TOPIC_OPERATIONS,
    Operation.WRITE,
    Operation.DELETE,
    Operation.ALTER,
    Operation.ALTER_CONFIGS,
)
_NOT_REPORTED: Final = -(1 << 31)
"""Kafka's value for a bit field of authorized operations that the broker has not filled in."""


@dataclass
class PlannedTopic:
    """A topic that the mirror would copy."""

    name: str
    partitions: int
    exists: bool
    settings: dict[str, str]
    """The settings that the target gets, including `mirror.source`."""
    skipped: list[str]
    """The names of the source topic's own settings that are not copied."""
    size_bytes: int | None = None
    """The size on the source's disks, without replicas and tiered records. It needs Describe on the cluster."""

    def to_json(self) -> dict[str, Any]:
        """Return the JSON form."""
        return {
            "name": self.name,
            "partitions": self.partitions,
            "exists": self.exists,
            "bytes": self.size_bytes,
            "settings": self.settings,
            "skippedSettings": self.skipped,
        }


@dataclass
class Plan:
    """The result of `make_plan`. A mirror with `problems` would not copy everything."""

    topics: list[PlannedTopic] = field(default_factory=list)
    groups: list[str] = field(default_factory=list)
    acls: list[AclRule] = field(default_factory=list)
    deleted_acls: list[AclRule] = field(default_factory=list)
    """Rules of the target that the source lacks. Those of Users stay."""
    # The number of the source's rules that concern no selected name.
    skipped_acls: int = 0
    users: list[str] = field(default_factory=list)
    """Users in the copied ACLs that have no SCRAM password in the target."""
    problems: list[Problem] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    """Stalls that depend on timing, and what the target cannot store."""

    def to_json(self) -> dict[str, Any]:
        """Return the JSON form."""
        return {
            "topics": [topic.to_json() for topic in self.topics],
            "groups": self.groups,
            "acls": [rule.to_object() for rule in self.acls],
            "deletedAcls": [rule.to_object() for rule in self.deleted_acls],
            "skippedAcls": self.skipped_acls,
            "usersWithoutPassword": self.users,
            "problems": [problem.to_json() for problem in self.problems],
            "warnings": self.warnings,
        }


@dataclass(frozen=True, slots=True)
class _GroupAccess:
    """A permission that the mirror needs on a group."""

    cluster: Cluster
    group: str
    operation: Operation


async def make_plan(copier: Copier) -> Plan:
    """Read both clusters, and return the plan."""
    mirror, plan = copier.mirror, Plan()
    await copier.discover()
    survey_results = (mirror.problem("source"), mirror.problem("target"))
    problems = [problem for problem in survey_results if problem is not None]
    if problems:
        return Plan(problems=problems)
    status = copier.status()
    plan.problems += status.problems
    for topic_status in status.topics:
        plan.problems += topic_status.problems
    topics = [
        topic
        for topic in mirror.topics.values()
        if topic.source and topic.source_settings and not topic.promoted
    ]
    sizes = await _read_sizes(mirror.source, topics)
    for topic in topics:
        plan.topics.append(_plan_topic(topic, sizes))
        plan.warnings += forecast.warnings(topic, sizes)
    plan.problems += await _check_topic_access(mirror, plan.topics)
    # The forecast fetches records. Without the permissions, it would only report the same denials again.
    if not any(problem.reason is Reason.ACCESS_DENIED for problem in plan.problems):
        plan.problems += await forecast.stalls(mirror, topics, sizes)
    plan.problems += await _check_log_starts(mirror)
    groups, listing_problems = await copier.groups.list_groups()
    plan.groups = sorted(groups)
    plan.problems += listing_problems
    plan.problems += await _check_group_access(_needed_group_access(mirror, plan))
    if mirror.spec.acls:
        with _collect_failure(plan.problems, "ACLs"):
            await _add_acls(copier, plan)
    return plan


# -- topics ------------------------------------------------------------------------------------------------------------


def _plan_topic(topic: Topic, sizes: Mapping[Key, int]) -> PlannedTopic:
    assert topic.source is not None
    assert topic.source_settings is not None
    explicit_settings = {name for name, setting in topic.source_settings.items() if setting.is_explicit}
    keys = _source_partitions(topic)
    is_size_known = all(key in sizes for key in keys)
    return PlannedTopic(
        name=topic.name,
        partitions=len(keys),
        exists=topic.target is not None,
        settings={**topic.settings, MIRROR_SOURCE: topic.origin},
        skipped=sorted(explicit_settings.difference(topic.settings)),
        size_bytes=sum(sizes[key] for key in keys) if is_size_known else None,
    )


def _source_partitions(topic: Topic) -> list[Key]:
    return [(topic.name, index) for index in topic.source.leaders] if topic.source else []


async def _read_sizes(source: Cluster, topics: Collection[Topic]) -> dict[Key, int]:
    """Return the bytes of each partition on its leader's disk."""
    sizes: dict[Key, int] = {}
    keys = list(chain.from_iterable(map(_source_partitions, topics)))
    for broker, broker_keys in source.by_leader(keys).items():
        with contextlib.suppress(RequestError):  # the plan shows the size as unknown
            sizes |= await read_sizes(source, broker, broker_keys)
    return sizes


async def _check_topic_access(mirror: Mirror, topics: Sequence[PlannedTopic]) -> list[Problem]:
    """Check the permissions on existing topics, and let the target validate the creation of the others."""
    existing_topics = [topic for topic in topics if topic.exists]
    problems = await _check_topic_operations(mirror.source, topics, _SOURCE_TOPIC_OPERATIONS)
    problems += await _check_topic_operations(mirror.target, existing_topics, _TARGET_TOPIC_OPERATIONS)
    for topic in topics:
        if not topic.exists:
            with _collect_failure(problems, f"creating topic {topic.name}"):
                await create_topic(
                    mirror.target, topic.name, topic.partitions, topic.settings, validate_only=True
                )
    return problems


async def _check_topic_operations(
    cluster: Cluster, topics: Iterable[PlannedTopic], needed: Sequence[Operation]
) -> list[Problem]:
    problems: list[Problem] = []
    with _collect_failure(problems, "topics"):
        response = await cluster.read_metadata([topic.name for topic in topics], with_operations=True)
        for topic in response.topics:
            problems += _denials(cluster, f"topic {topic.name}", topic.topic_authorized_operations, needed)
    return problems


async def _check_log_starts(mirror: Mirror) -> list[Problem]:
    """Return a problem for each partition in which only the target has deleted records."""
    topics = list(mirror.following())
    problems: list[Problem] = []
    with _collect_failure(problems, "log start offsets"):
        failures = await offsets.compare_log_starts(mirror, topics)
        for topic in topics:
            verdicts = [
                rules.deleted_in_target(partition.name, partition.state) for partition in topic.partitions
            ]
            problems += [problem for problem in verdicts if problem is not None]
        if failures:
            raise failures[0]
    return problems


# -- groups ------------------------------------------------------------------------------------------------------------


def _needed_group_access(mirror: Mirror, plan: Plan) -> list[_GroupAccess]:
    # The mirror stores its own state as the offsets of these groups.
    state_groups = [
        CUT_OVER_GROUP,
        PROMOTIONS_GROUP,
        *(checkpoint_group(topic.name) for topic in plan.topics),
    ]
    # Kafka requires Describe on a group to fetch its offsets, and Read to commit them.
    in_source = [_GroupAccess(mirror.source, group, Operation.DESCRIBE) for group in plan.groups]
    in_target = [_GroupAccess(mirror.target, group, Operation.READ) for group in plan.groups + state_groups]
    return in_source + in_target


async def _check_group_access(needed: Sequence[_GroupAccess]) -> list[Problem]:
    problems: list[Problem] = []

    async def check_access(access: _GroupAccess) -> None:
        # A new cluster has no coordinator yet, because it creates its coordinators' topic on first use.
        with contextlib.suppress(RequestError):
            allowed_bits = await read_group_operations(access.cluster, access.group)
            problems.extend(
                _denials(access.cluster, f"group {access.group}", allowed_bits, [access.operation])
            )

    await for_each(needed, check_access)
    return problems


# -- ACLs --------------------------------------------------------------------------------------------------------------


async def _add_acls(copier: Copier, plan: Plan) -> None:
    """Fill in the plan's ACLs and users. If a request raises RequestError, the earlier results stay in the plan."""
    mirror = copier.mirror
    acls = await read_acls(mirror)
    plan.acls, plan.deleted_acls = sorted(acls.wanted & acls.selected), sorted(acls.surplus)
    plan.skipped_acls = sum(not rules.narrow(rule, mirror.spec) for rule in acls.in_source or ())
    plan.warnings += [text for _, text in differences.omitted_acls(acls)]
    if acls.in_target is None or acls.in_source is None:
        if acls.in_source:
            plan.problems.append(AUTHORIZATION_DISABLED)
        return
    problem = check_rules(acls.missing)
    # The copier's pass also reads the requests for promotions, for which a new cluster has no coordinator yet.
    with contextlib.suppress(RequestError):
        problem = await copier.acls.copy(write=False)
    if problem:
        plan.problems.append(problem)
    plan.problems += await _check_may_alter_acls(mirror.target)
    scram_principals = {f"User:{name}" for name in await list_scram_users(mirror.target)}
    plan.users = _users_without_password(acls.wanted, scram_principals)


async def _check_may_alter_acls(cluster: Cluster) -> list[Problem]:
    """Check for Alter on the cluster, which Kafka requires for creating and deleting ACLs."""
    response = await cluster.send(ApiKey.DESCRIBE_CLUSTER, {"include_cluster_authorized_operations": True})
    return _denials(cluster, "the cluster", response.cluster_authorized_operations, [Operation.ALTER])


def _users_without_password(acls: Iterable[AclRule], scram_principals: set[str]) -> list[str]:
    allowed_principals = {rule.principal for rule in acls if rule.permission is Permission.ALLOW}
    without_password = allowed_principals - scram_principals - {"User:*", "User:ANONYMOUS"}
    return sorted(principal.removeprefix("User:") for principal in without_password)


# -- problems ----------------------------------------------------------------------------------------------------------


def _denials(
    cluster: Cluster, resource: str, allowed_bits: int, needed: Iterable[Operation]
) -> list[Problem]:
    """Return a problem if a bit field of authorized operations lacks a needed operation."""
    if allowed_bits == _NOT_REPORTED:
        return []
    denied = [operation.text for operation in needed if not allowed_bits & (1 << operation)]
    message = f"in the {cluster.side}, allow {', '.join(denied)} on {resource}"
    return [Problem(Reason.ACCESS_DENIED, message)] if denied else []


@contextlib.contextmanager
def _collect_failure(problems: list[Problem], subject: str) -> Iterator[None]:
    """Append a failed request to `problems`, without the usual advice to run this very command."""
    try:
        yield
    except RequestError as error:
        problem = problem_of(error, subject)
        message, _, _ = problem.message.partition("; `strandline mirror plan`")
        problems.append(problem._replace(message=message))
