"""Decides which credential and which ACLs each User should have. It makes no requests; `user_writes` stores the result.

A User is a Kubernetes object that declares a Kafka user. Brokers do not read Users. They read two things that the
operator derives from each User and writes to the cluster store:

- The *credential* is an entry in the Cluster's credentials Secret, with which brokers check the User's password.
- The *AccessRules* object holds the User's ACL rules, its quota, and the configs of the groups that it declares.

Together they are the User's *last valid state*. Both carry the User's UID, so a User that is deleted and created again
inherits nothing.

A User has three names here. Its *owner* name is the object's name, preceded by `<namespace>/` outside the Cluster's
namespace. Its *key* is the owner name in a form that a Secret accepts as a key (`key_of`), and indexes most mappings in
this module. Its *username* is the name with which a Kafka client authenticates.

The guiding rule is that no error may grant access that the last valid state denied
(docs/design/cluster.md#access-control-fails-closed). `plan_users` therefore compares the Users (`Declared`) with the
store (`Stored`), and returns a `Plan` for each User:

    the User is           its credential           its ACLs, quota and group configs
    valid                 follows the spec         follow the spec
    invalid, conflicting  stays                    stay
    deleted               is removed               are removed
    unknown               stays                    stay              (its namespace or its object cannot be read)

There are three exceptions:

- An invalid User loses the Allow rules that were removed from its spec. The caller applies `removed_grants` for that.
- An invalid User must not be able to authenticate without its Deny rules. If its AccessRules disappear, it loses its
  credential, and its Deny rules and quota are written back from a copy (`last_valid`). It also has no credential while
  it declares Deny rules and has no AccessRules.
- If a tenant loses a permission, `_confine` removes that permission from the last valid state too.

A plan is only the goal. Users are stored one by one, and any write can fail, so every state on the way must be safe as
well. `next_rules` and `may_issue_credential` decide how much of a plan may be written now. For example, an Allow rule is
removed at once, but a first password waits until the User's Deny rules are stored.

A username belongs to its current holder, which is a User or a user that a Kafka client created. Among new Users, the
oldest gets it. A User counts as deleted only if the snapshot that lacks it contains the list of its namespace. A list
that arrives later does not complete an earlier snapshot.
"""

import hashlib
import itertools
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from strandline_broker.security.users import check_new_name, is_reserved
from strandline_cluster.access import acl, tenancy
from strandline_cluster.access.acl import AclRule, PatternType, Permission
from strandline_cluster.access.quotas import Quota
from strandline_cluster.access.tenancy import Confinement
from strandline_cluster.access.user_credentials import USER_KEY_PREFIX, UserEntry, client_key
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
from strandline_cluster.model.cluster import ADMIN_USERNAME
from strandline_cluster.reports.reasons import Listing, Reason
from strandline_cluster.stores.store import Invalid, StoreError, Unavailable
from strandline_operator.controller.status.conditions import Problem, rejection
from strandline_operator.controller.users import group_declarations
from strandline_operator.controller.users.last_valid import LastValid

# The AccessRules of a User have this prefix and the owner name in `managed_by`. Other AccessRules belong to no User.
MANAGED_BY: Final = f"{USER}/"
# These two annotations of an AccessRules object record the User and the username that it was written for.
ANNOTATION_USER_UID: Final = f"{GROUP}/user-uid"
ANNOTATION_USERNAME: Final = f"{GROUP}/username"
ANNOTATION_RESTRICTIONS_ONLY: Final = f"{GROUP}/restrictions-only"
"""Is `true` on the AccessRules that replace the deleted ones of an invalid User."""
# Kubernetes' limits for a key of a Secret and for the name of a namespace.
_MAX_KEY_LENGTH: Final = 253
_MAX_NAMESPACE_LENGTH: Final = 63
# The number of hexadecimal digits that `_digest` keeps.
_DIGEST_LENGTH: Final = 12


