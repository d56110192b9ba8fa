"""Collects the durations that a run measures, prints them at its end, and saves them as JSON."""

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path

# Every measurement that a test may record.
MEASURES = {
    "first-ack": "`kubectl apply` of Cluster and Topic to the first acknowledged record",
    "ready": "`kubectl apply` to all brokers ready",
    "applied-again": "A Cluster deleted (volumes kept) and applied again, until all brokers are ready",
    "kill": "A broker's container killed, until its partitions are written again",
    "delete-pod": "A broker's pod deleted, likewise",
    "force-delete": "A broker's pod deleted without a grace period, likewise",
    "node-off": "A node powered off, likewise",
    "operator-node-off": "The active operator's node powered off, which also hosts a leader: longest gap of any partition",
    "operator-restart": "The operator's pod deleted under load: longest gap of a partition",
    "operator-down": "The operator away for two minutes under load: longest gap",
    "api-down": "The API server away for two minutes under load, a broker restarted cleanly meanwhile: longest gap",
    "rolling-update": "`kubectl rollout restart`, three brokers restarted one by one under load: longest gap",
    "rolling-update-duration": "That rolling update, from its start to its end",
    "upgrade": "The documented upgrade from an earlier build under load: longest gap",
    "upgrade-duration": "That upgrade, from the CRDs to the last broker",
    "scale-up": "`kubectl scale` from 3 to 5 brokers under load, until partitions are spread over all",
    "scale-down": "`kubectl scale` from 5 to 3 brokers under load, until two are empty and gone",
    "scaling": "Both: longest gap of a partition",
    "tiering-settled": "48 MB written to a Cluster with a bucket, until volumes keep the tail only",
    "tiering-read-back": "All of it read back from the beginning, most of it from the bucket",
    "restored": "A Cluster lost but for its bucket (24 MB): `strandline tier restore`",
    "bootstrap": "`kubectl apply` with `fromBucket` for 1 GB in 100 partitions, until every partition serves its records",
    "namespace-lost": "production.yaml's namespace deleted under load: the most that a client lost",
    "namespace-restored": "The same manifests applied again, until the Cluster is ready",
    "restored-ready": "The restored Cluster applied, until all brokers are ready",
    "etcd-running": "etcd restored under running brokers, until the store is current and all partitions are written",
    "etcd-stopped": "etcd restored and the brokers' nodes powered on, likewise",
    "etcd-no-bump": "etcd restored without a revision bump and one broker's node powered on, likewise",
    "partitions-lost": "The write-back accepted after all PartitionSets were lost, likewise",
    "velero": "A namespace's objects recreated from an older export over retained volumes, likewise",
    "objects-lost": "Only manifests and Secrets applied over retained volumes, likewise",
}
DATA = {
    "outside": "Real data, clients outside the cluster",
    "in a pod": "Real data, clients in a pod",
}


@dataclass(frozen=True, slots=True)
class Measurement:
    """One measured time. `load` is the machine's one-minute load average at that moment, or None if it is unknown."""

    seconds: float
    remark: str
    load: float | None


class Measured:
    """The measurements so far. A partial run keeps the earlier results of the other tests."""

    def __init__(self, path: Path) -> None:
        self._path = path
        kept = json.loads(path.read_text()) if path.exists() else {"times": {}, "data": {}}
        self.times = {name: Measurement(**time) for name, time in kept["times"].items()}
        self.data: dict[str, list[str]] = kept["data"]
        self.seen: dict[str, list[str]] = kept.get("seen", {})
        self.noted: list[str] = []

    def note(self, measure: str, seconds: float, remark: str = "") -> None:
        """Record a measured time."""
        assert measure in MEASURES
        load = round(os.getloadavg()[0], 1)
        self.times[measure] = Measurement(round(seconds, 2), remark, load)
        self.noted.append(f"{seconds:8.2f} s  {MEASURES[measure]} ({remark or '-'}; load {load})")
        self._keep()

    def came_back(self, where: str, lines: list[str]) -> None:
        """Record the output of the program that compares real data."""
        assert where in DATA
        self.data[where] = lines
        self.noted += [f"            {where}: {line}" for line in lines]
        self._keep()

    def saw(self, what: str, lines: list[str]) -> None:
        """Record the output that a user saw during an operation."""
        self.seen[what] = lines
        self.noted += lines
        self._keep()

    def _keep(self) -> None:
        times = {name: asdict(time) for name, time in self.times.items()}
        kept = {"times": times, "data": self.data, "seen": self.seen}
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text(json.dumps(kept, indent=2) + "\n")
