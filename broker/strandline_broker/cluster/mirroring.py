"""The two topic settings of a mirrored topic (design section 6.8).

    ordinary        following ──`mirror.promoted=true`──▶ promoted

A topic that is created with `mirror.source` is *following*: it is readable, but only AppendMirrored writes to it. A
*promoted* topic accepts producers. No other transition exists.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

MIRROR_SOURCE: Final = "mirror.source"
MIRROR_PROMOTED: Final = "mirror.promoted"
SOURCE_PATTERN: Final = "[A-Za-z0-9_.:=+-]{1,128}/[A-Za-z0-9_-]{22}"
"""A `mirror.source`: the source's cluster id, a slash, and the source's topic id as Kafka's tools print it."""


def mirror_source(cluster_id: str, topic_id: str) -> str:
    """Return the `mirror.source` of a topic's copies. `topic_id` is URL-safe base64 without padding."""
    return f"{cluster_id}/{topic_id}"


def is_following(config: Mapping[str, str]) -> bool:
    """Return whether a topic with this validated config is a mirror's target and not promoted."""
    return bool(config.get(MIRROR_SOURCE)) and config.get(MIRROR_PROMOTED) != "true"