class Declared(NamedTuple):
    """A snapshot of a Cluster's Users, which also records how complete it was when it was taken.

    A User that is missing from the snapshot counts as deleted and is revoked. But each namespace is listed separately,
    so a User may also be missing because the list of its namespace had not arrived. The snapshot therefore names the
    namespaces that it covers. The empty string stands for the Cluster's own namespace.
    """

    # By owner: the User's name, or `<namespace>/<name>` outside the Cluster's namespace.
    users: Mapping[str, User]
    # The UIDs, by key, of Users that cannot be parsed.
    malformed: Mapping[str, str]
    # The watched namespaces whose Users are in the snapshot.
    listed: frozenset[str]
    # The watched namespaces whose first list had not arrived yet.
    unlisted: frozenset[str]
    # Whether the Users of all other namespaces are known not to belong to the Cluster.
    has_all_namespaces: bool
    # The restrictions on each tenant's Users, by the tenant's namespace.
    confinements: Mapping[str, Confinement] = {}
    # Whether the Cluster's tenants are still unknown, so that new group configs must wait.
    awaits_tenants: bool = False
    # The Cluster's authorization settings, or None if the Cluster enforces no ACLs.
    authorization: Authorization | None = None

    def knows(self, namespace: str) -> bool:
        """Return whether the snapshot has all of the Cluster's Users in a namespace, so that a missing User is deleted."""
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
    # The parsed form of `obj`, which is the object as the API server returned it.
    enforced: AccessRules

    @property
    def annotations(self) -> dict[str, str]:
        """The annotations of the object."""
        return self.obj["metadata"].get("annotations") or {}

    @property
    def username(self) -> str | None:
        """The username that the object was written for, or None if the object does not tell.

        Older operators wrote no annotation, so the name is then taken from the first rule or from a quota.
        """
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
    """The restrictions on each tenant, by namespace. `lost_rules_of` applies them to the copy in a User's status."""

    def credential_of(self, key: str, uid: str) -> UserEntry | None:
        """Return the credential of the User with this UID, or None if there is none or the Secret could not be read.

        An entry under the same key may be left from a deleted User of the same name, and is ignored. Older operators did
        not record a UID, so an entry without one is accepted.
        """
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
        """Return what a User's AccessRules held if another writer has deleted them, or None if no loss is known.

        The content comes from this process's memory if possible, and otherwise from the copy in the User's status.
        """
        if self.rules is None or self.rules_of(key, user.uid) is not None:
            return None
        if user.uid in self.seen_rules:
            return self.seen_rules[user.uid]  # The status may lag behind a removal by this process.
        copy = LastValid.from_status(user)
        confinement = self.confinements.get(owner_namespace(key))
        if copy is None or confinement is None:
            return copy
        # The administrator of a tenant's namespace may be able to write the status, so only the part of the copy that
        # stays within the tenant's restrictions is trusted.
        return copy.within(confinement)


@dataclass(frozen=True, slots=True)
class Plan:
    """The desired state of one User.

    The defaults describe a deleted User: `Plan(owner)` removes the credential and the AccessRules.
    """

    owner: str
    """The User's name, or `<namespace>/<name>` outside the Cluster's namespace."""
    user: User | None = None
    """None for a User that is deleted or cannot be read."""
    login: str | None = None
    """The username that may have a credential. With None, the User's credential is revoked."""
    rules: tuple[AclRule, ...] | None = ()
    """The ACL rules to store. An empty tuple removes all rules, whereas None leaves the AccessRules as they are."""
    quotas: tuple[Quota, ...] = ()
    """Stored together with `rules`."""
    problem: Problem | None = None
    """Why the spec is not applied."""
    narrows: StoredRules | None = None
    """The former AccessRules, if the plan keeps only a part of them because the spec cannot be applied or read.

    `rules` is then that part. It is written without delay, and with the annotations of the former object.
    """
    groups: tuple[GroupDeclaration, ...] = ()
    """Stored together with `rules`."""
    group_problem: Problem | None = None
    """A problem with `groups`, which does not keep the rest of the spec from being applied."""
    last_valid: LastValid | None = None
    """A copy of an invalid User's stored rules for its status, from which its restrictions can be written back."""


