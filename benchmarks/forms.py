"""Compares the CPU of the installed product with the uncompiled working tree and an earlier commit, and profiles it.

The clusters run at the same time, and take turns at loads of Java clients with TLS (see `benchmarks.turns`). The profile
needs root and `perf`.
"""

import argparse
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.real import earlier
from tests.real.clusters import BROKERS
from tests.real.kafka.kafka_jars import REPOSITORY
from tests.real.tls_listener import TlsListener

from benchmarks import cpu_profile, deployments, turns
from benchmarks.deployments import Deployment
from benchmarks.experiment import FSYNC, REPLICATED, Workspace
from benchmarks.experiments import side_by_side
from benchmarks.java_loads import Load

_INSTALLED = "installed"
_SYSTEMS = {system.flush: system for system in (REPLICATED, FSYNC)}
_PROFILED_S = 4


def main(arguments: Sequence[str]) -> None:
    """Print each load's result when it is measured."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.forms", description=__doc__)
    parser.add_argument("--commit", help="also compare with the uncompiled source of this commit")
    parser.add_argument("--flush", choices=_SYSTEMS, default="Fsync", help="default: %(default)s")
    parser.add_argument("--quick", action="store_true", help="check the setup with short loads")
    options = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Unwinding stops the brokers.
    earlier.compile_scanner(REPOSITORY)
    cache = REPOSITORY / ".cache"
    cache.mkdir(exist_ok=True)
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-", dir=cache)))
        trees = {_INSTALLED: None, "uncompiled": REPOSITORY}
        if options.commit:
            trees["earlier"] = stack.enter_context(earlier.checkout(options.commit))
        running = {}
        for name, tree in trees.items():
            tls = TlsListener(root / name, BROKERS)
            with earlier.running_from(tree):
                cluster = stack.enter_context(
                    Workspace(root / name).cluster(_SYSTEMS[options.flush], tls=tls)
                )
            running[name] = Deployment(cluster, tls)
        for load in side_by_side.LOADS:
            _compare(running, load, Workspace(root, options.quick))


def _compare(running: Mapping[str, Deployment], load: Load, workspace: Workspace) -> None:
    duration_s = workspace.seconds(_PROFILED_S)
    with deployments.clients(list(running.values()), load) as clients:
        turns_by_name = side_by_side.take_turns(running, clients, load, workspace)
        # The load is a second longer, because `perf` starts late and must not sample an idle cluster.
        send = partial(clients.send, load.records_per_s * (duration_s + 1), load.records_per_s)
        parts = cpu_profile.split(running[_INSTALLED].pids(), send, duration_s, workspace.directory)
    print(f"\n{load.name}, {load.records_per_s} records/s")
    print("  cluster     cores  machine  installed / cluster ± standard error (range of the rounds)")
    for name, taken in turns_by_name.items():
        mean, ratio = turns.mean(taken), turns.ratio(turns_by_name[_INSTALLED], taken)
        print(f"  {name:10} {mean.cores:6.3f} {mean.machine_percent:6.0f} %  {ratio}")
    listed = ", ".join(f"{part} {percent:.1f} %" for part, percent in sorted(parts.items()))
    print(f"  profile of {_INSTALLED}: {listed or 'omitted'}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
