"""The fixed reasons for which a restore point or a tail leaves out a partition (docs/formats.md). Pure.

The values are stored, and readers of other versions compare them, so they must never change. Any other text is a valid
reason too, such as the cause of a failed upload.
"""

from enum import StrEnum
from typing import Final

OFFLINE: Final = "offline"
"""The reason for a partition without a leader."""


class Uncovered(StrEnum):
    """A reason that also occurs in a healthy cluster."""

    OPTED_OUT = "not uploaded"
    """The topic's uploads are switched off."""
    FOLLOWING = "copied by a mirror"
    JUST_CREATED = "just created"
    DELETED = "deleted"
    LEADER_CHANGED = "the leader changed"
    NOT_SERVING = "the leader is not serving"
