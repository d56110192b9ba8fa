"""A custom metrics API for tests. It serves only the load that it scrapes from the brokers, as prometheus-adapter would.

The adapter listens on loopback in the test's process, so the API server must run on the same machine. It does not
authenticate its callers.
"""

import contextlib
import json
import ssl
import subprocess
import tempfile
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.real.urls import read_url

from e2e.kube import Kube

GROUP, VERSION = "custom.metrics.k8s.io", "v1beta2"
METRIC = "strandline_event_loop_busy"
LABEL = "strandline.io/test-adapter"
_COUNTER = f"{METRIC}_seconds_total "
_ROOT = f"/apis/{GROUP}/{VERSION}"
_SCRAPE_INTERVAL_S = 5.0
_SAMPLES = 5
_RESOURCES = {
    "kind": "APIResourceList",
    "apiVersion": "v1",
    "groupVersion": f"{GROUP}/{VERSION}",
    "resources": [
        {
            "name": f"pods/{METRIC}",
            "singularName": "",
            "namespaced": True,
            "kind": "MetricValueList",
            "verbs": ["get"],
        }
    ],
}


class Rates:
    """The rate of each pod's counter over its last scrapes. `targets` returns the metrics URLs by pod name."""

    def __init__(self, targets: Callable[[], Mapping[str, str]]) -> None:
        self._targets = targets
        self._samples: dict[str, deque[tuple[float, float]]] = defaultdict(lambda: deque(maxlen=_SAMPLES))
        self.latest: dict[str, float] = {}

    def scrape_until(self, stopped: threading.Event) -> None:
        """Scrape all pods periodically. A pod that does not respond has no rate."""
        try:
            while not stopped.wait(_SCRAPE_INTERVAL_S):
                rates = {pod: self._scrape(pod, url) for pod, url in self._targets().items()}
                self.latest = {pod: rate for pod, rate in rates.items() if rate is not None}
        finally:
            self.latest = {}  # Outdated rates must not be served.

    def _scrape(self, pod: str, url: str) -> float | None:
        try:
            lines = read_url(url, timeout_s=10).decode().splitlines()
        except OSError, HTTPException:
            return None
        (busy_s,) = (float(line.removeprefix(_COUNTER)) for line in lines if line.startswith(_COUNTER))
        samples, now = self._samples[pod], time.monotonic()
        if samples and busy_s < samples[-1][1]:
            samples.clear()  # The broker has restarted.
        samples.append((now, busy_s))
        return (busy_s - samples[0][1]) / (now - samples[0][0]) if len(samples) > 1 else None


@contextlib.contextmanager
def serving(kube: Kube, namespace: str, rates: Rates) -> Iterator[None]:
    """Scrape the pods of one namespace, and register the adapter with the API server for the duration of the block."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.partition("?")[0].replace("%2A", "*")
            documents = {
                _ROOT: _RESOURCES,
                f"{_ROOT}/namespaces/{namespace}/pods/*/{METRIC}": _values(namespace, rates),
            }
            self.send_response(200 if path in documents else 404)
            self.send_header("Content-Type", "application/json")
            body = json.dumps(documents.get(path, {})).encode()
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Log nothing."""

    stopped = threading.Event()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.socket = _tls_context().wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        threading.Thread(target=rates.scrape_until, args=(stopped,), daemon=True).start()
        stack.callback(server.shutdown)
        stack.callback(stopped.set)
        objects = _registration(namespace, server.server_port)
        kube.with_objects(objects, "create")
        stack.callback(kube.with_objects, objects, "delete")
        kube.kubectl(
            "wait", f"apiservices.apiregistration.k8s.io/{VERSION}.{GROUP}", "--for=condition=Available"
        )
        yield


def _values(namespace: str, rates: Rates) -> dict[str, Any]:
    items = [
        {
            "describedObject": {"apiVersion": "/v1", "kind": "Pod", "namespace": namespace, "name": pod},
            "metric": {"name": METRIC},
            "timestamp": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}",
            "value": f"{round(1000 * rate)}m",
        }
        for pod, rate in rates.latest.items()
    ]
    return {"kind": "MetricValueList", "apiVersion": f"{GROUP}/{VERSION}", "metadata": {}, "items": items}


def _registration(namespace: str, port: int) -> list[dict[str, Any]]:
    service = {"name": "metrics-adapter", "namespace": namespace}
    return [
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": service,
            "spec": {"type": "ExternalName", "externalName": "localhost"},
        },
        {
            "apiVersion": "apiregistration.k8s.io/v1",
            "kind": "APIService",
            "metadata": {"name": f"{VERSION}.{GROUP}", "labels": {LABEL: "true"}},
            "spec": {
                "group": GROUP,
                "version": VERSION,
                "service": {**service, "port": port},
                "insecureSkipTLSVerify": True,
                "groupPriorityMinimum": 100,
                "versionPriority": 100,
            },
        },
    ]


def _tls_context() -> ssl.SSLContext:
    with tempfile.TemporaryDirectory() as directory:
        key, certificate = Path(directory, "key.pem"), Path(directory, "certificate.pem")
        request = ("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost")
        subprocess.run([*request, "-keyout", key, "-out", certificate], check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
    return context
