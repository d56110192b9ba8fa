"""Run `strandline tier drill` beside a loaded cluster, and on damaged buckets: `python -m tests.crash.drill_run`.

Three brokers serve transactions, a compacted topic, a topic with a retention of five seconds, and a share group. The
program prints each verdict, and fails at the first wrong one. With `tests.real.servers.with_server s3`, the cluster's
bucket and the scratch space are on that server. Damage is always applied to a copy in a directory.
"""

import asyncio
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import psutil
from confluent_kafka import Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import point_load
from tests.crash.kill_load import CLIENT
from tests.crash.point_run import BROKERS, cluster_in, say
from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.harness.restore.damaged_buckets import DAMAGES
from tests.real.servers.buckets import configured_s3

from strandline_tiered.stores.directory_store import DirectoryStore
from strandline_tiered.stores.open_store import open_bucket

POINT_INTERVAL_S = 10
TIMEOUT_S = 300.0
TOPIC_CONFIGS = {
    "balances": {
        "cleanup.policy": "compact",
        "segment.ms": "2000",
        "min.cleanable.dirty.ratio": "0.01",
        "delete.retention.ms": "2000",
    },
    "clicks": {"retention.ms": "5000", "segment.ms": "2000"},
}
SETTINGS = (
    "log.retention.check.interval.ms=1000",
    "authorizer_class_name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super_users=User:ANONYMOUS",
)


class Drills(NamedTuple):
    """Starts drills of one bucket. `tmp` is their TMPDIR."""

    bucket: str
    scratch: str
    tmp: Path

    def start(self, *options: str) -> subprocess.Popen[str]:
        command = [
            PROGRAM,
            "tier",
            "drill",
            "--json",
            "--bucket",
            self.bucket,
            "--scratch",
            self.scratch,
            *options,
        ]
        variables = os.environ | {"TMPDIR": str(self.tmp)}
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=variables)

    def leftovers(self) -> list[str]:
        return [*map(str, self.tmp.iterdir()), *asyncio.run(read_objects(self.scratch))]


async def read_objects(bucket: str) -> dict[str, bytes]:
    store = open_bucket(bucket, endpoint_url=os.environ.get("AWS_ENDPOINT_URL_S3")).store
    try:
        return {info.key: await store.get(info.key) async for info in store.list("")}
    finally:
        await store.close()


async def download(bucket: str, directory: Path) -> None:
    store = DirectoryStore(directory)
    for key, data in (await read_objects(bucket)).items():
        await store.put(key, (data,))


def expect(case: str, drill: subprocess.Popen[str], cause: str | None = None) -> dict:
    """Print a drill's verdict. The drill must fail and name `cause`, or pass if there is none."""
    report = json.loads(drill.communicate(timeout=TIMEOUT_S)[0])
    problems = "; ".join(report["problems"])
    say(f"{case}: exit {drill.returncode}: {problems or report['checked']}")
    assert drill.returncode == (0 if cause is None else 1)
    assert cause is None or cause in problems, cause
    return report


def write_and_share(bootstrap: str, stop: threading.Event) -> None:
    """Write keys and tombstones in transactions of which a third aborts, and let a share group read them."""
    settings, rng = CLIENT | {"bootstrap.servers": bootstrap}, random.Random(1)
    producer = Producer(settings | {"transactional.id": "balances"})
    producer.init_transactions()
    with ShareConsumer(settings | {"group.id": "workers"}) as worker:
        worker.subscribe(["clicks"])
        while not stop.is_set():
            producer.begin_transaction()
            for topic, _ in itertools.product(TOPIC_CONFIGS, range(30)):
                producer.produce(topic, rng.choice([None, rng.randbytes(500)]), str(rng.randrange(100)))
            producer.flush(TIMEOUT_S)
            worker.poll(0.1)
            stop.wait(0.2)
            if rng.randrange(3):
                producer.commit_transaction()
            else:
                producer.abort_transaction()


