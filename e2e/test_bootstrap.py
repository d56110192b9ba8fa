"""The same manifests bring a lost cluster back from its bucket, and give staging a copy of a running one."""

import asyncio
import json
import os
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import pytest
import yaml
from aiobotocore.session import get_session
from botocore.exceptions import ClientError
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka import admin as kafka
from tests.crash import point_load
from tests.crash.kill_load import CLIENT
from tests.crash.transactions import read_all
from tests.real.kafka.java_programs import JavaProgram

from e2e import installation
from e2e.bucketed import cluster, secret
from e2e.demo import READY_S, Demo
from e2e.kube import condition, wait_for

pytestmark = pytest.mark.e2e

PRODUCTION, STAGING, NAME = "strandline-recovery", "strandline-staging", "events"
PARTITIONS = 3
UPLOAD_DEADLINE_S = 10
POINT_INTERVAL_S = 15
WORDS = [f"word{number}" for number in range(20)]


class Manifests:
    """The directory that Git holds for one namespace. Its Cluster has authorization, and restores itself."""

    def __init__(self, kube, directory, namespace, bucket, prefix):
        self.kube, self.directory, self.namespace = kube, directory / namespace, namespace
        self.demo = Demo(kube, namespace, NAME)
        self.cluster = cluster(kube.environment, NAME, bucket, prefix)
        self.cluster["spec"] |= {
            "listeners": [kube.environment.outside_listener(slot=1 if namespace == PRODUCTION else 2)],
            "deletionPolicy": "Retain",
            "bootstrap": {"fromBucket": "IfPresent", "recoveryTarget": "Newest"},
            "authorization": {"type": "simple", "superUsers": ["ANONYMOUS"]},
            "config": {"offsets.topic.num.partitions": 6, "transaction.state.log.num.partitions": 3},
            "brokerConfig": {
                "tiering_max_unuploaded_age_ms": UPLOAD_DEADLINE_S * 1000,
                "tiering_tail_interval_ms": 0,
            },
        }
        self.others = [secret(bucket)]

    def add_topic(self, name, partitions=PARTITIONS, **config):
        spec = {"clusterRef": {"name": NAME}, "partitions": partitions, "replicas": 3, "config": config}
        self.others.append(
            {
                "apiVersion": "strandline.io/v1alpha1",
                "kind": "Topic",
                "metadata": {"name": name},
                "spec": spec,
            }
        )

    def apply(self):
        """Apply the directory once, wait until the Cluster is ready, and return `status.restore`."""
        self.directory.mkdir(exist_ok=True)
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace}}
        (self.directory / "0-namespace.yaml").write_text(yaml.safe_dump(namespace))
        (self.directory / "1-cluster.yaml").write_text(yaml.safe_dump_all([self.cluster, *self.others]))
        self.kube.kubectl("apply", "--namespace", self.namespace, "--filename", str(self.directory))
        wait_for(self._is_ready, READY_S, f"the Cluster in {self.namespace}", 0.5)
        self.servers = self.demo.outside()
        status = self.demo.cluster()["status"]["restore"]
        print(yaml.safe_dump({"restore": status}))
        return status

    def _is_ready(self):
        obj = self.demo.cluster()
        assert condition(obj, "Stalled").get("status") != "True", condition(obj, "Stalled")
        topics = self.kube.customs(self.namespace, "topics")
        return all(condition(one, "Ready").get("status") == "True" for one in (obj, *topics))

    def flush(self):
        program = Path(sys.executable).with_name("strandline")
        command = [program, "tier", "flush", "--namespace", self.namespace, "--cluster-name", NAME]
        variables = os.environ | {"KUBECONFIG": str(self.kube.environment.kubeconfig)}
        subprocess.run(command, env=variables, check=True, timeout=READY_S)

    def lose(self):
        """Delete the namespace with all volumes. The finalizers go first, so the operator flushes nothing."""
        installation.remove_namespace(self.kube, self.namespace)
        installation.wait_for_deleted_volumes(self.kube, self.namespace)

    def client(self, kind, **settings):
        return kind(CLIENT | {"bootstrap.servers": self.servers} | settings)

    def write(self, topic, records, **settings):
        failed = []
        producer = self.client(Producer, **{"enable.idempotence": True} | settings)
        for number, record in enumerate(records, 1):
            producer.produce(topic, on_delivery=lambda error, _: error and failed.append(error), **record)
            if number % 500 == 0:
                producer.flush(READY_S)
        assert (producer.flush(READY_S), failed) == (0, [])

    def read(self, topic, partitions=PARTITIONS):
        messages = read_all(self.servers, topic, partitions)
        return sorted(
            (one.partition(), one.offset(), one.timestamp(), one.key(), one.value()) for one in messages
        )

    def contents(self):
        """Return every record, committed offset and ACL. A compacted topic has the last record of each live key."""
        admin = self.client(kafka.AdminClient)
        found = {}
        for name, topic in admin.list_topics(timeout=60).topics.items():
            if not name.startswith("__") and not name.endswith("-repartition"):  # Streams purges that one.
                found[name] = records = self.read(name, len(topic.partitions))
                if name == "prices" or name.endswith("-changelog"):
                    found[name] = {
                        key: last for key, last in {one[3]: one for one in records}.items() if last[4]
                    }
        for group in admin.list_consumer_groups().result(60).valid:
            (future,) = admin.list_consumer_group_offsets(
                [ConsumerGroupTopicPartitions(group.group_id)]
            ).values()
            offsets = {(one.topic, one.partition): one.offset for one in future.result(60).topic_partitions}
            found |= {f"group {group.group_id}": offsets} if offsets else {}
        anything = kafka.AclBindingFilter("any", None, "any", None, None, "any", "any")
        return found | {"acls": sorted(admin.describe_acls(anything).result(60))}

    def allow_reading(self, *topics):
        admin = self.client(kafka.AdminClient)
        acls = [
            kafka.AclBinding("topic", name, "literal", "User:analyst", "*", "read", "allow")
            for name in topics
        ]
        for future in admin.create_acls(acls).values():
            future.result(60)


