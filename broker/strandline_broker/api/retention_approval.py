"""Approves the changes of retention that Kafka clients request, so that they apply at once as in Kafka (design 4.5). Pure.

Clients and manifests write the same fields, and the operator delays a shorter retention during the Cluster's
`retentionGracePeriod`. A request therefore stores an approval in the same write as its change. The approval names only the
request's own settings, because a manifest's change of another setting may be pending.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from strandline_cluster import broker_config
from strandline_cluster.cluster_settings import ClusterObjects, config_defaults
from strandline_cluster.config_losses import RETENTION_SETTINGS
from strandline_cluster.model import (
    ALL_BROKERS,
    ANNOTATION_APPROVED_DEFAULTS,
    ClusterState,
    PartitionSet,
    Topic,
)
from strandline_cluster.patches import Patch, patch_annotation
from strandline_cluster.retention_grace import (
    ANNOTATION_APPROVE_RETENTION,
    Setting,
    format_approval,
    grace_period_ms,
    parse_approval,
    retention_of,
)
from strandline_cluster.store import Operation


def settings_to_approve(
    view: ClusterObjects,
    stored: PartitionSet,
    wanted: Mapping[str, str],
    *,
    changed: Collection[str],
    requested: Collection[str],
) -> dict[str, str]:
    """Return the retention settings that a request for a topic approves.

    `wanted` is the config that the operator derives from the request. `changed` are the keys of `spec.config` that the
    request changes, and `requested` are all keys in the request.
    """
    if not grace_period_ms(view) and not stored.pending_retention:
        return {}
    current = retention_of(stored.config)
    approved = {}
    for name, value in retention_of(wanted).items():
        # A request that repeats a value which is not in effect yet approves that value too.
        repeats_pending_value = name in requested and value != current[name]
        if name in changed or repeats_pending_value:
            approved[name] = value
    return approved


def approve_on_topic(topic: Topic, settings: Mapping[str, str]) -> list[Operation]:
    """Return the operations that add settings to a Topic's approval. The write must test the resource version."""
    if not settings:
        return []
    annotations = topic.meta.annotations
    old = annotations.get(ANNOTATION_APPROVE_RETENTION, "")
    new = _extend_approval(old, settings)
    # The old value is not passed, so that the operation is never empty and the request waits for the operator.
    patch = patch_annotation(ANNOTATION_APPROVE_RETENTION, "", new, has_annotations=bool(annotations))
    return patch.operations


def approve_defaults(view: ClusterObjects, state: ClusterState, for_all: Mapping[str, str]) -> Patch:
    """Return the patch that approves the topic defaults which change if `for_all` becomes the config of all brokers."""
    after = replace(state, broker_configs={ALL_BROKERS: dict(for_all)})
    old_defaults, new_defaults = broker_config.topic_defaults(state), broker_config.topic_defaults(after)
    changed = [name for name in RETENTION_SETTINGS if old_defaults.get(name) != new_defaults.get(name)]
    if not changed or not grace_period_ms(view):
        return Patch([], [])
    effective = retention_of({**config_defaults(view).static, **new_defaults})
    approval = _extend_approval(state.approved_defaults, {name: effective[name] for name in changed})
    return patch_annotation(
        ANNOTATION_APPROVED_DEFAULTS, state.approved_defaults, approval, has_annotations=state.has_annotations
    )


def _extend_approval(approval: str, settings: Mapping[str, str]) -> str:
    """Add settings to an approval. Its entries for other settings stay, because they may not have been used yet."""
    kept = [
        entry
        for entry in parse_approval(approval)
        if entry.name in RETENTION_SETTINGS and entry.name not in settings
    ]
    added = [Setting(name, value) for name, value in settings.items()]
    return format_approval([*kept, *added])
