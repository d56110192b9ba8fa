"""What the copier must know about sources other than Kafka 4: their settings, and topics without ids. Pure.

A mirror's source may be an older Kafka or another product, whose settings can have other names or special values.
Before Kafka 2.8, topics also have no ids, which makes it harder to notice that a topic was deleted and created again.

A target topic names its source in the setting `mirror.source`, as a cluster id and a topic id. Below, `follows` is the
value that the target topic has, and `origin` is the value that describes the source's current topic of that name.
"""

from collections.abc import Mapping
from typing import Final

from strandline_client.kafka.model import Setting
from strandline_cluster.settings.topic_config import LONG_MAX
from strandline_workers.mirror.status import Problem, Reason

_UNLIMITED: Final = Setting(str(LONG_MAX), is_explicit=False)
_NO_TOPIC_ID: Final = "A" * 22
"""The all-zero topic id in base64, which `mirror.source` contains if the source topic has no id."""
_OLD_FORMATS: Final = ("0.8.", "0.9.", "0.10.")


def translate_settings(reported: Mapping[str, Setting]) -> dict[str, Setting]:
    """Return a source topic's settings with the names and values that have the same effect in Kafka 4."""
    settings = dict(reported)
    # This is the only limit before Kafka 3.6. Until Kafka 3.9, it applies in each direction that has no limit of its own.
    both_directions = settings.pop("message.timestamp.difference.max.ms", _UNLIMITED)
    for name in ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms"):
        if settings.get(name, _UNLIMITED).value == _UNLIMITED.value:
            settings[name] = both_directions
    # Redpanda reports -1 if it never removes tombstones.
    if settings.get("delete.retention.ms", _UNLIMITED).value == "-1":
        settings["delete.retention.ms"] = _UNLIMITED
    return settings


def check_message_format(name: str, settings: Mapping[str, Setting]) -> Problem | None:
    """Return a problem if a source topic is set to store new records in a format that the copier cannot copy."""
    version = settings.get("message.format.version")
    if version is None or not version.value.startswith(_OLD_FORMATS):
        return None
    return Problem(
        Reason.OLD_MESSAGE_FORMAT,
        f"{name}: the source has message.format.version={version.value}; raise it to 0.11.0 or newer and wait until "
        "the older records have expired, or copy this topic with MirrorMaker",
    )


def is_other_topic(follows: str, origin: str) -> bool:
    """Return whether two values of `mirror.source` for one cluster prove that the topic was created again.

    Kafka assigns ids to existing topics when `inter.broker.protocol.version` reaches 2.8. If an id is missing, only the
    verification of each partition can tell two topics apart.
    """
    return follows != origin and have_ids(follows, origin)


def have_ids(follows: str, origin: str) -> bool:
    """Return whether both values of `mirror.source` include a topic id."""
    return not (follows.endswith(_NO_TOPIC_ID) or origin.endswith(_NO_TOPIC_ID))
