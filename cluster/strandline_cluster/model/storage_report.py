"""The informational part of a Lease about bucket and disk, from which the controller derives Cluster conditions.

It is small and changes rarely, because every broker watches all Leases and each renewal writes the whole Lease. Brokers
serve fast-changing values (bytes, ages) over HTTP instead.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Final

MAX_MESSAGE: Final = 300
"""Bucket error messages are truncated to this many characters."""
BUCKET_READY: Final = "Ready"
PRODUCERS_FREE: Final = "free"
PRODUCERS_THROTTLED: Final = "throttled"
PRODUCERS_REFUSED: Final = "refused"
FILLED_BY_BACKLOG: Final = "backlog"
"""The volume is filling with records that wait for their upload."""
FILLED_BY_TRANSACTIONS: Final = "transactions"
"""The volume is filling with records that open transactions keep from being uploaded."""
FILLED_BY_LOCAL_DATA: Final = "local"
"""The volume is filling with data that no upload would free."""


@dataclass(frozen=True, slots=True)
class StorageReport:
    """A broker's report on its bucket and disk. Times are RFC 3339, or empty if they do not apply."""

    bucket: str = ""
    """`Ready`, or a one-word reason why the bucket is unusable. Empty without a bucket and before the first check."""
    message: str = ""
    """The human-readable explanation of `bucket`."""
    conditional_writes: bool = False
    """Whether the bucket supports conditional writes."""
    unreachable_since: str = ""
    """While the bucket is unreachable, the time of its last response."""
    unprotected_since: str = ""
    """The write time of the oldest record that was overdue for upload when the delay was detected."""
    stuck: int = 0
    """How many partitions that this broker leads need manual intervention in their tiering."""
    producers: str = PRODUCERS_FREE
    """One of the `PRODUCERS` values."""
    failing: str = ""
    """The operations that keep failing although the bucket responds.

    A change makes the operator poll the broker's problems at once.
    """
    filled_by: str = ""
    """One of the `FILLED_BY` values while producers are restricted. Earlier versions do not report it."""

    @classmethod
    def parse(cls, text: str) -> StorageReport:
        """Parse the annotation.

        Missing or malformed fields get their defaults, because the report is only informational.
        """
        try:
            document = json.loads(text)
        except ValueError:
            return cls()
        if not isinstance(document, dict):
            return cls()
        stuck = document.get("stuck")
        return cls(
            bucket=_text(document, "bucket"),
            message=_text(document, "message")[:MAX_MESSAGE],
            conditional_writes=document.get("conditionalWrites") is True,
            unreachable_since=_text(document, "awaySince"),
            unprotected_since=_text(document, "unprotectedSince"),
            stuck=stuck if type(stuck) is int and stuck > 0 else 0,
            producers=_text(document, "producers") or PRODUCERS_FREE,
            failing=_text(document, "failing")[:MAX_MESSAGE],
            filled_by=_text(document, "filledBy")[:MAX_MESSAGE],
        )

    def to_annotation(self) -> str:
        """Return the value of the annotation, which is empty if there is nothing to report."""
        if self == EMPTY_STORAGE_REPORT:
            return ""
        document: dict[str, Any] = {
            "bucket": self.bucket,
            "message": self.message[:MAX_MESSAGE],
            "conditionalWrites": self.conditional_writes,
            "awaySince": self.unreachable_since,
            "unprotectedSince": self.unprotected_since,
            "stuck": self.stuck,
            "producers": self.producers,
            "failing": self.failing,
            "filledBy": self.filled_by,
        }
        return json.dumps({key: value for key, value in document.items() if value}, sort_keys=True)


EMPTY_STORAGE_REPORT: Final = StorageReport()


def _text(document: dict[str, Any], key: str) -> str:
    value = document.get(key)
    return value if isinstance(value, str) else ""
