"""Explains why brokers throttle or reject producers, for the condition `DiskPressure`.

Each broker reports what fills its volume. The bucket is named as the cause only if a volume is filling with records that
wait for their upload, and some broker cannot use the bucket. That broker may be another one, because only leaders upload.
"""

from typing import TYPE_CHECKING, Final

from strandline_cluster.model.storage_report import (
    BUCKET_READY,
    FILLED_BY_BACKLOG,
    FILLED_BY_LOCAL_DATA,
    FILLED_BY_TRANSACTIONS,
    PRODUCERS_FREE,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline_cluster.model import StorageReport

_BUCKET_UNUSABLE: Final = "records cannot be uploaded to the bucket: see TieringReachable"
_UPLOADS_STOPPED: Final = "the uploads of some partitions have stopped: see TieringProtected"
_UPLOADS_SLOW: Final = (
    "records arrive faster than they are uploaded: raise tiering_uploads_max or tiering_upload_max_bytes_per_second, "
    "or increase spec.storage.size"
)
_TRANSACTIONS: Final = (
    "open transactions keep records from being uploaded: find them with `strandline transactions` and end them, "
    "or increase spec.storage.size"
)
_LOCAL_DATA: Final = (
    "volumes are filling with data that uploads do not free, such as compacted or untiered topics: "
    "lower a retention, delete a topic, or increase spec.storage.size"
)
_UNKNOWN: Final = "volumes are almost full: lower a retention, delete a topic, or increase spec.storage.size"


def explain_pressure(reports: Mapping[int, StorageReport], *, are_uploads_failing: bool) -> str:
    """Return each cause with its remedy.

    `reports` has the reports of all brokers by id. `are_uploads_failing` is whether a broker lists that as a problem.
    """
    causes = [
        _cause(report.filled_by, reports.values(), are_uploads_failing=are_uploads_failing)
        for _, report in sorted(reports.items())
        if report.producers != PRODUCERS_FREE
    ]
    return "; and because ".join(dict.fromkeys(causes))


def _cause(filled_by: str, reports: Collection[StorageReport], *, are_uploads_failing: bool) -> str:
    """Return the cause and the remedy for one broker, given what it reports as filling its volume.

    Local data and open transactions are causes in themselves. In the other cases an upload may free the space, so the
    `reports` of all brokers are searched for a reason why uploads do not keep up.
    """
    if filled_by == FILLED_BY_LOCAL_DATA:
        return _LOCAL_DATA
    if filled_by == FILLED_BY_TRANSACTIONS:
        return _TRANSACTIONS
    if any(_cannot_upload(report) for report in reports):
        return _BUCKET_UNUSABLE
    if are_uploads_failing or any(report.stuck for report in reports):
        return _UPLOADS_STOPPED
    return _UPLOADS_SLOW if filled_by == FILLED_BY_BACKLOG else _UNKNOWN


def _cannot_upload(report: StorageReport) -> bool:
    """Return whether the bucket fails the requests that an upload needs. Failing deletions delay no upload."""
    if report.bucket not in ("", BUCKET_READY):
        return True
    failing_operations = report.failing.split(",")
    return "put" in failing_operations or "list" in failing_operations
