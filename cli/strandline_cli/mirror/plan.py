"""`strandline mirror plan`: what a mirror would copy and skip, and what it lacks. It changes neither cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cli.mirror import calls, differences, forecast, offsets, rules
from strandline_cli.mirror.acls import AUTHORIZATION_DISABLED, check_rules, read_acls
from strandline_cli.mirror.cluster import Cluster, Key
from strandline_cli.mirror.copier import Copier
from strandline_cli.mirror.errors import RequestError, check, problem_of
from strandline_cli.mirror.state import Topic
from strandline_cli.mirror.status import Problem, Reason
from strandline_cluster.acl import AclRule, Operation, Permission
from strandline_cluster.mirroring import (
    CUT_OVER_GROUP,
    MIRROR_SOURCE,
    PROMOTIONS_GROUP,
    checkpoint_group,
)

_SOURCE_TOPIC: Final = (Operation.READ, Operation.DESCRIBE_CONFIGS)
_TARGET_TOPIC: Final = (
    *_SOURCE_TOPIC,
    Operation.WRITE,
    Operation.DELETE,
    Operation.ALTER,
    Operation.ALTER_CONFIGS,
)
_NOT_REPORTED: Final = -(1 << 31)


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


@dataclass
class Plan:
    """The result of `make_plan`. A mirror with `problems` would not copy everything."""

    topics: list[PlannedTopic] = field(default_factory=list)
    groups: list[str] = field(default_factory=list)
    acls: list[AclRule] = field(default_factory=list)
    deleted_acls: list[AclRule] = field(default_factory=list)
    """Rules of the target that the source lacks. Those of Users stay."""
    skipped_acls: int = 0
    users: list[str] = field(default_factory=list)
    """Users in the copied ACLs that have no SCRAM password in the target."""
    problems: list[Problem] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    """Stalls that depend on timing, and what the target cannot store."""

    def to_json(self) -> dict[str, Any]:
        """Return the JSON form."""
        return {
            "topics": [
                {
                    "name": topic.name,
                    "partitions": topic.partitions,
                    "exists": topic.exists,
                    "bytes": topic.size_bytes,
                    "settings": topic.settings,
                    "skippedSettings": topic.skipped,
                }
                for topic in self.topics
            ],
            "groups": self.groups,
            "acls": [rule.to_object() for rule in self.acls],
            "deletedAcls": [rule.to_object() for rule in self.deleted_acls],
            "skippedAcls": self.skipped_acls,
            "usersWithoutPassword": self.users,
            "problems": [problem.to_json() for problem in self.problems],
            "warnings": self.warnings,
        }


async def make_plan(copier: Copier) -> Plan:
    """Read both clusters, and return the plan."""
    mirror, plan = copier.mirror, Plan()
    await copier.discover()
    if problems := [problem for step in ("source", "target") if (problem := mirror.problem(step))]:
        return Plan(problems=problems)
    status = copier.status()
    plan.problems += status.problems
    plan.problems += [problem for topic in status.topics for problem in topic.problems]
    topics = [
        topic
        for topic in mirror.topics.values()
        if topic.source and topic.source_settings and not topic.promoted
    ]
    sizes = await _sizes(mirror.source, topics)
    for topic in topics:
        assert topic.source is not None and topic.source_settings is not None  # noqa: PT018
        own = [name for name, setting in sorted(topic.source_settings.items()) if setting.is_explicit]
        parts = [sizes.get((topic.name, index)) for index in topic.source.leaders]
        plan.topics.append(
            PlannedTopic(
                topic.name,
                len(topic.source.leaders),
                topic.target is not None,
                {**topic.settings, MIRROR_SOURCE: topic.origin},
                [name for name in own if name not in topic.settings],
                None if None in parts else sum(size or 0 for size in parts),
            )
        )
        plan.warnings += forecast.warnings(topic, sizes)
    await _check_topics(copier, plan)
    if not any(problem.reason is Reason.ACCESS_DENIED for problem in plan.problems):
        plan.problems += await forecast.stalls(mirror, topics, sizes)
    with _noting(plan, "log start offsets"):
        await _check_log_starts(copier, plan)
    await _check_groups(copier, plan)
    if mirror.spec.acls:
        with _noting(plan, "ACLs"):
            await _check_acls(copier, plan)
    return plan


@contextlib.contextmanager
def _noting(plan: Plan, subject: str) -> Iterator[None]:
    try:
        yield
    except RequestError as error:
        problem = problem_of(error, subject)
        plan.problems.append(
            problem._replace(message=problem.message.partition("; `strandline mirror plan`")[0])
        )


async def _sizes(source: Cluster, topics: Collection[Topic]) -> dict[Key, int]:
    sizes: dict[Key, int] = {}
    keys = [(topic.name, index) for topic in topics if topic.source for index in topic.source.leaders]
    for broker, led in calls.by_leader(source, keys).items():
        indexes: dict[str, list[int]] = {}
        for name, index in led:
            indexes.setdefault(name, []).append(index)
        body = {"topics": [{"topic": name, "partitions": partitions} for name, partitions in indexes.items()]}
        with contextlib.suppress(RequestError):  # the plan shows the size as unknown
            for directory in (await source.send(ApiKey.DESCRIBE_LOG_DIRS, body, broker)).results:
                sizes |= {key: row.partition_size for key, row in calls.rows_of(directory.topics).items()}
    return sizes


def _lacking(cluster: Cluster, resource: str, allowed: int, needed: Iterable[Operation]) -> list[Problem]:
    """Return a problem if the bit field of authorized operations lacks a needed one."""
    missing = [
        operation.text for operation in needed if allowed != _NOT_REPORTED and not allowed >> operation & 1
    ]
    message = f"in the {cluster.side}, allow {', '.join(missing)} on {resource}"
    return [Problem(Reason.ACCESS_DENIED, message)] if missing else []


async def _check_topics(copier: Copier, plan: Plan) -> None:
    source, target = copier.mirror.source, copier.mirror.target
    existing = [topic for topic in plan.topics if topic.exists]
    for cluster, topics, needed in ((source, plan.topics, _SOURCE_TOPIC), (target, existing, _TARGET_TOPIC)):
        body = {
            "topics": [{"name": topic.name} for topic in topics],
            "allow_auto_topic_creation": False,
            "include_topic_authorized_operations": True,
        }
        with _noting(plan, "topics"):
            for found in (await cluster.send(ApiKey.METADATA, body)).topics:
                plan.problems += _lacking(
                    cluster, f"topic {found.name}", found.topic_authorized_operations, needed
                )
    for topic in plan.topics:
        if not topic.exists:
            with _noting(plan, f"creating topic {topic.name}"):
                await calls.create_topic(
                    target, topic.name, topic.partitions, topic.settings, validate_only=True
                )


async def _check_log_starts(copier: Copier, plan: Plan) -> None:
    topics = list(copier.mirror.following())
    failures = await offsets.compare_log_starts(copier.mirror, topics)
    found = (
        rules.deleted_in_target(entry.name, entry.state) for topic in topics for entry in topic.partitions
    )
    plan.problems += filter(None, found)
    if failures:
        raise failures[0]


async def _check_groups(copier: Copier, plan: Plan) -> None:
    source, target = copier.mirror.source, copier.mirror.target
    groups, problems = await copier.groups.list_groups()
    plan.groups = sorted(groups)
    plan.problems += problems
    own = [CUT_OVER_GROUP, PROMOTIONS_GROUP, *(checkpoint_group(topic.name) for topic in plan.topics)]

    async def check_group(entry: tuple[Cluster, str, Operation]) -> None:
        cluster, name, needed = entry

        def read(response: Any) -> list[Problem]:
            (group,) = response.groups
            if group.error_code not in (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.GROUP_ID_NOT_FOUND):
                check(cluster.side, group)
            allowed = (
                0 if group.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED else group.authorized_operations
            )
            return _lacking(cluster, f"group {name}", allowed, [needed])

        body = {"groups": [name], "include_authorized_operations": True}
        # A cluster creates its coordinators' topic on first use.
        with contextlib.suppress(RequestError):
            found = await cluster.send_to_coordinator(name, ApiKey.DESCRIBE_GROUPS, body, read)
            plan.problems += found

    checks = [(source, name, Operation.DESCRIBE) for name in plan.groups]
    await calls.for_each(
        [*checks, *((target, name, Operation.READ) for name in (*plan.groups, *own))], check_group
    )


async def _check_acls(copier: Copier, plan: Plan) -> None:
    mirror = copier.mirror
    acls = await read_acls(mirror)
    plan.acls, plan.deleted_acls = sorted(acls.wanted & acls.selected), sorted(acls.surplus)
    plan.skipped_acls = sum(not rules.narrow(rule, mirror.spec) for rule in acls.theirs or ())
    plan.warnings += [text for _, text in differences.omitted_acls(acls)]
    if acls.ours is None or acls.theirs is None:
        plan.problems += [AUTHORIZATION_DISABLED] if acls.theirs else []
        return
    problem = check_rules(acls.missing)
    # The copier's pass also reads the requests for promotions, for which a new cluster has no coordinator yet.
    with contextlib.suppress(RequestError):
        problem = await copier.acls.copy(write=False)
    plan.problems += [problem] if problem else []
    described = await mirror.target.send(
        ApiKey.DESCRIBE_CLUSTER, {"include_cluster_authorized_operations": True}
    )
    plan.problems += _lacking(
        mirror.target, "the cluster", described.cluster_authorized_operations, [Operation.ALTER]
    )
    response = await mirror.target.send(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, {"users": None})
    known = {f"User:{result.user}" for result in response.results if not result.error_code}
    allowed = {rule.principal for rule in acls.wanted if rule.permission is Permission.ALLOW}
    plan.users = sorted(name.removeprefix("User:") for name in allowed - known - {"User:*", "User:ANONYMOUS"})
