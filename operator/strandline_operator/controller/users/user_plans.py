"""Decides which credential and which ACLs each User should have in the cluster store. Pure.

The store holds a User's last valid state: an entry in the credentials Secret and an AccessRules object.
Both carry the User's UID, so a User that is deleted and created again inherits nothing.

    the User is           its credential           its ACLs, quota and group configs
    valid                 follows the spec         follow the spec
    invalid, conflicting  stays                    stay
    deleted               is removed               are removed
    unknown               stays                    stay              (its namespace or its object cannot be read)

If the AccessRules of an invalid User disappear, it loses its credential, and its Deny rules and quota are written back
(`last_valid`). It also has no credential while it declares Deny rules and has no AccessRules.
For a tenant's User, `_confine` also revokes the retained state that the tenant may no longer have.

Users are stored one by one, and any write can fail. `next_rules` therefore removes an Allow rule at once, but delays a
change that would grant access in combination with a write that is still missing (design section 3.6).

A *key* identifies a User throughout: it is the key of the User's entry in the credentials Secret (`key_of`).
"""

from __future__ import annotations

import hashlib
import itertools
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from strandline_broker.security.users import check_new_name, is_reserved
from strandline_cluster import acl, tenancy
from strandline_cluster.acl import AclRule, PatternType, Permission
from strandline_cluster.model import (
    GROUP,
    MALFORMED,
    MAX_RULES,
    USER,
    AccessRules,
    Authorization,
    GroupDeclaration,
    Object,
    User,
)
from strandline_cluster.quotas import Quota
from strandline_cluster.reasons import Listing, Reason
from strandline_cluster.store import Invalid, StoreError, Unavailable
from strandline_cluster.tenancy import Confinement
from strandline_cluster.user_credentials import USER_KEY_PREFIX, UserEntry, client_key
from strandline_operator.controller.status.conditions import Problem, rejection
from strandline_operator.controller.users import group_declarations
from strandline_operator.controller.users.last_valid import LastValid

MANAGED_BY: Final = f"{USER}/"
ANNOTATION_USER_UID: Final = f"{GROUP}/user-uid"
ANNOTATION_USERNAME: Final = f"{GROUP}/username"
ANNOTATION_RESTRICTIONS_ONLY: Final = f"{GROUP}/restrictions-only"
"""Is `true` on the AccessRules that replace the deleted ones of an invalid User."""
_MAX_KEY_LENGTH: Final = 253
_MAX_NAMESPACE_LENGTH: Final = 63
_DIGEST_LENGTH: Final = 12


class Declared(NamedTuple):
    """A snapshot of a Cluster's Users, which also records how complete it was when it was taken.

    A list that arrives later must not make the snapshot look complete, because the Users that it lacks would be revoked.
    The empty string stands for the Cluster's own namespace.
    """

    # By owner: the User's name, or `<namespace>/<name>` outside the Cluster's namespace.
    users: Mapping[str, User]
    # The UIDs, by key, of Users that cannot be parsed.
    malformed: Mapping[str, str]
    # The watched namespaces whose first list is in the snapshot, and those that still waited for it.
    listed: frozenset[str]
    unlisted: frozenset[str]
    # Whether the Users of all other namespaces are known not to belong to the Cluster.
    has_all_namespaces: bool
    # By the namespace of each tenant.
    confinements: Mapping[str, Confinement] = {}
    # Why the brokers cannot be given new group configs now.
    group_obstacle: Problem | None = None
    # None if the Cluster enforces no ACLs.
    authorization: Authorization | None = None

    def knows(self, namespace: str) -> bool:
        """Return whether a User of this namespace that the snapshot lacks is known not to belong to the Cluster."""
        if namespace in self.listed:
            return True
        return self.has_all_namespaces and namespace not in self.unlisted

    @property
    def is_complete(self) -> bool:
        """Whether every namespace is known."""
        return self.has_all_namespaces and not self.unlisted


