"""A Prometheus on this machine that evaluates the chart's alerts on the metrics of the operators and brokers.

Like the chart's PodMonitors, it scrapes the pods that are running. This machine must be able to reach their addresses.
"""

import contextlib
import json
import subprocess
import threading
import urllib.parse
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from tests.real.ports import reserve_ports
from tests.real.urls import read_url

from e2e.environment import CHART
from e2e.kube import API_ERRORS, Kube, wait_for

INTERVAL_S = 2
_PORT_NAMES = {"broker": "http", "operator": "health"}


@dataclass(frozen=True, slots=True)
class Prometheus:
    """A running server."""

    address: str

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the series of an instant query."""
        url = f"http://{self.address}/api/v1/query?query={urllib.parse.quote(expression)}"
        series: list[dict[str, Any]] = json.loads(read_url(url))["data"]["result"]
        return series

    def value(self, expression: str) -> float | None:
        """Return the value of a query that has at most one series."""
        return next((float(series["value"][1]) for series in self.query(expression)), None)

    def alerts(self, state: str, namespace: str, window_s: float = 3600) -> set[str]:
        """Return the alerts that were `pending` or `firing` recently, except those about other namespaces' resources."""
        labels = f'alertstate="{state}", cluster_namespace=~"|{namespace}", object_namespace=~"|{namespace}"'
        found = self.query(f"last_over_time(ALERTS{{{labels}}}[{window_s:.0f}s])")
        return {series["metric"]["alertname"] for series in found}

    def is_ready(self) -> bool:
        """Return whether the server accepts queries."""
        with contextlib.suppress(OSError):
            read_url(f"http://{self.address}/-/ready", timeout_s=10)
            return True
        return False


@contextlib.contextmanager
def monitoring(
    kube: Kube, namespaces: tuple[str, ...], directory: Path, interval_s: int = INTERVAL_S
) -> Iterator[Prometheus]:
    """Run Prometheus for the operators and brokers in these namespaces."""
    targets, config = directory / "targets.json", directory / "prometheus.yaml"
    discovery = {"files": [targets.name], "refresh_interval": f"{interval_s}s"}
    settings = {
        "global": dict.fromkeys(("scrape_interval", "evaluation_interval"), f"{interval_s}s"),
        "rule_files": [str(CHART / "files" / "alerts.yaml")],
        "scrape_configs": [{"job_name": "pods", "file_sd_configs": [discovery]}],
    }
    config.write_text(yaml.safe_dump(settings))
    prometheus, stop = Prometheus(f"127.0.0.1:{reserve_ports(1)}"), threading.Event()

    def discover() -> None:
        while not stop.wait(interval_s):
            try:
                found = [target for namespace in namespaces for target in _targets(kube, namespace)]
            except API_ERRORS:
                continue  # Prometheus' own discovery keeps its targets too.
            targets.with_suffix(".new").write_text(json.dumps(found))
            targets.with_suffix(".new").replace(targets)

    options = (f"--config.file={config}", f"--storage.tsdb.path={directory / 'tsdb'}")
    command = ("prometheus", *options, f"--web.listen-address={prometheus.address}")
    with (
        (directory / "prometheus.log").open("w") as log,
        subprocess.Popen(command, stdout=log, stderr=log) as server,
        ThreadPoolExecutor(1) as pool,
    ):
        discovering = pool.submit(discover)
        try:
            wait_for(prometheus.is_ready, 60, "Prometheus")
            yield prometheus
        finally:
            stop.set()
            server.kill()
        discovering.result()


def _targets(kube: Kube, namespace: str) -> Iterator[dict[str, Any]]:
    for pod in kube.core.list_namespaced_pod(namespace, _request_timeout=15).items:
        component = (pod.metadata.labels or {}).get("app.kubernetes.io/component")
        ports = (port for container in pod.spec.containers for port in container.ports or ())
        for port in ports if pod.status.pod_ip and pod.status.phase == "Running" else ():
            if port.name == _PORT_NAMES.get(component):
                labels = {"job": component, "namespace": namespace, "pod": pod.metadata.name}
                yield {"targets": [f"{pod.status.pod_ip}:{port.container_port}"], "labels": labels}
