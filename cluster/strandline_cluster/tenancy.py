"""Every rule that confines a tenant (design section 3.7). Pure.

A *tenant* is a namespace that holds a prefix in a Cluster. `Cluster.spec.tenants` requests prefixes, `resolve` grants
them, and the controller records the grants on the ClusterState before they take effect. Brokers read only that record.

    grants   `resolve`                                which namespaces are tenants
    topics   `topic_rejection`, `next_owner`          which Topic may manage a topic, and who owns the topic
    users    `username_rejection`, `rule_rejection`   which identities and ACLs a tenant's User may have
    limits   `size_rejection`, `retention_rejection`  how much a tenant may use

For example, the tenant `shop` with the prefix `shop.` may declare the topic `shop.orders` and the user `shop.checkout`. Its
ACLs may name only resources that start with `shop.`, and topics that other tenants share with it.

A function named `..._rejection` returns a message for the user, or an empty string if the rule allows the input.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final, NamedTuple

from strandline_cluster import topic_config
from strandline_cluster.acl import AclRule, Operation, PatternType, ResourceType
from strandline_cluster.formats import FORMAT_5
from strandline_cluster.model import MALFORMED, Cluster, ClusterState, Topic, TopicOwner

DEFAULT_NAMESPACE: Final = "default"
"""The Cluster's namespace in a store that has no namespaces."""
MAX_TENANTS: Final = 100
"""Each tenant costs the operator two watches."""
DEFAULT_MAX_USERS: Final = 100
"""The credentials of all Users share one Secret, which a single tenant must not fill."""
ACCESS_TENANT: Final = "Tenant"

