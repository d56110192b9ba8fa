"""The Cluster's status reports the health of the bucket, and Events report its changes."""

from pathlib import Path

import pytest
from tests.harness.brokers.in_process import eventually
from tests.harness.brokers.trio import Trio, trio
from tests.harness.tiered.tiered_trio import Away, started, write
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.tiering import bucket_watch
from strandline_cluster.model import CLUSTER
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.runtime import loop

Shown = dict[str, tuple[str, str, str]]


async def conditions(three: Trio) -> Shown:
    """Return (status, reason, message) of the Cluster's conditions by type."""
    cluster = await three.made.store.get(CLUSTER, "test")
    listed = (cluster.get("status") or {}).get("conditions") or ()
    return {one["type"]: (one["status"], one["reason"], one["message"]) for one in listed}


async def with_tiering(three: Trio) -> None:
    cluster = await three.made.store.get(CLUSTER, "test")
    await three.made.store.patch_if(
        CLUSTER,
        "test",
        uid=cluster["metadata"]["uid"],
        tests=[],
        operations=[{"op": "add", "path": "/spec/tiering", "value": {"bucket": "b"}}],
    )


def test_the_status_reports_a_bucket_outage_and_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket_watch, "POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(bucket_watch, "QUIET_S", 0.2)
    # Which brokers are named changes no condition, and would wait ten seconds.
    monkeypatch.setattr(loop, "STATUS_INTERVAL_S", 0.05)

    async def scenario() -> None:
        bucket = FaultyStore(MemoryStore())
        async with trio(tmp_path, bucket=bucket) as three:
            notices: list[Notice] = []
            three.made.controller._writer._notify = notices.append
            await eventually(lambda: conditions(three), lambda shown: shown.get("Ready", ("",))[0] == "True")
            assert "TieringReachable" not in await conditions(three), "the Cluster has no tiering"
            await with_tiering(three)
            await started(three)
            await write(three, 0, 30)
            shown = await eventually(
                lambda: conditions(three),
                lambda shown: "brokers 0, 1 and 2" in shown.get("TieringReachable", ("", "", ""))[2],
            )
            assert shown["TieringReachable"][:2] == ("True", "BucketAnswers")
            assert "honours conditional writes" in shown["TieringReachable"][2]
            assert shown["TieringProtected"][:2] == ("True", "UploadsInTime")
            bucket.plan = Away()
            shown = await eventually(
                lambda: conditions(three),
                lambda shown: (
                    shown["TieringReachable"][0] == "False"
                    and "brokers 0, 1 and 2 cannot use the bucket since" in shown["TieringReachable"][2]
                ),
            )
            assert shown["TieringReachable"][1] == "Unavailable"
            assert shown["Ready"][0] == "True", "what is here is served"
            await write(three, 30, 60)
            bucket.plan = None
            await eventually(lambda: conditions(three), lambda shown: shown["TieringReachable"][0] == "True")
            assert [(one.reason, one.warning) for one in notices if one.reason.startswith("Bucket")] == [
                ("BucketUnreachable", True),
                ("BucketReachable", False),
            ]

    run_on_virtual_time(scenario())
