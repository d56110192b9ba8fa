"""Decides which configs apply to each group. Pure.

Group configs have two sources. Kafka clients store them in the ClusterState. A User *declares* them in `spec.groups`, and
the operator stores that declaration in the User's AccessRules. A declaration replaces all configs that clients have stored
for the group. Those stay stored, and apply again when the declaration ends.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from strandline_cluster.access.acl import WILDCARD
from strandline_cluster.model import AccessRules, ClusterState
from strandline_cluster.settings.group_config import (
    DEAD_LETTER_HOST,
    DEAD_LETTER_PRINCIPAL,
    clamp_lock_duration,
)


class EffectiveGroupConfigs(NamedTuple):
    """The group configs of a cluster."""

    by_group: Mapping[str, Mapping[str, str]]
    """The configs that each group sets, by group id. They include `DEAD_LETTER_PRINCIPAL` and `DEAD_LETTER_HOST`, which
    clients must not see.
    """
    declared_in: Mapping[str, AccessRules]
    """The object whose declaration applies, for each declared group."""

    def of(self, group_id: str, lock_range_ms: tuple[int, int]) -> Mapping[str, str]:
        """Return the configs that a group sets, without the defaults of the other configs.

        `lock_range_ms` is the lowest and the highest `share.record.lock.duration.ms` that the calling broker allows. The
        operator cannot check a User's declaration against that range, because it does not know the range of each broker.
        A declared duration is therefore clamped here.
        """
        configs = self.by_group.get(group_id, {})
        return clamp_lock_duration(configs, lock_range_ms) if group_id in self.declared_in else configs


def resolve(state: ClusterState | None, sources: Iterable[AccessRules]) -> EffectiveGroupConfigs:
    """Return the configs in effect, from those that clients stored in `state` and those that `sources` declare.

    Two AccessRules objects can declare the same group, for example while the group moves from one User to another. Their
    declarations are never merged. An object that belongs to a User wins over an object that a restore created, and
    otherwise the first object by name wins.
    """
    by_group: dict[str, Mapping[str, str]] = dict(state.group_configs) if state is not None else {}
    declared_in: dict[str, AccessRules] = {}
    declaring = [source for source in sources if source.groups]
    for source in sorted(declaring, key=lambda source: (source.is_restored, source.name)):
        for group in source.groups:
            if group.name in declared_in:
                continue
            declared_in[group.name] = source
            # Record on whose behalf the group's dead letters (the records that it failed to process) are written.
            author = {DEAD_LETTER_PRINCIPAL: group.principal, DEAD_LETTER_HOST: WILDCARD}
            by_group[group.name] = {**group.config, **author}
    return EffectiveGroupConfigs(by_group, declared_in)
