"""Decides which configs apply to each group. Pure.

Group configs have two sources. Kafka clients store them in the ClusterState. A User *declares* them in `spec.groups`, and
the operator stores that declaration in the User's AccessRules. A declaration replaces all configs that clients have stored
for the group. Those stay stored, and apply again when the declaration ends.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from strandline_cluster.acl import WILDCARD
from strandline_cluster.group_config import DEAD_LETTER_HOST, DEAD_LETTER_PRINCIPAL, clamp_lock_duration
from strandline_cluster.model import AccessRules, ClusterState


class EffectiveGroupConfigs(NamedTuple):
    """The group configs of a cluster."""

    by_group: Mapping[str, Mapping[str, str]]
    """The configs that each group sets, by group id. They include the hidden keys of dead letters."""
    declared_in: Mapping[str, AccessRules]
    """The object whose declaration applies, for each declared group."""

    def of(self, group_id: str, lock_range_ms: tuple[int, int]) -> Mapping[str, str]:
        """Return the configs that a group sets, on a broker that allows this range of lock durations.

        The operator does not know the range of each broker, so a broker clamps a declared duration.
        """
        configs = self.by_group.get(group_id, {})
        return clamp_lock_duration(configs, lock_range_ms) if group_id in self.declared_in else configs


def resolve(state: ClusterState | None, sources: Iterable[AccessRules]) -> EffectiveGroupConfigs:
    """Combine the configs of clients with the declarations.

    Two objects declare one group while the group passes from one User to another. Declarations are never merged: a User's
    precedes a restored one, and then the first object by name applies.
    """
    by_group: dict[str, Mapping[str, str]] = dict(state.group_configs) if state is not None else {}
    declared_in: dict[str, AccessRules] = {}
    declaring = [source for source in sources if source.groups]
    for source in sorted(declaring, key=lambda source: (source.is_restored, source.name)):
        for group in source.groups:
            if group.name in declared_in:
                continue
            declared_in[group.name] = source
            author = {DEAD_LETTER_PRINCIPAL: group.principal, DEAD_LETTER_HOST: WILDCARD}
            by_group[group.name] = {**group.config, **author}
    return EffectiveGroupConfigs(by_group, declared_in)
