"""The page at `/` and its data."""

import re
from pathlib import Path

import pytest

from strandline_broker.monitoring import assets
from strandline_broker.monitoring.group_lag import GroupLag
from strandline_broker.monitoring.overview import (
    Share,
    TopicShare,
    problems,
    topic_totals,
)
from strandline_cluster.reports.reasons import ADVICE, Reason

MANUAL = Path(__file__).resolve().parents[4] / "docs" / "operations.md"


def condition(kind: str, holds: str, reason: str) -> dict[str, str]:
    return {"type": kind, "status": holds, "reason": reason, "message": f"about {reason}"}


def test_every_condition_has_a_next_step() -> None:
    described = MANUAL.read_text(encoding="utf-8").partition("## Conditions\n")[2].partition("\n## ")[0]
    headings = {line.split()[0] for line in re.findall(r"^### (.+)$", described, re.MULTILINE)}
    assert len(headings) > 10
    assert headings | {reason.value for reason in Reason} - {"Ready"} <= ADVICE.keys()


def test_a_problem_is_reported_once() -> None:
    found = problems(
        "Topic t",
        {
            "conditions": [
                condition("Ready", "False", "PartitionsOffline"),
                condition("Reconciling", "True", "PartitionsOffline"),
                condition("PartitionsOffline", "True", "PartitionsOffline"),
                condition("TieringReachable", "False", "AccessDenied"),
                condition("TieringProtected", "True", "UploadsInTime"),
            ]
        },
    )
    assert [(one["reason"], one["message"], bool(one["step"])) for one in found] == [
        ("PartitionsOffline", "about PartitionsOffline", True),
        ("TieringReachable", "about AccessDenied", True),
    ]
    assert not list(problems("Topic t", {}))


def test_unknown_fields_from_a_newer_broker_are_ignored() -> None:
    share = Share((100, 40), {'<b>"t': TopicShare(1, 2, 3, 4, 5)}, [GroupLag("g", "t", 7, "consumer")], 2)
    told = share.to_json()
    assert Share.from_json(told) == share
    newer = told.replace(b"[1,2,3,4,5]", b"[1,2,3,4,5,6]").replace(
        b'"consumer",0,0]', b'"consumer",0,0,"new"]'
    )
    assert newer != told
    assert Share.from_json(newer.replace(b'{"disk"', b'{"new":1,"disk"')) == share


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"{}", b'{"disk":[1,"x"],"topics":{},"lags":[],"lagsLeftOut":0}']
)
def test_an_invalid_share_is_rejected(body: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        Share.from_json(body)


def test_the_front_end_loads_nothing_from_elsewhere_and_parses_no_html() -> None:
    text = "".join(path.read_text("utf-8") for path in assets.ROOT.rglob("*.*"))
    assert set(re.findall(r"https?://[^\"' ]+", text)) == {"http://www.w3.org/2000/svg"}
    assert not re.search(r"innerHTML|outerHTML|insertAdjacent|DOMParser|document\.write|eval\(", text)
    policy = assets.HEADERS["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; ")
    assert "unsafe" not in policy


@pytest.mark.parametrize(
    ("leaders", "hosts", "not_loaded", "unknown"),
    [
        ([0], [0], (), set()),
        ([0], [0, 1], (), {"volumeBytes"}),
        ([0], [0], ("t",), {"bucketBytes", "unprotectedBytes"}),
        ([0, -1], [0], (), {"bucketBytes", "unprotectedBytes"}),
        ([0, 1], [0, 1], (), {"volumeBytes", "bucketBytes", "unprotectedBytes", "received", "sent"}),
    ],
)
def test_a_total_that_lacks_a_part_is_unknown(leaders, hosts, not_loaded, unknown) -> None:
    share = Share(topics={"t": TopicShare(1, 2, 3, 4, 5)}, not_loaded=frozenset(not_loaded))
    totals = topic_totals("t", leaders, hosts, {0: Share.from_json(share.to_json())})
    assert {name for name, value in totals.items() if value is None} == unknown
