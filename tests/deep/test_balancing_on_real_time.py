"""On `strandline dev`, with all busy leaders on one of three brokers, the measured load evens out by itself.

The load is the busy time of an event loop, which includes waits for a processor. A real flood would make all brokers
equally busy on a machine without spare CPU. Instead, a few requests each keep their leader's loop asleep for a while.
"""

import json
import sys
import time

import pytest
from confluent_kafka.admin import AdminClient
from tests.harness import search
from tests.harness.brokers.flood import assert_stored, flood
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]

WINDOW_S = 10
RECORDS_PER_S = 12
SLOW_LEADERS = f"""
import sys, time

if "broker" in sys.orig_argv:
    from strandline_broker.api.handlers.produce import ProduceHandler
    from strandline_broker.monitoring import load_report

    handle = ProduceHandler.handle

    def handle_slowly(*arguments):
        time.sleep(0.75 / {RECORDS_PER_S})
        return handle(*arguments)

    ProduceHandler.handle = handle_slowly
    load_report._TRANSFER_S = 0.01
"""
MANIFESTS = f"""
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata: {{name: demo}}
spec:
  replicas: 3
  flush: Replicated
  rebalance: Continuous
  config: {{load.imbalance.window.seconds: "{WINDOW_S}", leader.imbalance.check.interval.seconds: "1"}}
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata: {{name: clicks}}
spec: {{clusterRef: {{name: demo}}, partitions: 9, replicas: 3}}
"""


def test_the_load_evens_out_and_no_record_is_lost(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(SLOW_LEADERS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (tmp_path / "manifests").mkdir()
    (tmp_path / "manifests" / "demo.yaml").write_text(MANIFESTS)
    with DevCluster(
        tmp_path / "data", brokers=3, options=("--manifests", str(tmp_path / "manifests"))
    ) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})

        def run(*words):
            return strandline(*words, "--data-dir", str(cluster.data_dir))

        def leaders():
            return {
                index: found.leader
                for index, found in admin.list_topics("clicks", 60).topics["clicks"].partitions.items()
            }

        def finished():
            found = json.loads(run("get", "rebalances", "-o", "json"))["items"]
            return [
                rebalance["status"]
                for rebalance in found
                if rebalance.get("status", {}).get("phase") == "Done"
            ]

        wait_for(lambda: sorted(leaders().values()) == [0, 0, 0, 1, 1, 1, 2, 2, 2])
        busy = [index for index, leader in leaders().items() if leader == 0]
        with flood(cluster.bootstrap, "clicks", busy, pause_s=1 / RECORDS_PER_S) as acknowledged:
            (first,) = wait_for(finished, lambda: run("rebalance"), interval_s=1)
            sys.stdout.write(f"{first['message']}\n{first['load']}\n{first['plan']}\n")
            assert first["toCopy"] == "0 B"
            wait_for(lambda: {leaders()[index] for index in busy} == {0, 1, 2}, interval_s=1)
            time.sleep(1.5 * WINDOW_S)
            preview = run("rebalance")
            sys.stdout.write(preview)
            second = json.loads(run("rebalance", "-o", "json"))["status"]
        assert "LOAD-BEFORE" in preview
        assert second["plan"] == []
        loads = [broker["before"] for broker in second["load"]]
        assert max(loads) < 1.25 * sum(loads) / 3
        assert_stored(cluster.bootstrap, "clicks", acknowledged)
        sys.stdout.write(f"{len(acknowledged):,} acknowledged records were read back\n")
