"""Reads and validates the group configs that one User declares in `spec.groups`.

A *declaration* is a group's name with its configs, such as the *dead-letter topic* that receives the records which a
share group has failed to process. An *obstacle* is a problem outside the User's spec that keeps valid declarations from
being stored for now. The module does no I/O.

`group_plans` decides between Users that declare the same group. See docs/design/cluster.md#access-control-fails-closed.

Other modules handle a stored declaration as follows:

- `ClusterCache.group_configs` is the only source of effective configs. A declaration hides the configs that clients have
  stored in the ClusterState, and is never copied there. A broker loads no share partition before it has listed the
  AccessRules.
- A group has one declaration. The former declaration stays stored until its successor is stored. Brokers that see both
  choose by the object's name, and never merge.
- Brokers clamp the lock duration, because the operator does not know the range of each broker.
- The cluster record keeps the declarations, although it has no other part of a User. A User's declaration precedes a
  restored one. The operator removes restored declarations outside their tenant's prefix. Those of an absent tenant stay
  until another tenant has the group, because the tenant's namespace may not have been applied yet.
- The operator checks what the API server has stored. If an outdated CRD drops the field, the operator tries again in each
  regular pass.
"""

from collections.abc import Iterable
from typing import Final

from strandline_broker.share import dead_letters
from strandline_cluster.access import tenancy
from strandline_cluster.access.tenancy import Tenant, Tenants
from strandline_cluster.model import GroupDeclaration, User
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.settings import group_config
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC, GROUP_CONFIGS, MAX_GROUP_NAME_BYTES
from strandline_cluster.settings.topic_config import InvalidTopicConfig, config_strings
from strandline_operator.controller.status.conditions import Problem

MAX_GROUPS_PER_USER: Final = 20
# The widest range that a broker can be configured with. Each broker clamps the duration to its own range.
_LOCK_RANGE_MS: Final = (1, 3_600_000)
AWAITS_TENANTS: Final = Problem(Reason.APPLYING, "waiting until the Cluster's tenants are known")
"""The obstacle of a new operator. Whether a group may use a dead-letter topic depends on the tenants' prefixes."""


def declared_groups(user: User) -> tuple[GroupDeclaration, ...]:
    """Return the declarations of a User, with values in canonical form. Raises `MALFORMED`."""
    if len(user.groups) > MAX_GROUPS_PER_USER:
        raise ValueError(f"groups has {len(user.groups)} entries, but the limit is {MAX_GROUPS_PER_USER}")
    groups: dict[str, GroupDeclaration] = {}
    for entry in user.groups:
        name = entry["name"]
        if not 0 < len(name.encode()) <= MAX_GROUP_NAME_BYTES:
            raise ValueError(f"the name of a group must have 1 to {MAX_GROUP_NAME_BYTES} bytes")
        if name in groups:
            raise ValueError(f"groups has two entries for the group {name}; merge them")
        try:
            config = group_config.validate(config_strings(entry.get("config")), _LOCK_RANGE_MS)
        except InvalidTopicConfig as error:
            raise ValueError(f"group {name}: {error}") from error
        groups[name] = GroupDeclaration(name, f"User:{user.username}", config)
    return tuple(groups.values())


def tenant_rejection(tenant: Tenant, group: GroupDeclaration) -> str:
    """Return why a tenant's User may not have a declaration, or an empty string."""
    rejection = tenancy.name_rejection(tenant, "the group name", group.name)
    if rejection:
        return rejection
    topic = group.config.get(DEAD_LETTER_TOPIC)
    return tenancy.name_rejection(tenant, "the dead-letter topic", topic) if topic else ""


def target_problem(tenants: Tenants, groups: Iterable[GroupDeclaration]) -> Problem | None:
    """Return the problem if a group may not use its dead-letter topic. The topic need not exist yet."""
    for group in groups:
        topic = group.config.get(DEAD_LETTER_TOPIC)
        if not topic:
            continue
        reason = dead_letters.unsuitability(tenants, group.name, topic, {})
        if reason:
            error = GROUP_CONFIGS[DEAD_LETTER_TOPIC].invalid_value(topic, reason)
            return Problem(Reason.INVALID_CONFIG, f"group {group.name}: {error}")
    return None
