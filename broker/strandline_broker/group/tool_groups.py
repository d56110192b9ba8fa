"""Recognizes the groups in which Strandline's own tools store their progress.

A requeue and a mirror's copier have no disk, so they commit their progress as offsets of groups without members. Months can
pass between two runs, and a run without that progress would repeat its work. These offsets therefore do not expire. They
end with their topic, or when a user deletes the group.
"""

from typing import TYPE_CHECKING, Final

from strandline_cluster.settings.mirroring import is_copier_group_of

if TYPE_CHECKING:
    from strandline_broker.group.modern.metadata import ClusterMetadata

REQUEUE_INFIX: Final = ".requeue."
"""Separates the share group from the queue in the name of a requeue's progress group."""


def is_tool_progress(group_id: str, topic_name: str, cluster: ClusterMetadata) -> bool:
    """Return whether a group's offsets in an existing topic are the progress of a requeue or of a copier."""
    topic = cluster.by_name.get(topic_name)
    if topic is None:
        return False
    return REQUEUE_INFIX in group_id or (topic.is_mirrored and is_copier_group_of(group_id, topic_name))