class StoredRules(NamedTuple):
    """The AccessRules object of a User, as stored and as brokers enforce it."""

    obj: Object
    enforced: AccessRules

    @property
    def annotations(self) -> dict[str, str]:
        """The annotations of the object."""
        return self.obj["metadata"].get("annotations") or {}

    @property
    def username(self) -> str | None:
        """The username that the object was written for. Older operators did not annotate it."""
        names = [rule.principal.removeprefix("User:") for rule in self.enforced.rules[:1]]
        names += [quota.entity.user or "" for quota in self.enforced.quotas]
        return self.annotations.get(ANNOTATION_USERNAME) or next(iter(names), None)

    @property
    def has_only_restrictions(self) -> bool:
        """Whether the object replaces a deleted one, and lacks its Allow rules."""
        return self.annotations.get(ANNOTATION_RESTRICTIONS_ONLY) == "true"

    def last_valid(self) -> LastValid:
        """Return a copy of the ACLs and the quota."""
        return LastValid(self.username or "", self.enforced.rules, self.enforced.quotas)

    def belongs_to(self, uid: str) -> bool:
        """Return whether the object was written for this User, and not for a deleted User of the same name."""
        return self.annotations.get(ANNOTATION_USER_UID, uid) == uid


@dataclass(frozen=True, slots=True)
class Stored:
    """What the cluster store holds for Users."""

    credentials: Mapping[str, UserEntry] | None
    """By key. None if the read failed."""
    rules: Mapping[str, StoredRules] | None
    """By key. None if the read failed."""
    privileged: Container[str] = frozenset()
    """The principals that have Allow rules from Kafka clients."""
    seen_rules: Mapping[str, LastValid | None] = field(default_factory=dict)
    """The AccessRules that this process has seen and has not removed, by User UID. None for a User that needs none."""
    confinements: Mapping[str, Confinement] = field(default_factory=dict)
    """By namespace. They limit what the status of a tenant's User can claim."""

    def credential_of(self, key: str, uid: str) -> UserEntry | None:
        """Return the credential that was written for this User. Older operators did not record a UID."""
        entry = (self.credentials or {}).get(key)
        if entry is None:
            return None
        _, _, uid_digest = entry.source.partition(" ")  # See `credential_source`.
        return entry if uid_digest in ("", _digest(uid)) else None

    def rules_of(self, key: str, uid: str) -> StoredRules | None:
        """Return the AccessRules that were written for this User."""
        rules = (self.rules or {}).get(key)
        return rules if rules is not None and rules.belongs_to(uid) else None

    def lost_rules_of(self, key: str, user: User) -> LastValid | None:
        """Return what a User's AccessRules held, if another writer has deleted them."""
        if self.rules is None or self.rules_of(key, user.uid) is not None:
            return None
        if user.uid in self.seen_rules:
            return self.seen_rules[user.uid]  # The status may lag behind a removal by this process.
        copy = LastValid.from_status(user)
        confinement = self.confinements.get(owner_namespace(key))
        if copy is None or confinement is None:
            return copy
        # The administrator of a tenant's namespace may be able to write the status.
        return copy.within(confinement)


@dataclass(frozen=True, slots=True)
class Plan:
    """The desired state of one User."""

    owner: str
    """The User's name, or `<namespace>/<name>` outside the Cluster's namespace."""
    user: User | None = None
    """None for a User that is deleted or cannot be read."""
    login: str | None = None
    """The username that may have a credential."""
    rules: tuple[AclRule, ...] | None = ()
    """None if the stored ACLs and quota must stay."""
    quotas: tuple[Quota, ...] = ()
    """Stored together with `rules`."""
    problem: Problem | None = None
    """Why the spec is not applied."""
    narrows: StoredRules | None = None
    """Set if the spec cannot be applied or read. `rules` are then the part of these stored rules that may stay."""
    groups: tuple[GroupDeclaration, ...] = ()
    """Stored together with `rules`."""
    group_problem: Problem | None = None
    """A problem with `groups`, which does not keep the rest of the spec from being applied."""
    last_valid: LastValid | None = None
    """The copy that the status of an invalid User keeps."""


