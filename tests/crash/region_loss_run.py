"""Follow the guide "Survive the loss of a region" with two MinIO servers, many times: `make region-loss`.

In each round, three brokers run the bank of `point_load` beside a topic with larger segments. MinIO replicates their bucket
over a slow link. The link is cut at a random moment, and the brokers and the first server are then lost. The guide's
manifest must bring back whole transactions from the replica. The last round also takes the way back.

The exit status is 1 if a round has a finding.
"""

import argparse
import contextlib
import os
import random
import re
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import yaml
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import point_load
from tests.crash.kill_load import CLIENT
from tests.crash.point_run import BROKERS, cluster_in, kill_everything, say
from tests.harness.manual import pages
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.servers.slow_link import SlowLink, slow_link
from tests.real.servers.with_server import minio, programs
from tests.real.waiting import wait_for

from strandline_cli.store.layout import CLUSTER_NAME
from strandline_cli.store.stored_cluster import read_local_world
from strandline_cluster.bucket.restore_status import RestorePhase, RestoreStatus
from strandline_cluster.model import API_VERSION

GUIDE = "docs/guides/region-loss.md"
INTERVAL_S = 4
LINK_BYTES_PER_S = 60_000
BULK_BYTES_PER_S = 200_000
USER, SECRET = "strandline", secrets.token_hex(16)


class Region(NamedTuple):
    """A MinIO server's directory and port, and the bucket that the region's cluster writes to."""

    folder: Path
    port: int
    bucket: str

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def server(self) -> contextlib.AbstractContextManager[None]:
        self.folder.mkdir(exist_ok=True)
        return minio(self.folder, self.endpoint, USER, SECRET)

    def cluster(self, directory: Path, brokers: int, *options: str, prefix: str = "demo") -> DevCluster:
        options = ("--endpoint-url", self.endpoint, *options)
        return cluster_in(directory, f"s3://{self.bucket}/{prefix}", INTERVAL_S, brokers, options)


def replicate(first: Region, link: SlowLink) -> None:
    """Create the first bucket, and run the guide's commands."""
    (mc,) = programs("mc=minio-client")
    environment = os.environ | {
        "PATH": f"{Path(mc).parent}{os.pathsep}{os.environ['PATH']}",
        "MC_CONFIG_DIR": str(first.folder / "mc"),
    }
    aliases = [
        f"mc alias set {name} http://127.0.0.1:{port} {USER} {SECRET}"
        for name, port in (("first", first.port), ("second", link.port))
    ]
    commands = re.findall(r"^\$ (mc .*)", "\n".join(pages.code_blocks(GUIDE, "console")), re.MULTILINE)
    for command in (*aliases, "mc mb first/my-records", *commands):
        subprocess.run(["bash", "-uc", command], env=environment, check=True, stdout=subprocess.DEVNULL)


