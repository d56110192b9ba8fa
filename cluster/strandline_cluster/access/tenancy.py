"""The rules that let several teams share one Cluster without access to each other's data. This module does no I/O.

A tenant is a Kubernetes namespace to which the Cluster has granted a prefix of Kafka names. For example, the tenant
`shop` with the prefix `shop.` may declare the topic `shop.orders` and the user `shop.checkout` in its own namespace. Its
ACLs may name only resources that start with `shop.`, and topics that other tenants *share* with it for reading. The
*Cluster's author* is the administrator who controls the Cluster object and its namespace.

A namespace becomes a tenant in three steps:

1. It is *requested*: an entry of `Cluster.spec.tenants` names the namespace, or selects it by its labels.
2. It is *granted*: `resolve` finds that its prefix overlaps no other prefix, and takes no topics without consent.
3. It is *recorded*: the controller writes the grant to the ClusterState. Only then does the grant take effect. Brokers read
   only that record.

Below, a "Topic" is the Kubernetes object, and a "topic" is the Kafka topic that it declares. Topics in several namespaces
may name the same topic, but only one of them *manages* it. A Topic outside the Cluster's namespace is *foreign*. The
*owner* of a topic (`TopicOwner`) is the tenant that is stored with the topic's partitions.

The module has four sections, which the operator and the brokers' admin APIs use (docs/design/cluster.md#tenants):

    grants   `resolve`                                which namespaces are tenants
    topics   `topic_rejection`, `next_owner`          which Topic may manage a topic, and who owns the topic
    users    `username_rejection`, `rule_rejection`   which identities and ACLs a tenant's User may have
    limits   `size_rejection`, `retention_rejection`  how much a tenant may use

A function named `..._rejection` returns a message for the user, or an empty string if the rule allows the input.

The callers add these rules:

- A prefix is recorded before it takes effect, by a compare-and-swap on the ClusterState. A tenant is in effect while it
  is both requested and recorded, so a removal does not wait for a write. Deleted and pending topics count as topics under
  a new prefix.
- A tenant's Topic replaces a generated one, from a Kafka client or a restore, but not one that the Cluster's author
  declared.
- A tenant's ACLs name only its own principals: usernames and certificate CNs under its prefix, and its own
  ServiceAccounts. It cannot claim a super user, or get a first password for a principal that has Allow rules from Kafka
  clients. The last valid state is cut down to what the tenant may have now, also for an unreadable User.
- A retention limit replaces only defaults, because the topic's owner may have chosen to keep those records.
- For the name of a tenant's topic, the controller ignores a Topic in the Cluster's namespace.
- A tenant's limit never purges a hidden topic.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final, NamedTuple

from strandline_cluster.access.acl import AclRule, Operation, PatternType, ResourceType
from strandline_cluster.model import MALFORMED, Cluster, ClusterState, Topic, TopicOwner
from strandline_cluster.settings import topic_config

DEFAULT_NAMESPACE: Final = "default"
"""The Cluster's namespace in a store that has no namespaces."""
MAX_TENANTS: Final = 100
"""The number of tenants is limited because the operator keeps two watches open for each of them."""
DEFAULT_MAX_USERS: Final = 100
"""The default of `limits.users`. The credentials of all Users share one Secret, which a single tenant must not fill."""
ACCESS_TENANT: Final = "Tenant"
"""The value of a User's `spec.access` that grants everything that its tenant may have (`tenant_rules`)."""