@pytest.fixture
def production(operator, bucket, tmp_path):
    yield Manifests(operator, tmp_path, PRODUCTION, bucket, f"e2e-bootstrap-{time.time_ns()}")
    if not operator.environment.keep:
        for namespace in (STAGING, PRODUCTION):
            installation.remove_namespace(operator, namespace)


def test_time_to_serve_a_gigabyte(production, measured):
    partitions, records, value = 100, 100, os.urandom(100_000)
    production.cluster["spec"] |= {"storage": {"size": "4Gi"}, "brokerConfig": {}}
    production.add_topic("bulk", partitions)
    production.apply()
    production.write(
        "bulk", ({"value": value, "partition": n % partitions} for n in range(partitions * records))
    )
    production.flush()
    production.lose()

    began = time.monotonic()
    status = production.apply()
    ready_s = time.monotonic() - began
    production.write("bulk", ({"value": b"new", "partition": n} for n in range(partitions)))
    written_s = time.monotonic() - began
    consumer = production.client(Consumer, **{"group.id": "reader", "enable.auto.commit": False})
    consumer.assign([TopicPartition("bulk", n, records - 1) for n in range(partitions)])
    seen = []
    wait_for(
        lambda: seen.extend(consumer.consume(200, 0.2)) or len(seen) == 2 * partitions, READY_S, "the records"
    )
    measured.note(
        "bootstrap",
        time.monotonic() - began,
        f"Ready after {ready_s:.1f} s, all partitions written after {written_s:.1f} s",
    )
    consumer.close()
    assert Counter((one.offset(), one.value()) for one in seen) == {
        (records - 1, value): partitions,
        (records, b"new"): partitions,
    }
    assert status["progress"]["bytesCopied"] > 10**9


