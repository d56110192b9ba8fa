"""Determines which writes the writer rejects during a hold (see `hold`). Pure.

During a hold, the Cluster and the Topics may come from an old backup, so a decision that follows them could destroy newer
records. Each decision must check for the hold itself. This guard is the second line of defence: it judges an action by
what the action writes, so it also stops a new decision whose author has forgotten the hold.

    a destructive action                    is permitted during a hold if
    deletes an object                       the object is a slice of a purged topic, or a Topic that manages no records
    marks a topic as deleted                a Kafka client has requested that during the hold
    changes a topic's config                the hold has found no difference in the Topic, or the topic is internal
    records a purge                         never
    changes the list of leaving brokers     never

The decision that creates a permitted action marks it with `actions.permit_during_hold`. Users have a controller and a
writer of their own, which `user_hold` restricts.
"""

from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET
from strandline_operator.controller.actions import Action, Create, Delete, Patch


def violates_hold(action: Action) -> bool:
    """Return whether an action is destructive and is not marked as permitted during a hold."""
    if isinstance(action, Create) or action.is_permitted_during_hold:
        return False
    if isinstance(action, Delete):
        return True
    if action.kind == CLUSTER_STATE:
        return _writes_field(action, "/spec/purgedTopicIds") or _writes_field(action, "/spec/leaving")
    return deletes_topic(action) or changes_topic_config(action)


def deletes_topic(patch: Patch) -> bool:
    """Return whether a patch hides a slice of a topic from clients, which starts its grace period."""
    if patch.kind != PARTITION_SET:
        return False
    return any(
        operation["path"] == "/spec/deleting" and operation.get("value") for operation in patch.operations
    )


def changes_topic_config(patch: Patch) -> bool:
    """Return whether a patch changes the config of a slice. A shorter retention, for example, deletes records."""
    return patch.kind == PARTITION_SET and _writes_field(patch, "/spec/config")


def _writes_field(patch: Patch, field_path: str) -> bool:
    """Return whether a patch writes the field itself, a part of the field, or an object that contains the field."""
    field_prefix = f"{field_path}/"
    for operation in patch.operations:
        written_prefix = f"{operation['path']}/"
        if written_prefix.startswith(field_prefix) or field_prefix.startswith(written_prefix):
            return True
    return False
