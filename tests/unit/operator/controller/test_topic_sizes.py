"""The sizes that leaders report are aggregated into the columns of Topics and Clusters."""

from fractions import Fraction
from typing import Any
from uuid import UUID

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tests.harness.cluster.support import partition_set

from strandline_broker.replica.transaction_watch import HangingTransaction
from strandline_cluster.model import (
    API_VERSION,
    CLUSTER,
    NO_LEADER,
    Cluster,
    PartitionState,
    ReplicaRef,
    StorageReport,
)
from strandline_cluster.reports.reasons import Reason
from strandline_operator.controller.runtime.tier_poller import combine_problems, combine_sizes
from strandline_operator.controller.status.bucket_conditions import (
    PROTECTED,
    bucket_findings,
    bucket_notices,
    topic_problems,
)
from strandline_operator.controller.status.conditions import Finding, conditions
from strandline_operator.controller.status.topic_sizes import (
    HANGING,
    BucketTotal,
    SizeReport,
    TierProblem,
    TopicBytes,
    next_power,
    parse_size_reports,
    topic_columns,
    two_digits,
)
from strandline_operator.controller.world import TopicSets, World

A = UUID(int=1)


def topic(*leaders: int) -> TopicSets:
    states = [
        PartitionState(replicas=(leader,), isr=(ReplicaRef(leader, 1),), leader=leader, partition_epoch=1)
        for leader in leaders
    ]
    return TopicSets(A, (partition_set(*states),), 0)


def says(partitions: int, stored: int, unprotected: int) -> dict[UUID, SizeReport]:
    return {A: SizeReport(partitions, TopicBytes(stored + unprotected, unprotected, stored))}


def untiered(partitions: int, size: int) -> dict[UUID, SizeReport]:
    return {A: SizeReport(partitions, TopicBytes(size))}


SEVEN = TopicBytes(7, 7, 7)
FORMER = {A: SEVEN}


@pytest.mark.parametrize(
    ("leaders", "answers", "found"),
    [
        ((0, 1), {0: says(1, 10, 1), 1: says(1, 20, 2)}, TopicBytes(33, 3, 30)),
        ((0, 1), {0: says(1, 10, 1), 1: says(1, 20, 2), 2: {}}, TopicBytes(33, 3, 30)),
        # Half of it is not known: a broker does not answer, has not loaded its part, or the leader has just changed.
        ((0, 1), {0: says(1, 10, 1)}, SEVEN),
        ((0, 1), {0: says(1, 10, 1), 1: says(0, 0, 0)}, SEVEN),
        ((0, 1), {0: says(2, 10, 1), 1: says(1, 20, 2)}, SEVEN),
        ((0, 1), {0: {}}, SEVEN),
        ((0, NO_LEADER), {0: {}}, SEVEN),
        ((0, 1), {}, SEVEN),
        ((0, 1), {0: untiered(1, 10), 1: untiered(1, 20)}, TopicBytes(30)),
        ((0, 1), {0: untiered(1, 10), 1: {}}, SEVEN),
        # All leaders respond, but have not yet learned that they lead.
        ((0, 1), {0: {}, 1: {}}, SEVEN),
        ((0, 1), {0: says(1, 10, 1), 1: untiered(1, 20)}, TopicBytes(31)),
    ],
)
def test_a_topic_is_the_sum_of_its_leaders(
    leaders: tuple[int, ...], answers: dict[int, Any], found: TopicBytes
) -> None:
    assert combine_sizes(FORMER, answers, [topic(*leaders)]) == {A: found}


def test_unknown_sizes_are_omitted_and_deleted_topics_are_dropped() -> None:
    assert combine_sizes({}, {0: says(1, 10, 1)}, [topic(0, 1)]) == {}
    assert combine_sizes(FORMER, {0: {}}, []) == {}


@pytest.mark.parametrize(
    ("figures", "columns"),
    [
        ({}, {"size": "2.0Ki", "unprotected": "1Ki", "stored": "1.0Ki"}),
        ({A: TopicBytes(5 << 20)}, {"size": "5.0Mi"}),
        (
            {A: TopicBytes(4 << 30, 5 << 20, 3 << 30)},
            {"size": "4.0Gi", "unprotected": "8Mi", "stored": "3.0Gi"},
        ),
        ({A: TopicBytes(0, 0, 0)}, {"size": "0", "unprotected": "0", "stored": "0"}),
    ],
)
def test_columns_stay_as_they_are_until_more_is_known(figures: Any, columns: dict[str, str]) -> None:
    shown = {"size": "2.0Ki", "unprotected": "1Ki", "stored": "1.0Ki", "topics": 3}
    assert topic_columns(figures, A, shown, tiering=True) == columns
    alone = {name: text for name, text in columns.items() if name == "size"}
    assert topic_columns(figures, A, shown, tiering=False) == alone


def test_a_cluster_is_the_sum_of_its_topics() -> None:
    tiered, shown = TopicBytes(1 << 30, 1 << 20, 1 << 30), {"stored": "1.0Ki"}
    bucket = BucketTotal()
    bucket.put("plain", [TopicBytes(5)])
    assert bucket.columns(shown) == {}
    bucket.put("a", [tiered])
    bucket.put("b", [tiered])
    assert bucket.columns(shown) == {"unprotected": "2Mi", "stored": "2.0Gi"}
    bucket.put("new", [None])
    assert bucket.columns(shown) == shown
    bucket.put("new", [])
    bucket.put("b", [])
    assert bucket.columns(shown) == {"unprotected": "1Mi", "stored": "1.0Gi"}