def count_words(production, directory, written, lines):
    """Write more lines, run WordCount with an empty state directory, and check every count since the first line."""
    directory.mkdir()
    texts = [random.choices(WORDS, k=4) for _ in range(lines)]
    written.update(word for text in texts for word in text)
    production.write(
        "lines", ({"value": " ".join(text), "partition": n % PARTITIONS} for n, text in enumerate(texts))
    )
    settings = {
        "application.id": "word-count",
        "bootstrap.servers": production.servers,
        "processing.guarantee": "exactly_once_v2",
        "state.dir": str(directory / "state"),
        "statestore.cache.max.bytes": "0",
        "consumer.session.timeout.ms": "6000",
        "default.key.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
        "default.value.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
    }
    with JavaProgram(directory, "WordCount", settings, "lines", "counts") as program:
        wait_for(
            lambda: program.check() or len(production.read("counts")) >= written.total(),
            READY_S,
            "all counts",
            2.0,
        )
        program.run_for(2.0)
    counts = defaultdict(list)
    for *_, word, count in production.read("counts"):
        counts[word.decode()].append(int(count))
    assert counts == {word: list(range(1, total + 1)) for word, total in written.items()}


def write_until_lost(production):
    """Write to `ticks` while the namespace is deleted. Return the timestamps of the acknowledged records by position."""
    acknowledged = {}

    def note(error, message):
        if error is None:
            acknowledged[message.partition(), message.offset()] = message.timestamp()[1]

    def lose_later():
        time.sleep(2 * UPLOAD_DEADLINE_S)
        production.lose()

    producer = production.client(Producer, **{"enable.idempotence": True, "log_level": 0})
    with ThreadPoolExecutor() as pool:
        loss = pool.submit(lose_later)
        while not loss.done():
            for partition in range(PARTITIONS):
                producer.produce("ticks", b"tick", partition=partition, on_delivery=note)
            time.sleep(0.1)
            producer.poll(0)
        loss.result()
    producer.purge()
    producer.flush(0)
    return acknowledged


def test_applications_continue_after_the_namespace_is_lost(production, tmp_path):
    for name in ("lines", "counts", "ticks"):
        production.add_topic(name)
    production.add_topic("prices", **{"cleanup.policy": "compact"})
    assert production.apply()["phase"] == "Skipped"
    written = Counter()
    count_words(production, tmp_path / "first", written, 300)
    production.write("prices", ({"key": f"item{n % 50}", "value": str(n)} for n in range(500)))
    production.write("prices", ({"key": f"item{n}", "value": None} for n in range(0, 50, 5)))
    production.allow_reading("prices", "counts")
    consumer = production.client(Consumer, **{"group.id": "billing"})
    consumer.commit(
        offsets=[TopicPartition("prices", n, 10 + n) for n in range(PARTITIONS)], asynchronous=False
    )
    consumer.close()
    before = production.contents()
    assert [len(before[name]) for name in ("prices", "acls", "word-count-counts-changelog")] == [
        40,
        2,
        len(WORDS),
    ]
    assert {"group billing", "group word-count"} <= before.keys()

    production.flush()
    production.lose()
    status = production.apply()
    assert (status["phase"], status["exactlyOnce"], status["knownGap"], status["acls"]) == (
        "Completed",
        True,
        0,
        2,
    )
    assert production.contents() == before
    count_words(production, tmp_path / "second", written, 200)

    # The restored cluster is lost too, this time under load and without a flush.
    source, before = production.demo.cluster()["status"]["clusterId"], production.contents()
    acknowledged = write_until_lost(production)
    lost_at = max(acknowledged.values()) / 1000
    status = production.apply()
    after = production.contents()
    missing = acknowledged.keys() - {one[:2] for one in after.pop("ticks")}
    oldest_s = max((lost_at - acknowledged[one] / 1000 for one in missing), default=0.0)
    print(f"{len(missing)} of {len(acknowledged)} records are missing; the oldest was {oldest_s:.1f} s old")
    assert 0 < len(missing) < len(acknowledged)
    assert oldest_s <= UPLOAD_DEADLINE_S + 3, "the deadline, plus the time of one upload"
    assert all(after[name] == before[name] for name in after if not name.startswith("group "))
    assert (status["sourceClusterId"], status["exactlyOnce"]) == (source, False)
    message = condition(production.demo.cluster(), "Restored")["message"]
    assert all(
        text in message for text in (status["lastUploadTime"], "is unknown", "Exactly-once does not hold")
    )


