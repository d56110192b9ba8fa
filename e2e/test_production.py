"""The installation guide's production cluster serves an application through renewals, a scale-up and an expiry.

The tests share the Cluster, and run in this order. They take about three lifetimes of a certificate.
"""

import base64
import json
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from e2e import operators
from e2e.environment import CHART, ROOT
from e2e.installation import CLIENT_POD, RELEASE, SHORT_ADDRESS_WAIT, in_client, remove_namespace
from e2e.java import JAVA, build_program
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import DEPLOYMENT, SYSTEM
from e2e.production import APPLICATION, CLUSTER, HOME, TENANT, WORKING_S, follow_guide, start_application

pytestmark = pytest.mark.e2e


@dataclass(frozen=True, slots=True)
class Production:
    """The running Cluster. `first_pods` are its `pods` when it became ready."""

    kube: Kube
    lifetime_s: int
    first_pods: set[str]

    def cluster(self) -> Any:
        return self.kube.custom(HOME, "clusters", CLUSTER)

    def librdkafka(self, *arguments: str) -> Any:
        return json.loads(in_client(self.kube, TENANT, *APPLICATION, *arguments))

    def java(self, *arguments: str) -> None:
        in_client(self.kube, TENANT, *JAVA, "Application", *arguments)

    def metrics(self, broker_id: int = 0) -> str:
        return self.kube.get_from_broker(HOME, f"{CLUSTER}-broker-{broker_id}", "/metrics")

    def reports(self, reason: str, broker_id: int = 0) -> bool:
        return bool(re.search(rf'strandline_problems{{reason="{reason}".*}} 1', self.metrics(broker_id)))


def _pods(kube: Kube) -> set[str]:
    """Return the ids of the ready brokers' containers, which change with any restart."""
    pods = kube.core.list_namespaced_pod(HOME, label_selector="app.kubernetes.io/component=broker").items
    return {
        status.container_id for pod in pods for status in pod.status.container_statuses or () if status.ready
    }


