"""Failures of real clusters fire their alerts within five minutes, and a healthy restore fires none.

Each scenario has a `strandline dev` and a Prometheus of its own, on loopback. The scenarios run side by side.
"""

import contextlib
import json
import signal
import subprocess
import sys
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml
from confluent_kafka import Consumer, Producer
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.servers.moto_server import create_bucket
from tests.real.urls import read_url
from tests.real.waiting import wait_for

pytestmark = pytest.mark.alerts

HERE = Path(__file__).resolve().parent
RULES = HERE.parents[1] / "charts" / "strandline" / "files" / "alerts.yaml"
STRANDLINE = str(Path(sys.executable).with_name("strandline"))
WITHIN_S = 300
INTERVAL = "30s"
"""The default of kube-prometheus-stack for scrapes and for rules."""
RESTORE_S = 190
"""Longer than StrandlineAllBrokersDown waits, plus a scrape and an evaluation."""


@contextlib.contextmanager
def process(*command, log):
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as child:
        try:
            yield child
        finally:
            child.kill()


def is_serving(url):
    with contextlib.suppress(OSError):
        read_url(url, timeout_s=10)
        return True
    return False


class Site(DevCluster):
    """A cluster whose brokers and controllers a Prometheus scrapes."""

    def __init__(self, directory, *options, brokers=1, environment=(), restore_delay_s=0):
        super().__init__(directory / "data", brokers=brokers, options=options)
        self.directory = directory
        self._environment = environment
        self._restore_delay_s = restore_delay_s
        self._operator_port, self._prometheus_port = reserve_ports(1), reserve_ports(1)
        self.start_timeout_s += restore_delay_s

    def command(self):
        supervisor = ("-m", "tests.alerts.supervisor", str(self._operator_port), str(self._restore_delay_s))
        return ["env", *self._environment, sys.executable, *supervisor, *super().command()[1:]]

    def run(self, *words):
        command = [STRANDLINE, *words, "--data-dir", str(self.data_dir)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    @contextlib.contextmanager
    def prometheus(self):
        jobs = [
            {"job_name": "operator", "static_configs": [{"targets": [f"127.0.0.1:{self._operator_port}"]}]},
            {
                "job_name": "brokers",
                "file_sd_configs": [{"files": ["brokers.json"], "refresh_interval": "2s"}],
            },
        ]
        intervals = {"scrape_interval": INTERVAL, "evaluation_interval": INTERVAL}
        config = self.directory / "prometheus.yaml"
        config.write_text(
            yaml.safe_dump({"global": intervals, "rule_files": [str(RULES)], "scrape_configs": jobs})
        )
        address = f"127.0.0.1:{self._prometheus_port}"
        options = (f"--config.file={config}", f"--storage.tsdb.path={self.directory}/tsdb")
        with process(
            "prometheus", *options, f"--web.listen-address={address}", log=self.directory / "prometheus.log"
        ):
            wait_for(lambda: is_serving(f"http://{address}/-/ready"), interval_s=0.5)
            yield

    def scrape_brokers(self):
        """Add the brokers to Prometheus' targets, and wait until it has scraped them and the controllers."""
        targets = [broker["http"] for broker in json.loads(self.run("status", "-o", "json"))["brokers"]]
        (self.directory / "brokers.json").write_text(json.dumps([{"targets": targets}]))
        wait_for(lambda: len(self.query("up == 1")) == len(targets) + 1, interval_s=1)

    def query(self, expression):
        url = f"http://127.0.0.1:{self._prometheus_port}/api/v1/query?query={urllib.parse.quote(expression)}"
        return json.loads(read_url(url))["data"]["result"]

    def alerts(self, states="firing"):
        """Return the alerts that have been in one of these states at any time."""
        found = self.query(f'last_over_time(ALERTS{{alertstate=~"{states}"}}[1h])')
        return sorted({row["metric"]["alertname"] for row in found})

    def produce(self, topic, timeout_s=60, count=1):
        """Send `count` records to each of three partitions, and return whether all were acknowledged in time."""
        producer, errors = Producer({"bootstrap.servers": self.bootstrap, "log_level": 0}), []
        for partition in [0, 1, 2] * count:
            producer.produce(
                topic, b"x", partition=partition, on_delivery=lambda error, _: errors.append(error)
            )
        return producer.flush(timeout_s) == 0 and not any(errors)

    def start_working(self, replicas=1):
        self.run("topics", "create", "orders", "--partitions", "3", "--replicas", str(replicas))
        assert self.produce("orders")

    def expect(self, alert, cause_failure):
        """Cause a failure in a cluster without alerts, and wait for its alert."""
        self.scrape_brokers()
        assert self.alerts() == []
        began = time.monotonic()
        cause_failure()
        while alert not in self.alerts():
            assert time.monotonic() - began < WITHIN_S, f"only {self.alerts('.*')}\n{self.run('status')}"
            time.sleep(2)
        seconds = time.monotonic() - began
        return f"{alert} fired after {seconds:.0f} s; all that fired: {self.alerts()}\n{self.run('status')}"


def bucket_outage(directory):
    endpoint = f"http://127.0.0.1:{(port := reserve_ports(1))}"
    server = (sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port))
    with process(*server, log=directory / "s3.log") as s3:
        wait_for(lambda: is_serving(endpoint), interval_s=0.5)
        create_bucket(endpoint, "records")
        keys = ("AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test")
        site = Site(directory, "--bucket", "s3://records/demo", "--endpoint-url", endpoint, environment=keys)
        with site, site.prometheus():
            site.start_working()
            try:
                return site.expect("StrandlineBucketUnusable", lambda: s3.send_signal(signal.SIGSTOP))
            finally:
                s3.send_signal(signal.SIGCONT)


