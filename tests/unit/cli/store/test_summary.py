"""What `topics`, `describe` and `status` show of partitions and brokers."""

import io
import time
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest
from rich.console import Console
from tests.harness.cluster.support import offline, partition, partition_set, refs

from strandline_cli.commands import inspect
from strandline_cli.dev import session as dev_session
from strandline_cli.output import format_table
from strandline_cli.store import summary
from strandline_cluster.model import BrokerLease, BrokerPhase, Endpoint, PartitionState
from strandline_cluster.partitions.transitions import request_reassignment, start_reassignment
from strandline_cluster.validation.quantity import format_time

TWO = {"min.insync.replicas": "2"}


@pytest.mark.parametrize(
    ("state", "shown"),
    [
        (partition(0, 1, 2), []),
        (partition(0, 1, 2, isr=refs(0, 1)), ["under-replicated"]),
        (partition(0, 1, 2, isr=refs(0), elr=refs(1)), ["under min.insync.replicas"]),
        (offline(0, 1, 2, isr=refs(0)), ["offline", "under min.insync.replicas"]),
        (request_reassignment(partition(0, 1), [2, 3]), ["waits to move to 2,3"]),
        (start_reassignment(partition(0, 1), [2, 1]), ["moving to 2,1", "waiting for 2"]),
        (replace(start_reassignment(partition(0, 1), [2, 1]), isr=refs(2, 1, 0)), ["moving to 2,1"]),
        (start_reassignment(partition(0, 1, 2), [1, 2]), ["moving to 1,2"]),
    ],
)
def test_the_state_of_a_partition(state: PartitionState, shown: list[str]) -> None:
    part = partition_set(state, config=TWO)
    assert summary.partition_state(part, state) == shown
    (row,) = summary.partition_rows([part])
    assert row[-1] == ", ".join(shown)
    (found,) = summary.partition_objects([part])
    assert (found["partition"], found["state"], found["replicas"]) == (0, shown, list(state.replicas))


def test_the_columns_of_a_partition() -> None:
    part = partition_set(partition(0, 1, 2, isr=refs(0), elr=refs(2)), offline(1), config=TWO)
    table = format_table(summary.PARTITION_COLUMNS, summary.partition_rows([part]))
    assert table.splitlines() == [
        "PARTITION   LEADER   EPOCH   REPLICAS   IN-SYNC   ELIGIBLE   STATE",
        "0           0        3       0,1,2      0         2          under min.insync.replicas",
        "1           none     3       1          1                    offline",
    ]


def test_reassignments_and_topics_without_an_object_are_listed() -> None:
    moving = partition_set(partition(0), start_reassignment(partition(0), [1]))
    hidden = replace(moving, topic_name="gone", deleting=True)
    internal = partition_set(partition(0), name="__consumer_offsets")
    assert summary.reassignments([moving, hidden, internal]) == ["orders-1: moving to 1, waiting for 1"]
    assert summary.without_topic_object([moving, hidden, internal], []) == ["orders"]
    assert summary.without_topic_object([moving, hidden, internal], ["orders"]) == []


LEASE = BrokerLease(
    3,
    "a",
    1,
    {"INTERNAL": Endpoint("h", 1), "PLAINTEXT": Endpoint("h", 2)},
    rack="r",
    state=BrokerPhase.DRAINING,
)


@pytest.mark.parametrize(
    ("incarnation", "supervised", "process", "state"),
    [
        ("a", True, True, "draining"),
        ("a", True, False, "down"),
        ("", True, True, "stopped"),
        ("a", False, False, "stopped"),
    ],
)
def test_the_state_of_a_broker(incarnation: str, *, supervised: bool, process: bool, state: str) -> None:
    row = summary.broker_row(
        replace(LEASE, incarnation=incarnation), 7, supervised=supervised, process=process
    )
    assert row == ("3", state, "h:2", "", "r", "7")


@pytest.mark.parametrize(
    ("process", "state"), [(True, "running, cannot write"), (False, "down")], ids=["runs", "is down"]
)
def test_a_broker_with_an_unwritable_disk_is_shown_as_such(process: bool, state: str) -> None:
    lease = replace(LEASE, state=BrokerPhase.RUNNING, writable=False)
    assert summary.broker_row(lease, 0, supervised=True, process=process)[1] == state


def test_problems_are_named_once() -> None:
    def condition(kind: str, status: str, reason: str) -> dict[str, str]:
        return {"type": kind, "status": status, "reason": reason, "message": f"about {reason}"}

    topic = {
        "kind": "Topic",
        "metadata": {"name": "orders"},
        "spec": {"topicName": "order_events"},
        "status": {
            "conditions": [
                condition("Ready", "False", "PartitionsOffline"),
                condition("Reconciling", "True", "PartitionsOffline"),
                condition("Stalled", "False", "No"),
                condition("PartitionsOffline", "True", "PartitionsOffline"),
                condition("PartitionsUnderReplicated", "True", "PartitionsUnderReplicated"),
            ]
        },
    }
    fine = {
        "kind": "Topic",
        "metadata": {"name": "fine"},
        "status": {
            "conditions": [
                condition("Ready", "True", "Ready"),
                condition("TieringReachable", "True", "BucketAnswers"),
            ]
        },
    }
    late = {
        "kind": "Cluster",
        "metadata": {"name": "dev"},
        "status": {"conditions": [condition("TieringProtected", "False", "UploadsLate")]},
    }
    assert summary.problems([topic, fine, late, {"kind": "Topic", "metadata": {"name": "new"}}]) == [
        "Topic order_events: PartitionsOffline: about PartitionsOffline",
        "Topic order_events: PartitionsUnderReplicated: about PartitionsUnderReplicated",
        "Cluster dev: UploadsLate: about UploadsLate",
    ]