class Pending(NamedTuple):
    """Writes that are still missing.

    `logins` holds the usernames whose revoked credentials are still stored. It is None while the operator cannot tell which
    credentials brokers accept. `rules` holds the rules that are not stored yet, by key.
    """

    logins: frozenset[str] | None
    rules: Mapping[str, tuple[AclRule, ...]]

    def has_revoked_login(self, principal: str) -> bool:
        """Return whether a broker may still accept a revoked password for a principal."""
        name = principal.removeprefix("User:")
        if self.logins is None:
            return not is_reserved(name)
        return name in self.logins


def key_of(owner: str) -> str:
    """Return the key of a User. Kubernetes names have no underscore, and the keys of a Secret have a length limit."""
    key = f"{USER_KEY_PREFIX}{owner.replace('/', '_')}"
    if len(key) <= _MAX_KEY_LENGTH:
        return key
    return f"{key[: _MAX_KEY_LENGTH - _DIGEST_LENGTH - 1]}_{_digest(owner)}"


def owner_namespace(key: str) -> str:
    """Return the namespace in a key, or the empty string for the Cluster's namespace."""
    namespace, separator, _ = key.removeprefix(USER_KEY_PREFIX).partition("_")
    return namespace if separator and len(namespace) <= _MAX_NAMESPACE_LENGTH else ""


def credential_source(user: User, version: str) -> str:
    """Return the `source` of a credential: the version of its password, and a digest of the User's UID."""
    return f"{version} {_digest(user.uid)}"


def password_version(credential: UserEntry) -> str:
    """Return the version of the password that a credential was derived from."""
    return credential.source.partition(" ")[0]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:_DIGEST_LENGTH]


def store_problem(what: str, error: StoreError) -> Problem:
    """Return the condition for a failed request. The condition is stalled if a retry alone cannot help."""
    if isinstance(error, Invalid) or (isinstance(error, Unavailable) and error.denied):
        return rejection(what, str(error))
    return Problem(
        Reason.APPLYING,
        f"a request for {what} failed and will be retried: {error}",
        listing=Listing.OWN_CONDITION,
    )


# -- the spec of one User --


def access_rules(user: User) -> tuple[AclRule, ...]:
    """Return the rules of a User, whose `acls` have the shape of Strimzi's KafkaUser. Raises ValueError."""
    rules = []
    for entry in user.acls:
        resource = entry["resource"]
        kind = acl.ResourceType.parse(resource["type"])
        is_prefixed = resource.get("patternType", "literal") == "prefix"
        default_name = acl.CLUSTER_NAME if kind is acl.ResourceType.CLUSTER else ""
        name = resource.get("name") or default_name
        operations = entry.get("operations") or [entry["operation"]]
        for operation in operations:
            rule = AclRule(
                kind,
                name,
                f"User:{user.username}",
                acl.Operation.parse(operation),
                acl.Permission.parse(entry.get("type", "allow")),
                acl.PatternType.PREFIXED if is_prefixed else acl.PatternType.LITERAL,
                entry.get("host", "*"),
            )
            rules.append(acl.check_rule(rule))
    return tuple(dict.fromkeys(rules))


def quotas(user: User) -> tuple[Quota, ...]:
    """Return the quota of a User, if it has one. Raises ValueError."""
    quota = Quota.from_object({**user.quotas, "user": user.username})
    return (quota,) if quota.limits else ()


def _plan_from_spec(owner: str, user: User, confinement: Confinement | None) -> Plan:
    try:
        if user.has_password:
            check_new_name(user.username)
        rules, groups = access_rules(user), group_declarations.declared_groups(user)
        if user.access and (confinement is None or user.access != tenancy.ACCESS_TENANT):
            raise ValueError("access: Tenant is for Users in a tenant's namespace; use authorization.acls")
        if confinement is not None:
            problem = _tenant_problem(confinement, user.username, rules, groups)
            if problem is not None:
                return Plan(owner, user, problem=problem)
            if user.access:
                # Rules for shared topics are dropped at the limit, so that no other tenant can make this User invalid.
                added = tenancy.tenant_rules(confinement, user.username)
                room = max(MAX_RULES - len(rules), tenancy.PREFIX_RULES)
                rules = tuple(dict.fromkeys([*rules, *itertools.islice(added, room)]))
        if len(rules) > MAX_RULES:
            raise ValueError(
                f"the acls expand to {len(rules)} rules, but the limit is {MAX_RULES}; use patternType prefix"
            )
        login = user.username if user.has_password else None
        return Plan(owner, user, login, rules, quotas(user), groups=groups)
    except MALFORMED as error:
        return Plan(owner, user, problem=Problem(Reason.INVALID_CONFIG, str(error)))


