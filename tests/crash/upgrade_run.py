"""A rolling upgrade with compacted topics under load: `python -m tests.crash.upgrade_run --commit 5e1f9ebd`.

`strandline dev` of the previous release runs three brokers with tails, while librdkafka rewrites and deletes keys, partly
in transactions. Two brokers are upgraded and rolled back, as after an unfinished upgrade. Then all brokers are replaced,
one at a time. One of them is rolled back, must lead partitions that the newer brokers have written, and is upgraded again.
All brokers then take the way back. Finally the cluster is lost and restored from its bucket. Both versions must also
restore the copies of the bucket in `STAGES`. Each must return to the last tail. The run exits with 1 if a key has a
wrong value.

With `--slow-volumes`, which needs root, the brokers must use their journals.

In a compiled installation, broker 1 is upgraded to the working tree's source instead, so that both forms share the cluster.
"""

import argparse
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from unittest.mock import patch

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ElectionType,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import upgrade_tails
from tests.crash.journal_rig import VOLUME_BYTES, journal_syncs
from tests.crash.nemesis_cluster import NemesisCluster
from tests.real import slow_volume
from tests.real.bucket_copy import copy_live_bucket
from tests.real.dev_cluster import DevCluster
from tests.real.earlier import SOURCES, checkout, running_from

import strandline_broker
from strandline_broker.compiled.form import FORM
from strandline_cluster.formats import FORMAT_VERSION
from strandline_tiered.formats.keys import parse_key
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.formats.manifest_format import decode_manifest

PLAIN, TRANSACTIONAL = "table", "ledger"
PARTITIONS = 3
KEYS = 600
WORKING_TREE = str(Path(__file__).parents[2])
UNCOMPILED_BROKER = 1
TIMEOUT_S = 90.0
CONFIG = {
    "cleanup.policy": "compact",
    "min.insync.replicas": "2",
    "segment.ms": "2000",
    "delete.retention.ms": "1000",
    "min.cleanable.dirty.ratio": "0.1",
}
SETTINGS = (
    "log_cleaner_backoff_ms=3000",
    "tiering_max_unuploaded_age_ms=2000",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    f"tiering_tail_interval_ms={1000 * upgrade_tails.INTERVAL_S}",
)
BEFORE, MIDWAY, UPGRADED, WAY_BACK = STAGES = ("before", "midway", "upgraded", "way-back")
# Each Python process reads the file once, so a running broker keeps its version. The process records which source it
# finds, because two releases may announce the same format.
SITE_CUSTOMIZE = f"""
import importlib.util, os, pathlib, sys
tree = pathlib.Path(__file__).with_name("tree").read_text()
sys.path[:0] = [f"{{tree}}/{{name}}" for name in {SOURCES!r} if tree]
pathlib.Path(__file__).with_name(f"source-{{os.getpid()}}").write_text(importlib.util.find_spec("strandline_broker").origin)
"""
Values = dict[tuple[str, bytes], bytes]


class Load(threading.Thread):
    """Writes until `stop` is set. `values` is what a `read_committed` consumer must then find."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(daemon=True)
        settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._plain = Producer(settings | {"enable.idempotence": True})
        self._transactional = Producer(settings | {"transactional.id": "upgrade"})
        self._rng = random.Random(0)
        self.stop = threading.Event()
        self.values: Values = {}
        self.records = 0
        self.errors: list[str] = []

    def run(self) -> None:
        try:
            self._transactional.init_transactions(TIMEOUT_S)
            while not self.stop.wait(0.25):
                self._apply(self._write(self._plain, PLAIN))
                self._transact()
            if self._plain.flush(TIMEOUT_S):
                self.errors.append("records were not acknowledged")
        except KafkaException as error:
            self.errors.append(str(error))

    def _transact(self) -> None:
        self._transactional.begin_transaction()
        written = self._write(self._transactional, TRANSACTIONAL)
        self._transactional.flush(TIMEOUT_S)
        if self._rng.random() < 0.25:
            self._transactional.abort_transaction(TIMEOUT_S)
        else:
            self._transactional.commit_transaction(TIMEOUT_S)
            self._apply(written)

    def _write(self, producer: Producer, topic: str) -> list[tuple[str, bytes, bytes | None]]:
        written = []
        for _ in range(20):
            self.records += 1
            key = b"%d" % self._rng.randrange(KEYS)
            value = None if self._rng.random() < 0.3 else b"%0200d" % self.records
            producer.produce(topic, value, key, on_delivery=self._delivered)
            written.append((topic, key, value))
        producer.poll(0)
        return written

    def _delivered(self, error: KafkaError | None, _: object) -> None:
        if error is not None:
            self.errors.append(str(error))

    def _apply(self, written: list[tuple[str, bytes, bytes | None]]) -> None:
        for topic, key, value in written:
            if value is None:
                self.values.pop((topic, key), None)
            else:
                self.values[topic, key] = value


def consume(bootstrap: str) -> tuple[Values, dict[tuple[str, int], int]]:
    """Return the value of every key and the end offset of every partition."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "check", "enable.partition.eof": True})
    topics = (PLAIN, TRANSACTIONAL)
    consumer.assign([TopicPartition(t, n, OFFSET_BEGINNING) for t in topics for n in range(PARTITIONS)])
    last, ends = {}, {}
    while len(ends) < len(topics) * PARTITIONS:
        message = consumer.poll(TIMEOUT_S)
        if message is None:
            raise TimeoutError(f"only these partitions were read to their end: {sorted(ends)}")
        if message.error() is None:
            last[message.topic(), message.key()] = message.value()
        elif message.error().code() == KafkaError._PARTITION_EOF:
            ends[message.topic(), message.partition()] = message.offset()
    consumer.close()
    return {key: value for key, value in last.items() if value is not None}, ends