# In a requested prefix, this text stands for the namespace's name, so that one selector can serve many namespaces.
_NAMESPACE_PLACEHOLDER: Final = "<namespace>"
_PREFIX: Final = re.compile(r"([a-zA-Z0-9][a-zA-Z0-9._-]*)?")
# The username of a Kubernetes ServiceAccount. The group is its namespace.
_SERVICE_ACCOUNT: Final = re.compile(r"system:serviceaccount:([^:]*):[^:]+")
# One attribute of a certificate's subject (RFC 2253), up to the next separator that is not escaped.
_ATTRIBUTE: Final = re.compile(r"(?:\\.|[^,+\\])+", re.DOTALL)
# The only resource types on which a tenant may have ACLs. A prefix can confine their names.
_CONFINED_TYPES: Final = (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
PREFIX_RULES: Final = len(_CONFINED_TYPES)
"""The number of rules that `tenant_rules` yields before those of shared topics."""
# What a tenant may do with a topic that another tenant shares with it.
_SHARED_OPERATIONS: Final = (Operation.READ, Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS)
# For each topic config that can be limited, the key of its limit in `Tenant.limits`.
_RETENTION_LIMITS: Final = {"retention.ms": "retentionMs", "retention.bytes": "retentionBytes"}
# Kafka's special values of `local.retention.ms` and `local.retention.bytes`.
_LOCAL_UNLIMITED: Final = -1
_LOCAL_SAME_AS_TOTAL: Final = -2

Labels = Mapping[str, str]


class Tenant(NamedTuple):
    """A namespace with its prefix and its limits."""

    namespace: str
    prefix: str
    """What the tenant's topics, groups, transactional ids and usernames must start with.

    A tenant with an empty prefix is *trusted*: it may manage every topic that no other tenant owns, and it has no Users.
    """
    limits: Mapping[str, int] = {}
    """The limits as the manifest writes them, such as `{"topics": 20, "retentionMs": 86400000}`."""
    transfer_from: tuple[str, ...] = ()
    """The namespaces whose topics this tenant may take over."""
    allow_compact_only: bool = False
    """Whether topics with the cleanup policy `compact` are allowed, although retention limits cannot apply to them."""

    def may_own(self, owner: TopicOwner | None) -> bool:
        """Return whether a topic with this recorded owner is unowned, the tenant's own, or transferable to it."""
        return owner is None or owner.namespace == self.namespace or owner.namespace in self.transfer_from


Tenants = Mapping[str, Tenant]
"""Tenants by namespace."""


class Usage(NamedTuple):
    """A count of topics and of their partitions. The field names are also the keys of their limits in `Tenant.limits`."""

    topics: int = 0
    partitions: int = 0

    def plus(self, topics: int, partitions: int) -> Usage:
        """Return the usage after a change."""
        return Usage(self.topics + topics, self.partitions + partitions)


@dataclass(frozen=True, slots=True)
class Tenancy:
    """The result of `resolve`: which namespaces are tenants of a Cluster, and why the other requested ones are not."""

    tenants: Tenants = field(default_factory=dict)
    """The tenants that are in effect, because they are both granted and already recorded."""
    granted: Tenants = field(default_factory=dict)
    """The tenants that the ClusterState should record: those in effect, and the newly granted ones."""
    rejected: Mapping[str, str] = field(default_factory=dict)
    """The reason for each namespace whose request was rejected."""
    obstacle: str = ""
    """Why the Cluster cannot confine tenants now, for example because authorization is off. Empty if it can.

    While there is an obstacle, existing grants remain, but no new prefix or share is granted.
    """


class Confinement(NamedTuple):
    """Everything that is needed to decide which usernames and ACLs the Users of one tenant may have."""

    tenant: Tenant
    shared: frozenset[str] = frozenset()
    """The topics of other tenants that these Users may read."""
    super_users: frozenset[str] = frozenset()
    """The principals of the Cluster's super users. ACLs do not apply to them, so no tenant may claim their names."""
    obstacle: str = ""
    """A copy of `Tenancy.obstacle`."""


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
    return _decode_tenants(state.tenants if state is not None else "")


def encode_tenants(tenants: Tenants) -> str:
    """Return the text that records these grants on the ClusterState. `recorded_tenants` reads it back."""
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
def _decode_tenants(text: str) -> Tenants:
    try:
        return {name: _parse_tenant(name, entry) for name, entry in json.loads(text or "{}").items()}
    except MALFORMED:
        # An unreadable record counts as empty. That is safe, because `resolve` then checks every prefix as a new one.
        return {}


def _parse_tenant(namespace: str, entry: Mapping[str, Any]) -> Tenant:
    """Parse an entry of `spec.tenants` or of the recorded grants for one namespace. Raises `MALFORMED`."""
    prefix = entry.get("prefix", f"{_NAMESPACE_PLACEHOLDER}.").replace(_NAMESPACE_PLACEHOLDER, namespace)
    limits = dict(entry.get("limits") or {})
    # `isinstance` would accept True and False as integers.
    if not _PREFIX.fullmatch(prefix) or any(type(value) is not int or value < 0 for value in limits.values()):
        raise ValueError(f"the prefix or the limits of namespace {namespace} are invalid")
    transfer_from = tuple(entry.get("transferFrom") or ())
    return Tenant(namespace, prefix, limits, transfer_from, entry.get("allowCompactOnly") is True)


def resolve(
    cluster: Cluster | None,
    recorded: Tenants,
    namespaces: Mapping[str, Labels] | None,
    topics: Callable[[], Iterable[tuple[str, TopicOwner | None]]],
) -> Tenancy:
    """Decide which of the requested namespaces are tenants.

    `recorded` holds the grants on the ClusterState. `namespaces` has the labels of each namespace, or is None if namespaces
    cannot be listed. `topics` returns the name and owner of every topic, including deleted topics and Topics that wait for
    their partitions. It is called only to check a new prefix.

    If the Cluster is missing or its `spec.tenants` is malformed, the recorded grants stay as they are.
    """
    if cluster is None:
        return Tenancy(recorded, recorded, obstacle="the Cluster does not exist")
    try:
        requests = _requests(cluster, recorded, namespaces)
    except MALFORMED as error:
        return Tenancy(recorded, recorded, obstacle=f"spec.tenants is invalid: {error!r}")
    obstacle = obstacle_of(cluster) if cluster.spec.get("tenants") else ""
    rejected: dict[str, str] = {}
    # First, keep the recorded grants that are still requested, so that a new request can never displace one of them.
    in_effect: dict[str, Tenant] = {}
    for name, request in requests.items():
        if request.tenant.prefix and name in cluster.allowed_namespaces:
            rejected[name] = (
                "it is also in spec.allowedNamespaces, whose Users are not confined; remove it there"
            )
        elif name in recorded and recorded[name].prefix == request.tenant.prefix:
            in_effect[name] = request.tenant
    granted = dict(in_effect)
    if obstacle:
        return Tenancy(in_effect, granted, rejected, obstacle)
    # Then check each new request against the grants so far. Of two overlapping requests, the earlier one wins.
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
    return Tenancy(in_effect, granted, rejected)


def is_requested(cluster: Cluster, namespace: str, labels: Labels | None) -> bool:
    """Return whether an entry of `spec.tenants` names or selects a namespace. `labels` is None if they are unknown."""
    try:
        return namespace in _requests(cluster, {}, {namespace: labels} if labels is not None else {})
    except MALFORMED:
        return False


def obstacle_of(cluster: Cluster) -> str:
    """Return why a Cluster cannot confine tenants now, or an empty string if it can.

    Tenants are confined by ACLs, so brokers must deny whatever no ACL allows.
    """
    authorization = cluster.enforced_authorization
    if authorization is None or authorization.allow_if_no_rule:
        return "tenants need spec.authorization in the Cluster, with allowEveryoneIfNoAclFound off"
    return ""


def _requests(
    cluster: Cluster, recorded: Tenants, namespaces: Mapping[str, Labels] | None
) -> dict[str, _Request]:
    """Return the requests of `spec.tenants` by namespace. Raises `MALFORMED`.

    If several entries apply to a namespace, an entry that names it wins over a selector, and otherwise the first entry
    wins. The Cluster's own namespace is never a tenant.
    """
    entries = cluster.spec.get("tenants") or ()
    requests: dict[str, _Request] = {}
    for entry in entries:
        if "namespace" in entry:
            namespace = entry["namespace"]
            requests.setdefault(namespace, _Request(_parse_tenant(namespace, entry), by_name=True))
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
        # The labels are unknown, as after every start of the operator, so the selector cannot be evaluated. Assume that
        # it still selects each recorded tenant to which this entry would give the same prefix. That tenant may really
        # belong to another entry, so it keeps its recorded limits. This entry's retention limit could delete its records.
        return [old for name, old in recorded.items() if _parse_tenant(name, entry).prefix == old.prefix]
    names = [name for name in namespaces if matches(entry["namespaceSelector"], namespaces[name])]
    # Only an entry that names a namespace may transfer topics to it.
    return [_parse_tenant(name, entry)._replace(transfer_from=()) for name in names]


def matches(selector: Mapping[str, Any], labels: Labels) -> bool:
    """Return whether a Kubernetes label selector selects an object with these labels. Raises `MALFORMED`."""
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


def _collision_key(name: str) -> str:
    """Return a name as Kafka compares it for collisions, where `.` equals `_`."""
    return name.replace("_", ".")


def _overlap_rejection(tenant: Tenant, granted: Tenants) -> str:
    """Reject a new tenant if the Cluster has no room for it, or if its prefix overlaps a granted one.

    For example, "shop." and "shop.eu." overlap, because the topic "shop.eu.orders" would belong to both tenants.
    """
    if len(granted) >= MAX_TENANTS:
        return f"a Cluster may have {MAX_TENANTS} tenants"
    prefix = _collision_key(tenant.prefix)
    for other in granted.values():
        other_prefix = _collision_key(other.prefix)
        if not prefix or not other_prefix:
            continue  # a trusted tenant has no prefix that could overlap
        if prefix.startswith(other_prefix) or other_prefix.startswith(prefix):
            return f"its prefix {tenant.prefix} overlaps the prefix {other.prefix} of {other.namespace}; choose another"
    return ""


def _takeover_rejection(
    tenant: Tenant, by_name: bool, topics: Iterable[tuple[str, TopicOwner | None]]
) -> str:
    """Reject a new prefix that would hand over topics without the explicit consent of the Cluster's author.

    A tenant gets access to every existing topic under its prefix. For a topic of another namespace, the author consents
    with `transferFrom`. For a topic without an owner, the author consents by naming the namespace (`by_name`). A selector
    is not enough, because it also matches namespaces that the author has never seen.
    """
    if not tenant.prefix:
        return ""  # A trusted tenant gets no ACLs, and each of its Topics is checked.
    prefix = _collision_key(tenant.prefix)
    for name, owner in topics:
        if not _collision_key(name).startswith(prefix):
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
    """Reject a name outside the prefix, and suggest the right one. `what` describes the name, as in "the username"."""
    if name.startswith(tenant.prefix):
        return ""
    # For the prefix "shop.", suggest "shop.orders" for "orders", but "shop." and not "shop.shop" for "shop".
    suggestion = tenant.prefix if name == tenant.prefix.rstrip("._-") else f"{tenant.prefix}{name}"
    return (
        f'{what} "{name}" must start with "{tenant.prefix}", the prefix of namespace {tenant.namespace}; '
        f'use "{suggestion}"'
    )


def topic_rejection(tenants: Tenants, topic: Topic, owner: TopicOwner | None) -> str:
    """Return why a Topic may not manage the topic of its name, whose recorded owner is `owner`."""
    name = topic.topic_name
    if not topic.is_foreign:
        # A Topic in the Cluster's own namespace may manage any topic, except one that a tenant's Topic already manages.
        if owner is not None and owner.topic and is_owned_by_tenant(tenants, name, owner):
            return f"the topic {name} belongs to the Topic {owner.topic} in namespace {owner.namespace}; change it there"
        return ""
    tenant = tenants.get(topic.meta.namespace)
    if tenant is None:
        return f"namespace {topic.meta.namespace} is not a tenant of the Cluster"
    rejection = name_rejection(tenant, "the topic name", name)
    if rejection:
        return f"{rejection} in a new Topic, as metadata.name or spec.topicName"
    # A trusted tenant's empty prefix passes the check above for every name, even one under another tenant's prefix.
    has_other_tenants_prefix = tenant_of_topic(tenants, name) not in (None, tenant)
    if has_other_tenants_prefix or not tenant.may_own(owner):
        return f"the topic {name} belongs to another namespace; only the Cluster's author can transfer it"
    return ""


def managing_topic(tenants: Tenants, topics: Iterable[Topic], owner: TopicOwner | None) -> Topic | None:
    """Return the Topic that manages a topic, or None if no Topic may do so.

    `topics` are all Topics that name the topic, in the order of `Topic.precedence`. If a tenant's Topic is among the
    permitted ones, a Topic that the Cluster's author declared comes first, then the tenant's, and last one that was
    generated for a Kafka client or by a restore.
    """
    admitted = [topic for topic in topics if not topic_rejection(tenants, topic, owner)]
    if any(topic.is_foreign for topic in admitted):
        admitted.sort(key=lambda topic: (topic.is_replaceable, topic.is_foreign))
    return admitted[0] if admitted else None


def next_owner(
    tenancy: Tenancy, name: str, owner: TopicOwner | None, manager: Topic | None, listed: Collection[str]
) -> TopicOwner | None:
    """Return the owner that the controller should record for the topic `name`, or None if it should have no owner.

    `owner` is the owner that is recorded now, and `manager` is the result of `managing_topic`, or its successor in a
    rename. `listed` holds the namespaces whose Topics the operator has read. For any other namespace, a missing Topic may
    just not have been seen yet.

    Normally the owner is the tenant whose prefix covers the topic, together with its Topic and the namespaces with which
    that Topic shares the topic. A namespace stays recorded after it has ceased to be a tenant, so that no other namespace
    inherits its data.
    """
    tenant_topic = manager if manager is not None and manager.is_foreign else None
    tenant = tenant_of_topic(tenancy.tenants, name, owner)
    if tenant_topic is not None:
        tenant = tenancy.tenants[tenant_topic.meta.namespace]
    # A former tenant stays the owner, but its shares end. If they stayed recorded and the namespace became a tenant again,
    # they would apply again before the operator has read whether its Topics still declare them.
    owner_without_shares = owner._replace(shared_with=()) if owner is not None else None
    if tenant is None:
        # The Cluster's author takes the topic of a former tenant back by declaring it.
        is_reclaimed = manager is not None and not manager.is_replaceable
        # The tenant may be absent only for now, because of an obstacle or because its grant is not recorded yet.
        may_get_tenant = bool(tenancy.obstacle) or tenant_of_topic(tenancy.granted, name, owner) is not None
        return None if is_reclaimed and not may_get_tenant else owner_without_shares
    if not tenant.may_own(owner):
        # The topic is under this tenant's prefix, but belongs to another namespace and has not been transferred.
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
    """Reject a username that does not belong to the tenant.

    The form of the name decides which rule applies:

    form                                  example                           rule
    a Kubernetes ServiceAccount           system:serviceaccount:shop:api    it is in the tenant's namespace
    a certificate's subject (it has "=")  CN=shop.checkout,O=Example        every CN has the tenant's prefix
    a SCRAM user or a token's subject     shop.checkout                     it has the tenant's prefix
    """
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
    """Like `username_rejection`, but also reject the name of a super user, which would escape all ACLs."""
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
    # In an ACL, "*" matches every resource, including those of other tenants.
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


def size_rejection(tenant: Tenant, used: Usage, added: Usage, hidden: Usage) -> str:
    """Reject the `added` topics and partitions if they would take the tenant above its limits.

    `used` counts the tenant's visible topics. `hidden` counts its deleted topics, whose data is kept until their grace
    period ends. With those, the tenant may have twice its limits, so that it can delete and recreate all its topics.

    The message omits the current usage, because a status that quotes the message would otherwise change with the usage.
    """
    # The same check runs twice: `what` is "topics", and then "partitions".
    for what, used_count, added_count, hidden_count in zip(Usage._fields, used, added, hidden, strict=True):
        limit = tenant.limits.get(what)
        if added_count <= 0 or limit is None:
            continue
        if used_count + added_count > limit:
            return (
                f"tenant {tenant.namespace} may have {limit} {what} in total; delete topics, or ask the Cluster's "
                f"author to raise limits.{what}"
            )
        if used_count + added_count + hidden_count > 2 * limit:
            return (
                f"tenant {tenant.namespace} may have {2 * limit} {what} including deleted ones; wait until their "
                f"deletionGracePeriod ends, or ask the Cluster's author to raise limits.{what}"
            )
    return ""


def _excessive_retention(tenant: Tenant, config: Mapping[str, str]) -> dict[str, int]:
    """Return the retention settings of a valid `config` that exceed the tenant's limits, each with its limit.

    A negative value means unlimited retention, so it exceeds every limit.
    """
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

    Retention deletes nothing under such a policy, so the topic would escape the limit. The policy is rejected and not
    corrected, because applications keep their state in compacted topics, and adding `delete` would destroy that state.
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
    """Return a topic's config with its retention lowered to the tenant's limits.

    `retention_rejection` checks the values that a topic sets itself. This function covers the inherited ones: with a limit
    of one day, a topic that would get Kafka's default of seven days gets one day.
    """
    effective = topic_config.effective(config)
    capped = {name: str(limit) for name, limit in _excessive_retention(tenant, effective).items()}
    for name, limit in tuple(capped.items()):
        # The retention on local disks may not exceed the total retention, so it may have to be lowered with it.
        local = int(config.get(f"local.{name}", _LOCAL_SAME_AS_TOTAL))
        if local == _LOCAL_UNLIMITED or local > int(limit):
            capped[f"local.{name}"] = str(_LOCAL_SAME_AS_TOTAL)
    return {**config, **capped}