def _tenant_problem(
    confinement: Confinement, username: str, rules: Iterable[AclRule], groups: Iterable[GroupDeclaration]
) -> Problem | None:
    if confinement.obstacle:
        return Problem(Reason.TENANCY_SUSPENDED, confinement.obstacle)
    rejections = itertools.chain(
        (tenancy.rule_rejection(confinement, rule) for rule in rules),
        (group_declarations.tenant_rejection(confinement.tenant, group) for group in groups),
    )
    message = tenancy.identity_rejection(confinement, username) or next(filter(None, rejections), "")
    return Problem(Reason.OUTSIDE_TENANT, message) if message else None


def plan_user(owner: str, user: User, stored: Stored, confinement: Confinement | None = None) -> Plan:
    """Return the plan of one User, without regard to other Users of the same username."""
    plan = _plan_from_spec(owner, user, confinement)
    if plan.problem is not None:
        return _keep_last_valid(owner, user, stored, plan.problem)
    credential = stored.credential_of(key_of(owner), user.uid)
    owns_login = credential is not None and credential.name == user.username
    is_new_login = user.has_password and not owns_login
    if confinement is not None and is_new_login and f"User:{user.username}" in stored.privileged:
        message = (
            f"a Kafka client has created ACLs for {user.username}, which a tenant must not acquire with a new password; "
            "choose another username, or ask the Cluster's author to remove these ACLs"
        )
        return _keep_last_valid(owner, user, stored, Problem(Reason.OUTSIDE_TENANT, message))
    if is_new_login and client_key(user.username) in (stored.credentials or {}):
        message = (
            f"a Kafka client created the user {user.username}, whose password stays valid: choose another username, or "
            "remove that user first with: strandline users remove NAME --server HOST:PORT"
        )
        return _keep_last_valid(owner, user, stored, Problem(Reason.RESOURCE_CONFLICT, message))
    return plan


def _keep_last_valid(owner: str, user: User, stored: Stored, problem: Problem | None) -> Plan:
    """Return the plan that keeps what the store has for a User, instead of applying its spec.

    `problem` is why the spec is not applied. It is None if the caller only revokes deleted Users.
    """
    key = key_of(owner)
    credential, rules = stored.credential_of(key, user.uid), stored.rules_of(key, user.uid)
    login = credential.name if credential is not None else None
    if rules is not None and rules.username not in (None, login):
        login = None  # a rename reached the ACLs, so the old name's credential is already revoked
    if problem is None:
        return Plan(owner, user, login, rules=None if rules is not None else ())
    lost = stored.lost_rules_of(key, user)
    if lost is not None:
        return _restrict(owner, user, lost, problem)
    if rules is not None and rules.has_only_restrictions:
        return Plan(
            owner, user, rules=None, problem=_restricted(user, problem), last_valid=rules.last_valid()
        )
    lacks_acls = bool(user.acls) and rules is None and stored.rules is not None
    if lacks_acls and (login or user.has_password) and _declares_deny_rules(user):
        message = f"{problem.message}; the User cannot log in, because its Deny rules are not in effect"
        return Plan(owner, user, problem=replace(problem, message=message))
    if login is not None or rules is not None:
        effect = (
            "the password stays valid, but the User has no ACLs"
            if lacks_acls
            else "the last valid spec stays in effect"
        )
        problem = replace(problem, message=f"{problem.message}; {effect}")
    if rules is not None:
        return Plan(owner, user, login, rules=None, problem=problem, last_valid=rules.last_valid())
    # If the list of AccessRules has failed, the status must keep its copy.
    last_valid = LastValid.from_status(user) if stored.rules is None else None
    return Plan(owner, user, login, problem=problem, last_valid=last_valid)