def manifests(bucket: Path) -> dict[tuple[str, int], Manifest]:
    """Return the highest manifest of each partition."""
    found = {}
    for path in sorted(bucket.rglob("*.manifest")):
        parsed = parse_key(str(path.relative_to(bucket)))
        try:
            found[parsed.topic.topic, parsed.partition] = decode_manifest(path.read_bytes())
        except FileNotFoundError:
            continue  # a newer manifest has replaced it
    return found


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.5)


def replace_broker(cluster: NemesisCluster, broker: int, selector: Path, tree: str) -> None:
    """Restart a broker from another source tree, and let it serve for a while."""
    restart_broker(cluster, broker, selector, tree)
    time.sleep(2)


def restart_broker(cluster: NemesisCluster, broker: int, selector: Path, tree: str) -> None:
    """Restart a broker gracefully from a source tree; "" is this installation."""
    selector.write_text(tree)
    old_pid = cluster.send(broker, signal.SIGTERM)
    wait_for(f"broker {broker} restarts", lambda: cluster.any_pid(broker) not in (None, old_pid))
    pid = cluster.wait_for_broker(broker, other_than=old_pid)
    record = selector.with_name(f"source-{pid}")
    wait_for(f"broker {broker} records its source", lambda: record.exists() and bool(record.read_text()))
    source = Path(record.read_text())
    expected = Path(tree, "broker", "strandline_broker") if tree else Path(strandline_broker.__file__).parent
    assert source.parent.samefile(expected), f"broker {broker} runs {source}"
    problems = cluster.wait_until_well(TIMEOUT_S)
    assert not problems, problems


def upgraded_tree(broker: int) -> str:
    return WORKING_TREE if broker == UNCOMPILED_BROKER else ""


def format_versions(cluster: NemesisCluster) -> set[int]:
    return {lease.format_version for lease in cluster.state().leases.values()}


def form_of(cluster: NemesisCluster, broker: int) -> str:
    """Return the form in a broker's metrics."""
    port = cluster.state().leases[broker].http.port
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=TIMEOUT_S) as response:
        match = re.search(r'^strandline_build_info\{.*\bform="(\w+)"', response.read().decode(), re.MULTILINE)
    return match[1] if match else "not reported"


def check_forms(cluster: NemesisCluster) -> str:
    """Return a line with the form of each upgraded broker, which is a finding if a form is not the intended one."""
    expected = dict.fromkeys(range(3), FORM) | {UNCOMPILED_BROKER: "uncompiled"}
    forms = {broker: form_of(cluster, broker) for broker in expected}
    line = ", ".join(f"broker {broker} is {form}" for broker, form in forms.items())
    return line if forms == expected else f"FINDING {line}, instead of {expected}"


@contextmanager
def slow_volumes(data_dir: Path) -> Iterator[None]:
    with ExitStack() as stack:
        for broker in range(3):
            image, volume = data_dir.with_name(f"volume-{broker}.img"), volume_of(data_dir, broker)
            device = stack.enter_context(slow_volume.mount(image, volume, size_bytes=VOLUME_BYTES))
            device.is_started = True
        yield


def volume_of(data_dir: Path, broker: int) -> Path:
    return data_dir / f"broker-{broker}" / "data"


