"""`strace` shows that the event loops of three real brokers make no call that waits for the disk.

See docs/design/log.md#the-event-loop-never-waits-for-the-disk.
"""

import asyncio
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.harness import search
from tests.harness.brokers.raw_client import Client
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

from strandline_protocol.apis import ApiKey

pytestmark = [
    pytest.mark.skipif(not search.FULL, reason="not in the slice; run `make loop-syscalls`"),
    pytest.mark.skipif(shutil.which("strace") is None, reason="needs strace"),
]

BLOCKING = (
    "creat,mkdir,mkdirat,rmdir,rename,renameat,renameat2,link,linkat,unlink,unlinkat,"
    "truncate,ftruncate,fallocate,fsync,fdatasync,syncfs,sync,sync_file_range"
)
CALL = re.compile(r"(?P<thread>\d+) +(?P<name>\w+)\((?P<arguments>.*)")
MIB = 1 << 20
SEGMENTS = {"segment.bytes": str(2 * MIB)}
TOPICS = {
    "tiered": SEGMENTS | {"local.retention.bytes": "1"},
    "compacted": SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"},
    "local": SEGMENTS | {"remote.storage.enable": "false", "retention.bytes": str(2 * MIB)},
}


@contextlib.contextmanager
def traced(pid: int, output: Path):
    """Trace all threads of a process. `-y` marks the descriptors of deleted files."""
    calls = ",".join(f"?{name}" for name in f"{BLOCKING},open,openat,close".split(","))
    command = ["strace", "-f", "-y", "-e", f"trace={calls}", "-o", str(output), "-p", str(pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
        try:
            first_line = strace.stderr.readline()
            assert "attached" in first_line, first_line
            yield
        finally:
            strace.send_signal(signal.SIGINT)
            strace.communicate()


def blocking_calls(trace: Path):
    """Yield (thread id, kind of call, line) for each call that may wait for the disk."""
    for line in trace.read_text().splitlines():
        if (call := CALL.match(line)) is None:
            continue
        name, arguments = call["name"], call["arguments"]
        if name.startswith("open"):
            name = "create" if "O_CREAT" in arguments or "O_TRUNC" in arguments else ""
        elif name == "close":
            name = "close of a deleted file" if "(deleted)" in arguments else ""
        if name:
            yield int(call["thread"]), name.removesuffix("2").removesuffix("at"), line


def produce(bootstrap: str, topics, mebibytes: int) -> None:
    errors = []
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for number in range(mebibytes * 16):
        for topic in topics:
            producer.produce(
                topic,
                bytes(MIB // 16),
                b"%d" % (number % 5),
                on_delivery=lambda error, _: errors.append(error),
            )
    assert producer.flush(120) == 0
    assert not any(errors)


def reassign(bootstrap: str, topic: str, replicas: list[int]) -> None:
    async def send():
        host, port = bootstrap.split(",")[0].split(":")
        client = Client(*await asyncio.open_connection(host, int(port)))
        move = {"name": topic, "partitions": ({"partition_index": 0, "replicas": replicas},)}
        await client.ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, {"topics": (move,), "timeout": 30_000})
        await client.close()

    asyncio.run(send())


def exercise(cluster: DevCluster) -> None:
    """Create topics, roll, upload, compact and delete segments, move a partition and delete a topic."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    topics = [NewTopic(name, 1, 2 if name == "tiered" else 3, config=one) for name, one in TOPICS.items()]
    for created in admin.create_topics(topics).values():
        created.result()

    def holders(path: str) -> set[int]:
        return {number for number in range(3) if (cluster.data_dir / f"broker-{number}/data" / path).exists()}

    produce(cluster.bootstrap, TOPICS, 12)
    first_segment = f"{0:020d}.log"
    wait_for(lambda: not holders(f"tiered-0/{first_segment}") and not holders(f"local-0/{first_segment}"))
    wait_for(lambda: len(holders("compacted-0/compaction-history")) == 3)
    (deletion,) = admin.delete_records([TopicPartition("local", 0, 12 * 16 - 1)]).values()
    deletion.result()
    kept, former = holders("tiered-0")
    target = [kept, 3 - kept - former]
    reassign(cluster.bootstrap, "tiered", target)
    wait_for(lambda: holders("tiered-0") == set(target))
    admin.delete_topics(["local"])["local"].result()
    wait_for(lambda: not holders("local-0"))
    produce(cluster.bootstrap, ["tiered", "compacted"], 4)


def test_no_event_loop_waits_for_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # pip compiles an installed broker. In a fresh checkout and .venv, Python would write bytecode on each first import.
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    settings = ("log_retention_check_interval_ms=500", "log_cleaner_backoff_ms=500")
    options = tuple(word for setting in settings for word in ("--config", setting))
    with (
        DevCluster(tmp_path / "data", brokers=3, options=options) as cluster,
        contextlib.ExitStack() as stack,
    ):
        pids = [cluster.wait_for_broker(number) for number in range(3)]
        for pid in pids:
            stack.enter_context(traced(pid, tmp_path / f"{pid}.trace"))
        exercise(cluster)
    for pid in pids:
        calls = list(blocking_calls(tmp_path / f"{pid}.trace"))
        # The event loop runs in the main thread, whose id is the process id.
        on_loop = [line for thread, _, line in calls if thread == pid]
        in_threads = Counter(name for thread, name, _ in calls if thread != pid)
        sys.stdout.write(f"event loop: {len(on_loop)} calls; other threads: {dict(in_threads)}\n")
        assert on_loop == []
        expected = {"create", "fallocate", "ftruncate", "rename", "unlink", "mkdir", "fsync", "fdatasync"}
        assert set(in_threads) >= expected


def bytes_from_disk(path: str) -> int:
    """Return how much a process or a thread has read from block devices."""
    return int(re.search(r"^read_bytes: (\d+)", Path(path, "io").read_text(), re.MULTILINE)[1])


def test_threads_read_the_records_that_are_not_in_the_page_cache(tmp_path: Path) -> None:
    with DevCluster(tmp_path / "data", brokers=1) as cluster:
        pid = cluster.wait_for_broker(0)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        topic = NewTopic("cold", 1, 1, config=SEGMENTS | {"remote.storage.enable": "false"})
        admin.create_topics([topic])["cold"].result()
        produce(cluster.bootstrap, ["cold"], 32)
        time.sleep(3)  # the broker assumes that younger records are cached
        for path in cluster.data_dir.glob("broker-0/data/cold-0/0*"):
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        counters = (f"/proc/{pid}", f"/proc/{pid}/task/{pid}")
        before = [bytes_from_disk(path) for path in counters]
        with contextlib.closing(
            Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g", "enable.auto.commit": False})
        ) as consumer:
            consumer.assign([TopicPartition("cold", 0, 5)])
            assert [record.offset() for record in consumer.consume(507, 60)] == list(range(5, 512))
        total, on_loop = (bytes_from_disk(path) - start for path, start in zip(counters, before, strict=True))
    sys.stdout.write(f"read from the disk: {total} bytes, of which the event loop read {on_loop}\n")
    assert total > 30 * MIB, "the temporary directory must be on a block device"
    assert on_loop < MIB // 4  # Python may import a module