def _restrict(owner: str, user: User, lost: LastValid, problem: Problem) -> Plan:
    """Return the plan of an invalid User whose AccessRules were deleted: no password, and only their restrictions."""
    kept = lost.restrictions()
    annotations = {
        ANNOTATION_USER_UID: user.uid,
        ANNOTATION_USERNAME: kept.username,
        ANNOTATION_RESTRICTIONS_ONLY: "true",
    }
    deleted = AccessRules(user.cluster, f"{MANAGED_BY}{owner}", lost.rules, quotas=lost.quotas)
    return Plan(
        owner,
        user,
        rules=kept.rules,
        quotas=kept.quotas,
        problem=_restricted(user, problem),
        narrows=StoredRules({"metadata": {"annotations": annotations}}, deleted),
        last_valid=kept,
    )


def _restricted(user: User, problem: Problem) -> Problem:
    effect = "cannot log in" if user.has_password else "has only its Deny rules and its quota"
    message = f"{problem.message}; the User {effect}, because its AccessRules were deleted"
    return replace(problem, message=message)


def _declares_deny_rules(user: User) -> bool:
    """Return whether a spec has a Deny rule, even if the spec is invalid."""
    return any(isinstance(entry, dict) and str(entry.get("type")).lower() == "deny" for entry in user.acls)


# -- all Users of a Cluster --


def plan_users(declared: Declared, stored: Stored, *, revoke_only: bool = False) -> dict[str, Plan]:
    """Return a plan, by key, for each User that exists and for each deleted User that left something in the store.

    With `revoke_only`, existing Users keep what they have.
    """
    stored = replace(stored, confinements=declared.confinements)
    plans = {}
    for owner, user in declared.users.items():
        if revoke_only:
            plans[key_of(owner)] = _keep_last_valid(owner, user, stored, None)
        else:
            namespace, _, _ = owner.rpartition("/")
            plans[key_of(owner)] = plan_user(owner, user, stored, declared.confinements.get(namespace))

    usernames = _usernames_by_key(stored)
    # The keys whose Users cannot be read. Their stored state stays, and their usernames are reserved.
    unknown = {key for key in usernames if key not in plans and _may_exist(key, declared, stored)}
    if not revoke_only:
        _check_groups(plans, stored, declared)
        _limit_users(plans, stored, declared.confinements)
        _resolve_conflicts(plans, stored, {usernames[key] for key in unknown})

    deleted = usernames.keys() - plans.keys() - unknown
    for key in sorted(deleted):
        rules = (stored.rules or {}).get(key)
        plans[key] = Plan(rules.enforced.managed_by.removeprefix(MANAGED_BY) if rules is not None else key)
    for key in sorted(usernames.keys() | plans.keys()):
        confinement = declared.confinements.get(owner_namespace(key))
        if confinement is None:
            continue
        confined = _confine(key, plans.get(key), stored, confinement)
        if confined is not None:
            plans[key] = confined
    return plans


def _usernames_by_key(stored: Stored) -> dict[str, str]:
    """Return the username of each User that has a credential or AccessRules. The name in the AccessRules wins."""
    credentials = stored.credentials or {}
    usernames = {key: entry.name for key, entry in credentials.items() if key.startswith(USER_KEY_PREFIX)}
    return usernames | {key: rules.username or "" for key, rules in (stored.rules or {}).items()}


def _check_groups(plans: dict[str, Plan], stored: Stored, declared: Declared) -> None:
    """Keep the last valid state of each User whose group configs cannot be stored.

    The ACLs wait too, because a worker must not be allowed to join a group that lacks its configs.
    """
    tenants = {namespace: confinement.tenant for namespace, confinement in declared.confinements.items()}
    awaits_tenants = declared.group_obstacle == group_declarations.AWAITS_TENANTS
    for key, plan in plans.items():
        if plan.user is None or not plan.groups:
            continue
        old = stored.rules_of(key, plan.user.uid)
        is_stored = old is not None and all(group in old.enforced.groups for group in plan.groups)
        problem = None if awaits_tenants else group_declarations.target_problem(tenants, plan.groups)
        if problem is None and is_stored:
            plans[key] = replace(plan, group_problem=declared.group_obstacle)
        elif problem is not None:
            plans[key] = _keep_last_valid(plan.owner, plan.user, stored, problem)
        elif declared.group_obstacle is not None:
            plans[key] = _keep_last_valid(plan.owner, plan.user, stored, declared.group_obstacle)


