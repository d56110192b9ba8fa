"""Completes the spec of a Topic object that takes charge of an existing Kafka topic. The module does no I/O.

A Topic *adopts* a topic that already exists under its name, for example after an earlier Topic was deleted with
`deletionPolicy: Retain`. The same rules apply when a Topic undeletes a topic.

A manifest that omits `cleanup.policy` or `retention.ms` must not hand existing records to the defaults, which would delete
them. So the values that the topic has are copied into the fields that the Topic omits, once. They are written to the spec
because Kafka's admin requests and `kubectl edit` change settings there, and `kubectl apply` leaves such fields alone.

A kept setting may itself delete records that the author of the manifest expects to stay, so a condition reports it.
"""

from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.model import Topic
from strandline_cluster.model.declaration import ANNOTATION_ADOPTED_CONFIG
from strandline_cluster.partitions.transitions import target_of
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.settings import topic_config
from strandline_cluster.settings.config_losses import config_losses
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import Operation
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import TopicSets

_RETENTION_SETTINGS: Final = frozenset({"cleanup.policy", "retention.ms", "retention.bytes"})
_MIN_ISR: Final = "min.insync.replicas"


def current_replicas(sets: TopicSets) -> int:
    """Return the replication factor of a topic. While the factor is being changed, return the higher value.

    A reassignment can give single partitions another number of replicas. Such a partition records the topic's factor in
    `overrides_factor`. That record may be outdated, because a scale-down may have lowered the factor while the topic was
    deleted. It is therefore used only if the topic has no regular partition.
    """
    states = [state for slice_ in sets.slices for state, _ in slice_.groups]
    regular = [len(target_of(state)) for state in states if not state.overrides_factor]
    if regular:
        return max(regular)
    return max(state.overrides_factor for state in states)


def adoption_patch(
    topic: Topic, sets: TopicSets, defaults: Mapping[str, str], *, tiering: bool
) -> list[Operation]:
    """Return the operations that add the omitted values to a Topic. `defaults` are the cluster's defaults for topics."""
    replicas = topic.replicas if topic.declares_replicas else current_replicas(sets)
    config = _adopted_config(topic, sets, defaults, replicas, tiering=tiering)
    added = {}
    if not topic.declares_replicas and sets.head.default_factor is None:
        added["replicas"] = replicas
    # One partition is the schema's default, and a topic can never shrink to it.
    if topic.partitions == 1 and sets.partition_count > 1:
        added["partitions"] = sets.partition_count
    operations: list[Operation] = [_add(("spec", field), value) for field, value in added.items()]
    if config:
        operations += _add_entries(("spec", "config"), config, exists=bool(topic.config))
        note = {ANNOTATION_ADOPTED_CONFIG: ",".join(sorted(config))}
        operations += _add_entries(("metadata", "annotations"), note, exists=bool(topic.meta.annotations))
    return operations


def _adopted_config(
    topic: Topic, sets: TopicSets, defaults: Mapping[str, str], replicas: int, *, tiering: bool
) -> dict[str, str]:
    """Return the topic's own settings that the Topic omits, except those that contradict what it declares."""
    inherited = topic_config.effective(defaults)
    omitted = {
        name: value
        for name, value in sorted(sets.head.config.items())
        # A value that equals the cluster's default continues to follow that default.
        if name not in topic.config and value != defaults.get(name)
    }
    if _MIN_ISR in omitted:
        omitted[_MIN_ISR] = str(min(int(omitted[_MIN_ISR]), replicas))
    declared = topic_config.usable(topic.config, defaults=inherited, tiering=tiering)
    return topic_config.usable(omitted, defaults=inherited | declared, tiering=tiering)


def kept_retention(topic: Topic, config: Mapping[str, str], defaults: Mapping[str, str]) -> str:
    """Describe the adopted settings that delete records earlier than `defaults` would, or return an empty string.

    `config` is the topic's configuration in canonical spelling.
    """
    adopted = _RETENTION_SETTINGS.intersection(
        topic.meta.annotations.get(ANNOTATION_ADOPTED_CONFIG, "").split(",")
    )
    if topic.manifest is not None:
        adopted -= topic.manifest.config_keys
    kept = []
    for name in sorted(adopted & topic.config.keys() & config.keys()):
        default = topic_config.effective(defaults)[name]
        if any(config_losses({**config, name: default}, config)):
            kept.append(f"{name}={config[name]} (default {default})")
    if not kept:
        return ""
    return (
        f"the topic has kept {', '.join(kept)} from before its adoption, which deletes records earlier than the default; "
        "declare the value that you want in the manifest"
    )


def kept_retention_problems(topic: Topic, sets: TopicSets, defaults: Mapping[str, str]) -> list[Problem]:
    """Report `kept_retention`. `Ready` mentions it if a manifest was applied, whose author cannot see the setting."""
    message = kept_retention(topic, sets.head.config, defaults)
    effect = Effect.NOTE if topic.manifest is None else Effect.WARNING
    return [Problem(Reason.RETENTION_ADOPTED, message, effect)] if message else []


def _add_entries(path: tuple[str, ...], entries: dict[str, str], *, exists: bool) -> list[Operation]:
    """Return the operations that add entries to the map at `path`, or that create the map unless it `exists`."""
    if not exists:
        return [_add(path, entries)]
    return [_add((*path, key), value) for key, value in entries.items()]


def _add(path: tuple[str, ...], value: Any) -> Operation:
    return {"op": "add", "path": pointer(*path), "value": value}
