"""The condition DiskPressure blames the bucket only if the bucket is the cause."""

from dataclasses import replace

import pytest

from strandline_cluster.model import StorageReport
from strandline_operator.controller.status.pressure_cause import explain_pressure

HEALTHY = StorageReport(bucket="Ready")
UNREACHABLE = StorageReport(bucket="Unavailable")


@pytest.mark.parametrize(
    ("filled_by", "other_broker", "expected"),
    [
        ("backlog", UNREACHABLE, "records cannot be uploaded to the bucket"),
        ("backlog", replace(HEALTHY, failing="delete,put"), "records cannot be uploaded to the bucket"),
        ("backlog", replace(HEALTHY, failing="delete"), "records arrive faster than they are uploaded"),
        ("backlog", HEALTHY, "records arrive faster than they are uploaded"),
        ("backlog", replace(HEALTHY, stuck=1), "the uploads of some partitions have stopped"),
        ("transactions", HEALTHY, "open transactions"),
        ("local", UNREACHABLE, "volumes are filling with data that uploads do not free"),
        # A broker of an earlier version reports no cause.
        ("", UNREACHABLE, "records cannot be uploaded to the bucket"),
        ("", HEALTHY, "volumes are almost full"),
    ],
)
def test_the_cause(filled_by: str, other_broker: StorageReport, expected: str) -> None:
    annotation = replace(HEALTHY, producers="throttled", filled_by=filled_by).to_annotation()
    cause = explain_pressure({0: StorageReport.parse(annotation), 1: other_broker}, are_uploads_failing=False)
    assert cause.startswith(expected)
    assert ("bucket" in cause) == ("bucket" in expected)


def test_each_cause_is_named_once() -> None:
    reports = {
        broker_id: replace(HEALTHY, producers="refused", filled_by=filled_by)
        for broker_id, filled_by in enumerate(("backlog", "transactions", "backlog"))
    }
    first, second = explain_pressure(reports, are_uploads_failing=True).split("; and because ")
    assert first.startswith("the uploads of some partitions have stopped")
    assert second.startswith("open transactions")