class Pending(NamedTuple):
    """The writes that are planned but have not succeeded yet. `next_rules` delays the changes that depend on them."""

    # The usernames whose revoked credentials are still stored. None means that the operator cannot tell which
    # credentials brokers accept, so any username may have a revoked password.
    logins: frozenset[str] | None
    # The planned rules that are not stored yet, by key.
    rules: Mapping[str, tuple[AclRule, ...]]

    def has_revoked_login(self, principal: str) -> bool:
        """Return whether a broker may still accept a revoked password for a principal."""
        name = principal.removeprefix("User:")
        if self.logins is None:
            # A reserved name denotes another kind of principal, and no User gets a password for it.
            return not is_reserved(name)
        return name in self.logins


def key_of(owner: str) -> str:
    """Return the key of a User's entry in the credentials Secret, given its owner name.

    A key of a Secret cannot contain a slash, so an underscore separates the namespace from the name. That is
    unambiguous, because Kubernetes names have no underscore. A key that would be too long is cut, and ends in a digest
    that keeps it unique.
    """
    key = f"{USER_KEY_PREFIX}{owner.replace('/', '_')}"
    if len(key) <= _MAX_KEY_LENGTH:
        return key
    return f"{key[: _MAX_KEY_LENGTH - _DIGEST_LENGTH - 1]}_{_digest(owner)}"


def owner_namespace(key: str) -> str:
    """Return the namespace in a key, or the empty string for the Cluster's namespace."""
    namespace, separator, _ = key.removeprefix(USER_KEY_PREFIX).partition("_")
    # A cut key also has an underscore before its digest, but the text before that one is too long for a namespace.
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
    """Return the problem to report in a User's status after a request for `what` has failed.

    If the store rejected the request as invalid or denied it, a retry alone cannot help, and the problem asks for
    action. Any other failure is reported as temporary.
    """
    if isinstance(error, Invalid) or (isinstance(error, Unavailable) and error.denied):
        return rejection(what, str(error))
    return Problem(
        Reason.APPLYING,
        f"a request for {what} failed and will be retried: {error}",
        listing=Listing.OWN_CONDITION,
    )


# -- the spec of one User --


def access_rules(user: User) -> tuple[AclRule, ...]:
    """Expand a User's `acls` to one rule for each operation, without duplicates. Raises ValueError.

    The entries of `acls` have the shape that they have in Strimzi's KafkaUser.
    """
    rules = (acl.check_rule(rule) for entry in user.acls for rule in expand_acl(entry, user.username))
    return tuple(dict.fromkeys(rules))


def expand_acl(entry: Mapping[str, Any], username: str) -> list[AclRule]:
    """Return one rule for each operation of an entry of `acls`, without checking its names. Raises ValueError."""
    resource = entry["resource"]
    kind = acl.ResourceType.parse(resource["type"])
    is_prefixed = resource.get("patternType", "literal") == "prefix"
    default_name = acl.CLUSTER_NAME if kind is acl.ResourceType.CLUSTER else ""
    operations = entry.get("operations") or [entry["operation"]]
    return [
        AclRule(
            kind,
            resource.get("name") or default_name,
            f"User:{username}",
            acl.Operation.parse(operation),
            acl.Permission.parse(entry.get("type", "allow")),
            acl.PatternType.PREFIXED if is_prefixed else acl.PatternType.LITERAL,
            entry.get("host", "*"),
        )
        for operation in operations
    ]


def quotas(user: User) -> tuple[Quota, ...]:
    """Return the quota of a User, if it has one. Raises ValueError."""
    quota = Quota.from_object({**user.quotas, "user": user.username})
    return (quota,) if quota.limits else ()