def write_bulk(producer: Producer, duration_s: float) -> None:
    deadline = time.monotonic() + duration_s
    while time.monotonic() < deadline:
        producer.produce("bulk", os.urandom(BULK_BYTES_PER_S // 10))
        producer.poll(0)
        time.sleep(0.1)


def load_and_lose(cluster: DevCluster, link: SlowLink, journal: Path) -> float:
    """Cut the link under load, and then kill the cluster. Return the Unix time of the cut."""
    settings = CLIENT | {"bootstrap.servers": cluster.bootstrap}
    admin, producer = AdminClient(settings), Producer(settings)
    topics = [NewTopic(name, point_load.PARTITIONS, BROKERS) for name in point_load.TOPICS]
    for created in admin.create_topics(
        [*topics, NewTopic("bulk", 1, BROKERS)], operation_timeout=60
    ).values():
        created.result()
    with point_load.bank(cluster.bootstrap, journal):
        write_bulk(producer, random.uniform(4, 5) * INTERVAL_S)
        link.cut()
        cut_at = time.time()
        write_bulk(producer, 1)
        kill_everything(cluster)
    return cut_at


class Restore:
    """A new cluster of one broker in `region`, with the guide's `bootstrap`. `source` overrides fields of its source."""

    def __init__(self, region: Region, folder: Path, source: dict[str, str], prefix: str = "demo") -> None:
        (block,) = pages.code_blocks(GUIDE, "yaml")
        self._bootstrap = yaml.safe_load(block)["spec"]["bootstrap"]
        del self._bootstrap["source"]["credentialsSecret"]  # `strandline dev` uses the environment's key
        self._bootstrap["source"] |= source
        self._manifests = folder / "manifests"
        self._manifests.mkdir(parents=True)
        self.cluster = region.cluster(folder / "data", 1, "--manifests", str(self._manifests), prefix=prefix)

    def apply(self, **fields: str) -> None:
        spec = {"replicas": 1, "bootstrap": self._bootstrap | fields}
        manifest = {
            "apiVersion": API_VERSION,
            "kind": "Cluster",
            "metadata": {"name": CLUSTER_NAME},
            "spec": spec,
        }
        draft = self._manifests.with_name("draft")
        draft.write_text(yaml.safe_dump(manifest))
        draft.replace(self._manifests / "cluster.yaml")

    @contextlib.contextmanager
    def running(self) -> Iterator[Restore]:
        self.apply()
        self.cluster.launch()
        try:
            yield self
        finally:
            self.cluster.stop(kill=True)

    def wait(self, *phases: RestorePhase) -> RestoreStatus:
        def reached() -> RestoreStatus | None:
            assert self.cluster.supervisor_pid, self.cluster.tail()
            if not (self.cluster.data_dir / "cluster.db").exists():
                return None
            state = read_local_world(self.cluster.data_dir).state
            status = state.restore if state else None
            return status if status and status.phase in phases else None

        return wait_for(reached, self.cluster.tail, interval_s=0.3)

    def complete(self) -> RestoreStatus:
        """Select the point that a stall names, and wait until the cluster serves clients."""
        status = self.wait(RestorePhase.STALLED, RestorePhase.COMPLETED)
        if status.phase is RestorePhase.STALLED:
            say(f"  stalled: {status.fields['message']}")
            named = re.search(r'pointTime to "(.+?)"', status.fields["message"])
            assert named, "the stall names no whole point"
            self.apply(pointTime=named[1])
            status = self.wait(RestorePhase.COMPLETED)
        wait_for(lambda: self.cluster.bootstrap, self.cluster.tail)
        return status


def go_back(work: Path, cluster: DevCluster, first: Region, second: Region) -> list[str]:
    """Write to the second region's cluster, flush it, and restore it beside the old cluster in the first bucket."""
    journal = work / "second-journal"
    with point_load.bank(cluster.bootstrap, journal):
        time.sleep(1)
    # The killed bank may have left a transaction open, which this aborts.
    Producer(
        {"bootstrap.servers": cluster.bootstrap, "transactional.id": point_load.GROUP}
    ).init_transactions()
    flush = [sys.executable, "-m", "strandline_cli", "tier", "flush", "--data-dir", cluster.data_dir]
    subprocess.run(flush, check=True, stdout=subprocess.DEVNULL)
    cluster.stop()
    source = {"bucket": second.bucket, "endpointUrl": second.endpoint}
    with first.server(), Restore(first, work / "back", source).running() as restore:
        restore.complete()
        promised = point_load.committed_before(journal, time.time())
        transfers, findings = point_load.check_transfers(restore.cluster.bootstrap, promised)
    say(f"  the way back: {transfers} transfers: {'; '.join(findings) or 'correct'}")
    return findings


def check_restore(restore: Restore, journal: Path, cut_at: float) -> list[str]:
    point_at = datetime.fromisoformat(restore.complete().fields["point"]["time"]).timestamp()
    promised = point_load.committed_before(journal, point_at)
    transfers, findings = point_load.check_transfers(restore.cluster.bootstrap, promised)
    if not transfers:
        findings.append("no transfer came back")
    say(
        f"  {transfers} transfers from {cut_at - point_at:.0f} s before the cut: {'; '.join(findings) or 'correct'}"
    )
    return findings


def run_round(work: Path, *, goes_back: bool) -> list[str]:
    first = Region(work / "first", reserve_ports(), "my-records")
    second = Region(work / "second", reserve_ports(), "my-failover")
    journal, source = work / "journal", {"endpointUrl": second.endpoint}
    with second.server(), slow_link(second.port, LINK_BYTES_PER_S) as link:
        with first.server():
            replicate(first, link)
            with first.cluster(work / "lost", BROKERS) as cluster:
                cut_at = load_and_lose(cluster, link, journal)
        with Restore(second, work / "current", source).running() as restore:
            findings = check_restore(restore, journal, cut_at)
            if goes_back:
                findings += go_back(work, restore.cluster, first, second)
    return findings


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=10)
    rounds = parser.parse_args().rounds
    os.environ.update(
        AWS_ACCESS_KEY_ID=USER,
        AWS_SECRET_ACCESS_KEY=SECRET,
        AWS_DEFAULT_REGION="us-east-1",
        AWS_EC2_METADATA_DISABLED="true",
    )
    correct = 0
    for number in range(1, rounds + 1):
        say(f"round {number}")
        with tempfile.TemporaryDirectory(prefix="strandline-region-") as work:
            correct += not run_round(Path(work), goes_back=number == rounds)
    say(f"{correct} of {rounds} restores had whole transactions")
    return 0 if correct == rounds else 1


if __name__ == "__main__":
    sys.exit(main())