_NAMESPACE_PLACEHOLDER: Final = "<namespace>"
_PREFIX: Final = re.compile(r"([a-zA-Z0-9][a-zA-Z0-9._-]*)?")
_SERVICE_ACCOUNT: Final = re.compile(r"system:serviceaccount:([^:]*):[^:]+")
# One attribute of a certificate's subject (RFC 2253), up to the next separator that is not escaped.
_ATTRIBUTE: Final = re.compile(r"(?:\\.|[^,+\\])+", re.DOTALL)
_CONFINED_TYPES: Final = (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
PREFIX_RULES: Final = len(_CONFINED_TYPES)
"""The number of rules that `tenant_rules` yields before those of shared topics."""
_SHARED_OPERATIONS: Final = (Operation.READ, Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS)
_RETENTION_LIMITS: Final = {"retention.ms": "retentionMs", "retention.bytes": "retentionBytes"}

Labels = Mapping[str, str]
AWAITS_BROKERS: Final = "tenants wait until every broker has started with a version that supports them"
"""The obstacle of a Cluster whose spec allows tenants."""


class Tenant(NamedTuple):
    """A namespace with its prefix. `limits` has the shape of the manifest.

    A tenant with an empty prefix is *trusted*: it may manage every topic that no other tenant owns, and it has no Users.
    Any tenant may take over the topics of the namespaces in `transfer_from`. `allow_compact_only` exempts topics with the
    cleanup policy `compact` from the retention limits.
    """

    namespace: str
    prefix: str
    limits: Mapping[str, int] = {}
    transfer_from: tuple[str, ...] = ()
    allow_compact_only: bool = False

    def may_own(self, owner: TopicOwner | None) -> bool:
        """Return whether the tenant may have a topic with this recorded owner."""
        return owner is None or owner.namespace == self.namespace or owner.namespace in self.transfer_from


Tenants = Mapping[str, Tenant]
"""Tenants by namespace."""


class Usage(NamedTuple):
    """A number of a tenant's topics, and their partitions."""

    topics: int = 0
    partitions: int = 0

    def plus(self, topics: int, partitions: int) -> Usage:
        """Return the usage after a change."""
        return Usage(self.topics + topics, self.partitions + partitions)


@dataclass(frozen=True, slots=True)
class Tenancy:
    """The tenants of a Cluster.

    `granted` holds the grants that the ClusterState should record. `tenants` holds those that are already recorded and
    thus in effect. `rejected` has the reason for each namespace that is requested but not granted. `obstacle` is the reason
    why the Cluster cannot confine tenants now. Existing grants then remain, but no new prefix or share is granted.
    """

    tenants: Tenants = field(default_factory=dict)
    granted: Tenants = field(default_factory=dict)
    rejected: Mapping[str, str] = field(default_factory=dict)
    obstacle: str = ""


class Confinement(NamedTuple):
    """The restrictions on a tenant's Users. `shared` names the topics of other tenants that these Users may read."""

    tenant: Tenant
    shared: frozenset[str] = frozenset()
    super_users: frozenset[str] = frozenset()
    obstacle: str = ""


class _Request(NamedTuple):
    """A tenant that `spec.tenants` requests."""

    tenant: Tenant
    by_name: bool
    """True if an entry names the namespace, and False if a selector chose it."""


# -- grants --


def own_namespace(cluster: Cluster) -> str:
    """Return the Cluster's namespace."""
    return cluster.meta.namespace or DEFAULT_NAMESPACE


def uses_selectors(cluster: Cluster | None) -> bool:
    """Return whether the Cluster's tenants depend on the labels of Namespaces."""
    entries = cluster.spec.get("tenants") if cluster is not None else None
    return isinstance(entries, list) and any(
        isinstance(entry, dict) and "namespaceSelector" in entry for entry in entries
    )


def recorded_tenants(state: ClusterState | None) -> Tenants:
    """Return the grants on a ClusterState."""
    return _decode(state.tenants if state is not None else "")


def encode_tenants(tenants: Tenants) -> str:
    """Return the record of these grants."""
    if not tenants:
        return ""
    entries = {}
    for name, tenant in tenants.items():
        entry: dict[str, Any] = {"prefix": tenant.prefix, "limits": dict(tenant.limits)}
        if tenant.allow_compact_only:
            entry["allowCompactOnly"] = True
        entries[name] = entry
    return json.dumps(entries, sort_keys=True, separators=(",", ":"))


@lru_cache(maxsize=64)
def _decode(text: str) -> Tenants:
    try:
        return {name: _tenant(name, entry) for name, entry in json.loads(text or "{}").items()}
    except MALFORMED:
        return {}  # Every prefix is then granted again, with all checks.


def _tenant(namespace: str, entry: Mapping[str, Any]) -> Tenant:
    """Parse an entry of `spec.tenants` or of the recorded grants for one namespace. Raises `MALFORMED`."""
    prefix = entry.get("prefix", f"{_NAMESPACE_PLACEHOLDER}.").replace(_NAMESPACE_PLACEHOLDER, namespace)
    limits = dict(entry.get("limits") or {})
    if not _PREFIX.fullmatch(prefix) or any(type(value) is not int or value < 0 for value in limits.values()):
        raise ValueError(f"the prefix or the limits of namespace {namespace} are invalid")
    transfer_from = tuple(entry.get("transferFrom") or ())
    return Tenant(namespace, prefix, limits, transfer_from, entry.get("allowCompactOnly") is True)


def resolve(
    cluster: Cluster | None,
    recorded: Tenants,
    namespaces: Mapping[str, Labels] | None,
    topics: Callable[[], Iterable[tuple[str, TopicOwner | None]]],
    format_version: int,
) -> Tenancy:
    """Decide which namespaces are tenants.

    `namespaces` is None if they cannot be listed. `topics` returns the name and owner of every topic, including deleted
    topics and Topics that wait for their partitions. A recorded grant is never displaced by a new one.
    """
    if cluster is None:
        return Tenancy(recorded, recorded, obstacle="the Cluster does not exist")
    try:
        requests = _requests(cluster, recorded, namespaces)
    except MALFORMED as error:
        return Tenancy(recorded, recorded, obstacle=f"spec.tenants is invalid: {error!r}")
    obstacle = obstacle_of(cluster, format_version) if cluster.spec.get("tenants") else ""
    rejected: dict[str, str] = {}
    kept: dict[str, Tenant] = {}
    for name, request in requests.items():
        if request.tenant.prefix and name in cluster.allowed_namespaces:
            rejected[name] = (
                "it is also in spec.allowedNamespaces, whose Users are not confined; remove it there"
            )
        elif name in recorded and recorded[name].prefix == request.tenant.prefix:
            kept[name] = request.tenant
    granted = dict(kept)
    if obstacle:
        return Tenancy(kept, granted, rejected, obstacle)
    for name, request in requests.items():
        if name in granted or name in rejected:
            continue
        reason = _overlap_rejection(request.tenant, granted)
        if not reason:
            reason = _takeover_rejection(request.tenant, request.by_name, topics())
        if reason:
            rejected[name] = reason
        else:
            granted[name] = request.tenant
    return Tenancy(kept, granted, rejected)


def is_requested(cluster: Cluster, namespace: str, labels: Labels | None) -> bool:
    """Return whether an entry of `spec.tenants` names or selects a namespace. `labels` is None if they are unknown."""
    try:
        return namespace in _requests(cluster, {}, {namespace: labels} if labels is not None else {})
    except MALFORMED:
        return False


def obstacle_of(cluster: Cluster, format_version: int = FORMAT_5) -> str:
    """Return why a Cluster cannot confine tenants now."""
    if cluster.authorization is None or cluster.authorization.allow_if_no_rule:
        return "tenants need spec.authorization in the Cluster, with allowEveryoneIfNoAclFound off"
    if format_version < FORMAT_5:
        return AWAITS_BROKERS
    return ""


def _requests(
    cluster: Cluster, recorded: Tenants, namespaces: Mapping[str, Labels] | None
) -> dict[str, _Request]:
    """Return the requests by namespace. Entries that name a namespace precede selectors. Raises `MALFORMED`."""
    entries = cluster.spec.get("tenants") or ()
    requests: dict[str, _Request] = {}
    for entry in entries:
        if "namespace" in entry:
            namespace = entry["namespace"]
            requests.setdefault(namespace, _Request(_tenant(namespace, entry), by_name=True))
    for entry in entries:
        if "namespace" not in entry:
            selected = _selected_tenants(entry, recorded, namespaces)
            for tenant in sorted(selected, key=lambda tenant: tenant.namespace):
                requests.setdefault(tenant.namespace, _Request(tenant, by_name=False))
    requests.pop(own_namespace(cluster), None)
    return requests


def _selected_tenants(
    entry: Mapping[str, Any], recorded: Tenants, namespaces: Mapping[str, Labels] | None
) -> list[Tenant]:
    """Return the tenants that an entry with a `namespaceSelector` requests. Raises `MALFORMED`."""
    if namespaces is None:
        # The labels are unknown, as after every start of the operator, so any selector may be the one that matched.
        # Recorded tenants keep their recorded limits, because another entry's retention could delete records.
        return [old for name, old in recorded.items() if _tenant(name, entry).prefix == old.prefix]
    names = [name for name in namespaces if matches(entry["namespaceSelector"], namespaces[name])]
    return [_tenant(name, entry)._replace(transfer_from=()) for name in names]


def matches(selector: Mapping[str, Any], labels: Labels) -> bool:
    """Evaluate a Kubernetes label selector. Raises `MALFORMED`."""
    required_labels = selector.get("matchLabels") or {}
    if not required_labels.items() <= labels.items():
        return False
    expressions = selector.get("matchExpressions") or ()
    return all(_matches_expression(expression, labels) for expression in expressions)


def _matches_expression(expression: Mapping[str, Any], labels: Labels) -> bool:
    exists = expression["key"] in labels
    is_in = labels.get(expression["key"]) in expression.get("values", ())
    result_by_operator = {"In": is_in, "NotIn": not is_in, "Exists": exists, "DoesNotExist": not exists}
    return result_by_operator[expression["operator"]]


def _folded(name: str) -> str:
    """Return a name as Kafka compares it for collisions, where `.` equals `_`."""
    return name.replace("_", ".")


def _overlap_rejection(tenant: Tenant, granted: Tenants) -> str:
    if len(granted) >= MAX_TENANTS:
        return f"a Cluster may have {MAX_TENANTS} tenants"
    prefix = _folded(tenant.prefix)
    for other in granted.values():
        other_prefix = _folded(other.prefix)
        if not prefix or not other_prefix:
            continue  # a trusted tenant has no prefix that could overlap
        if prefix.startswith(other_prefix) or other_prefix.startswith(prefix):
            return f"its prefix {tenant.prefix} overlaps the prefix {other.prefix} of {other.namespace}; choose another"
    return ""


def _takeover_rejection(
    tenant: Tenant, by_name: bool, topics: Iterable[tuple[str, TopicOwner | None]]
) -> str:
    """Reject a new prefix that would hand over topics without the explicit consent of the Cluster's author."""
    if not tenant.prefix:
        return ""  # A trusted tenant gets no ACLs, and each of its Topics is checked.
    prefix = _folded(tenant.prefix)
    for name, owner in topics:
        if not _folded(name).startswith(prefix):
            continue
        if owner is not None and not tenant.may_own(owner):
            return (
                f"its prefix {tenant.prefix} covers topics of namespace {owner.namespace}; to hand them over, add an "
                f"entry with namespace: {tenant.namespace} and transferFrom: [{owner.namespace}]"
            )
        if owner is None and not by_name:
            return (
                f"its prefix {tenant.prefix} covers existing topics; to hand them over, add an entry with "
                f"namespace: {tenant.namespace}"
            )
    return ""


# -- topics --


def tenant_of_topic(tenants: Tenants, name: str, owner: TopicOwner | None = None) -> Tenant | None:
    """Return the tenant whose prefix covers a topic, or else the trusted tenant that is its recorded `owner`."""
    for tenant in tenants.values():
        if tenant.prefix and name.startswith(tenant.prefix):
            return tenant
    if owner is None:
        return None
    owning_tenant = tenants.get(owner.namespace)
    if owning_tenant is not None and not owning_tenant.prefix:
        return owning_tenant
    return None


def is_owned_by_tenant(tenants: Tenants, name: str, owner: TopicOwner) -> bool:
    """Return whether the recorded owner of a topic is still its tenant."""
    tenant = tenant_of_topic(tenants, name, owner)
    return tenant is not None and tenant.namespace == owner.namespace


def name_rejection(tenant: Tenant, what: str, name: str) -> str:
    """Reject a name outside the prefix, and suggest the right one."""
    if name.startswith(tenant.prefix):
        return ""
    suggestion = tenant.prefix if name == tenant.prefix.rstrip("._-") else f"{tenant.prefix}{name}"
    return (
        f'{what} "{name}" must start with "{tenant.prefix}", the prefix of namespace {tenant.namespace}; '
        f'use "{suggestion}"'
    )


def topic_rejection(tenants: Tenants, topic: Topic, owner: TopicOwner | None) -> str:
    """Return why a Topic may not manage the topic of its name, whose recorded owner is `owner`."""
    name = topic.topic_name
    if not topic.is_foreign:
        if owner is not None and owner.topic and is_owned_by_tenant(tenants, name, owner):
            return f"the topic {name} belongs to the Topic {owner.topic} in namespace {owner.namespace}; change it there"
        return ""
    tenant = tenants.get(topic.meta.namespace)
    if tenant is None:
        return f"namespace {topic.meta.namespace} is not a tenant of the Cluster"
    rejection = name_rejection(tenant, "the topic name", name)
    if rejection:
        return f"{rejection} in a new Topic, as metadata.name or spec.topicName"
    has_other_tenants_prefix = tenant_of_topic(tenants, name) not in (None, tenant)
    if has_other_tenants_prefix or not tenant.may_own(owner):
        return f"the topic {name} belongs to another namespace; only the Cluster's author can transfer it"
    return ""


def managing_topic(tenants: Tenants, topics: Iterable[Topic], owner: TopicOwner | None) -> Topic | None:
    """Return the Topic that manages a topic, among the Topics of its name in the order of `Topic.precedence`.

    A Topic that the Cluster's author declared precedes a tenant's, which precedes a generated one.
    """
    admitted = [topic for topic in topics if not topic_rejection(tenants, topic, owner)]
    if any(topic.is_foreign for topic in admitted):
        admitted.sort(key=lambda topic: (topic.is_replaceable, topic.is_foreign))
    return admitted[0] if admitted else None


def next_owner(
    tenancy: Tenancy, name: str, owner: TopicOwner | None, manager: Topic | None, listed: Collection[str]
) -> TopicOwner | None:
    """Return the owner to record for a topic. `listed` holds the namespaces whose Topics have been listed.

    `owner` is the recorded owner, and `manager` is the result of `managing_topic`.

    The namespace stays recorded after it has ceased to be a tenant, so that no other namespace inherits the topic.
    """
    tenant_topic = manager if manager is not None and manager.is_foreign else None
    tenant = tenant_of_topic(tenancy.tenants, name, owner)
    if tenant_topic is not None:
        tenant = tenancy.tenants[tenant_topic.meta.namespace]
    # Shares end with the tenant. Otherwise they would return with it, before its Topics have been read again.
    owner_without_shares = owner._replace(shared_with=()) if owner is not None else None
    if tenant is None:
        # The Cluster's author takes the topic of a former tenant back by declaring it.
        is_reclaimed = manager is not None and not manager.is_replaceable
        may_get_tenant = bool(tenancy.obstacle) or tenant_of_topic(tenancy.granted, name, owner) is not None
        return None if is_reclaimed and not may_get_tenant else owner_without_shares
    if not tenant.may_own(owner):
        return owner_without_shares
    if owner is not None and tenant.namespace not in listed:
        return owner  # the tenant's Topics are still unknown
    readers = tenant_topic.shared_with if tenant_topic is not None and not tenant_topic.deleting else ()
    if tenancy.obstacle:
        # During an obstacle, shares may end, but no owner or share is added.
        if owner is None:
            return None
        return owner._replace(shared_with=tuple(reader for reader in owner.shared_with if reader in readers))
    return TopicOwner(tenant.namespace, tenant_topic.name if tenant_topic is not None else "", readers)


def shared_topics(tenants: Tenants, topics: Iterable[tuple[str, TopicOwner]]) -> dict[str, set[str]]:
    """Return the topics that each namespace may read because a tenant shares them."""
    topics_by_reader: dict[str, set[str]] = {}
    for name, owner in topics:
        if is_owned_by_tenant(tenants, name, owner):
            for reader in owner.shared_with:
                topics_by_reader.setdefault(reader, set()).add(name)
    return topics_by_reader


# -- users --


def username_rejection(tenant: Tenant, username: str) -> str:
    """Reject the name of a SCRAM user, token subject, ServiceAccount or certificate that is not the tenant's."""
    account = _SERVICE_ACCOUNT.fullmatch(username)
    if account:
        if account[1] == tenant.namespace:
            return ""
        return f'"{username}" is a ServiceAccount of another namespace; use one in {tenant.namespace}'
    if "=" not in username:
        if username == "ANONYMOUS":
            return "ANONYMOUS stands for every unauthenticated client; choose another username"
        return name_rejection(tenant, "the username", username)
    return _subject_rejection(tenant, username)


def _subject_rejection(tenant: Tenant, subject: str) -> str:
    """Reject a certificate's subject unless it has a common name (CN), and every CN starts with the tenant's prefix."""
    names = [
        attribute.removeprefix("CN=")
        for attribute in _ATTRIBUTE.findall(subject)
        if attribute.startswith("CN=")
    ]
    if not names:
        return f'the certificate\'s subject needs a CN that starts with "{tenant.prefix}"'
    for name in names:
        rejection = name_rejection(tenant, "the certificate's CN", name)
        if rejection:
            return rejection
    return ""


def tenant_of_user(tenants: Tenants, username: str) -> Tenant | None:
    """Return the tenant that a username belongs to."""
    for tenant in tenants.values():
        if tenant.prefix and not username_rejection(tenant, username):
            return tenant
    return None


def identity_rejection(confinement: Confinement, username: str) -> str:
    """Return why a tenant's User may not have this username."""
    rejection = username_rejection(confinement.tenant, username)
    if rejection:
        return rejection
    if f"User:{username}" in confinement.super_users:
        return f'"{username}" is reserved by the Cluster; choose another username'
    return ""


def rule_rejection(confinement: Confinement, rule: AclRule) -> str:
    """Return why a tenant's User may not have this Allow or Deny rule."""
    if rule.resource_type not in _CONFINED_TYPES:
        return f"a tenant cannot have ACLs on the {rule.resource_type.text.lower()}; remove that entry"
    is_one_topic = rule.resource_type is ResourceType.TOPIC and rule.pattern_type is PatternType.LITERAL
    if is_one_topic and rule.resource_name in confinement.shared:
        if rule.operation in _SHARED_OPERATIONS:
            return ""
        return f'the topic "{rule.resource_name}" is shared for Read, Describe and DescribeConfigs only'
    if rule.resource_name == "*":
        return f'a tenant cannot use "*"; use the name "{confinement.tenant.prefix}" with patternType prefix'
    rejection = name_rejection(confinement.tenant, f"the {rule.resource_type.text} name", rule.resource_name)
    if rejection and is_one_topic:
        return f"{rejection}, or ask its owner to share the topic"
    return rejection


def tenant_rules(confinement: Confinement, username: str) -> Iterator[AclRule]:
    """Yield the rules of `access: Tenant`: everything under the prefix, and then Read on each shared topic."""
    principal, prefix = f"User:{username}", confinement.tenant.prefix
    for kind in _CONFINED_TYPES:
        yield AclRule(kind, prefix, principal, Operation.ALL, pattern_type=PatternType.PREFIXED)
    for name in sorted(confinement.shared):
        yield AclRule(ResourceType.TOPIC, name, principal, Operation.READ)


# -- limits --


def size_rejection(tenant: Tenant, used: Usage, more: Usage, hidden: Usage) -> str:
    """Reject new topics or partitions above the limits. The message omits the usage, so that statuses stay stable.

    Together with the `hidden` topics, the tenant may have twice its limits, so it can delete and recreate all its topics.
    """
    for what, present, added, deleted in zip(Usage._fields, used, more, hidden, strict=True):
        limit = tenant.limits.get(what)
        if added <= 0 or limit is None:
            continue
        if present + added > limit:
            return (
                f"tenant {tenant.namespace} may have {limit} {what} in total; delete topics, or ask the Cluster's "
                f"author to raise limits.{what}"
            )
        if present + added + deleted > 2 * limit:
            return (
                f"tenant {tenant.namespace} may have {2 * limit} {what} including deleted ones; wait until their "
                f"deletionGracePeriod ends, or ask the Cluster's author to raise limits.{what}"
            )
    return ""


def _excessive_retention(tenant: Tenant, config: Mapping[str, str]) -> dict[str, int]:
    """Return the tenant's limit for each setting of a valid `config` that exceeds it. Negative values are unlimited."""
    exceeded_limits = {}
    for name, field_name in _RETENTION_LIMITS.items():
        limit = tenant.limits.get(field_name)
        if limit is not None and name in config:
            value = topic_config.parse_value(name, config[name])
            if not (isinstance(value, int) and 0 <= value <= limit):
                exceeded_limits[name] = limit
    return exceeded_limits


def retention_rejection(tenant: Tenant, config: Mapping[str, str], *, allow_unlimited: bool = False) -> str:
    """Reject a topic's settings that exceed the retention limits, or to which retention does not apply.

    Kafka Streams creates its repartition topics with unlimited retention and offers no setting for it. With
    `allow_unlimited`, such a setting is accepted and means the limit.
    """
    for name, limit in _excessive_retention(tenant, config).items():
        is_unlimited = config[name].startswith("-")
        if not (allow_unlimited and is_unlimited):
            return (
                f"{name} is {config[name]}, and tenant {tenant.namespace} may use at most {limit}; lower it"
            )
    return policy_rejection(tenant, config)


def policy_rejection(tenant: Tenant, config: Mapping[str, str]) -> str:
    """Reject a cleanup policy without `delete` if the tenant has a retention limit. `config` is in canonical spelling.

    The policy is never replaced, because retention would delete the state of applications.
    """
    policy = config.get("cleanup.policy", "delete")
    is_limited = any(name in tenant.limits for name in _RETENTION_LIMITS.values())
    if not is_limited or "delete" in policy.split(","):
        return ""
    # Without `delete`, the policy is either `compact` or empty.
    if policy and tenant.allow_compact_only:
        return ""
    alternative = ", or ask the Cluster's author to set allowCompactOnly" if policy else ""
    return (
        f'cleanup.policy is "{policy}", to which the retention limit of tenant {tenant.namespace} cannot apply; '
        f"add delete to the policy{alternative}"
    )


def cap_retention(tenant: Tenant, config: Mapping[str, str]) -> dict[str, str]:
    """Return a topic's effective config, with the tenant's limits in place of higher defaults."""
    effective = topic_config.effective(config)
    capped = {name: str(limit) for name, limit in _excessive_retention(tenant, effective).items()}
    for name, limit in tuple(capped.items()):
        local = int(config.get(f"local.{name}", -2))
        # A local retention that is unlimited or above the total retention is invalid. -2 follows the total.
        if local == -1 or local > int(limit):
            capped[f"local.{name}"] = "-2"
    return {**config, **capped}