def _limit_users(plans: dict[str, Plan], stored: Stored, confinements: Mapping[str, Confinement]) -> None:
    """Reject the Users above each tenant's limit. Users that are in effect come first, and then the oldest."""
    users = {
        key: plan.user for key, plan in plans.items() if plan.user and owner_namespace(key) in confinements
    }
    is_new = {key: not _was_in_effect(key, user, stored) for key, user in users.items()}
    counts: Counter[str] = Counter()
    for key in sorted(users, key=lambda key: (is_new[key], users[key].meta.creation_timestamp, key)):
        stores_nothing = plans[key].problem is not None and plans[key].narrows is None
        if is_new[key] and stores_nothing:
            continue
        tenant = confinements[owner_namespace(key)].tenant
        limit = tenant.limits.get("users", tenancy.DEFAULT_MAX_USERS)
        counts[tenant.namespace] += 1
        if is_new[key] and counts[tenant.namespace] > limit:
            message = (
                f"tenant {tenant.namespace} may have {limit} Users; delete one, or ask the Cluster's author to raise "
                "limits.users"
            )
            problem = Problem(Reason.TENANT_LIMIT_EXCEEDED, message)
            plans[key] = Plan(plans[key].owner, users[key], problem=problem)


def _was_in_effect(key: str, user: User, stored: Stored) -> bool:
    """Return whether the store has or had a User's objects. The status is no evidence, because a tenant may write it."""
    traces = (
        stored.credential_of(key, user.uid),
        stored.rules_of(key, user.uid),
        stored.seen_rules.get(user.uid),
    )
    return any(evidence is not None for evidence in traces)


def _confine(key: str, plan: Plan | None, stored: Stored, confinement: Confinement) -> Plan | None:
    """Return the plan that revokes the stored state which a tenant may no longer have, or None if there is none.

    The last valid state of an invalid or unreadable User must not outlive a share, a prefix or a former trust. `plan` is
    None for an unreadable User.
    """
    credential, old = (stored.credentials or {}).get(key), (stored.rules or {}).get(key)
    if plan is not None and plan.narrows is not None:  # The plan writes restrictions back.
        is_allowed = not tenancy.identity_rejection(confinement, plan.narrows.username or "")
        return None if is_allowed else Plan(plan.owner, plan.user, problem=plan.problem)
    if plan is not None and plan.rules is not None:
        is_allowed = plan.login is None or not tenancy.identity_rejection(confinement, plan.login)
        return None if is_allowed else replace(plan, login=None)
    if plan is None:
        owner = old.enforced.managed_by.removeprefix(MANAGED_BY) if old is not None else key
        plan = Plan(owner, login=credential.name if credential is not None else None, rules=None)
    names = (plan.login, old.username if old is not None else None)
    if any(name and tenancy.identity_rejection(confinement, name) for name in names):
        return replace(plan, login=None, rules=(), last_valid=None)
    if old is None:
        return None
    # Deny rules stay. They concern only the tenant's own principal, and dropping one could grant access.
    rules = tuple(
        rule
        for rule in old.enforced.rules
        if rule.permission is Permission.DENY or not tenancy.rule_rejection(confinement, rule)
    )
    groups = tuple(
        group
        for group in old.enforced.groups
        if not group_declarations.tenant_rejection(confinement.tenant, group)
    )
    if (rules, groups) == (old.enforced.rules, old.enforced.groups):
        return None
    last_valid = old.last_valid()._replace(rules=rules) if rules or old.enforced.quotas else None
    return replace(
        plan, rules=rules, quotas=old.enforced.quotas, groups=groups, narrows=old, last_valid=last_valid
    )