@contextlib.contextmanager
def load(bootstrap: str, work: Path) -> Iterator[None]:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    configs = {name: {} for name in point_load.TOPICS} | TOPIC_CONFIGS
    topics = [
        NewTopic(name, point_load.PARTITIONS, BROKERS, config=config) for name, config in configs.items()
    ]
    for created in admin.create_topics(topics, operation_timeout=60).values():
        created.result()
    acl = ("--allow-principal", "User:alice", "--operation", "Read", "--topic", "debits")
    strandline("acls", "create", *acl, STRANDLINE_SERVER=bootstrap)
    # A drill that obeyed the restored default quota would time out.
    strandline(
        "quotas", "alter", "--user", "ANONYMOUS", "consumer_byte_rate=1GiB", STRANDLINE_SERVER=bootstrap
    )
    strandline("quotas", "alter", "--default", "user", "consumer_byte_rate=100", STRANDLINE_SERVER=bootstrap)
    stop = threading.Event()
    with point_load.bank(bootstrap, work / "journal"), ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write_and_share, bootstrap, stop)
        try:
            yield
        finally:
            stop.set()
        writing.result()


def pause_with_broker(drill: subprocess.Popen[str]) -> psutil.Process:
    """Pause a drill as soon as its broker listens, and return that broker."""
    while drill.poll() is None:
        for broker in psutil.Process(drill.pid).children():
            with contextlib.suppress(psutil.NoSuchProcess):
                if len(listening_addresses(broker)) >= 2:
                    drill.send_signal(signal.SIGSTOP)
                    return broker
        time.sleep(0.01)
    raise AssertionError(f"the drill started no broker: {drill.communicate()[0]}")


def listening_addresses(process: psutil.Process) -> list[tuple[str, int]]:
    return [socket.laddr for socket in process.net_connections() if socket.status == psutil.CONN_LISTEN]


def check_under_load(drills: Drills) -> None:
    checked = expect("under load", drills.start())["checked"]
    assert (checked["topics"], checked["groups"], checked["acls"]) == (7, 2, 1)
    assert checked["records"]
    newest, one_topic = drills.start("--recovery-target", "newest"), drills.start("--topic", "balances")
    expect("two at once, all uploads", newest)
    assert expect("two at once, one topic", one_topic)["checked"]["topics"] == 1
    assert not drills.leftovers()


def check_interruptions(drills: Drills) -> None:
    drill = drills.start()
    broker = pause_with_broker(drill)
    try:
        for host, port in listening_addresses(broker):
            result = invoke("topics", STRANDLINE_SERVER=f"{host}:{port}")
            say(f"a client without the password, at {host}:{port}: {result.stderr.strip()}")
            assert (host, result.exit_code) == ("127.0.0.1", 1)
    finally:
        drill.terminate()
        drill.send_signal(signal.SIGCONT)
    expect("SIGTERM", drill, "interrupted by SIGTERM")
    assert not broker.is_running()
    assert not drills.leftovers()

    with drills.start() as drill:
        broker = pause_with_broker(drill)
        drill.kill()
    broker.wait(TIMEOUT_S)
    assert drills.leftovers()
    expect("the drill after a SIGKILL", drills.start())
    assert not drills.leftovers()


def check_damage(bucket: str, work: Path) -> None:
    intact, damaged = work / "intact", work / "damaged"
    asyncio.run(download(bucket, intact))
    drills = Drills(str(damaged), str(work / "tmp"), work / "tmp")
    for case, damage in DAMAGES.items():
        shutil.copytree(intact, damaged)
        cause = damage(damaged, "debits")
        expect(case, drills.start(), cause)
        assert not drills.leftovers()
        shutil.rmtree(damaged)


def run(work: Path) -> None:
    drills = Drills(str(work / "bucket"), str(work / "tmp"), work / "tmp")
    drills.tmp.mkdir()
    s3 = configured_s3()
    if s3 is not None:
        _, url, *_ = s3.options()
        drills = drills._replace(bucket=f"{url}/source", scratch=f"{url}/scratch")
    options = [word for setting in SETTINGS for word in ("--config", setting)]
    with (
        cluster_in(work / "data", drills.bucket, POINT_INTERVAL_S, more_options=options) as cluster,
        load(cluster.bootstrap, work),
    ):
        time.sleep(3 * POINT_INTERVAL_S)
        check_under_load(drills)
    check_interruptions(drills)
    check_damage(drills.bucket, work)
    say("all verdicts were correct, and no copy was left")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        run(Path(name))
