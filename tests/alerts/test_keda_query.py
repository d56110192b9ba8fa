"""The query of the KEDA example, on a real Prometheus that scrapes real brokers with the labels of a PodMonitor."""

import json
import subprocess
import sys
import time
import urllib.parse
from pathlib import Path

import pytest
import yaml
from tests.harness.brokers.flood import flood
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.urls import read_url
from tests.real.waiting import wait_for

pytestmark = pytest.mark.alerts

EXAMPLE = Path(__file__).resolve().parents[2] / "manifests" / "examples" / "autoscaling" / "keda.yaml"
QUERY = yaml.safe_load(EXAMPLE.read_text())["spec"]["triggers"][0]["metadata"]["query"]
# The last two must not count: another Cluster with a similar name, and a Cluster of the same name in another namespace.
PODS = [
    ("default", "elastic-broker-0"),
    ("default", "elastic-broker-1"),
    ("default", "elastic-broker-b-broker-0"),
    ("other", "elastic-broker-0"),
]


def test_the_query_sums_the_load_of_one_cluster(tmp_path, capsys):
    address = f"127.0.0.1:{reserve_ports(1)}"

    def query(expression, at=None):
        parameters = urllib.parse.urlencode({"query": expression, "time": at or time.time()})
        try:
            response = json.loads(read_url(f"http://{address}/api/v1/query?{parameters}"))
        except OSError:
            return []
        return [float(row["value"][1]) for row in response["data"]["result"]]

    with DevCluster(tmp_path / "data", brokers=2) as cluster:
        data_dir = ("--data-dir", str(cluster.data_dir))
        strandline("topics", "create", "clicks", "--partitions", "2", "--replicas", "2", *data_dir)
        brokers = json.loads(strandline("status", "-o", "json", *data_dir))["brokers"]
        targets = [
            {"targets": [brokers[index % 2]["http"]], "labels": {"namespace": namespace, "pod": pod}}
            for index, (namespace, pod) in enumerate(PODS)
        ]
        job = {"job_name": "brokers", "scrape_interval": "2s", "static_configs": targets}
        (tmp_path / "prometheus.yaml").write_text(yaml.safe_dump({"scrape_configs": [job]}))
        command = [
            "prometheus",
            "--config.file=prometheus.yaml",
            "--storage.tsdb.path=tsdb",
            f"--web.listen-address={address}",
        ]
        with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.DEVNULL) as prometheus:
            try:
                wait_for(lambda: query("count(count_over_time(up[5m]) > 2)") == [len(PODS)], interval_s=1)
                # The test is shorter than the example's range, over which Prometheus would average.
                recent = QUERY.replace("[5m]", "[10s]")
                time.sleep(10)
                (idle,) = query(recent)
                with flood(cluster.bootstrap, "clicks", [0, 1]):
                    time.sleep(12)
                    (busy,) = query(recent)
                at = time.time() - 5
                (total,) = query(QUERY, at)
                rate = 'rate(strandline_event_loop_busy_seconds_total{{namespace="{}", pod="{}"}}[5m])'
                parts = [query(rate.format(*pod), at)[0] for pod in PODS]
                assert query(QUERY.replace("elastic", "missing")) == [], "no data is not a load of zero"
            finally:
                prometheus.kill()
    with capsys.disabled():
        sys.stdout.write(f"\nthe query returned {idle:.2f} for two idle brokers and {busy:.2f} under load\n")
    assert total == pytest.approx(parts[0] + parts[1])
    assert min(parts) > 0
    assert 3 * idle < busy < 2.2
