"""The time without service after a leader crashes or hangs, and during a rolling restart."""

import signal
import statistics
import time

from tests.crash.restarts import await_age
from tests.real.clients import topics
from tests.real.clients.cluster_view import await_full, topic_of
from tests.real.clients.steady_load import SteadyLoad
from tests.real.clusters import BROKERS, Cluster

from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, Experiment, Row, System, Values, Workspace

_TOPIC = "steady"
_PARTITIONS = 12
_INTERVAL_S = 0.02
_KILLS = 3
_AFTER_SIGNAL_S = 0.01
_SETTLE_S = 1.0


def measure(system: System, workspace: Workspace) -> Values:
    """Restart, kill and pause the brokers of one cluster under a light load."""
    with workspace.cluster(system) as cluster:
        topics.create(cluster, _TOPIC, _PARTITIONS)
        with SteadyLoad(cluster.bootstrap, _TOPIC, _PARTITIONS, interval_s=_INTERVAL_S) as load:
            values = _rolling_restart(cluster, load)
            kills_s = [_fail_over(cluster, load, signal.SIGKILL) for _ in range(workspace.scaled(_KILLS))]
            values["hang_s"] = _fail_over(cluster, load, signal.SIGSTOP)
    return values | {
        "kill_median_s": statistics.median(kills_s),
        "kill_max_s": max(kills_s),
        "failed_records": load.failures.total(),
    }


def _fail_over(cluster: Cluster, load: SteadyLoad, number: signal.Signals) -> float:
    """Signal the leader of partition 0. Return the seconds until all its partitions acknowledge records again."""
    await_age(cluster, topic_of(cluster, _TOPIC)[0].leader)
    time.sleep(_SETTLE_S)
    partitions = topic_of(cluster, _TOPIC)
    victim = partitions[0].leader
    led = [partition.number for partition in partitions if partition.leader == victim]
    pid = cluster.signal(victim, number)
    began = time.monotonic()
    try:
        if number == signal.SIGKILL:
            cluster.revive(victim)
        recovered_at = load.await_recovery(led, began + _AFTER_SIGNAL_S)
    finally:
        if number == signal.SIGSTOP:
            cluster.signal(victim, signal.SIGCONT)
    if number == signal.SIGKILL:
        cluster.await_another_process(victim, pid)
    await_full(cluster)
    return recovered_at - began


def _rolling_restart(cluster: Cluster, load: SteadyLoad) -> Values:
    """Stop one broker after another with SIGTERM, each when the previous one is back in all ISRs."""
    for broker in range(BROKERS):
        await_age(cluster, broker)
    began = time.monotonic()
    for broker in range(BROKERS):
        pid = cluster.signal(broker, signal.SIGTERM)
        cluster.revive(broker)
        cluster.await_another_process(broker, pid)
        await_full(cluster)
    ended = time.monotonic()
    time.sleep(_SETTLE_S)
    return {"rolling_gap_ms": 1000 * load.longest_gap_s(began, time.monotonic()), "rolling_s": ended - began}


EXPERIMENT = Experiment(
    name="failover",
    title="Failover and restarts",
    method=(
        "Twelve partitions with three replicas each receive a record every 20 ms from an idempotent producer that retries "
        "after 10 ms. A failover ends when all partitions of the failed leader acknowledge records again. The supervisor "
        "of `strandline dev` sees a process exit immediately, whereas Kafka's controller waits for the session to expire "
        "(9 s). On Kubernetes, a failover also waits until the kubelet reports the exit. A hung broker is detected only by "
        "its Lease (10 s)."
    ),
    rows=(
        Row("kill_median_s", f"failover after `kill -9`, median of {_KILLS}", "s"),
        Row("kill_max_s", "failover after `kill -9`, slowest", "s"),
        Row("hang_s", "failover after SIGSTOP", "s"),
        Row("rolling_gap_ms", "rolling restart: longest time without an acknowledgement", "ms"),
        Row("rolling_s", "rolling restart: duration", "s"),
        Row("failed_records", "failed records", "records"),
    ),
    measure=measure,
    suites={"page": (FSYNC,), "kafka": (REPLICATED, KAFKA)},
    limit_s=400,
)
