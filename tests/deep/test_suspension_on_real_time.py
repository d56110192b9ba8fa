"""`strandline dev` is restarted while its cluster is suspended, and then wakes it."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.harness import search
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not search.FULL, reason="not in the slice; it needs real time"),
]

CLUSTER = """
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata: {{name: demo}}
spec: {{replicas: 3, suspended: {}}}
"""


def test_a_suspended_cluster_stays_suspended_across_a_restart_and_wakes_with_its_records(tmp_path):
    data_dir = ("--data-dir", tmp_path)
    with DevCluster(tmp_path, brokers=3) as cluster, ThreadPoolExecutor() as pool:
        strandline("topics", "create", "orders", "--server", cluster.bootstrap)
        strandline("produce", "orders", "--server", cluster.bootstrap, stdin="before\n")
        strandline("apply", "-f", "-", *data_dir, stdin=CLUSTER.format("true"))
        wait_for(lambda: "Suspended: all brokers have stopped" in cluster.tail(), cluster.tail)
        cluster.stop()

        restarted = pool.submit(cluster.start)
        wait_for(lambda: "the cluster is suspended" in cluster.tail(), cluster.tail)
        assert [cluster.broker_pid(broker_id) for broker_id in range(3)] == [None] * 3
        strandline("apply", "-f", "-", *data_dir, stdin=CLUSTER.format("false"))
        restarted.result()

        assert len(cluster.bootstrap.split(",")) == 3
        strandline("produce", "orders", "--server", cluster.bootstrap, stdin="after\n")
        assert sorted(strandline("consume", "orders", "--server", cluster.bootstrap).split()) == [
            "after",
            "before",
        ]
