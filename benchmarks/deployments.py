"""Runs three brokers as the manual recommends them: with TLS, and each on a cloud volume, which is simulated."""

import itertools
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.real import processes, slow_volume
from tests.real.children import wait_until
from tests.real.clients import topics
from tests.real.clients.steady_load import SteadyLoad
from tests.real.clusters import BROKERS, Cluster
from tests.real.slow_volume import Device
from tests.real.systems import run_to_end
from tests.real.tls_listener import TlsListener

from benchmarks import java_clients
from benchmarks.experiment import System, Workspace
from benchmarks.java_clients import Services
from benchmarks.java_loads import Load

BUCKET = "bucket"
"""The bucket's directory in the workspace. It gets records only if the settings enable tiering."""
_JOURNAL_TOPIC, _JOURNAL_PARTITIONS = "first-syncs", 12
_topic_numbers = itertools.count()
_VOLUME_BYTES = 10 << 30
"""Large enough for a journal of the default size."""
_WRITEBACK_AGE = Path("/proc/sys/vm/dirty_expire_centisecs")
_DEFAULT_WRITEBACK_AGE = "3000"
_PRINT_JOURNAL_BYTES = """
from dataclasses import fields
from strandline_broker.config.broker import BrokerConfig
print(*(field.default for field in fields(BrokerConfig) if field.name == "journal_bytes"))
"""


class Deployment(NamedTuple):
    """A running cluster, its TLS listener, and its simulated volumes if it has any."""

    cluster: Cluster
    tls: TlsListener
    devices: Sequence[Device] = ()

    def pids(self) -> list[int]:
        """Return the processes of all brokers."""
        return _broker_pids(self.cluster)

    def rss_mb(self) -> float:
        """Return the mean resident memory of a broker."""
        return processes.memory(self.pids()).rss / self.cluster.size / 1e6


@contextmanager
def on_cloud_volumes(
    system: System, workspace: Workspace, config: Mapping[str, str] | None = None, *, in_files: bool = False
) -> Iterator[Deployment]:
    """Run a new cluster for the duration of the block. The volumes are in memory, unless `in_files` is set."""
    tls = TlsListener(workspace.directory, BROKERS)
    defaults = {} if system.is_kafka else production_settings(workspace.build)
    options = ["--bucket", str(workspace.directory / BUCKET)]
    cluster = workspace.new_cluster(system, {**defaults, **(config or {})}, tls=tls, options=options)
    with (
        default_writeback(),
        running_on_slow_volumes(cluster, workspace.directory, in_files=in_files) as devices,
    ):
        if system.syncs and "journal_bytes" in defaults:
            write_until_journals_exist(cluster)
        yield Deployment(cluster, tls, devices)


@contextmanager
def clients(deployments: Sequence[Deployment], load: Load) -> Iterator[Services]:
    """Run the clients of a load in one JVM, with a new topic on each of the clusters."""
    topic = f"{load.name}-{next(_topic_numbers)}"
    for deployment in deployments:
        topics.create(deployment.cluster, topic, load.shape.partitions)
    certificates = deployments[0].tls.certificate.with_name("trusted.pem")
    certificates.write_text("".join(deployment.tls.certificate.read_text() for deployment in deployments))
    bootstraps = ";".join(deployment.tls.bootstrap for deployment in deployments)
    with java_clients.services(bootstraps, topic, load.shape, certificates) as services:
        yield services
    # Kafka outlives the other clusters, and must not pay for more idle partitions than they do.
    for deployment in deployments:
        topics.delete(deployment.cluster, topic)


def count_journals(cluster: Cluster) -> int:
    """Return the number of brokers whose volume has a journal."""
    return sum(any(cluster.data_directory(broker).glob("journal-*")) for broker in range(cluster.size))


def write_until_journals_exist(cluster: Cluster) -> None:
    """Bring new brokers into their lasting state. A broker creates its journal only after 1,000 syncs in slow groups."""
    topics.create(cluster, _JOURNAL_TOPIC, _JOURNAL_PARTITIONS)
    with SteadyLoad(cluster.bootstrap, _JOURNAL_TOPIC, _JOURNAL_PARTITIONS, interval_s=0.02):
        wait_until(lambda: count_journals(cluster) == cluster.size, "the brokers' journals", poll_s=0.2)
    topics.delete(cluster, _JOURNAL_TOPIC)


def _broker_pids(cluster: Cluster) -> list[int]:
    return [pid for broker in range(cluster.size) for pid in cluster.pids_of(broker)]


def production_settings(build: Path | None) -> dict[str, str]:
    """Return the broker's default journal size, which `strandline dev` lowers. An older build has no such setting."""
    python = str(build / "bin" / "python") if build else sys.executable
    journal_bytes = run_to_end([python, "-P", "-c", _PRINT_JOURNAL_BYTES]).decode().strip()
    return {"journal_bytes": journal_bytes} if journal_bytes else {}


@contextmanager
def default_writeback() -> Iterator[None]:
    """Let Linux write dirty pages after its default time during the block. The setting applies to the whole machine."""
    former = _WRITEBACK_AGE.read_text()
    if former.strip() == _DEFAULT_WRITEBACK_AGE:
        yield  # Another run may have set the value, and will restore it.
        return
    _WRITEBACK_AGE.write_text(_DEFAULT_WRITEBACK_AGE)
    try:
        yield
    finally:
        _WRITEBACK_AGE.write_text(former)


@contextmanager
def running_on_slow_volumes(
    cluster: Cluster, directory: Path, *, in_files: bool = False
) -> Iterator[list[Device]]:
    """Run a cluster with a slow volume for each broker, for the duration of the block."""
    with ExitStack() as stack:
        devices = []
        for broker in range(cluster.size):
            image = directory / f"volume-{broker}.img"
            volume = slow_volume.mount(
                image,
                cluster.data_directory(broker),
                size_bytes=_VOLUME_BYTES,
                stored_in=image.with_suffix(".content") if in_files else None,
            )
            device = stack.enter_context(volume)
            device.is_started = True
            devices.append(device)
        stack.callback(cluster.discard)
        cluster.start()
        stack.callback(_release_volumes, cluster, devices, _broker_pids(cluster))
        yield devices


def _release_volumes(cluster: Cluster, devices: Sequence[Device], pids: Sequence[int]) -> None:
    """Kill the brokers and wait for their exit, because a device must outlive the files that are open on it."""
    for device in devices:
        device.is_started = False
    cluster.discard()
    wait_until(lambda: all(map(processes.has_exited, pids)), "the brokers' exit")