def test_transactions_are_whole_after_the_namespace_is_lost_under_load(production, tmp_path):
    spec = production.cluster["spec"]
    spec["bootstrap"]["recoveryTarget"] = "Point"
    spec["brokerConfig"] |= {"tiering_restore_point_interval_ms": POINT_INTERVAL_S * 1000}
    for name in point_load.TOPICS:
        production.add_topic(name)
    production.apply()
    journal = tmp_path / "journal"
    with (
        point_load.word_count(production.servers, tmp_path / "first"),
        point_load.bank(production.servers, journal),
    ):
        wait_for(lambda: production.read("counts"), READY_S, "the first counts", 2.0)
        time.sleep(random.uniform(2, 3) * POINT_INTERVAL_S)
        print(production.demo.cluster()["status"]["restorePoint"]["message"])
        lost_at = time.time()
        production.lose()

    point = production.apply()["point"]
    taken_at = datetime.fromisoformat(point["time"]).timestamp()
    promised = point_load.committed_before(journal, taken_at)
    transfers, findings = point_load.check_transfers(production.servers, promised)
    with point_load.word_count(production.servers, tmp_path / "second") as program:
        words, wrong_counts = point_load.check_word_counts(production.servers, program)
    print(f"the point was {lost_at - taken_at:.1f} s old, with {transfers} transfers and {words} words")
    assert (findings, wrong_counts, point["uncoveredCount"]) == ([], [], 0)
    assert promised
    assert lost_at - taken_at <= 2 * POINT_INTERVAL_S


def read_only_secret(bucket):
    """Return a Secret with temporary credentials that can only list and read, from the S3 server's STS endpoint."""
    statement = {
        "Effect": "Allow",
        "Action": ["s3:GetObject", "s3:ListBucket"],
        "Resource": ["arn:aws:s3:::*"],
    }
    server = {"endpoint_url": bucket["host_endpoint"], "region_name": "us-east-1"}

    async def assume():
        own = {"aws_access_key_id": bucket["access_key"], "aws_secret_access_key": bucket["secret_key"]}
        async with get_session().create_client("sts", **server, **own) as sts:
            response = await sts.assume_role(
                RoleArn="arn:aws:iam::000000000000:role/staging",
                RoleSessionName="staging",
                Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}),
            )
        keys = {
            "aws_access_key_id": response["Credentials"]["AccessKeyId"],
            "aws_secret_access_key": response["Credentials"]["SecretAccessKey"],
            "aws_session_token": response["Credentials"]["SessionToken"],
        }
        async with get_session().create_client("s3", **server, **keys) as s3:
            with pytest.raises(ClientError, match="AccessDenied"):
                await s3.put_object(Bucket=bucket["bucket"], Key="read-only-check", Body=b"")
        return {name.upper(): value for name, value in keys.items()}

    return secret(bucket) | {"metadata": {"name": "read-only"}, "stringData": asyncio.run(assume())}


def test_staging_starts_from_a_running_cluster(production, bucket, tmp_path):
    production.add_topic("orders")
    production.apply()
    production.write("orders", ({"key": str(n), "value": os.urandom(2000)} for n in range(3000)))
    production.allow_reading("orders")
    production.flush()
    copied = production.contents()
    pods = production.demo.brokers()

    prefix = production.cluster["spec"]["tiering"]["prefix"]
    staging = Manifests(production.kube, tmp_path, STAGING, bucket, f"{prefix}-staging")
    staging.others.append(read_only_secret(bucket))
    source = {"prefix": prefix, "credentialsSecret": {"name": "read-only"}}
    staging.cluster["spec"] |= {"replicas": 1, "bootstrap": {"fromBucket": "Required", "source": source}}
    with production.demo.staying_ready():
        assert staging.apply()["sourceClusterId"] == production.demo.cluster()["status"]["clusterId"]
        assert staging.contents() == copied
        for place in (production, staging):
            place.write("orders", ({"key": place.namespace, "value": b"later"} for _ in range(100)))
            place.flush()
    for place in (production, staging):
        later = set(place.read("orders")) - set(copied["orders"])
        assert Counter(one[3].decode() for one in later) == {place.namespace: 100}
    assert [(pod.uid, pod.restarts) for pod in production.demo.brokers()] == [
        (pod.uid, pod.restarts) for pod in pods
    ]
