"""A Cluster with a bucket and the default settings: the latency of applications, and the highest throughput."""

from dataclasses import replace

from tests.real.children import wait_until
from tests.real.clients import topics
from tests.real.clusters import BROKERS

from benchmarks import java_clients
from benchmarks.experiment import FSYNC, Experiment, Row, System, Values, Workspace
from benchmarks.experiments.cloud import measure_peak
from benchmarks.housekeeping import production
from benchmarks.housekeeping.cases import TOPIC, Scale, Tails
from benchmarks.housekeeping.experiment import of_case
from benchmarks.java_loads import PEAK

_SCALE = Scale(BROKERS, partitions=120, interval_s=600, cycles=1)
_SEGMENT_MIB = 4


def _measure_peak(system: System, workspace: Workspace) -> Values:
    with production.running(system, workspace, BROKERS, Tails(_SCALE).broker_config()) as running:
        deployment, tls = running.deployment, running.deployment.tls
        config = {"segment.bytes": str(_SEGMENT_MIB << 20)}
        topics.create(deployment.cluster, TOPIC, PEAK.shape.partitions, config)
        running.flush()  # Tails begin after the first restore point.
        wait_until(lambda: running.bucket.stored_tails > 0, "a tail")
        running.bucket.is_started = True
        with java_clients.services(tls.bootstrap, TOPIC, PEAK.shape, tls.certificate, tls.login) as clients:
            values = measure_peak(deployment, clients, workspace)
            uploaded_bytes = running.bucket.stored_segment_bytes
            sent_bytes = clients.sent_records * PEAK.shape.value_bytes
        del values["jit_percent"]
        return {
            **values,
            "uploaded_percent": 100 * uploaded_bytes / sent_bytes,
            "rss_mb": deployment.rss_mb(),
        }


EXPERIMENTS = (
    replace(of_case("tails", _SCALE), name="production", suites={"page": (FSYNC,)}, limit_s=1500),
    Experiment(
        name="production-peak",
        title="Highest throughput of the production configuration",
        method=(
            f"One Java producer with default settings sends keyed records of {PEAK.shape.value_bytes:,} bytes to "
            f"{PEAK.shape.partitions} partitions as fast as it can, for about 20 s. The time ends when a consumer has them "
            f"all. Segments have only {_SEGMENT_MIB} MiB, so that the brokers upload during this short load."
        ),
        rows=(
            Row("per_s", "rate", "records/s"),
            Row("mb_per_s", "throughput", "MB/s"),
            Row("cores", "CPU of three brokers", "cores"),
            Row("machine_percent", "load of the machine", "%"),
            Row("uploaded_percent", "uploaded at the end", "%"),
            Row("rss_mb", "resident memory of a broker", "MB"),
        ),
        measure=_measure_peak,
        suites={"page": (FSYNC,)},
        limit_s=400,
    ),
)