def all_use_journal(cluster: NemesisCluster) -> bool:
    return all(journal_syncs(lease.http.port) >= 100 for lease in cluster.state().leases.values())


def abandon_upgrade(cluster: NemesisCluster, selector: Path, old: str) -> str:
    """Upgrade all brokers but one, roll them back, and return a line of the report."""
    (old_format,) = format_versions(cluster)
    for broker in (0, 1):
        replace_broker(cluster, broker, selector, "")
    assert format_versions(cluster) == {old_format, FORMAT_VERSION}
    for broker in (1, 0):
        replace_broker(cluster, broker, selector, old)
    assert format_versions(cluster) == {old_format}
    return "upgraded brokers 0 and 1, and rolled both back"


def flush(cluster: NemesisCluster) -> None:
    """Upload everything, and take a restore point."""
    with patch.dict(os.environ, PYTHONPATH=""):
        strandline("tier", "flush", "--data-dir", cluster.data_dir)


def wait_for_tails(bucket: Path) -> None:
    """Wait for three more tails."""
    former = upgrade_tails.objects(bucket, ".tail")
    wait_for("tails follow the point", lambda: len(upgrade_tails.objects(bucket, ".tail") - former) >= 3)


def save_bucket_with_tails(cluster: NemesisCluster, bucket: Path, stage: str) -> None:
    """Copy the bucket. The copy is repeated until it has a chain."""
    target = bucket.with_name(f"bucket-{stage}")

    def has_copied_chain() -> bool:
        wait_for_tails(bucket)
        shutil.rmtree(target, ignore_errors=True)
        copy_live_bucket(map(cluster.wait_for_broker, range(cluster.brokers)), bucket, target)
        backup = upgrade_tails.load_backup(target)
        if backup is None:
            return False
        point_ends, tail_ends = (
            upgrade_tails.expected_ends(cut, PLAIN) for cut in (backup.point, backup.tail)
        )
        is_complete = not backup.tail.lagging and len(point_ends) == PARTITIONS
        return is_complete and point_ends != tail_ends

    wait_for(f"the copy `{stage}` of the bucket has a chain", has_copied_chain)


def lead_after_downgrade(
    cluster: NemesisCluster, bucket: Path, selector: Path, old: str, old_format: int
) -> str:
    """Roll broker 0 back without a flush, let it lead, and upgrade it again. Return a line of the report."""
    replace_broker(cluster, 0, selector, old)
    assert cluster.state().leases[0].format_version == old_format
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    admin.elect_leaders(ElectionType.PREFERRED).result(TIMEOUT_S)
    wait_for("the earlier version leads", lambda: bool(cluster.state().led_by(frozenset({0}), PLAIN)))
    save_bucket_with_tails(cluster, bucket, WAY_BACK)
    replace_broker(cluster, 0, selector, "")
    return "rolled back broker 0, which served as a leader"


def upgrade(
    cluster: NemesisCluster, bucket: Path, selector: Path, old: str, *, has_slow_volumes: bool
) -> Iterator[str]:
    """Replace the brokers, and yield a line for each stage."""
    (old_format,) = format_versions(cluster)
    wait_for("the earlier version uploads", lambda: len(manifests(bucket)) == 2 * PARTITIONS)
    flush(cluster)  # The first point may be older than the topics.
    save_bucket_with_tails(cluster, bucket, BEFORE)
    yield abandon_upgrade(cluster, selector, old)
    for broker in range(3):
        replace_broker(cluster, broker, selector, upgraded_tree(broker))
        yield f"upgraded broker {broker}; the brokers announce formats {sorted(format_versions(cluster))}"
        if broker == 1:
            save_bucket_with_tails(cluster, bucket, MIDWAY)
    assert format_versions(cluster) == {FORMAT_VERSION}
    yield check_forms(cluster)
    if has_slow_volumes:
        wait_for("all brokers use their journals", lambda: all_use_journal(cluster))
        yield "all brokers use their journals"
    save_bucket_with_tails(cluster, bucket, UPGRADED)
    yield "tails follow the point"
    yield lead_after_downgrade(cluster, bucket, selector, old, old_format)
    flush(cluster)  # The rollback may have ended the chain, and the next periodic point may be a minute away.
    wait_for_tails(bucket)
    yield "upgraded broker 0 again, and tails have resumed"
    yield check_forms(cluster)