def _may_exist(key: str, declared: Declared, stored: Stored) -> bool:
    """Return whether stored state may belong to a User that the operator cannot read."""
    uid = declared.malformed.get(key)
    if uid is None:
        return not declared.knows(owner_namespace(key))
    return stored.credential_of(key, uid) is not None or stored.rules_of(key, uid) is not None


def _resolve_conflicts(plans: dict[str, Plan], stored: Stored, reserved: set[str]) -> None:
    """Give each username to one User: the User that already has it in the store, otherwise the oldest.

    A User that loses keeps its last valid state, including its previous username. Another User may have requested that
    username, so the assignment repeats until no further User loses.
    """
    users = {key: plan.user for key, plan in plans.items() if plan.user is not None}
    held = {key: _stored_usernames(key, user, stored) for key, user in users.items()}

    def rank(key: str) -> tuple[bool, bool, str, str]:
        user = users[key]
        lacks_credential = held[key].of_credential != user.username
        lacks_rules = held[key].of_rules != user.username
        return lacks_credential, lacks_rules, user.meta.creation_timestamp, user.uid

    ranked = sorted(users, key=rank)
    while True:
        # The usernames that invalid Users keep with their last valid state.
        retained = {
            name: users[key] for key in ranked if plans[key].problem is not None for name in held[key]
        }
        valid_keys = [key for key in ranked if plans[key].problem is None]
        winners: dict[str, User] = {}
        losers: dict[str, Problem] = {}
        for key in valid_keys:
            user = users[key]
            name = user.username
            if name not in held[key] and (name in retained or name in reserved):
                losers[key] = _conflict(user, retained.get(name))
            elif name not in winners:
                winners[name] = user
            elif winners[name] is not user:
                losers[key] = _conflict(user, winners[name])
        if not losers:
            return
        for key, problem in losers.items():
            plans[key] = _keep_last_valid(plans[key].owner, users[key], stored, problem)


class _StoredUsernames(NamedTuple):
    """The usernames that the store has for one User. They differ during a rename."""

    of_credential: str | None
    of_rules: str | None


def _stored_usernames(key: str, user: User, stored: Stored) -> _StoredUsernames:
    credential = stored.credential_of(key, user.uid)
    rules = stored.rules_of(key, user.uid) or stored.lost_rules_of(key, user)
    return _StoredUsernames(
        of_credential=credential.name if credential is not None else None,
        of_rules=rules.username if rules is not None else None,
    )


def _conflict(user: User, holder: User | None) -> Problem:
    if holder is None:
        fact = f"a User that the operator cannot read has the name {user.username}"
    else:
        place = (
            "" if holder.meta.namespace == user.meta.namespace else f" of namespace {holder.meta.namespace}"
        )
        is_older = holder.meta.creation_timestamp <= user.meta.creation_timestamp
        fact = f"User {holder.name}{place} {'is older and' if is_older else 'already'} has the name {user.username}"
    return Problem(Reason.RESOURCE_CONFLICT, f"{fact}; give one of them another username")


# -- the next write --


def revoked_credentials(plans: Mapping[str, Plan], stored: Stored) -> dict[str, UserEntry]:
    """Return the stored credentials that must be removed, by key."""
    credentials = stored.credentials or {}
    revoked = {}
    for key, entry in credentials.items():
        plan = plans.get(key)
        if plan is None:
            continue  # The entry belongs to a Kafka client, or to a User that cannot be read.
        if plan.user is None and plan.narrows is not None:
            continue  # The User cannot be read, and only loses some of its rules.
        if plan.user is None or plan.login != entry.name or stored.credential_of(key, plan.user.uid) is None:
            revoked[key] = entry
        shadowed = client_key(entry.name)
        if shadowed in credentials:
            revoked[shadowed] = credentials[shadowed]  # it would become valid when the User is deleted
    return revoked


def missing_rules(
    plans: Mapping[str, Plan], stored: Mapping[str, StoredRules]
) -> dict[str, tuple[AclRule, ...]]:
    """Return the planned rules that are not stored, by key."""
    missing_by_key = {}
    for key, plan in plans.items():
        present = set(stored[key].enforced.rules) if key in stored else set()
        missing = tuple(rule for rule in plan.rules or () if rule not in present)
        if missing:
            missing_by_key[key] = missing
    return missing_by_key