def _plan_from_spec(owner: str, user: User, confinement: Confinement | None) -> Plan:
    """Validate a User's spec and turn it into a plan, without regard to the store.

    For an invalid spec, only the plan's `problem` is meaningful. `confinement` is None unless the User is a tenant's.
    """
    try:
        # A User without a password may have any name but the administrator's, which it would otherwise hold.
        if (user.has_password or user.username == ADMIN_USERNAME) and not user.is_generated:
            check_new_name(user.username)
        rules, groups = access_rules(user), group_declarations.declared_groups(user)
        if user.access and (confinement is None or user.access != tenancy.ACCESS_TENANT):
            raise ValueError("access: Tenant is for Users in a tenant's namespace; use authorization.acls")
        if confinement is not None:
            problem = _tenant_problem(confinement, user.username, rules, groups)
            if problem is not None:
                return Plan(owner, user, problem=problem)
            if user.access:
                # `access: Tenant` adds rules for the tenant's prefix, followed by one for each topic that other tenants
                # share with it. The latter are dropped at the limit, or another tenant could make this User invalid by
                # sharing many topics.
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
    """Return the first reason why a tenant may not have this username, these rules or these groups, or None."""
    if confinement.obstacle:
        return Problem(Reason.TENANCY_SUSPENDED, confinement.obstacle)
    rejections = itertools.chain(
        (tenancy.rule_rejection(confinement, rule) for rule in rules),
        (group_declarations.tenant_rejection(confinement.tenant, group) for group in groups),
    )
    message = tenancy.identity_rejection(confinement, username) or next(filter(None, rejections), "")
    return Problem(Reason.OUTSIDE_TENANT, message) if message else None


def plan_user(owner: str, user: User, stored: Stored, confinement: Confinement | None = None) -> Plan:
    """Return the plan of one User, without regard to other Users of the same username.

    The plan follows the spec unless the spec is invalid, or a new password would take over an identity that a Kafka
    client has set up. In those cases the User keeps its last valid state.
    """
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
        login = (
            None  # The ACLs already have a new username, so the credential of the old one counts as revoked.
        )
    if problem is None:
        # AccessRules under this key that are not this User's own are left from a deleted User, so they are removed.
        return Plan(owner, user, login, rules=None if rules is not None else ())
    # The next three cases withhold the credential, because the User's AccessRules are not what they should be: they were
    # just deleted, they were deleted earlier and replaced by their restrictions, or Deny rules were never stored.
    lost = stored.lost_rules_of(key, user)
    if lost is not None:
        return _plan_after_lost_rules(owner, user, lost, problem)
    if rules is not None and rules.has_only_restrictions:
        return Plan(
            owner,
            user,
            rules=None,
            problem=_with_lost_rules_note(user, problem),
            last_valid=rules.last_valid(),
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
    # If the AccessRules could not be listed, they may be lost, so the status must keep its copy of them.
    last_valid = LastValid.from_status(user) if stored.rules is None else None
    return Plan(owner, user, login, problem=problem, last_valid=last_valid)


def _plan_after_lost_rules(owner: str, user: User, lost: LastValid, problem: Problem) -> Plan:
    """Return the plan of an invalid User whose AccessRules were deleted by another writer.

    The User loses its password. It may still authenticate with a certificate or a token, which the operator cannot
    revoke, so the Deny rules and the quota of `lost` are written back. The Allow rules are not.
    """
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
        problem=_with_lost_rules_note(user, problem),
        narrows=StoredRules({"metadata": {"annotations": annotations}}, deleted),
        last_valid=kept,
    )


def _with_lost_rules_note(user: User, problem: Problem) -> Problem:
    """Return `problem` with a note on what the deletion of its AccessRules means for the User."""
    effect = "cannot log in" if user.has_password else "has only its Deny rules and its quota"
    message = f"{problem.message}; the User {effect}, because its AccessRules were deleted"
    return replace(problem, message=message)


def _declares_deny_rules(user: User) -> bool:
    """Return whether a spec has a Deny rule, even if the spec is invalid."""
    return any(isinstance(entry, dict) and str(entry.get("type")).lower() == "deny" for entry in user.acls)


# -- all Users of a Cluster --


