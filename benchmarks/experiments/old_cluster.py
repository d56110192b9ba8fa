"""The pauses of clients when the brokers of a new and of a week-old cluster restart or are killed.

`tests/real/old_cluster` builds the clusters, and `tests/crash/pause_probes.py` has the clients.
"""

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from tests.crash import restarts
from tests.crash.pause_probes import KINDS, Probes
from tests.real.children import wait_until
from tests.real.clients.cluster_view import Observer, View
from tests.real.clusters import BROKERS, KafkaCluster
from tests.real.old_cluster import bucket, builder, workload
from tests.real.old_cluster.cleanings import RULES
from tests.real.old_cluster.commits import LogName
from tests.real.old_cluster.history import History
from tests.real.old_cluster.segments import Volumes

from benchmarks.experiment import FSYNC, KAFKA, Experiment, Row, System, Values, Workspace, prefixed

PausesByEvent = dict[str, Values]
"""The longest pause of each kind of client, in seconds."""

_SIGNALS = {"restart": signal.SIGTERM, "kill": signal.SIGKILL}
_LOAD = "load"
"""The only event that is measured on Kafka."""
_KAFKA_KINDS = ("streams_group", "group", "slowest_group")
_CALM_S = 3.0
_QUICK_AGE_MS = 3 * workload.HOUR_MS


def measure(system: System, workspace: Workspace) -> Values:
    """Measure a new cluster, and then an old one."""
    values: Values = {}
    for age, age_ms in (("new", 0), ("old", _QUICK_AGE_MS if workspace.quick else workload.WEEK_MS)):
        directory = workspace.directory / age
        directory.mkdir(parents=True)
        if system.is_kafka:
            pauses = measure_kafka(directory, age, age_ms)
        else:
            pauses = measure_pauses(directory, age, age_ms, is_light=True)
        for event, pause_by_kind in pauses.items():
            values |= prefixed(f"{age}_{event}", pause_by_kind)
    return values


def measure_pauses(directory: Path, age: str, age_ms: int, *, is_light: bool) -> PausesByEvent:
    """Return the pauses of a cluster in each event, and print them with those of an undisturbed period."""
    pauses = {}
    with (
        Workspace(directory, age_ms=age_ms).cluster(FSYNC) as cluster,
        Probes(cluster.bootstrap, bucket.count_objects(age_ms), is_light=is_light) as probes,
    ):
        restarts.await_preferred_leaders(cluster)
        probes.wait_until_served()
        began = time.monotonic()
        time.sleep(_CALM_S)
        _print_values(f"{age}, undisturbed", probes.longest_s(began))
        for event, number in _SIGNALS.items():
            began, lost_before = time.monotonic(), probes.lost_transactions
            restarts.restart_all(cluster, number)
            probes.wait_until_served()
            pauses[event] = probes.longest_s(began)
            lost = probes.lost_transactions - lost_before
            _print_values(f"{age}, {event}, {lost} timed-out transactions", probes.longest_s(began))
    return pauses


def measure_kafka(directory: Path, age: str, age_ms: int) -> PausesByEvent:
    """Return the time that Kafka's group coordinators need to load."""
    cluster = KafkaCluster(directory, "Kafka", size=1)
    try:
        cluster.start()
        builder.create_topics(cluster.bootstrap, 1, is_kafka=True)
        builder.wait_for_logs([cluster.data_directory(0)], cluster.bootstrap)
        pid = cluster.signal(0, signal.SIGTERM)
        wait_until(lambda: cluster.pid_of(0) != pid, "Kafka's exit")
        if age_ms:
            _age_group_logs(Volumes([cluster.data_directory(0)], is_kafka=True), age_ms)
        cluster.revive(0)
        with Probes(cluster.bootstrap, 1, _KAFKA_KINDS) as probes:
            leads = Observer(cluster, 0).wait_until(_has_leaders, "leaders", timeout_s=600)
            probes.wait_until_served()
            ends = dict.fromkeys(_KAFKA_KINDS, leads)
            for pause in probes.pauses(leads):
                if pause.began < leads:
                    ends[pause.kind] = max(ends[pause.kind], pause.began + pause.length_s)
    finally:
        cluster.discard()
    values = {kind: end - leads for kind, end in ends.items()}
    _print_values(f"{age}, Kafka", values)
    return {_LOAD: values}


def _has_leaders(view: View) -> bool:
    return bool(view.brokers) and all(partition.leader >= 0 for partition in view.partitions)


def _age_group_logs(volumes: Volumes, age_ms: int) -> None:
    """Write every third log of the groups, including that of the exactly-once application."""
    streams_log = volumes.layout.group_log(workload.STREAMS_GROUP)

    def moves_with_streams(log: LogName) -> bool:
        return log.topic == streams_log.topic and (log.partition - streams_log.partition) % BROKERS == 0

    History(volumes, age_ms).write_coordinators(RULES["kafka"], moves_with_streams)
    volumes.save_checkpoints()
    os.sync()


def _print_values(title: str, values: Values) -> None:
    print(f"{title}:", *(f"{kind}={value:.3g}" for kind, value in values.items()), flush=True)


def _rows() -> Iterator[Row]:
    for age in ("new", "old"):
        for event in (*_SIGNALS, _LOAD):
            for kind in _KAFKA_KINDS if event == _LOAD else KINDS:
                yield Row(f"{age}_{event}_{kind}", f"{age}, {event}: {KINDS[kind]}", "s")


EXPERIMENT = Experiment(
    name="old-cluster",
    title="The longest pauses on a new and a week-old cluster",
    method=(
        "Three brokers are restarted one after another, and then killed one after another. A pause is the longest "
        "operation of a client until all leaderships have returned. Each kind of client runs once, and retries after 20 ms."
    ),
    rows=tuple(_rows()),
    measure=measure,
    suites={"page": (FSYNC, KAFKA)},
    limit_s=1800,
)
