"""`python -m benchmarks.regression COMMIT`: a broker's CPU for plain producers, beside that of an earlier commit.

A few per cent are less than a machine drifts by in a minute, and less than two starts of one program differ by. So both
brokers run at once and get short loads in turns, and both are started several times. The earlier source runs with the
libraries that are installed now.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch

from benchmarks import load, processes, raw_client, requests
from benchmarks.experiments import CONNECTIONS, IN_FLIGHT
from benchmarks.kafka_jars import REPOSITORY
from benchmarks.systems import HOST, Strandline

_SOURCES = ("broker", "operator", "tiered")
_STARTS = 5
_PAIRS = 12
_TOPIC = b"plain"
_PARTITIONS = range(CONNECTIONS)
_Load = Callable[[Strandline], object]


def _loads() -> Mapping[str, _Load]:
    def send(value: bytes, count: int) -> _Load:
        return lambda broker: raw_client.saturated(
            HOST, broker.port, _TOPIC, _PARTITIONS, value, count, in_flight=IN_FLIGHT
        )

    record = load.values()[0]
    return {
        "one request at a time": lambda broker: raw_client.alone(
            HOST, broker.port, _TOPIC, _PARTITIONS, record, 500
        ),
        "one-record requests, saturated": send(record, 2_000),
        "16 KB batches, saturated": send(16 * record, 500),
    }


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a table; 0 when nothing failed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("commit", help="what the working tree is compared with")
    commit = parser.parse_args(arguments).commit
    archive = subprocess.run(
        ["git", "archive", "--end-of-options", commit, *_SOURCES],
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        check=False,
    )
    if archive.returncode:
        return 2  # git has said why
    loads = _loads()
    ratios: dict[str, list[float]] = {name: [] for name in loads}
    with tempfile.TemporaryDirectory(prefix="regression-") as former:
        subprocess.run(["tar", "-x", "-C", former], input=archive.stdout, check=True)
        for _ in range(_STARTS):
            with _broker(Path(former)) as old, _broker(REPOSITORY) as new:
                for name, run in loads.items():
                    ratios[name].append(_compare(old, new, run))
    print(f"| produce | CPU now / at {commit}, median of {_STARTS} starts | lowest | highest |")
    print("|---|---|---|---|")
    for name, found in ratios.items():
        print(f"| {name} | {statistics.median(found):.3f} | {min(found):.3f} | {max(found):.3f} |")
    return 0


@contextmanager
def _broker(tree: Path) -> Iterator[Strandline]:
    """Run a broker from the source in this folder, with a topic that can be written."""
    with tempfile.TemporaryDirectory(prefix="regression-") as folder:
        broker = Strandline(Path(folder), "Replicated")
        broker.prepare()
        with patch.dict(os.environ, PYTHONPATH=os.pathsep.join(str(tree / name) for name in _SOURCES)):
            broker.start()
        try:
            with closing(raw_client.RawClient(HOST, broker.port)) as client:
                client.create_topic(_TOPIC, CONNECTIONS)
                batch = requests.batch([b"record"], int(1000 * time.time())).data
                client.await_writable(_TOPIC, _PARTITIONS, batch)
            yield broker
        finally:
            broker.discard()


def _compare(old: Strandline, new: Strandline, run: _Load) -> float:
    """Return the median of new / old over pairs of runs, in which each of them is first in turn."""
    ratios = []
    for pair in range(_PAIRS):
        took_s = {broker: _cpu_s(broker, run) for broker in ((old, new) if pair % 2 else (new, old))}
        ratios.append(took_s[new] / took_s[old])
    return statistics.median(ratios)


def _cpu_s(broker: Strandline, run: _Load) -> float:
    (pid, *_) = broker.broker_pids()
    before = processes.main_thread_cpu_s(pid)
    run(broker)
    return processes.main_thread_cpu_s(pid) - before


if __name__ == "__main__":
    sys.exit(main())