@pytest.mark.parametrize(
    ("byte_count", "stored", "unprotected"),
    [
        (0, "0", "0"),
        (1, "1.0Ki", "1Ki"),
        (1024, "1.0Ki", "1Ki"),
        (1025, "1.0Ki", "2Ki"),
        (10_180, "9.9Ki", "16Ki"),
        (10_200, "10Ki", "16Ki"),
        (145 * 1024, "140Ki", "256Ki"),
        (994 * 1024, "990Ki", "1Mi"),
        (996 * 1024, "1.0Mi", "1Mi"),
        (3 << 40, "3.0Ti", "4Ti"),
        (7 << 60, "7.0Ei", "8Ei"),
        (3 << 71, "6100Ei", "8192Ei"),
    ],
)
def test_bytes_are_rounded(byte_count: int, stored: str, unprotected: str) -> None:
    assert two_digits(byte_count) == stored
    assert next_power(byte_count) == unprotected


UNITS = {"Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}


@example((1 << 56) + 1)
@given(st.integers(1024, 1 << 63))
def test_rounding_is_small_and_never_hides_what_is_unprotected(byte_count: int) -> None:
    def value(text: str) -> Fraction:
        return Fraction(text[:-2]) * 2 ** UNITS[text[-2:]]

    assert abs(value(two_digits(byte_count)) / byte_count - 1) <= 0.051
    assert byte_count <= value(next_power(byte_count)) < 2 * byte_count


@pytest.mark.parametrize(
    "document",
    [
        None,
        [],
        {"topics": 3},
        {"topics": ["x"]},
        {"topics": [{"topicId": "x", "partitions": 1, "storedBytes": 1, "unprotectedBytes": 1}]},
        {"topics": [{"topicId": str(A), "partitions": 1, "storedBytes": -1, "unprotectedBytes": 1}]},
        {"topics": [{"topicId": str(A), "partitions": True, "storedBytes": 1, "unprotectedBytes": 1}]},
        {"topics": [{"topicId": str(A), "storedBytes": 1, "unprotectedBytes": 1}]},
        {"topics": [{"topicId": str(A), "partitions": None, "storedBytes": 1, "unprotectedBytes": 1}]},
        {"topics": [], "untiered": [{"topicId": str(A), "partitions": 1, "sizeBytes": "1"}]},
    ],
)
def test_an_invalid_response_is_rejected(document: Any) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_size_reports(document)


LOST = TierProblem(0, "Lost", 0, 500, "a/topics/t/0/0-1.seg and 3 more is gone")
STUCK = TierProblem(1, "Stuck", 0, 700, "the local log begins at 700")


def test_lost_records_stay_in_the_status_until_the_leader_clears_them() -> None:
    said = {"partitions": 1, "storedBytes": 1, "unprotectedBytes": 1, "topicId": str(A)}
    row = dict(zip(("partition", "kind", "startOffset", "endOffset", "message"), LOST, strict=True))
    answers = {0: parse_size_reports({"topics": [{**said, "troubles": [row]}]}), 1: says(1, 1, 1)}
    found = combine_problems({}, answers, [topic(0, 1)])
    assert found == {A: (LOST,)}
    assert combine_problems({A: (LOST, STUCK)}, {0: answers[0]}, [topic(0, 1)]) == {A: (LOST, STUCK)}
    assert combine_problems(found, {0: says(1, 1, 1), 1: says(1, 1, 1)}, [topic(0, 1)]) == {}
    with pytest.raises(ValueError, match="offsets"):
        parse_size_reports({"topics": [{**said, "troubles": [{**row, "endOffset": "many"}]}]})


def test_a_topic_names_partition_offsets_object_and_the_way_out() -> None:
    told = conditions(
        topic_problems("logs", [LOST, STUCK]),
        ready_message="every partition has a leader",
        generation=1,
        previous=(),
        now_ms=0,
    )
    by_type = {one["type"]: one for one in told}
    assert (by_type["Ready"]["status"], by_type["Ready"]["reason"]) == ("True", "RecordsLost")
    lost, stuck = by_type["RecordsLost"]["message"], by_type["TieringStuck"]["message"]
    assert lost in by_type["Ready"]["message"]
    for words in (
        "records 0 to 499 of partition 0",
        LOST.message,
        "delete-records logs --partition 0 --before 500",
    ):
        assert words in lost
    assert "--before 700" in stuck


def test_a_topic_says_how_to_abort_a_transaction_that_hangs() -> None:
    advice = HangingTransaction("orders", A, 3, 7, 55, 90, 1000.0).advice
    (told,) = topic_problems("logs", [TierProblem(3, HANGING, 55, 90, advice)])
    assert told.reason == Reason.TRANSACTION_HANGS
    assert "producer 7" in told.message
    assert "abort --server HOST:9092 --topic orders --partition 3 --start-offset 55" in told.message


def test_a_new_user_learns_that_uploads_will_begin_and_when_they_did() -> None:
    cluster = Cluster.from_object(
        {
            "apiVersion": API_VERSION,
            "kind": CLUSTER,
            "metadata": {"name": "c"},
            "spec": {"tiering": {"bucket": "b"}},
        }
    )

    def finding(stored: int) -> Finding:
        world = World("c", 0, cluster, storage={0: StorageReport(bucket="Ready")})
        findings = bucket_findings(world, TopicBytes(None, 500, stored))
        return next(one for one in findings if one.kind == PROTECTED)

    waiting, begun = finding(0), finding(7)
    assert (waiting.reason, waiting.holds) == ("UploadsPending", True)
    assert "ten minutes" in waiting.message
    shown = [{"type": PROTECTED, "status": "True", "reason": waiting.reason}]
    assert not bucket_notices("c", shown, [waiting])
    (event,) = bucket_notices("c", shown, [begun])
    assert (event.reason, event.warning) == ("RecordsProtected", False)
