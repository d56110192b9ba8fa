"""`strandline perf` and the brokers' headroom on one real broker. No test depends on how fast it is."""

import contextlib
import json
import re
import signal
import subprocess
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

import pytest
import yaml
from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.harness.manual.pages import ROOT
from tests.real.dev_cluster import FAULTS_MARKER, DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

from strandline_cli.commands import perf as perf_command
from strandline_cli.perf import trial
from strandline_cli.perf.clients import KafkaClients

SHORT = ("--rate=100", "--duration=1", "--p99=30s", "--partitions=2")
MANIFESTS = """
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata: {name: dev}
spec:
  replicas: 1
  config: {offsets.topic.num.partitions: "3", transaction.state.log.num.partitions: "3"}
  authorization: {type: simple, superUsers: [ANONYMOUS]}
  tenants: [{namespace: shop, limits: {retentionMs: 3600000, partitions: 3}}]
---
apiVersion: strandline.io/v1alpha1
kind: User
metadata: {name: tools, namespace: shop}
spec:
  clusterRef: {name: dev, namespace: default}
  username: shop.tools
  authentication: {type: scram-sha-512}
  access: Tenant
---
apiVersion: strandline.io/v1alpha1
kind: User
metadata: {name: limited}
spec:
  clusterRef: {name: dev}
  authentication: {type: scram-sha-512}
  quotas: {producerByteRate: 10000}
  authorization:
    type: simple
    acls:
      - {resource: {type: topic, name: own., patternType: prefix}, operations: [Create, Write, Read, Delete]}
      - {resource: {type: topic, name: kept., patternType: prefix}, operations: [Create, Write, Read]}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = ("--listener", f"SASL_PLAINTEXT://localhost:{reserve_ports()}")
    with DevCluster(tmp_path_factory.mktemp("perf") / "data", options=options) as running:
        (running.data_dir / FAULTS_MARKER).touch()
        strandline("apply", "--data-dir", running.data_dir, "-f", "-", stdin=MANIFESTS)
        for user, topic in (("shop_tools", "shop.orders"), ("limited", "own.orders")):
            words = ("topics", "create", topic, login(running, user))
            wait_for(lambda words=words: invoke(*words).exit_code == 0)
        yield running


@pytest.fixture
def server(cluster):
    """The option that selects the cluster. After the test, the cluster must have the same topics as before."""
    option = f"--server={cluster.bootstrap}"
    before = strandline("topics", "-o", "name", option)
    yield option
    assert strandline("topics", "-o", "name", option) == before


def login(cluster: DevCluster, user: str) -> str:
    return f"--properties={cluster.data_dir}/users/{user}.properties"


@contextlib.contextmanager
def started(*words: str):
    with subprocess.Popen(
        [PROGRAM, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def await_line(process: subprocess.Popen[str], text: str) -> str:
    return next(line for line in process.stderr if text in line)


@contextlib.contextmanager
def paused(cluster: DevCluster):
    cluster.signal_broker(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.signal_broker(signal.SIGCONT)


def test_every_record_arrives(server):
    report = json.loads(strandline("perf", *SHORT, "--producers=2", "-X", "acks=1", "-o", "json", server))
    assert (report["sustainedRate"], report["replicas"]) == (100, 1)
    assert report["trials"][0]["records"]["received"] == 100
    assert report["trials"][0]["writeP99Ms"] > 0


def test_a_search_ends_at_its_bytes(server):
    words = ("--duration=1 second", "--p99=30s", "--record-size=100 kB", "--max-bytes=6MB", "-o", "json")
    result = invoke("perf", *words, server)
    assert result.exit_code == 0
    assert result.stderr.index("10 records/s: ok, p50") < result.stderr.index("40 records/s:")
    report = json.loads(result.stdout)
    assert (report["sustainedRate"], report["limitedBy"]) == (40, "max-bytes")


def test_a_tenant_runs_the_job_under_its_prefix(cluster, server):
    job = yaml.safe_load((ROOT / "manifests/perf-job.yaml").read_text())
    words = (*job["spec"]["template"]["spec"]["containers"][0]["args"], *SHORT, login(cluster, "shop_tools"))
    assert 'such as "shop."; --prefix sets' in invoke(*words).stderr
    assert strandline(*words, "--prefix=shop.").splitlines()[1].endswith(" ok")


def test_runs_do_not_use_up_a_tenants_limits(cluster, server):
    user = login(cluster, "shop_tools")
    for _ in range(3):
        strandline("perf", *SHORT, "--prefix=shop.", user)


def test_a_quota_is_named_as_the_limit(cluster, server):
    words = (*SHORT, "--record-size=1400", "--prefix=own.", "-o", "json", login(cluster, "limited"))
    result = invoke("perf", *words)
    assert (result.exit_code, json.loads(result.stdout)["limitedBy"]) == (1, "quota")


def test_nothing_is_written_to_a_topic_that_the_user_cannot_delete(cluster, server):
    result = invoke("perf", *SHORT, "--prefix=kept.", login(cluster, "limited"))
    assert "needs the permission Delete" in result.stderr
    topic = re.search(r"strandline topics delete (\S+)", result.stderr)[1]
    assert strandline("consume", topic, "--from=beginning", server) == ""
    strandline("topics", "delete", topic, server)


def test_an_existing_topic_is_left_alone(server, monkeypatch):
    monkeypatch.setattr(perf_command, "new_topic_name", lambda _: "own.orders")
    assert "was not created" in invoke("perf", *SHORT, server).stderr


def test_a_record_that_the_consumer_passes_without_seeing_it_is_lost(server, monkeypatch):
    receive, is_drained = KafkaClients.receive, KafkaClients.is_drained
    monkeypatch.setattr(KafkaClients, "receive", lambda *args: [id_ for id_ in receive(*args) if id_ != 50])
    monkeypatch.setattr(trial.Trial, "_is_draining", property(lambda self: not is_drained(self._clients)))
    result = invoke("perf", *SHORT, server)
    assert result.exit_code == 1
    assert "lost 1 acknowledged record;" in result.stderr


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--rate=100k/s --duration=10min", "raise --max-bytes"),
        ("--rate=10MB/s", "give records per second"),
        ("--record-size=4", "from 8B to 64MiB"),
        ("--replicas=3", "was not created"),
        ("--record-size=5k -c max.message.bytes=2000", "raise max.message.bytes"),
    ],
)
def test_a_load_that_cannot_run_names_the_cause(server, words, message):
    result = invoke("perf", *SHORT, *words.split(), server)
    assert result.exit_code
    assert message in result.stderr


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_prints_the_results_and_removes_the_topic(server, number):
    with started("perf", *SHORT, "--duration=1h", "-o", "json", server) as process:
        await_line(process, "records/s:")
        process.send_signal(number)
        assert json.load(process.stdout)["trials"][0]["result"] == "interrupted"
        assert process.wait() == 1


def test_a_second_interrupt_does_not_wait_for_the_cluster(cluster, server):
    with started("perf", *SHORT, "--duration=1h", server) as process:
        await_line(process, "records/s:")
        with paused(cluster):
            process.send_signal(signal.SIGINT)
            topic = await_line(process, "strandline topics delete").split()[-1]
            process.send_signal(signal.SIGINT)
            assert process.wait() == -signal.SIGINT
    # The command may have sent its own request before the second signal, so either deletion can come first.
    invoke("topics", "delete", topic, server)
    wait_for(lambda: topic not in strandline("topics", "list", server))


@pytest.mark.parametrize("command", ["status", "brokers"])
def test_headroom_comes_from_both_sources_and_is_never_old(cluster, server, command):
    def broker(option: str) -> dict:
        document = json.loads(strandline(command, "-o", "json", option))
        return document["brokers" if command == "status" else "items"][0]

    def has_values(option: str) -> bool:
        strandline("produce", "own.orders", server, stdin="synced\n")
        values = broker(option)
        return bool(values["busyShare"] and values["syncMs"])

    local = f"--data-dir={cluster.data_dir}"
    wait_for(lambda: has_values(local) and has_values(server))
    assert broker(login(cluster, "shop_tools"))["busyShare"] is None
    with paused(cluster):
        assert re.search(r"BUSY +SYNC\n0 .* - +-\n", strandline(command, local))


def test_the_console_shows_headroom_without_an_http_port(server):
    with started("console", "--port=0", server) as process:
        url = urlsplit(re.search(r"http://\S+", process.stdout.readline())[0])
        headers = {"Authorization": f"Bearer {url.fragment.removeprefix('token=')}"}

        def busy_share() -> float | None:
            with urlopen(Request(f"http://{url.netloc}/v1/overview", headers=headers)) as response:
                overview = json.load(response)
            assert overview["status"] == "none"
            return overview["brokers"][0].get("busyShare")

        wait_for(busy_share)


def test_the_partitions_of_the_status_add_up_to_the_leaders(cluster, server):
    for option in (server, f"--data-dir={cluster.data_dir}"):
        assert ", 2 partitions, 3 internal partitions, " in strandline("status", option)
        assert int(json.loads(strandline("status", "-o", "json", option))["brokers"][0]["leads"]) == 5


def test_a_producer_without_retries_can_be_measured(server):
    result = invoke("perf", *SHORT, "-X", "retries=0", server)
    assert result.exit_code == 0
    assert "using librdkafka's producer" in result.stderr