def _shortest_lifetime_s(kube: Kube) -> int:
    """Return a lifetime whose last third suffices for a kubelet to update a Secret, and for a broker to load it."""
    node = kube.core.list_node().items[0].metadata.name
    config = json.loads(kube.kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/configz"))
    parts = re.findall(r"(\d+)([ms])", config["kubeletconfig"]["syncFrequency"])
    sync_s = sum(int(number) * (60 if unit == "m" else 1) for number, unit in parts)
    jitter, reload_s, margin_s = 1.5, 10, 20
    return max(120, int(3 * (sync_s * jitter + reload_s + margin_s)))


def _set_operator_variables(kube: Kube, *variables: dict[str, str]) -> None:
    values = ("--reuse-values", "--set-json", f"operator.env={json.dumps([SHORT_ADDRESS_WAIT, *variables])}")
    kube.helm("upgrade", RELEASE, str(CHART), "--namespace", SYSTEM, "--wait", *values)


@pytest.fixture(scope="module")
def production(
    operator: Kube, bucket: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Production]:
    folder, lifetime_s = tmp_path_factory.mktemp("production"), _shortest_lifetime_s(operator)
    programs = build_program(ROOT / "e2e/client/Application.java", folder)
    _set_operator_variables(
        operator, {"name": "STRANDLINE_OPERATOR_CERTIFICATE_LIFETIME_S", "value": str(lifetime_s)}
    )
    try:
        operators.active_and_standby(operator)
        follow_guide(operator, bucket, folder)
        start_application(operator, programs)
        wait_for(lambda: len(_pods(operator)) == 3, WORKING_S, "three ready brokers")
        yield Production(operator, lifetime_s, _pods(operator))
    finally:
        for namespace in (TENANT, HOME):
            remove_namespace(operator, namespace)
        _set_operator_variables(operator)


def test_the_secret_of_a_user_is_all_that_an_application_needs(production: Production) -> None:
    assert production.librdkafka("create") == "2"
    topics = production.kube.customs(HOME, "topics") + production.kube.customs(TENANT, "topics")
    assert {topic["status"]["replicas"] for topic in topics if "orders" in topic["metadata"]["name"]} == {3}
    production.java()
    assert sorted(production.librdkafka("read", "8")) == ["java"] * 4 + ["librdkafka"] * 4
    assert is_ready(production.kube.custom(HOME, "users", "admin"))


def test_no_handshake_fails_through_two_renewals_and_a_scale_up(production: Production) -> None:
    kube = production.kube

    def has_renewed_twice() -> bool:
        counts = in_client(kube, TENANT, "sh", "-c", "cat /data/seen || true").split()
        return len(counts) == 4 and min(map(int, counts[:3])) >= 3

    with kube.start_kubectl(
        "exec", "--namespace", TENANT, CLIENT_POD, "--", *APPLICATION, "reconnect"
    ) as client:
        try:
            kube.kubectl("scale", "--namespace", HOME, f"clusters.strandline.io/{CLUSTER}", "--replicas=4")
            wait_for(has_renewed_twice, 2 * production.lifetime_s, "two renewals", interval_s=5)
        finally:
            in_client(kube, TENANT, "touch", "/data/stop")
            print(output := client.communicate(timeout=WORKING_S)[0])
    assert json.loads(output)["errors"] == []
    assert production.first_pods < _pods(kube)
    assert condition(production.cluster(), "Ready")["reason"] == "Ready"
    assert production.cluster()["status"]["restorePoint"]["intervalSeconds"] == 300


def test_clients_verify_host_names_and_must_authenticate(production: Production) -> None:
    service = production.kube.core.read_namespaced_service(f"{CLUSTER}-bootstrap", HOME)
    uncovered = f"{service.spec.cluster_ip}:9093"
    assert "certificate verify failed" in production.librdkafka("write", f"bootstrap.servers={uncovered}")[0]
    with pytest.raises(AssertionError, match="No subject alternative names matching IP address"):
        production.java(uncovered)
    assert production.librdkafka("write", "security.protocol=SSL", "message.timeout.ms=3000")


def test_openssl_accepts_the_chain_strictly(production: Production, tmp_path: Path) -> None:
    core = production.kube.core
    (tmp_path / "ca.crt").write_text(core.read_namespaced_config_map(f"{CLUSTER}-ca", HOME).data["ca.crt"])
    chain = core.read_namespaced_secret(f"{CLUSTER}-tls", HOME).data["tls.crt"]
    (tmp_path / "tls.crt").write_bytes(base64.b64decode(chain))
    command = (
        f"openssl verify -x509_strict -purpose sslserver -verify_hostname {CLUSTER}-bootstrap.{HOME}.svc"
    )
    subprocess.run([*command.split(), "-CAfile", "ca.crt", "tls.crt"], cwd=tmp_path, check=True)


def test_clients_recover_when_the_operator_returns_after_the_expiry(production: Production) -> None:
    kube, pods = production.kube, _pods(production.kube)
    scale = ("scale", "--namespace", SYSTEM, f"deployment/{DEPLOYMENT}")
    assert production.cluster()["status"]["listeners"][0]["certificateExpiry"]
    assert 'certificate_expiry_timestamp_seconds{listener="CLIENTS",use="server"}' in production.metrics()
    kube.kubectl(*scale, "--replicas=0")
    try:
        wait_for(
            lambda: production.reports("CertificateExpiring"), production.lifetime_s + 30, "a warning", 2
        )
        wait_for(lambda: production.reports("CertificateExpired"), WORKING_S, "the expiry", 2)
        assert "certificate verify failed" in production.librdkafka("write")[0]
        assert _pods(kube) == pods
    finally:
        kube.kubectl(*scale, f"--replicas={operators.REPLICAS}")

    def has_recovered() -> bool:
        is_expired = any(
            production.reports("CertificateExpired", broker_id) for broker_id in range(len(pods))
        )
        return not is_expired and is_ready(production.cluster())

    wait_for(has_recovered, WORKING_S, "a new certificate on every broker", 2)
    assert production.librdkafka("write") == []
    production.java()
    assert _pods(kube) == pods
