"""An upgrade that skips the previous release: `python -m tests.crash.skipped_release_run`.

`strandline dev` of version 0.7.0 runs three brokers. Broker 0 is then restarted with this version. It must exit with both
remedies, and leave its volume and its Lease unchanged. The old brokers are then killed, so that their Leases stay held. The
same cluster must start with this version, and have all records.
"""

import hashlib
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash.nemesis_cluster import NemesisCluster
from tests.crash.transactions import read_all
from tests.crash.upgrade_run import SITE_CUSTOMIZE, TIMEOUT_S, format_versions, volume_of, wait_for
from tests.real.earlier import checkout

from strandline_cluster.formats import FORMAT_VERSION, MIN_FORMAT, MIN_RELEASE

COMMIT = "12eae4a2"
REMEDIES = f"Upgrade all brokers to {MIN_RELEASE} first, or stop all of them"
TOPIC = "orders"
VALUES = [b"order %d" % number for number in range(100)]


def digests(volume: Path) -> dict[Path, str]:
    return {
        path: hashlib.sha256(path.read_bytes()).hexdigest() for path in volume.rglob("*") if path.is_file()
    }


def write_records(bootstrap: str) -> None:
    settings = {"bootstrap.servers": bootstrap, "log_level": 0}
    admin = AdminClient(settings)
    admin.create_topics([NewTopic(TOPIC, 1, 3)])[TOPIC].result(TIMEOUT_S)
    producer = Producer(settings | {"enable.idempotence": True})
    for value in VALUES:
        producer.produce(TOPIC, value)
    assert not producer.flush(TIMEOUT_S)


def upgrade_one_broker(cluster: NemesisCluster, selector: Path) -> str:
    """Check that this version does not start as broker 0, and return its message."""
    log, volume = cluster.data_dir / "broker-0" / "broker.log", volume_of(cluster.data_dir, 0)

    def rejections() -> list[str]:
        return [line for line in log.read_text().splitlines() if REMEDIES in line]

    selector.write_text("")
    cluster.send(0, signal.SIGTERM)
    wait_for("the new broker exits", lambda: bool(rejections()))
    files, count = digests(volume), len(rejections())
    assert volume / "clean-stop.json" in files, "the new broker began to open the volume"
    wait_for("its next start fails too", lambda: len(rejections()) > count)
    assert digests(volume) == files, "the new broker changed the volume"
    assert max(format_versions(cluster)) < MIN_FORMAT, "the new broker took the Lease"
    return rejections()[0]


def run(work: Path, old: Path) -> Iterator[str]:
    """Yield the report. Raises AssertionError or TimeoutError if a step fails."""
    selector = work / "tree"
    (work / "sitecustomize.py").write_text(SITE_CUSTOMIZE)
    selector.write_text(str(old))
    with patch.dict(os.environ, PYTHONPATH=str(work)):
        with NemesisCluster(work / "data") as cluster:
            write_records(cluster.bootstrap)
            yield upgrade_one_broker(cluster, selector)
            for broker in (1, 2):
                cluster.send(broker, signal.SIGSTOP)  # A paused broker cannot release its Lease.
            cluster.stop(kill=True)
            leases = cluster.state().leases
            assert leases[1].held
            assert leases[2].held
        yield "killed the old brokers, whose Leases are still held"
        with NemesisCluster(work / "data") as cluster:
            assert format_versions(cluster) == {FORMAT_VERSION}
            assert [message.value() for message in read_all(cluster.bootstrap, TOPIC, 1)] == VALUES
        yield f"the same cluster started with format {FORMAT_VERSION}, and has all {len(VALUES)} records"


def main() -> None:
    with checkout(COMMIT) as old, tempfile.TemporaryDirectory() as work:
        for line in run(Path(work), old):
            print(line, flush=True)  # noqa: T201 - the report


if __name__ == "__main__":
    main()
