"""`strandline topics copy` brings purged topics back from a versioned bucket with a read-only key, beside applications.

A ledger records what the applications had committed at a time. They then write more, and both topics are purged.
"""

import contextlib
import json
import os
import signal
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import yaml
from confluent_kafka import KafkaException, Producer, TopicPartition
from tests.crash.kill_load import CLIENT
from tests.crash.transactions import read_all
from tests.harness.cli.commands import PROGRAM, strandline
from tests.real.clients.offsets import committed_offsets
from tests.real.servers.with_server import programs

from e2e import installation, transactions
from e2e.bucketed import cluster, s3_client, secret
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT
from e2e.kube import is_ready, wait_for
from e2e.secret_clients import allow, resource, user
from e2e.shop import consumer, payments_keep_serving
from e2e.transactions import PARTITIONS
from strandline_cluster.validation.quantity import format_time

pytestmark = pytest.mark.e2e

SHOP, NAME = "shop", "demo"
KEYS = 50
TOPICS = {
    "orders": {},
    "payments": {},
    "prices": {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000", "delete.retention.ms": "1000"},
}
BROKER_CONFIG = {
    "tiering_restore_point_interval_ms": 20_000,
    "tiering_tail_interval_ms": 2000,
    "log.cleaner.backoff.ms": 1000,
}
READ_ACTIONS = (
    *("s3:ListBucket", "s3:ListBucketVersions", "s3:GetBucketVersioning", "s3:GetLifecycleConfiguration"),
    *("s3:GetObject", "s3:GetObjectVersion"),
)


@dataclass
class Ledger:
    """What the applications had committed at `time`. Each record is a partition, an offset and a value."""

    orders: list[tuple[int, int, bytes]] = field(default_factory=list)
    prices: dict[bytes, tuple[int, int, bytes]] = field(default_factory=dict)
    """The last record of each key that was not deleted."""
    billing: dict[int, int] = field(default_factory=dict)
    """The group's committed offsets in `orders`."""
    time: str = ""


def now():
    return format_time(time.time_ns() // 10**6)


def send(producer, name, records):
    """Write records, each of which is a partition, a key and a value. Return their acknowledged messages."""
    outcomes = []
    for partition, key, value in records:
        producer.produce(name, value, key, partition, on_delivery=lambda *outcome: outcomes.append(outcome))
    assert not producer.flush(READY_S)
    assert [error for error, _ in outcomes if error] == []
    return [message for _, message in outcomes]


def entry(message):
    return message.partition(), message.offset(), message.value()


def write_orders(producer, label):
    """Write 0.9 MB to all partitions in a new transaction, which stays open. Return the ledger's entries."""
    producer.begin_transaction()
    records = [(number % PARTITIONS, None, label.encode() + os.urandom(30_000)) for number in range(30)]
    return list(map(entry, send(producer, "orders", records)))


def write_prices(server, label, numbers):
    """Give keys a value, or delete them if `label` is None. Return the ledger's entries by key."""
    producer = Producer(CLIENT | {"bootstrap.servers": server, "enable.idempotence": True})
    records = [(number % PARTITIONS, b"%d" % number, label) for number in numbers]
    return {message.key(): entry(message) for message in send(producer, "prices", records)}


def commit_billing(server, offsets):
    with consumer(server, "billing") as client:
        positions = [TopicPartition("orders", index, offset) for index, offset in offsets.items()]
        client.commit(offsets=positions, asynchronous=False)


def keep_ledger(server, flush):
    """Write both topics, and return their ledger. Then commit a transaction that was open, and change everything."""
    ledger, producer = Ledger(), transactions.transactional_producer(server, "shop")
    for label in (b"first", b"second"):
        ledger.prices = write_prices(server, label, range(KEYS))
    for key in write_prices(server, None, range(0, KEYS, 5)):
        del ledger.prices[key]
    for number in range(30):
        written, is_committed = write_orders(producer, str(number)), number % 3 != 2
        transactions.end(producer, commit=is_committed)
        ledger.orders += written if is_committed else []
    ledger.billing = {index: 40 + index for index in range(PARTITIONS)}
    commit_billing(server, ledger.billing)
    wait_for(lambda: len(read_all(server, "prices", PARTITIONS)) < KEYS * 2, READY_S, "the compaction")
    flush()  # An ordinary point can keep the segments that were uploaded before the compaction.
    # A point waits for its open transactions, so only tails have this one.
    write_orders(producer, "open")
    time.sleep(3 * BROKER_CONFIG["tiering_tail_interval_ms"] / 1000)
    ledger.time = now()

    transactions.end(producer, commit=True)
    commit_billing(server, dict.fromkeys(range(PARTITIONS), 200))
    write_prices(server, b"wrong", range(KEYS))
    return ledger


def check_orders(server, ledger, name, group):
    assert sorted(map(entry, read_all(server, name, PARTITIONS))) == sorted(ledger.orders)
    with consumer(server, group) as client:
        partitions = [TopicPartition(name, index) for index in range(PARTITIONS)]
        assert committed_offsets(client, partitions, READY_S) == ledger.billing


def check_prices(server, ledger, name):
    messages = read_all(server, name, PARTITIONS)
    assert len(messages) < KEYS * 2, "the copy has the gaps of the compaction"
    last = {message.key(): entry(message) for message in messages}
    assert {key: record for key, record in last.items() if record[2] is not None} == ledger.prices


class Copies:
    """Runs the command on this machine. It has only the read-only key, and a temporary directory of its own."""

    def __init__(self, server, bucket, directory):
        self._server, self.scratch = server, directory / "scratch"
        self.scratch.mkdir()
        self._variables = os.environ | {
            "AWS_ACCESS_KEY_ID": bucket["access_key"],
            "AWS_SECRET_ACCESS_KEY": bucket["secret_key"],
            "STRANDLINE_TIERING_REGION": "us-east-1",
            "STRANDLINE_TIERING_BUCKET": f"s3://{bucket['bucket']}/{NAME}",
            "STRANDLINE_TIERING_ENDPOINT_URL": bucket["host_endpoint"],
            "TMPDIR": str(self.scratch),
        }

    def start(self, *words):
        command = [PROGRAM, "topics", "copy", *words, "--server", self._server]
        return subprocess.Popen(
            command, env=self._variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def run(self, *words):
        """Return the output of a command, which must succeed and leave no file behind."""
        with self.start(*words) as process:
            output, _ = process.communicate()
        print(f"$ strandline topics copy {' '.join(words)}\n{output}")
        assert process.returncode == 0, output
        assert list(self.scratch.iterdir()) == []
        return output


def count_offsets(server, name):
    """Return the sum of a topic's high watermarks, or 0 until all its partitions have leaders."""
    partitions = [TopicPartition(name, index) for index in range(PARTITIONS)]
    with consumer(server, "unused") as client:
        try:
            return sum(client.get_watermark_offsets(partition, 10)[1] for partition in partitions)
        except KafkaException:
            return 0


def copy_with_a_kill(server, ledger, copies):
    """Kill a copy that a quota has slowed down. Resume it with a later time, at which the topic was purged."""
    arguments = ("orders", "orders-killed", "--group", "billing=billing-killed")
    quota = ("--client-id", "strandline-mirror", "--server", server)
    strandline("quotas", "alter", "producer_byte_rate=100KiB", *quota)
    with copies.start(*arguments, "--as-of", ledger.time) as process:
        try:
            wait_for(
                lambda: process.poll() or count_offsets(server, "orders-killed"), READY_S, "the first records"
            )
        finally:
            process.kill()
        assert process.wait() == -signal.SIGKILL, process.stdout.read()
    copied = wait_for(lambda: count_offsets(server, "orders-killed"), READY_S, "the offsets")
    print(f"killed after {copied} offsets")
    assert 0 < copied < len(ledger.orders)
    strandline("quotas", "delete", *quota)
    assert "continues with its first restored time" in copies.run(*arguments, "--as-of", "1s")
    check_orders(server, ledger, "orders-killed", "billing-killed")


def copy_both_topics(server, ledger, copies):
    copies.run("orders", "orders", "--as-of", ledger.time, "--group", "billing=billing")
    check_orders(server, ledger, "orders", "billing")
    copies.run("prices", "prices-restored", "--as-of", ledger.time)
    check_prices(server, ledger, "prices-restored")


def wait_for_purge(s3, bucket):
    def has_segments():
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket["bucket"])
        keys = [info["Key"] for page in pages for info in page["Contents"] if info["Key"].endswith(".seg")]
        return any("/topics/orders-" in key or "/topics/prices-" in key for key in keys)

    wait_for(lambda: not has_segments(), READY_S, "the purge")


@contextlib.contextmanager
def versioned_bucket(bucket, directory: Path):
    """Create a bucket on MinIO. Yield the administrator's client, the bucket, and the bucket with a read-only key."""
    name = f"e2e-copy-{time.time_ns()}"
    arns = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
    policy = {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Resource": arns, "Action": READ_ACTIONS}],
    }
    (directory / "reader.json").write_text(json.dumps(policy))
    url = bucket["host_endpoint"].replace("://", f"://{bucket['access_key']}:{bucket['secret_key']}@")
    variables = os.environ | {"MC_CONFIG_DIR": str(directory / "mc"), "MC_HOST_server": url}
    writable, (mc,) = bucket | {"bucket": name}, programs("mc=minio-client")
    readable = writable | {"access_key": name, "secret_key": os.urandom(16).hex()}
    for words in (
        ("user", "add", "server", name, readable["secret_key"]),
        ("policy", "create", "server", name, "reader.json"),
        ("policy", "attach", "server", name, "--user", name),
    ):
        subprocess.run([mc, "admin", *words], cwd=directory, env=variables, check=True)
    with contextlib.closing(s3_client(bucket)) as s3, contextlib.closing(s3_client(readable)) as reader:
        s3.create_bucket(Bucket=name)
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        with pytest.raises(reader.exceptions.ClientError, match="AccessDenied"):
            reader.put_object(Bucket=name, Key="written", Body=b"")
        yield s3, writable, readable


def start_cluster(kube, bucket):
    """Start a Cluster whose user `copier` may use only the names that begin with `job-`."""
    definition = cluster(kube.environment, NAME, bucket, NAME)
    inside = {
        "name": "TLS",
        "port": 9093,
        "tls": {"secretName": "demo-tls", "issuer": "Operator"},
        "authentication": {"type": "scram-sha-512"},
    }
    definition["spec"] |= {
        "listeners": [inside, kube.environment.outside_listener(slot=1)],
        "authorization": {"type": "simple", "superUsers": ["ANONYMOUS"]},
        "config": {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3},
        "brokerConfig": BROKER_CONFIG,
    }
    acls = [allow(kind, "job-", "All") for kind in ("topic", "group")]
    for acl in acls:
        acl["resource"]["patternType"] = "prefix"
    objects = [definition, secret(bucket), user("copier", NAME, *acls)]
    for name, config in TOPICS.items():
        spec = {"partitions": 1 if name == "payments" else PARTITIONS, "config": config}
        purged_at_once = {"deletionPolicy": "Delete", "deletionGracePeriod": "0s"}
        objects.append(resource("Topic", name, clusterRef={"name": NAME}, **spec, **purged_at_once))
    kube.kubectl("create", "namespace", SHOP)
    kube.with_objects(objects, "apply", "--namespace", SHOP)
    demo = Demo(kube, SHOP, NAME)

    def are_ready():
        return all(
            map(is_ready, (demo.cluster(), *kube.customs(SHOP, "topics"), *kube.customs(SHOP, "users")))
        )

    wait_for(are_ready, READY_S, "the Cluster")
    return demo


def run_job(kube, bucket, as_of):
    """Run the example's Job, which must succeed at its first attempt."""
    job = yaml.safe_load((ROOT / "manifests/examples/topic-copy.yaml").read_text())
    job["metadata"], pod = {"name": "copy"}, job["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    container["image"], pod["volumes"][0]["secret"]["secretName"] = kube.environment.image, "copier"
    container["args"] = ["orders", "job-orders", "--group=billing=job-billing", f"--as-of={as_of}"]
    container["args"] += [f"--bucket=s3://{bucket['bucket']}/{NAME}", f"--endpoint-url={bucket['endpoint']}"]
    container["args"] += ["--region=us-east-1"]
    # The nodes of a test cluster are small.
    container["resources"]["requests"] = {"cpu": "10m", "memory": "128Mi", "ephemeral-storage": "0"}
    keys = secret(bucket) | {"metadata": {"name": "bucket-read-keys"}}
    kube.with_objects([keys, job], "apply", "--namespace", SHOP)

    def final_status():
        output = kube.kubectl("get", "job", "copy", "--output=yaml", "--namespace", SHOP)
        status = yaml.safe_load(output)["status"]
        return status if status.get("succeeded") or status.get("failed") else None

    status = wait_for(final_status, READY_S, "the Job")
    log = kube.kubectl("logs", "job/copy", "--namespace", SHOP)
    print(log)
    assert not status.get("failed"), log


@pytest.fixture
def buckets(operator, bucket, tmp_path):
    with versioned_bucket(bucket, tmp_path) as created:
        yield created
    if not operator.environment.keep:
        installation.remove_namespace(operator, SHOP)


def test_purged_topics_come_back_with_one_command_each(operator, buckets, tmp_path):
    s3, writable, readable = buckets
    demo = start_cluster(operator, writable)
    server = demo.outside()

    with payments_keep_serving(server):
        ledger = keep_ledger(server, demo.flush)
        operator.kubectl("delete", "topics.strandline.io", "orders", "prices", "--namespace", SHOP)
        wait_for_purge(s3, writable)
        copies = Copies(server, readable, tmp_path)
        copy_with_a_kill(server, ledger, copies)
        copy_both_topics(server, ledger, copies)
        run_job(operator, readable, ledger.time)
        check_orders(server, ledger, "job-orders", "job-billing")
    assert ".mirror" not in strandline("groups", "--server", server)
    assert operator.custom(SHOP, "topics", "orders")["status"]["replicas"] == 3
    assert is_ready(demo.cluster())
