"""The ACLs, quotas and group configs from one source. Brokers enforce the union of all such objects."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

from strandline_cluster.acl import AclRule, read_fail_closed
from strandline_cluster.model.names import access_rules_name
from strandline_cluster.model.objects import ACCESS_RULES, LABEL_CLUSTER, MALFORMED, Object, new_object
from strandline_cluster.quotas import Quota

MAX_RULES: Final = 500
"""Rules per AccessRules object. With the longest names, this is about half of etcd's size limit."""
RESTORED_MANAGER: Final = "Restored/"
"""Followed by the name of a User, this is the source of that User's group configs between a restore and its return."""

# Stands for the rules of an object whose `spec` or `spec.rules` cannot be read.
_MALFORMED_RULE: Final = None

_Entry = TypeVar("_Entry")


class GroupDeclaration(NamedTuple):
    """The configs that a User declares for one group."""

    name: str
    """The group id."""
    principal: str
    """The User's principal, with whose permissions the group's dead letters are written."""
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
    """The ACLs and quotas from one source. Only that source writes and deletes the object.

    `managed_by` identifies the source. It is `User/<name>` for a User object, or `CREATED_BY_KAFKA_ADMIN` for ACLs from the
    Kafka admin API, which brokers write in as many parts as needed. A rule may appear in several objects, and applies until
    it is removed from the last one.

    A new source creates its own object, such as `AccessRules(cluster, "User/orders", rules).to_object()`. It replaces
    `/spec/rules` to make a change, and deletes the object when it is deleted itself. It should first pass each rule through
    `acl.check_rule`, which rejects rules that can never match. Brokers enforce a change as soon as they see it.

    Up to `MAX_QUOTAS` quotas from the Kafka admin API are kept in a separate object, managed by `CLIENT_QUOTAS_MANAGER`.

    Only the objects of Users have `groups`, and those that a restore creates in their place (`RESTORED_MANAGER`).
    """

    cluster: str
    managed_by: str
    rules: tuple[AclRule, ...]
    part: int = 0
    quotas: tuple[Quota, ...] = ()
    uid: str = ""
    resource_version: str = ""
    groups: tuple[GroupDeclaration, ...] = ()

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
        """Read a stored object for enforcement. Ignoring a malformed one would drop its Deny rules.

        Malformed rules are replaced by `acl.read_fail_closed`, and malformed quotas and groups are skipped.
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
        """Return the object as `new_object` does."""
        return new_object(
            ACCESS_RULES,
            self.name,
            self.spec_object(),
            labels={LABEL_CLUSTER: self.cluster},
            uid=self.uid,
            resource_version=self.resource_version,
        )


def _well_formed(entries: object, parse: Callable[[Any], _Entry]) -> tuple[_Entry, ...]:
    """Parse the entries of a list, and skip the malformed ones. A value that is not a list has no entries."""
    if not isinstance(entries, list):
        return ()
    parsed = []
    for entry in entries:
        with contextlib.suppress(*MALFORMED):
            parsed.append(parse(entry))
    return tuple(parsed)