def restore_with_tails(work: Path, stage: str, tree: str, name: str) -> str:
    """Verify and restore a copy of the bucket with tails, with the version in `tree`. Return a line of the report."""
    bucket, data = work / f"bucket-{stage}-{name}", work / f"data-{stage}-{name}"
    shutil.copytree(work / f"bucket-{stage}", bucket)
    source, _, tail = upgrade_tails.load_backup(bucket)
    with running_from(Path(tree) if tree else None):
        strandline("tier", "verify", "--bucket", bucket, "--deep")
        options = ("--from", source, "--recovery-target", "point", "--brokers", 1, "--json")
        report = json.loads(strandline("tier", "restore", "--bucket", bucket, "--data-dir", data, *options))
        with DevCluster(data, options=("--bucket", str(bucket))) as restored:
            _, ends = consume(restored.bootstrap)
    line = f"the {name} version verified the copy `{stage}` of the bucket, and restored its last tail"
    differences = "; ".join(upgrade_tails.compare_restore(report, ends, tail, PLAIN))
    return f"FINDING {line}, but {differences}" if differences else f"{line} of {report['point']['time']}"


def strandline(*arguments: object) -> str:
    command = [str(Path(sys.executable).with_name("strandline")), *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def run(work: Path, old: str, *, has_slow_volumes: bool) -> Iterator[str]:
    """Yield the report. A line that starts with FINDING is a failure."""
    bucket, selector = work / "bucket", work / "tree"
    (work / "sitecustomize.py").write_text(SITE_CUSTOMIZE)
    selector.write_text(old)
    options = ("--bucket", str(bucket), *(word for one in SETTINGS for word in ("--config", one)))
    with (
        slow_volumes(work / "old") if has_slow_volumes else nullcontext(),
        patch.dict(os.environ, PYTHONPATH=str(work)),
        NemesisCluster(work / "old", options=options) as cluster,
    ):
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        topics = [NewTopic(name, PARTITIONS, 3, config=CONFIG) for name in (PLAIN, TRANSACTIONAL)]
        for created in admin.create_topics(topics).values():
            created.result(TIMEOUT_S)
        load = Load(cluster.bootstrap)
        load.start()
        for stage in upgrade(cluster, bucket, selector, old, has_slow_volumes=has_slow_volumes):
            yield f"{stage} ({load.records} records so far)"
        load.stop.set()
        load.join()
        yield from (f"FINDING a producer failed: {error}" for error in load.errors[:5])
        time.sleep(1)  # for the markers of the last transaction
        values, ends = consume(cluster.bootstrap)
        yield verdict("after the upgrade", values, load.values)
        for broker in range(3):
            restart_broker(cluster, broker, selector, old)
        yield verdict("after the way back", consume(cluster.bootstrap)[0], load.values)
        wait_for(
            "the bucket has all records",
            lambda: {k: m.end_offset for k, m in manifests(bucket).items()} == ends,
        )
    shutil.rmtree(work / "old")
    yield strandline("tier", "verify", "--bucket", bucket, "--deep").strip()
    (source,) = {
        key.topic.cluster_id
        for path in bucket.rglob("*.seg")
        if (key := parse_key(str(path.relative_to(bucket))))
    }
    strandline(
        "tier",
        "restore",
        "--bucket",
        bucket,
        "--data-dir",
        work / "new",
        "--from",
        source,
        "--recovery-target",
        "newest",
    )
    with DevCluster(work / "new", brokers=3, options=options) as restored:
        values, restored_ends = consume(restored.bootstrap)
    yield verdict("after the restore", values, load.values)
    if restored_ends != ends:
        yield f"FINDING the partitions end at {restored_ends} instead of {ends}"
    for stage in STAGES:
        yield restore_with_tails(work, stage, "", "new")
        yield restore_with_tails(work, stage, old, "earlier")


def verdict(when: str, found: Values, expected: Values) -> str:
    wrong = sorted(key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key))
    if wrong:
        return f"FINDING {when}, {len(wrong)} keys have wrong values, for example {wrong[:3]}"
    return f"{when}, all {len(found)} live keys have their values and {2 * KEYS - len(found)} are deleted"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--commit", required=True, help="the version to upgrade from")
    parser.add_argument("--slow-volumes", action="store_true", help="simulate cloud volumes; needs root")
    options = parser.parse_args()
    failed = False
    with checkout(options.commit) as old, tempfile.TemporaryDirectory() as work:
        for line in run(Path(work), str(old), has_slow_volumes=options.slow_volumes):
            print(line, flush=True)  # noqa: T201 - the report
            failed = failed or line.startswith("FINDING")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