def plan_users(declared: Declared, stored: Stored, *, revoke_only: bool = False) -> dict[str, Plan]:
    """Return a plan, by key, for each User that exists and for each deleted User that left something in the store.

    1. Each User is planned by itself.
    2. The checks that involve several Users reject some of those plans: group configs, the tenants' limits, and
       conflicts over a username.
    3. Each deleted User gets a plan that removes its state.
    4. The state that a tenant's Users keep is reduced to what the tenant may have now.

    With `revoke_only`, no spec is applied and step 2 is skipped, so existing Users keep what they have. A User that
    cannot be read gets a plan only if step 4 takes something from it.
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
        _reject_unstorable_groups(plans, stored, declared)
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


def _reject_unstorable_groups(plans: dict[str, Plan], stored: Stored, declared: Declared) -> None:
    """Keep the last valid state of each User whose group configs cannot be stored.

    The ACLs wait too, because a worker must not be allowed to join a group that lacks its configs.
    """
    tenants = {namespace: confinement.tenant for namespace, confinement in declared.confinements.items()}
    # Whether a group may use a dead-letter topic depends on the tenants' prefixes, so that check waits for them.
    obstacle = group_declarations.AWAITS_TENANTS if declared.awaits_tenants else None
    for key, plan in plans.items():
        if plan.user is None or not plan.groups:
            continue
        old = stored.rules_of(key, plan.user.uid)
        is_stored = old is not None and all(group in old.enforced.groups for group in plan.groups)
        problem = None if declared.awaits_tenants else group_declarations.target_problem(tenants, plan.groups)
        if problem is None and is_stored:
            # The configs are stored already, so an obstacle to new configs is only reported and holds nothing back.
            plans[key] = replace(plan, group_problem=obstacle)
        elif problem is not None:
            plans[key] = _keep_last_valid(plan.owner, plan.user, stored, problem)
        elif obstacle is not None:
            plans[key] = _keep_last_valid(plan.owner, plan.user, stored, obstacle)


def _limit_users(plans: dict[str, Plan], stored: Stored, confinements: Mapping[str, Confinement]) -> None:
    """Replace the plans of the new Users that exceed their tenant's limit of Users.

    A User that is already in effect counts towards the limit but is never rejected, even if the limit was lowered. The
    remaining places go to the oldest new Users. A new User that is invalid and stores nothing takes no place. Nor does
    one whose username is taken, as in a rename, because `_resolve_conflicts` rejects it.
    """
    users = {
        key: plan.user for key, plan in plans.items() if plan.user and owner_namespace(key) in confinements
    }
    is_new = {key: not _was_in_effect(key, user, stored) for key, user in users.items()}
    taken_usernames = {
        user.username
        for key, user in users.items()
        if not is_new[key] and user.username in _stored_usernames(key, user, stored)
    }
    counts: Counter[str] = Counter()
    for key in sorted(users, key=lambda key: (is_new[key], users[key].meta.creation_timestamp, key)):
        stores_nothing = plans[key].problem is not None and plans[key].narrows is None
        # A copy of lost rules could let the User win the conflict, and a tenant may be able to forge that copy.
        has_claim = any(_stored_usernames(key, users[key], stored))
        loses_conflict = users[key].username in taken_usernames and not has_claim
        if is_new[key] and (stores_nothing or loses_conflict):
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
    """Return a replacement for `plan` that revokes what a tenant may no longer have, or None if `plan` can stay.

    An invalid or unreadable User keeps its last valid state, but that state was checked against the tenant's permissions
    at the time. If another tenant has since stopped sharing a topic, for example, the User's Allow rule for that topic
    must go. `plan` is None for an unreadable User.
    """
    credential, old = (stored.credentials or {}).get(key), (stored.rules or {}).get(key)
    if plan is not None and plan.narrows is not None:  # The plan writes restrictions back.
        is_allowed = not tenancy.identity_rejection(confinement, plan.narrows.username or "")
        return None if is_allowed else Plan(plan.owner, plan.user, problem=plan.problem)
    if plan is not None and plan.rules is not None:
        # The plan replaces the stored rules anyway, so only the username that it keeps needs a check.
        is_allowed = plan.login is None or not tenancy.identity_rejection(confinement, plan.login)
        return None if is_allowed else replace(plan, login=None)
    # In the remaining cases the stored AccessRules would stay, so they must meet the tenant's present restrictions.
    if plan is None:
        owner = old.enforced.managed_by.removeprefix(MANAGED_BY) if old is not None else key
        plan = Plan(owner, login=credential.name if credential is not None else None, rules=None)
    names = (plan.login, old.username if old is not None else None)
    if any(name and tenancy.identity_rejection(confinement, name) for name in names):
        # The tenant may no longer use this username, so the User loses everything.
        return replace(plan, login=None, rules=(), last_valid=None)
    if old is None:
        return None
    return _without_forbidden_rules(plan, old, confinement)


def _without_forbidden_rules(plan: Plan, old: StoredRules, confinement: Confinement) -> Plan | None:
    """Return a plan that stores `old` without the Allow rules and group configs that the tenant may no longer have.

    The result is None if `old` has nothing of that kind.
    """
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

    The plans of the losers are replaced in `plans`. `reserved` holds the usernames of Users that cannot be read, which
    no other User may acquire.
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
    message = f"{fact}; give one of them another username"
    if holder is not None and holder.meta.namespace == user.meta.namespace:
        message += f". For a rename, delete {holder.name} instead"
        if holder.has_password and holder.password_source is None:
            message += ", which revokes its generated password"
    return Problem(Reason.RESOURCE_CONFLICT, message)


# -- the next write --


def revoked_credentials(plans: Mapping[str, Plan], stored: Stored) -> dict[str, UserEntry]:
    """Return the stored credentials that must be removed, by key.

    A credential is revoked if its User is deleted, may no longer use that username, or has been created again with
    another UID. A credential that a Kafka client stored under the same username as a User's is revoked too.
    """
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
            # The User's entry hides the client's, whose password would become valid when the User is deleted.
            revoked[shadowed] = credentials[shadowed]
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

    There are three reasons to deviate from the plan:

    - A revoked password may still be valid for the principal. A client with that password must gain nothing, so the
      principal's Deny rules stay and its new Allow rules wait.
    - Another User takes over the username. The old Deny rules stay until that User's own rules are stored.
    - A removed rule names a resource for which another User's rule is not stored yet. With `allowEveryoneIfNoAclFound`,
      a resource that no rule names is open to all clients, so a *placeholder* takes the rule's place. A placeholder
      names the same resources, but allows and denies nothing.

    An Allow rule that waits is represented by a placeholder too. `stored` is what the store has under `key`.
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
    unstored_rules = [rule for other, rules in pending.rules.items() if other != key for rule in rules]
    incomplete_principals = {rule.principal for rule in unstored_rules}
    safeguards = []
    for rule in removed:
        if rule.permission is Permission.DENY and (
            rule.principal in incomplete_principals or pending.has_revoked_login(rule.principal)
        ):
            safeguards.append(rule)
        elif any(_overlap(rule, other) for other in unstored_rules):
            safeguards.append(acl.placeholder(rule))
    return _within_limit(wanted, safeguards, granted)


def _within_limit(
    wanted: Iterable[AclRule], safeguards: list[AclRule], granted: set[AclRule]
) -> tuple[AclRule, ...]:
    """Combine the wanted rules with the safeguards that must stay for now, and cut the result to `MAX_RULES`.

    Safeguards have priority, followed by the rules that the User already has (`granted`), and then by new Deny rules.
    """
    rules = tuple(dict.fromkeys([*wanted, *safeguards]))
    if len(rules) <= MAX_RULES:
        return rules
    # New Allow rules are the first to wait for room.
    by_priority = sorted(wanted, key=lambda rule: (rule not in granted, rule.permission is Permission.ALLOW))
    return tuple(dict.fromkeys([*safeguards, *by_priority]))[:MAX_RULES]


def _overlap(rule: AclRule, other: AclRule) -> bool:
    """Return whether some resource matches the patterns of both rules."""
    return rule.resource_type is other.resource_type and (_covers(rule, other) or _covers(other, rule))


def _covers(wide: AclRule, narrow: AclRule) -> bool:
    """Return whether the pattern of `wide` matches the resource name of `narrow`."""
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
