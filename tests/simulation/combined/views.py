"""What the brokers believe about a topic. Their views follow the cluster store with different delays."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulation.combined.feature import World

    from strandline_cluster.views.cache import TopicView


def topic_in_views(world: World, name: str) -> list[TopicView | None]:
    """Return the topic of this name in the view of each serving broker, or None where it is deleted or unknown."""
    nodes = (node for node in world.cluster.nodes if node.ready or node.stopping)
    return [node.broker.view.topics.get(name) for node in nodes if node.broker is not None]


def labels_in_views(world: World, name: str) -> set[str]:
    """Return the labels of the topics that a request with this name can reach now."""
    topics = filter(None, topic_in_views(world, name))
    return {world.journal.label(name, topic.topic_id.bytes) for topic in topics}
