"""Runs brokers with the defaults of a Cluster with a bucket, on simulated volumes and a simulated S3."""

import secrets
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import Producer
from tests.real.children import run_in_real_time
from tests.real.clients.load import LoadError
from tests.real.clients.login import Login
from tests.real.kafka.kafka_jars import ensure_jars
from tests.real.systems import HOST, run_to_end, strandline_executable
from tests.real.tiered_broker import HTTP_ABOVE
from tests.real.tls_listener import TlsListener

from benchmarks import deployments, secured
from benchmarks.deployments import Deployment
from benchmarks.disturbance import slow_bucket, slow_network
from benchmarks.disturbance.slow_bucket import Traffic
from benchmarks.experiment import System, Workspace

_TIMEOUT_S = 60
_FLUSH_TIMEOUT_S = 600


@dataclass(frozen=True, slots=True)
class Production:
    """The running brokers and their bucket."""

    deployment: Deployment
    bucket: Traffic
    login: Login
    build: Path | None
    """The brokers' virtual environment, or None for that of this interpreter."""

    def write_to_all(self, topic: str, partitions: int, batches: int = 1) -> None:
        """Append batches of one empty record to every partition. Raises LoadError."""
        producer = Producer({"bootstrap.servers": self.deployment.cluster.bootstrap, "log_level": 0})
        for _ in range(batches):
            for partition in range(partitions):
                producer.produce(topic, b"", partition=partition)
            if producer.flush(_TIMEOUT_S):
                raise LoadError(f"{topic} did not accept its records within {_TIMEOUT_S} s")

    def flush(self) -> None:
        """Upload everything, and take a restore point if points are on. Raises BrokerFailedError."""
        executable = str(self.build / "bin" / "strandline") if self.build else strandline_executable()
        directory = self.deployment.cluster.data_directory(0).parents[1]
        run_to_end([executable, "tier", "flush", f"--data-dir={directory}"], timeout_s=_FLUSH_TIMEOUT_S)

    def point_age_s(self) -> float:
        """Return the age of the newest restore point. Raises LoadError."""
        cluster = self.deployment.cluster
        for broker in range(cluster.size):
            url = f"http://{HOST}:{cluster.port(broker) + HTTP_ABOVE}/metrics"
            with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:
                for line in response.read().decode().splitlines():
                    if line.startswith("strandline_restore_point_age_seconds"):
                        return float(line.split()[-1])
        raise LoadError(f"no broker reports a restore point: {cluster.tail()}")


@contextmanager
def running(
    system: System, workspace: Workspace, brokers: int, config: Mapping[str, str]
) -> Iterator[Production]:
    """Run a new cluster for the duration of the block. Several brokers and their clients are a zone apart."""
    with ExitStack() as stack:
        stack.enter_context(deployments.default_writeback())
        if brokers > 1:
            ensure_jars()  # for the Java clients; Maven cannot download from the zones' network
            stack.enter_context(slow_network.between_zones())
        login = Login("shop", secrets.token_hex(16))
        tls = TlsListener(workspace.directory, brokers, login)
        bucket, traffic = stack.enter_context(slow_bucket.serve(key_and_certificate=tls.key_and_certificate))
        settings = {
            **deployments.production_settings(workspace.build),
            **secured.AUTHORIZATION,
            "inter_broker_encryption": "true",
            "min.insync.replicas": str(min(2, brokers)),
            "remote.storage.enable": "true",
            "tiering_ca_file": str(tls.certificate),
            **config,
        }
        cluster = workspace.new_cluster(system, settings, size=brokers, tls=tls, options=bucket.options())
        devices = stack.enter_context(deployments.running_on_slow_volumes(cluster, workspace.directory))
        for device in devices:
            run_in_real_time(device.server_pid)
        secured.create_acls(cluster.bootstrap, login.user)
        if system.syncs and "journal_bytes" in settings:
            deployments.write_until_journals_exist(cluster)
        yield Production(Deployment(cluster, tls, devices), traffic, login, workspace.build)
