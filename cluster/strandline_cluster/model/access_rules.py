"""AccessRules, the stored object from which brokers learn the ACLs, quotas and group configs to enforce.

These rules come from several *sources*. Each source writes and deletes only its own objects, so that it cannot overwrite
the rules of another source. `AccessRules.managed_by` names the source:

    managed_by                source                                   content
    User/<name>               a User object, through the operator      its ACLs, quotas and group configs
    `CREATED_BY_KAFKA_ADMIN`  Kafka's admin API, through a broker      ACLs, in as many objects (*parts*) as needed
    `CLIENT_QUOTAS_MANAGER`   Kafka's admin API, through a broker      up to `MAX_QUOTAS` quotas
    Restored/<name>           a restore from the bucket                the group configs of a User that is still missing

Brokers enforce the union of all objects, and apply a change as soon as they see it. A rule may appear in several objects,
and applies until it is removed from the last one.

There are two parsers. `AccessRules.from_object` rejects a malformed object. `AccessRules.fail_closed` reads as much of it
as possible, because a broker that ignored the object would also ignore its Deny rules.
"""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strandline_cluster.access.acl import AclRule, read_fail_closed
from strandline_cluster.access.quotas import Quota
from strandline_cluster.model.names import access_rules_name
from strandline_cluster.model.objects import ACCESS_RULES, LABEL_CLUSTER, MALFORMED, Object, new_object

MAX_RULES: Final = 500
"""Rules per AccessRules object. With the longest names, this is about half of etcd's size limit."""
RESTORED_MANAGER: Final = "Restored/"
"""The start of `AccessRules.managed_by` in an object that a restore created. The name of a User follows.

A restore from the bucket brings back a User's group configs, but not the User. Such an object keeps the configs in effect
until the User is applied again.
"""

# Stands for the rules of an object whose `spec` or `spec.rules` cannot be read. No field of this value is readable, so
# `read_fail_closed` turns it into the widest Deny rules.
_MALFORMED_RULE: Final = None


class GroupDeclaration(NamedTuple):
    """The configs that a User declares for one consumer group or share group."""

    name: str
    """The group id."""
    principal: str
    """The User's principal.

    A share group may write the records that it cannot deliver to a dead-letter topic. It does so with this principal's
    permissions.
    """
    config: Mapping[str, str]
    """The configs that the group sets, in canonical form."""

    @classmethod
    def from_object(cls, obj: Object) -> GroupDeclaration:
        """Read an entry of `spec.groups`. Raises `MALFORMED`."""
        name, principal = obj["name"], obj["principal"]
        config = dict(obj.get("config") or {})
        if not all(isinstance(text, str) for text in (name, principal, *config.values())):
            raise ValueError("the name, the principal and the configs of a group must be strings")
        return cls(name, principal, config)

    def to_object(self) -> Object:
        """Return the JSON shape."""
        return {"name": self.name, "principal": self.principal, "config": dict(self.config)}


