"""`python -m benchmarks.manifests`: `strandline apply` of very many Topics, and the answer to Metadata about them.

Three brokers run meanwhile, and make each topic: one partition with three replicas.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from benchmarks import raw_client, requests
from benchmarks.cluster_view import Observer, View
from benchmarks.clusters import BROKERS, StrandlineCluster
from benchmarks.systems import HOST, strandline_executable

SIZES = (1_000, 10_000)
_TIMEOUT_S = 1_200.0
_LOOK_S = 2.0
_ANSWERS = 9
_MANIFEST = """---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: events-{number}
spec:
  clusterRef:
    name: demo
  partitions: 1
  replicas: {replicas}
  config:
    retention.ms: "{retention_ms}"
"""


class Row(NamedTuple):
    """The figures of one size."""

    manifests: int
    applied_s: float
    led_s: float
    again_s: float
    metadata_ms: float
    metadata_kb: float


def measure(directory: Path, count: int) -> Row:
    """Apply so many manifests to a new cluster, twice. Raises BrokerFailedError, SubprocessError, TimeoutError."""
    file = directory / "topics.yaml"
    file.write_text(
        "".join(
            _MANIFEST.format(number=number, replicas=BROKERS, retention_ms=86_400_000 + number)
            for number in range(count)
        )
    )
    system = StrandlineCluster(directory, "Strandline", "Replicated")
    system.start()
    try:
        began = time.monotonic()
        applied_s = _apply(file, directory / "data")
        _wait_until_led(system, count)
        led_s = time.monotonic() - began
        return Row(count, applied_s, led_s, _apply(file, directory / "data"), *_metadata(system))
    finally:
        system.discard()


def _apply(file: Path, data_dir: Path) -> float:
    began = time.monotonic()
    command = [strandline_executable(), "apply", "-f", str(file), "--data-dir", str(data_dir)]
    subprocess.run(command, check=True, capture_output=True, timeout=_TIMEOUT_S)
    return time.monotonic() - began


def _wait_until_led(system: StrandlineCluster, count: int) -> None:
    def led(view: View | None) -> int:
        return sum(one.full for one in view.partitions if one.topic.startswith("events-")) if view else 0

    deadline = time.monotonic() + _TIMEOUT_S
    with closing(Observer(system, 0)) as observer:
        while led(observer.look()) < count:
            if time.monotonic() > deadline:
                raise TimeoutError(f"not all topics are there after {_TIMEOUT_S} s: {system.tail()}")
            time.sleep(_LOOK_S)  # rarely: so large an answer takes the cores, too


def _metadata(system: StrandlineCluster) -> tuple[float, float]:
    """Return the median milliseconds of an answer about all topics, and its kilobytes."""
    took_s = []
    with closing(raw_client.RawClient(HOST, system.port(0))) as client:
        for _ in range(_ANSWERS):
            began = time.perf_counter()
            answer = client.ask(requests.metadata_of_all(1))
            took_s.append(time.perf_counter() - began)
    return 1000 * statistics.median(took_s), len(answer) / 1000


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure every size and print a table; 0 when nothing failed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--manifests", type=int, nargs="+", default=SIZES, help="numbers of Topics")
    parser.add_argument("--dir", help="where the brokers keep their data")
    options = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that brokers are ended and data removed
    print(
        "| manifests | `apply`, s | until Metadata has all, s | `apply` again, s | Metadata of all, ms | KB |"
    )
    print("|---|---|---|---|---|---|", flush=True)
    for count in options.manifests:
        with tempfile.TemporaryDirectory(prefix="manifests-", dir=options.dir) as folder:
            row = measure(Path(folder), count)
        print(f"| {count:,} | " + " | ".join(f"{figure:.3g}" for figure in row[1:]) + " |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
