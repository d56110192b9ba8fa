"""A broker's report on the health of its tiered storage bucket and its disk.

Each broker publishes a `StorageReport` as JSON in an annotation of its Lease. The controller reads the reports of all live
brokers and derives the Cluster's conditions from them, for example that the bucket is unreachable.

The report must be small and change rarely, because every broker watches all Leases and each renewal writes the whole Lease.
It therefore says since when a problem exists, and not how old the problem is. Brokers serve values that change quickly,
such as byte counts, over HTTP instead.
"""

import json
from dataclasses import dataclass
from typing import Any, Final

MAX_MESSAGE: Final = 300
"""Free text, such as a bucket's error message, is truncated to this many characters to keep the Lease small."""
BUCKET_READY: Final = "Ready"
# The values of `StorageReport.producers`. As its volume fills, a broker first throttles producers and then rejects them.
PRODUCERS_FREE: Final = "free"
PRODUCERS_THROTTLED: Final = "throttled"
PRODUCERS_REFUSED: Final = "refused"
# The values of `StorageReport.filled_by`.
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
    """While uploads are overdue, the write time of the oldest record that was waiting when the broker noticed the delay.

    Such a record is *unprotected*, because only the brokers' volumes have it.
    """
    stuck: int = 0
    """The number of partitions led by this broker whose tiering cannot continue until an administrator acts."""
    producers: str = PRODUCERS_FREE
    """Whether the broker accepts, throttles or rejects producers' writes, as one of the `PRODUCERS` constants."""
    failing: str = ""
    """The operations that keep failing although the bucket responds, or empty.

    The broker serves the details over HTTP. When this text changes, the operator requests them at once.
    """
    filled_by: str = ""
    """Why producers are throttled or rejected, as one of the `FILLED_BY` constants.

    Empty if producers are not restricted.
    """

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
            bucket=_string_or_empty(document, "bucket"),
            message=_string_or_empty(document, "message")[:MAX_MESSAGE],
            conditional_writes=document.get("conditionalWrites") is True,
            unreachable_since=_string_or_empty(document, "awaySince"),
            unprotected_since=_string_or_empty(document, "unprotectedSince"),
            # `isinstance` would also accept JSON's `true`, because `bool` is a subclass of `int`.
            stuck=stuck if type(stuck) is int and stuck > 0 else 0,
            producers=_string_or_empty(document, "producers") or PRODUCERS_FREE,
            failing=_string_or_empty(document, "failing")[:MAX_MESSAGE],
            filled_by=_string_or_empty(document, "filledBy")[:MAX_MESSAGE],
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


def _string_or_empty(document: dict[str, Any], key: str) -> str:
    value = document.get(key)
    return value if isinstance(value, str) else ""
