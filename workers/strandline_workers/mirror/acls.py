"""Makes the target's ACLs equal to the source's for the selected names, until a promotion is requested.

Clients that move to the target need the same permissions there, so the copier also copies the ACLs. Each pass reads the
rules of both clusters, creates the *missing* rules in the target, and deletes the *surplus* rules, which only the
target has.

Before a promotion, users often *fence* the source: they change its ACLs to stop the producers. Copying that change would
lock the producers out of the target too, so a request for a promotion ends the copying of the affected rules.

The target has rules of two origins: those that User resources *declare*, and those that Kafka clients such as the
copier have created. An Allow rule is not copied while a User declares the same access, because the copy would still
grant the access after the declaration is removed.

A pass never opens more than the old or the new rules do. It adds Deny rules, adds Allow rules, removes Allow rules and
removes Deny rules, in this order. If it cannot add a rule, it still removes Allow rules, unless that would leave a name
without any rule. The copier creates a topic only after a pass that began when the topic was known. It reads the requests
for promotions after the source's rules, so that it never copies a fence.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import Final, NamedTuple

from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.access import create_acls, delete_rules, describe_acls
from strandline_cluster.access.acl import AclRule, Permission, ResourceType
from strandline_cluster.settings.mirroring import ACLS_OF_CLIENTS, ACLS_OF_USERS
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror import rules
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.spec import Selector
from strandline_workers.mirror.state import Mirror, Topic, logger
from strandline_workers.mirror.status import Problem, Reason

AUTHORIZATION_DISABLED: Final = Problem(
    Reason.AUTHORIZATION_DISABLED,
    "the source has ACLs, but the target allows everything; set spec.authorization of the Cluster",
)


class BothAcls(NamedTuple):
    """The ACLs of both clusters. The copier, `plan` and the comparison all start from this."""

    in_source: set[AclRule] | None
    """All rules of the source, or None if it has no authorization."""
    in_target: set[AclRule] | None
    """The same for the target."""
    selected: set[AclRule]
    """The source's rules, narrowed to the selection."""
    wanted: set[AclRule]
    """The rules that the target needs for `selected`."""
    missing: set[AclRule]
    """Wanted rules that the target lacks, and whose access no User declares."""
    surplus: set[AclRule]
    """The target's other rules within the selection, except those of Users and of the copier's user."""


async def read_acls(mirror: Mirror) -> BothAcls:
    """Read the ACLs of both clusters. Raises RequestError."""
    in_source = await describe_acls(mirror.source)
    in_target = await describe_acls(mirror.target)
    selected = {narrowed for rule in in_source or () for narrowed in rules.narrow(rule, mirror.spec)}
    wanted = rules.wanted_rules(selected)
    if in_target is None or in_source is None:
        return BothAcls(in_source, in_target, selected, wanted, missing=set(), surplus=set())
    missing = wanted - in_target
    surplus = rules.surplus_rules(in_target, wanted, mirror.spec, mirror.target.connections.user)
    if missing or surplus:
        # Strandline treats these two special principal filters as a request for the rules of one origin.
        declared = await describe_acls(mirror.target, ACLS_OF_USERS)
        if declared:
            missing -= rules.covered_rules(missing, declared)
            created_by_clients = await describe_acls(mirror.target, ACLS_OF_CLIENTS)
            surplus &= created_by_clients or set()
    return BothAcls(in_source, in_target, selected, wanted, missing, surplus)


def check_rules(wanted: Collection[AclRule]) -> Problem | None:
    """Return a problem if the target rejects a rule that must not be omitted."""
    rule = min(filter(rules.rejection_of, wanted), default=None)
    if rule is None:
        return None
    message = f"ACLs: the target cannot store {rule}, because its {rules.rejection_of(rule)}; replace it in the source"
    return Problem(Reason.TARGET_REJECTED, message)


