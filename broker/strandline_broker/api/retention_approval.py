"""Makes a change of retention apply at once if a Kafka client has requested it, as it would in Kafka.

A shorter retention deletes records permanently. The operator therefore delays such a change for the Cluster's
`retentionGracePeriod`, which leaves time to correct a mistake in a manifest. A change skips the delay if it has an
*approval*, an annotation that lists the new values:

    strandline.io/approve-retention: retention.ms=86400000

Kafka clients expect no delay, but their requests write the same fields as manifests do, so the operator cannot tell the two
apart. A request therefore stores an approval in the same write as its change. The approval lists only the request's own
settings, because a manifest's change of another setting may be pending and must keep its delay.

For one topic, `settings_to_approve` selects the values and `approve_on_topic` builds the patch. For the defaults of all
topics, `approve_defaults` does both. The caller writes the patch; nothing here does I/O. See also
docs/design/control-loop.md#the-retention-grace-period.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from strandline_cluster.model import (
    ALL_BROKERS,
    ANNOTATION_APPROVED_DEFAULTS,
    ClusterState,
    PartitionSet,
    Topic,
)
from strandline_cluster.settings import broker_config
from strandline_cluster.settings.cluster_settings import ClusterObjects, config_defaults
from strandline_cluster.settings.config_losses import RETENTION_SETTINGS
from strandline_cluster.settings.retention_grace import (
    ANNOTATION_APPROVE_RETENTION,
    Setting,
    format_approval,
    grace_period_ms,
    parse_approval,
    retention_of,
)
from strandline_cluster.stores.patches import Patch, patch_annotation
from strandline_cluster.stores.store import Operation


def settings_to_approve(
    view: ClusterObjects,
    stored: PartitionSet,
    wanted: Mapping[str, str],
    *,
    changed: Collection[str],
    requested: Collection[str],
) -> dict[str, str]:
    """Return the retention settings, with their new values, that a request to configure a topic approves.

    - `stored` is a PartitionSet of the topic, which has the settings that are in effect now.
    - `wanted` is the config that the operator derives from the request.
    - `changed` are the keys of the Topic's `spec.config` that the request changes.
    - `requested` are all keys in the request, including those whose value the Topic already has.

    The result is empty if the Cluster has no grace period and the topic has no delayed change.
    """
    if not grace_period_ms(view) and not stored.pending_retention:
        return {}
    current = retention_of(stored.config)
    approved = {}
    for name, value in retention_of(wanted).items():
        # A manifest may have set this value already, so that the request changes nothing in the Topic. If the value is
        # still being delayed, the client nevertheless expects it to apply now.
        repeats_pending_value = name in requested and value != current[name]
        if name in changed or repeats_pending_value:
            approved[name] = value
    return approved


def approve_on_topic(topic: Topic, settings: Mapping[str, str]) -> list[Operation]:
    """Return the JSON patch operations that add `settings` to a Topic's approval.

    The operations replace the whole annotation. The write must therefore test the Topic's resource version, or it could
    overwrite a concurrent approval.
    """
    if not settings:
        return []
    annotations = topic.meta.annotations
    old = annotations.get(ANNOTATION_APPROVE_RETENTION, "")
    new = _extend_approval(old, settings)
    # Given the real old value, `patch_annotation` would return no operation if the approval is already there. The request
    # would then look like one that changes nothing, and would not wait for the operator to apply the value.
    patch = patch_annotation(ANNOTATION_APPROVE_RETENTION, "", new, has_annotations=bool(annotations))
    return patch.operations


def approve_defaults(view: ClusterObjects, state: ClusterState, for_all: Mapping[str, str]) -> Patch:
    """Return the patch of the ClusterState that approves a request's changes to the default retention of topics.

    Clients change topic defaults through the dynamic config that all brokers share, and `for_all` is the new content of
    that config. The patch is empty if no retention default changes, or if the Cluster has no grace period.
    """
    after = replace(state, broker_configs={ALL_BROKERS: dict(for_all)})
    old_defaults, new_defaults = broker_config.topic_defaults(state), broker_config.topic_defaults(after)
    changed = [name for name in RETENTION_SETTINGS if old_defaults.get(name) != new_defaults.get(name)]
    if not changed or not grace_period_ms(view):
        return Patch([], [])
    # If the request removes a dynamic default, the static default applies again, and that is the value to approve.
    effective = retention_of({**config_defaults(view).static, **new_defaults})
    approval = _extend_approval(state.approved_defaults, {name: effective[name] for name in changed})
    return patch_annotation(
        ANNOTATION_APPROVED_DEFAULTS, state.approved_defaults, approval, has_annotations=state.has_annotations
    )


def _extend_approval(approval: str, settings: Mapping[str, str]) -> str:
    """Return the text of an approval with `settings` added.

    Its entries for other retention settings are kept, because the operator may not have applied those changes yet.
    """
    kept = [
        entry
        for entry in parse_approval(approval)
        if entry.name in RETENTION_SETTINGS and entry.name not in settings
    ]
    added = [Setting(name, value) for name, value in settings.items()]
    return format_approval([*kept, *added])