@dataclass(frozen=True, slots=True)
class AccessRules:
    """The ACLs, quotas and group configs from one source.

    A new source creates its own object, such as `AccessRules(cluster, "User/orders", rules).to_object()`. It replaces
    `/spec/rules` to make a change, and deletes the object when it is deleted itself. It should first pass each rule through
    `acl.check_rule`, which rejects rules that can never match.
    """

    cluster: str
    """The name of the Cluster whose brokers enforce the object."""
    managed_by: str
    """The source, as in the table of the module's docstring."""
    rules: tuple[AclRule, ...]
    part: int = 0
    """Numbers the objects with the ACLs of Kafka clients, each of which has at most `MAX_RULES`. Otherwise 0."""
    quotas: tuple[Quota, ...] = ()
    uid: str = ""
    resource_version: str = ""
    groups: tuple[GroupDeclaration, ...] = ()
    """Only the objects of Users have group configs, and those that a restore creates in their place."""

    @property
    def name(self) -> str:
        """Name of the object."""
        return access_rules_name(self.cluster, self.managed_by, self.part)

    @property
    def owner(self) -> str:
        """The name of the User in `managed_by`, preceded by its namespace if that is not the Cluster's."""
        return self.managed_by.partition("/")[2]

    @property
    def is_restored(self) -> bool:
        """Whether the object holds the restored group configs of a User that has not been applied again."""
        return self.managed_by.startswith(RESTORED_MANAGER)

    @classmethod
    def from_object(cls, obj: Object) -> AccessRules:
        """Read a stored object. Raises `MALFORMED`."""
        metadata, spec = obj["metadata"], obj["spec"]
        return cls(
            cluster=metadata["labels"][LABEL_CLUSTER],
            managed_by=spec["managedBy"],
            rules=tuple(AclRule.from_object(rule) for rule in spec.get("rules") or ()),
            part=spec.get("part", 0),
            quotas=tuple(Quota.from_object(quota) for quota in spec.get("quotas") or ()),
            groups=tuple(GroupDeclaration.from_object(group) for group in spec.get("groups") or ()),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    @classmethod
    def fail_closed(cls, obj: Object) -> AccessRules:
        """Read a stored object for enforcement, so that damage to the object can deny access but never grant it.

        `acl.read_fail_closed` replaces each malformed rule with rules that deny at least what it could have denied.
        Malformed quotas and groups are skipped.
        """
        metadata = obj["metadata"]
        spec: Object = obj["spec"] if isinstance(obj.get("spec"), dict) else {"rules": [_MALFORMED_RULE]}
        stored_rules = spec.get("rules") or []
        if not isinstance(stored_rules, list):
            stored_rules = [_MALFORMED_RULE]
        rules: list[AclRule] = []
        for stored_rule in stored_rules:
            rules += read_fail_closed(stored_rule)
        return cls(
            # If the label is missing, use the object's name, which starts with the Cluster's (`access_rules_name`).
            cluster=(metadata.get("labels") or {}).get(LABEL_CLUSTER) or metadata["name"].partition(".")[0],
            managed_by=str(spec.get("managedBy", "")),
            rules=tuple(rules),
            part=spec.get("part", 0),
            quotas=_well_formed(spec.get("quotas"), Quota.from_object),
            groups=_well_formed(spec.get("groups"), GroupDeclaration.from_object),
            uid=metadata.get("uid", ""),
            resource_version=metadata.get("resourceVersion", ""),
        )

    def spec_object(self) -> dict[str, Any]:
        """Return the JSON shape of `spec`. Raises ValueError for more than `MAX_RULES`."""
        if len(self.rules) > MAX_RULES:
            raise ValueError(
                f"{self.managed_by} has {len(self.rules)} access rules; at most {MAX_RULES} are allowed"
            )
        spec: dict[str, Any] = {"managedBy": self.managed_by}
        if self.part:
            spec["part"] = self.part
        spec["rules"] = [rule.to_object() for rule in self.rules]
        if self.quotas:
            spec["quotas"] = [quota.to_object() for quota in self.quotas]
        if self.groups:
            spec["groups"] = [group.to_object() for group in self.groups]
        return spec

    def to_object(self) -> Object:
        """Return the Kubernetes object to store. Raises ValueError for more than `MAX_RULES` rules."""
        return new_object(
            ACCESS_RULES,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster},
            uid=self.uid,
            resource_version=self.resource_version,
        )


def _well_formed[Entry](entries: object, parse: Callable[[Any], Entry]) -> tuple[Entry, ...]:
    """Parse the entries of a list, and skip the malformed ones. A value that is not a list has no entries."""
    if not isinstance(entries, list):
        return ()
    parsed = []
    for entry in entries:
        with contextlib.suppress(*MALFORMED):
            parsed.append(parse(entry))
    return tuple(parsed)
