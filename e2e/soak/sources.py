"""The periodic measurements of a run.

The lab's nodes, volumes and bucket are directories of this machine. Reading them there costs far less than `kubectl exec`
or a listing of the bucket, which would compete with the brokers for the cores.
"""

import contextlib
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import psutil

from e2e.demo import Demo
from e2e.installation import CLIENT_POD
from e2e.kube import Kube
from e2e.names import SYSTEM
from e2e.production import HOME, TENANT, volume_path
from e2e.prometheus import Prometheus
from e2e.soak.logs import Logs
from e2e.soak.observer import Source
from e2e.soak.panels import SCRAPED_METRICS
from e2e.soak.recording import GAP_FACTOR, INTERVAL_S, SLOW_INTERVAL_S, Kind, Recorder, Sample

_API_SERIES = re.compile(
    r"\n(apiserver_request_total|apiserver_flowcontrol_dispatched_requests_total)\{(.*)\} (\S+)"
)
_LABEL = re.compile(r'(\w+)="([^"]*)"')


@contextlib.contextmanager
def lab_sources(cluster: Demo, prometheus: Prometheus, recorder: Recorder) -> Iterator[list[Source]]:
    kube, tiering = cluster.kube, cluster.cluster()["spec"]["tiering"]
    state = kube.environment.kubeconfig.parent
    nodes, bucket = state / "nodes", state / "minio" / tiering["bucket"] / tiering["prefix"]
    client = kube.core.read_namespaced_pod(CLIENT_POD, TENANT)
    client_folder = nodes / client.spec.node_name / "kubelet/pods" / client.metadata.uid
    client_volume = client_folder / "volumes/kubernetes.io~empty-dir/data"
    volumes = {pod.name: volume_path(kube, f"data-{pod.name}") for pod in cluster.brokers()}
    with contextlib.closing(Logs(recorder)) as logs:
        yield [
            Source("machine", INTERVAL_S, Machine(recorder).record),
            Source("files", SLOW_INTERVAL_S, partial(record_files, recorder, volumes)),
            Source("objects", SLOW_INTERVAL_S, partial(record_objects, recorder, bucket)),
            Source("API requests", SLOW_INTERVAL_S, partial(record_api_requests, recorder, kube)),
            Source("metrics", INTERVAL_S, Metrics(recorder, prometheus).record),
            Source("clients", INTERVAL_S, partial(logs.copy_clients, client_volume)),
            Source("broker logs", INTERVAL_S, partial(logs.copy_pods, nodes, HOME)),
            Source("operator logs", INTERVAL_S, partial(logs.copy_pods, nodes, SYSTEM)),
        ]


def record_files(recorder: Recorder, volumes: dict[str, Path]) -> None:
    now = time.time()
    for pod, volume in volumes.items():
        count = sum(len(names) for _, _, names in os.walk(volume))
        assert count, f"{volume} is empty or unreadable"
        recorder.add([Sample(now, "volume_files", {"pod": pod}, count)])


def record_objects(recorder: Recorder, bucket: Path) -> None:
    """Count the objects by their suffix. MinIO stores each object as a directory with the file `xl.meta`."""
    now = time.time()
    counts = Counter(
        Path(folder).suffix or "other" for folder, _, names in os.walk(bucket) if "xl.meta" in names
    )
    assert counts, f"{bucket} is empty or unreadable"
    recorder.add(Sample(now, "bucket_objects", {"kind": kind}, count) for kind, count in counts.items())


def record_api_requests(recorder: Recorder, kube: Kube) -> None:
    now, series = time.time(), _API_SERIES.findall(kube.kubectl("get", "--raw", "/metrics", timeout_s=10))
    assert series, "the API server reports no requests"
    recorder.add(
        Sample(now, name, dict(_LABEL.findall(labels)), float(value)) for name, labels, value in series
    )


class Metrics:
    """Copies Prometheus' samples with the times of their scrapes, and notes new alerts and failed scrapes."""

    def __init__(self, recorder: Recorder, prometheus: Prometheus) -> None:
        self._recorder = recorder
        self._prometheus = prometheus
        self._queried_at = time.time()
        self._last_time_by_series: dict[str, float] = {}

    def record(self) -> None:
        now, names = time.time(), "|".join(("up", "ALERTS", *SCRAPED_METRICS))
        # The windows overlap, because a slow scrape is stored with the time of its start.
        window_s = now - self._queried_at + 2 * INTERVAL_S
        samples, missing = [], set(SCRAPED_METRICS)
        for series in self._prometheus.query(f'{{__name__=~"{names}"}}[{window_s:.0f}s]'):
            labels = series["metric"]
            key, name = str(sorted(labels.items())), labels.pop("__name__")
            missing.discard(name)
            for at, value in series["values"]:
                last_time = self._last_time_by_series.get(key, 0.0)
                if at > last_time:
                    samples.append(Sample(at, name, labels, float(value)))
                    self._note(samples[-1], is_continued=at - last_time < GAP_FACTOR * INTERVAL_S)
                    self._last_time_by_series[key] = at
        self._recorder.add(samples)
        self._queried_at = now
        assert not missing, f"Prometheus lacks {sorted(missing)}"

    def _note(self, sample: Sample, *, is_continued: bool) -> None:
        if sample.name == "ALERTS" and not is_continued:
            self._recorder.note(Kind.ALERT, " ".join(sample.labels.values()), is_problem=True, at=sample.at)
        elif sample.name == "up" and not sample.value:
            self._recorder.note(Kind.GAP, f"the scrape of {sample.labels['pod']} failed", at=sample.at)


class Machine:
    """Records the machine's load, and the CPU time of each program. It misses processes that end between two samples."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._cpu_s_by_process: dict[psutil.Process, float] = {}
        self._cpu_s_by_program: dict[str, float] = {}

    def record(self) -> None:
        now, cpu = time.time(), psutil.cpu_times()
        self._count_programs()
        samples = [
            Sample(now, "machine_load", {}, os.getloadavg()[0]),
            Sample(now, "machine_available_bytes", {}, psutil.virtual_memory().available),
        ]
        busy_s = cpu.user + cpu.nice + cpu.system + cpu.irq + cpu.softirq
        for mode, seconds in {"busy": busy_s, "iowait": cpu.iowait, "steal": cpu.steal}.items():
            samples.append(Sample(now, "machine_cpu_seconds_total", {"mode": mode}, seconds))
        for program, seconds in self._cpu_s_by_program.items():
            samples.append(Sample(now, "program_cpu_seconds_total", {"program": program}, seconds))
        for path in Path("/proc/pressure").glob("*"):
            waited_us = int(path.read_text().splitlines()[0].partition("total=")[2])
            samples.append(
                Sample(now, "machine_pressure_seconds_total", {"resource": path.name}, waited_us / 1e6)
            )
        self._recorder.add(samples)

    def _count_programs(self) -> None:
        previous, self._cpu_s_by_process = self._cpu_s_by_process, {}
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error), process.oneshot():
                times = process.cpu_times()
                program = "this test" if process.pid == os.getpid() else process.name().partition("/")[0]
                self._cpu_s_by_process[process] = times.user + times.system
                if added_s := times.user + times.system - previous.get(process, 0.0):
                    self._cpu_s_by_program[program] = self._cpu_s_by_program.get(program, 0.0) + added_s