@pytest.mark.parametrize(
    ("conditions", "line"),
    [
        ({}, ""),
        ({"TieringReachable": ("Unknown", "WaitingForBrokers")}, ""),
        (
            {"TieringReachable": ("True", "BucketAnswers"), "TieringProtected": ("True", "UploadsInTime")},
            "bucket: reachable, uploads up to date",
        ),
        (
            {"TieringReachable": ("True", "BucketAnswers"), "TieringProtected": ("False", "RecordsLost")},
            "bucket: reachable, records are lost",
        ),
        (
            {
                "TieringReachable": ("False", "AccessDenied"),
                "TieringProtected": ("False", "UploadsLate"),
                "DiskPressure": ("True", "ProducersThrottled"),
            },
            "bucket: cannot be used (AccessDenied), uploads are late, producers are throttled",
        ),
    ],
)
def test_the_bucket_in_one_line(conditions: dict[str, tuple[str, str]], line: str) -> None:
    listed = [{"type": kind, "status": s, "reason": r} for kind, (s, r) in conditions.items()]
    assert summary.bucket_line({"conditions": listed}) == line


def test_topics_are_shown_in_the_columns_that_the_definition_declares() -> None:
    def topic(name: str, *, ready: str = "True", reason: str = "Ready", **status: Any) -> dict[str, Any]:
        ready_now = {
            "type": "Ready",
            "status": ready,
            "reason": reason,
            "message": f"why {name}",
        }
        metadata = {"name": name, "creationTimestamp": "1970-01-01T00:00:00Z"}
        return {"metadata": metadata, "status": {**status, "conditions": [{"type": "Stalled"}, ready_now]}}

    counts = {"partitions": 2, "underReplicated": 0, "offline": 0}
    objects = [
        topic("b", **counts, size="1.2Gi", unprotected="8Mi", stored="1.1Gi"),
        topic("a", **counts, size="0"),
        topic("c", ready="False", reason="PartitionsOffline", **{**counts, "offline": 1}),
        {"metadata": {"name": "new"}, "spec": {"topicName": "New_one"}},
    ]
    columns, *rows = summary.topic_table(objects, [partition_set(offline(0, 1), name="lost")], 60_000)
    assert columns == (
        "NAME", "READY", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "OFFLINE", "UNPROTECTED", "STORED", "AGE", "SIZE",
        "REASON",
    )  # fmt: skip
    assert rows == [
        ("New_one", "Unknown", "", "", "", "", "", "", "", "", "not reconciled yet"),
        ("a", "True", "2", "", "0", "0", "", "", "60s", "0", ""),
        ("b", "True", "2", "", "0", "0", "8Mi", "1.1Gi", "60s", "1.2Gi", ""),
        ("c", "False", "2", "", "0", "1", "", "", "60s", "", "why c"),
        ("lost", "False", "1", "2", "0", "1", "", "", "", "", summary.RETAINED),
    ]


def test_the_live_table_never_hides_an_unhealthy_topic() -> None:
    def topic(name: str, ready: str) -> SimpleNamespace:
        condition = {
            "type": "Ready",
            "status": ready,
            "reason": "Why",
            "message": f"\x1b spec.config[{name}]",
        }
        return SimpleNamespace(topic_name=name, status={"conditions": [condition], "partitions": 1})

    topics = [topic(f"good-{number:02}", "True") for number in range(25)] + [topic("user_events", "False")]
    retained = [partition_set(offline(0, 1), name="lost"), partition_set(partition(0), name="a-kept-one")]
    view = SimpleNamespace(
        leases={},
        cluster=None,
        state=None,
        topic_objects=lambda: topics,
        partition_sets=lambda: retained,
        rebalances=list,
    )
    console = Console(width=150, record=True, file=io.StringIO())
    console.print(dev_session.render(cast("Any", SimpleNamespace(view=view))))
    shown = console.export_text().splitlines()
    first = shown.index(next(line for line in shown if line.startswith("TOPIC"))) + 1
    assert [line.split()[:2] for line in shown[first : first + 3]] == [
        ["lost", "False"],
        ["user_events", "False"],
        ["a-kept-one", "True"],
    ]
    assert "its Topic object is gone" in shown[first]
    assert r"\x1b spec.config[user_events]" in shown[first + 1]
    assert "and 8 more topics, all ready (strandline topics shows them)" in shown[-1]


@pytest.mark.parametrize(("age_s", "state"), [(0, "running"), (3600, "down")])
def test_a_process_that_does_not_renew_its_lease_is_down(tmp_path, age_s: int, state: str) -> None:
    renew_time = format_time(int(time.time() - age_s) * 1000)
    lease = replace(LEASE, state=BrokerPhase.RUNNING, renew_time=renew_time, lease_duration_ms=600_000)
    layout = SimpleNamespace(pid_file=lambda _: tmp_path)
    assert inspect._broker_row(layout, lease, {}, supervised=True, mark="")[1] == state


def test_a_timestamp_after_the_year_9999_is_shown_as_a_number() -> None:
    assert summary.time_of(253_402_300_799_999) == "9999-12-31T23:59:59Z"
    assert summary.time_of(253_402_300_800_000) == "253402300800000"