class Acls:
    """Copies ACLs, and remembers the results for the status."""

    def __init__(self, mirror: Mirror, read_requests: Callable[[], Awaitable[None]]) -> None:
        """`read_requests` reads the stored requests for promotions."""
        self._mirror = mirror
        self._read_requests = read_requests
        self._undeletable_rules: set[AclRule] = set()
        """Rules that the target does not delete, because a User declares them."""
        self.count: int | None = None
        """The number of the source's selected rules that the target has. None until a pass has succeeded."""

    async def copy(self, *, write: bool = True) -> Problem | None:
        """Run one pass, and return its problem, if any. Raises RequestError.

        The pass updates `count`, and records in each topic whether its ACLs are in place. With `write=False`, it
        compares the rules but does not change the target.
        """
        mirror = self._mirror
        if not mirror.spec.acls:
            self.count = None
            return None
        # Without a mirrored topic, the target may be the wrong cluster.
        if write and any(topic.partitions for topic in mirror.topics.values()):
            await self._delete_redundant_copies()
        # List the topics before reading the rules. A topic that is discovered during the pass may have newer rules than
        # the pass has read, so it must not be marked with `has_acls`.
        topics = [topic for topic in mirror.topics.values() if topic.origin]
        problem = await self._copy(topics, write=write)
        for topic in topics:
            topic.has_acls = problem is None
        return problem

    async def _delete_redundant_copies(self) -> None:
        """Delete the copied rules whose access a User resource has since declared.

        The declaration grants the same access, so no client is affected, and this step works even without the source.
        """
        target, spec = self._mirror.target, self._mirror.spec
        declared = await describe_acls(target, ACLS_OF_USERS)
        if not declared:
            return
        created_by_clients = await describe_acls(target, ACLS_OF_CLIENTS)
        covered = rules.covered_rules(created_by_clients or (), declared)
        copies = [rule for rule in covered if rule in rules.narrow(rule, spec)]
        await self._delete(copies, "a User declares")

    async def _copy(self, topics: list[Topic], *, write: bool) -> Problem | None:
        mirror = self._mirror
        acls = await read_acls(mirror)
        if problem := self._check_clusters(topics):
            return problem
        if acls.in_target is None and acls.in_source:
            return AUTHORIZATION_DISABLED
        if acls.in_target is None or acls.in_source is None:
            self.count = 0
            return None
        # A user may fence the source as soon as a promotion is requested, so the requests are read after the rules.
        await self._read_requests()
        promoted = self._promoted_or_requested()
        self._undeletable_rules &= acls.in_target
        to_create, to_delete = rules.acl_changes(
            acls.missing, acls.surplus - self._undeletable_rules, promoted
        )
        still_missing = acls.missing
        if write:
            problem = await self._apply(acls.in_target, to_create, to_delete)
            if problem is None:
                still_missing = acls.missing - to_create
        else:
            problem = check_rules(to_create)
        self.count = len((acls.wanted & acls.selected) - still_missing)
        if problem is not None:
            return problem
        return self._check_uncopied_rules(acls.missing - to_create)

    def _promoted_or_requested(self) -> list[Selector]:
        """Return the topics whose promotion is complete or requested. Raises RequestError if they are not known yet."""
        mirror = self._mirror
        selectors = list(mirror.spec.promote)
        for topic in mirror.topics.values():
            is_loading = topic.target is not None and not topic.partitions and not topic.mismatch.problem
            if is_loading:
                raise RequestError(Side.TARGET, "it is unknown which topics are promoted")
            if topic.promoted or mirror.request(topic):
                selectors.append(Selector(topic.name))
        return selectors

    async def _apply(
        self, in_target: set[AclRule], missing: set[AclRule], surplus: set[AclRule]
    ) -> Problem | None:
        """Change the target's rules. A rule that cannot be created holds back no revocation. Raises RequestError."""
        why = "the source does not have"
        # The order is: create Deny, create Allow, delete Allow, delete Deny. No step in between then allows an access that
        # both the old and the new rules deny, or leaves a name without a rule.
        try:
            await self._create([rule for rule in missing if rule.permission is Permission.DENY])
            await self._create([rule for rule in missing if rule.permission is Permission.ALLOW])
        except RequestError as error:
            self._undeletable_rules |= await self._delete(
                rules.safe_revocations(in_target, missing, surplus), why
            )
            return check_rules(missing) or problem_of(error, "ACLs")
        for permission in (Permission.ALLOW, Permission.DENY):
            self._undeletable_rules |= await self._delete(
                [rule for rule in surplus if rule.permission is permission], why
            )
        return None

    def _check_clusters(self, topics: list[Topic]) -> Problem | None:
        """Return a problem unless the source is the cluster that the topics follow. Raises RequestError."""
        mirror, source_id = self._mirror, self._mirror.source.id
        unmatched = mirror.source.topics.keys() - {topic.source_name for topic in topics}
        if source_id is None or any(map(mirror.selects, unmatched)):
            raise RequestError(Side.SOURCE, "its topics are not known yet")
        if source_id == mirror.target.id:
            return Problem(Reason.TARGET_EXISTS, "ACLs: the source and the target are the same cluster")
        # A source that was replaced by an empty cluster would delete the rules of its standby. The rules of a source
        # topic would open an unrelated topic of the same name.
        for topic in mirror.topics.values():
            if topic.target_settings is not None and topic.follows.rpartition("/")[0] != source_id:
                message = f"ACLs: not copied while {topic.name} in the target does not follow this source"
                return Problem(Reason.TARGET_EXISTS, message)
        return None

    def _check_uncopied_rules(self, missing: Collection[AclRule]) -> Problem | None:
        """Return a problem if a promotion was requested before a needed rule was copied.

        A Deny rule may only fence the source, so it counts only for a topic that the target does not have yet.
        """
        topics = self._mirror.topics.values()
        uncreated_topics = [
            Selector(topic.name)
            for topic in topics
            if topic.origin and topic.target is None and not topic.promoted
        ]
        needed = sorted(
            rule
            for rule in missing
            if rule.permission is Permission.ALLOW
            or (rule.resource_type is ResourceType.TOPIC and rules.overlaps(rule, uncreated_topics))
        )
        if not needed or all(topic.promoted for topic in topics):
            return None
        return Problem(
            Reason.ACLS_NOT_COPIED,
            f"a promotion has ended the copying of ACLs, and the target lacks {len(missing)}, such as: {needed[0]}; "
            "create them, Deny rules first, or cancel the promotion until they are copied",
        )

    async def _create(self, new_rules: list[AclRule]) -> None:
        if not new_rules:
            return
        await create_acls(self._mirror.target, sorted(new_rules))
        logger.info("created %d ACLs", len(new_rules))

    async def _delete(self, deleted: list[AclRule], why: str) -> set[AclRule]:
        """Delete rules of Kafka clients, and return those that still apply because a User declares them."""
        if not deleted:
            return set()
        deleted.sort()
        errors = await delete_rules(self._mirror.target, deleted)
        for rule in deleted:
            if rule not in errors:
                logger.info("deleted the ACL %s, which %s", rule, why)
            elif errors[rule].code is not ErrorCode.POLICY_VIOLATION:
                raise errors[rule]
        return set(errors)