def hung_disk(directory):
    library, flag = directory / "hang_syncs.so", directory / "hangs"
    subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", "-o", library, HERE / "hang_syncs.c"], check=True)
    environment = (f"LD_PRELOAD={library}", f"HUNG_VOLUME={directory}/data/broker-0/", f"HUNG_FLAG={flag}")
    with Site(directory, brokers=3, environment=environment) as site, site.prometheus():

        def hang():
            flag.touch()
            site.produce("orders", timeout_s=5)

        site.start_working(replicas=3)
        try:
            report = site.expect("StrandlineDiskStalled", hang)
            assert "StrandlinePartitionsOffline" not in site.alerts(), "the other brokers have taken over"
            return report
        finally:
            flag.unlink(missing_ok=True)


def stalled_topic(directory):
    with Site(directory) as site, site.prometheus():
        site.start_working()
        spec = {
            "clusterRef": {
                "name": json.loads(site.run("status", "-o", "json"))["cluster"]["metadata"]["name"]
            }
        }
        topic = {
            "kind": "Topic",
            "metadata": {"name": "wide"},
            "spec": {**spec, "partitions": 1, "replicas": 3},
        }
        (manifest := directory / "topic.yaml").write_text(
            json.dumps({"apiVersion": "strandline.io/v1alpha1", **topic})
        )
        command = [STRANDLINE, "apply", "-f", manifest, "--data-dir", site.data_dir]
        # The command fails, because the Topic does not become ready.
        return site.expect(
            "StrandlineResourceStalled", lambda: subprocess.run(command, capture_output=True, check=False)
        )


def overtaken_consumer(directory):
    with Site(directory) as site, site.prometheus():
        site.start_working()
        settings = {"bootstrap.servers": site.bootstrap, "auto.offset.reset": "earliest", "log_level": 0}
        slow, fast = (Consumer({**settings, "group.id": group}) for group in ("billing", "shipping"))

        def read(consumer, count):
            assert len(consumer.consume(count, timeout=60)) == count
            consumer.commit(asynchronous=False)

        def overtake():
            slow.pause(slow.assignment())
            assert site.produce("orders", count=16)
            read(fast, 48)
            site.run("tier", "flush")  # Retention deletes only uploaded records.
            site.run("topics", "alter", "orders", "-c", "retention.ms=30")
            wait_for(
                lambda: all(
                    slow.get_watermark_offsets(partition)[0] == 17 for partition in slow.assignment()
                ),
                interval_s=1,
            )
            site.run("topics", "alter", "orders", "-c", "retention.ms=3600000")
            assert site.produce("orders")
            slow.resume(slow.assignment())
            for consumer in (slow, fast):
                read(consumer, 3)

        with contextlib.closing(slow), contextlib.closing(fast):
            for consumer in (slow, fast):
                consumer.subscribe(["orders"])
                read(consumer, 3)
            report = site.expect("StrandlineGroupLostRecords", overtake)
            alerts = site.query('ALERTS{alertname="StrandlineGroupLostRecords"}')
            assert [alert["metric"]["group"] for alert in alerts] == ["billing"]
            groups = json.loads(site.run("groups", "-o", "json"))["items"]
            assert [(group["state"], group["lag"], group["lost"]) for group in groups] == [
                ("stable", 0, 48),
                ("stable", 0, 0),
            ]
            return f"{report}\n{site.run('groups')}"


def healthy_restore(directory):
    bucket = ("--bucket", str(directory / "bucket"))
    with Site(directory / "lost", *bucket) as lost:
        lost.start_working()
        lost.run("tier", "flush")
        name = json.loads(lost.run("status", "-o", "json"))["cluster"]["metadata"]["name"]
    spec = {"replicas": 1, "tiering": {"bucket": "records"}, "bootstrap": {"fromBucket": "Required"}}
    cluster = {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Cluster",
        "metadata": {"name": name},
        "spec": spec,
    }
    (manifests := directory / "manifests").mkdir()
    (manifests / "cluster.yaml").write_text(json.dumps(cluster))
    site = Site(directory, *bucket, "--manifests", str(manifests), restore_delay_s=RESTORE_S)
    with site.prometheus(), site:
        site.scrape_brokers()
        assert site.produce("orders")
        # An alert that the end of the restore has made pending either fires or disappears.
        wait_for(lambda: not site.query("ALERTS") or site.alerts(), interval_s=2)
        (samples,) = site.query(f"count_over_time((strandline_operator_live_brokers == 0)[1h:{INTERVAL}])")
        assert int(samples["value"][1]) >= 5, "Prometheus did not see two minutes without brokers"
        assert site.alerts() == []
        return f"no alert fired; {samples['value'][1]} evaluations saw no broker\n{site.run('status')}"


SCENARIOS = (bucket_outage, hung_disk, stalled_topic, overtaken_consumer, healthy_restore)


@pytest.fixture(scope="module")
def outcomes(request, tmp_path_factory):
    selected = [
        item.callspec.params["scenario"] for item in request.session.items if "outcomes" in item.fixturenames
    ]
    with ThreadPoolExecutor(len(SCENARIOS)) as pool:
        yield {
            scenario: pool.submit(scenario, tmp_path_factory.mktemp(scenario.__name__))
            for scenario in selected
        }


def test_promtool_accepts_the_rules():
    subprocess.run(["promtool", "check", "rules", "--lint-fatal", RULES], check=True)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_alerts(outcomes, scenario, capsys):
    report = outcomes[scenario].result()
    with capsys.disabled():
        sys.stdout.write(f"\n{scenario.__name__}: {report}\n")