def next_rules(plan: Plan, key: str, stored: StoredRules | None, pending: Pending) -> tuple[AclRule, ...]:
    """Return the rules to store now for a User. They equal `plan.rules` unless another write must happen first.

    - A principal gains nothing while a revoked password may be valid for it: Deny rules stay, and new Allow rules wait.
    - A Deny rule stays until the User that takes over the username has its own rules.
    - A placeholder keeps a resource closed until another User's rule for that resource is stored.
    """
    assert plan.rules is not None, "the stored rules are to change"
    if plan.narrows is not None:
        return plan.rules
    old = stored.enforced.rules if stored is not None else ()
    # The rules of a deleted User of the same name grant nothing to this one.
    owns_old_rules = stored is not None and plan.user is not None and stored.belongs_to(plan.user.uid)
    granted = set(old) if owns_old_rules else set()

    def must_wait(rule: AclRule) -> bool:
        is_new_grant = rule.permission is not Permission.DENY and rule not in granted
        return is_new_grant and pending.has_revoked_login(rule.principal)

    wanted = dict.fromkeys(acl.placeholder(rule) if must_wait(rule) else rule for rule in plan.rules)
    removed = [rule for rule in old if rule not in wanted]
    if not removed:
        return tuple(wanted)
    # The rules of other Users that are not stored yet.
    awaited = [rule for other, rules in pending.rules.items() if other != key for rule in rules]
    principals = {rule.principal for rule in awaited}
    held = []
    for rule in removed:
        if rule.permission is Permission.DENY and (
            rule.principal in principals or pending.has_revoked_login(rule.principal)
        ):
            held.append(rule)
        elif any(_overlap(rule, other) for other in awaited):
            held.append(acl.placeholder(rule))
    return _within_limit(wanted, held, granted)


def _within_limit(
    wanted: Iterable[AclRule], held: list[AclRule], granted: set[AclRule]
) -> tuple[AclRule, ...]:
    rules = tuple(dict.fromkeys([*wanted, *held]))
    if len(rules) <= MAX_RULES:
        return rules
    # New Allow rules are the first to wait for room.
    by_priority = sorted(wanted, key=lambda rule: (rule not in granted, rule.permission is Permission.ALLOW))
    return tuple(dict.fromkeys([*held, *by_priority]))[:MAX_RULES]


def _overlap(rule: AclRule, other: AclRule) -> bool:
    """Return whether some resource matches the patterns of both rules."""
    return rule.resource_type is other.resource_type and (_covers(rule, other) or _covers(other, rule))


def _covers(wide: AclRule, narrow: AclRule) -> bool:
    if wide.pattern_type is PatternType.PREFIXED:
        return narrow.resource_name.startswith(wide.resource_name)
    return wide.resource_name in (acl.WILDCARD, narrow.resource_name)


def may_issue_credential(plan: Plan, key: str, stored: Stored) -> bool:
    """Return whether a User may get or renew a credential.

    A first credential waits until the User's Deny rules are stored and a previous holder of the username has lost its
    credential and its Allow rules.
    """
    if plan.user is None or plan.login is None or stored.credentials is None:
        return False
    current = stored.credential_of(key, plan.user.uid)
    if current is not None:
        return current.name == plan.login
    if stored.rules is None or any(entry.name == plan.login for entry in stored.credentials.values()):
        return False
    if missing_rules({key: plan}, stored.rules):
        return False
    return not _has_unplanned_grant(plan, stored.rules)


def _has_unplanned_grant(plan: Plan, stored: Mapping[str, StoredRules]) -> bool:
    """Return whether any User's AccessRules allow the plan's username something that the plan does not."""
    principal = f"User:{plan.login}"
    planned = set(plan.rules or ())
    for rules in stored.values():
        for rule in rules.enforced.rules:
            if rule.principal == principal and rule.permission is Permission.ALLOW and rule not in planned:
                return True
    return False
