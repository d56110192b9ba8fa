"""docs/guides/undo.md brings back one topic beside a running cluster, and then the cluster from an emptied bucket."""

import os
import sys
import time
from pathlib import Path

import pytest
import yaml
from confluent_kafka import Producer, TopicPartition
from tests.crash.kill_load import CLIENT
from tests.real.clients.offsets import committed_offsets

from e2e import documented, installation
from e2e.bucketed import cluster, s3_client, secret, topic
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT
from e2e.kube import condition, is_ready, wait_for
from e2e.shop import consumer, payments_keep_serving, values
from strandline_cluster.validation.quantity import format_time

pytestmark = pytest.mark.e2e

SHOP, RESTORED, NAME = "shop", "shop-restored", "demo"
ORDERS = [b"order %d" % number for number in range(100)]


@pytest.fixture
def s3(operator, bucket):
    """Yield a client, and make `bucket` name a new bucket with versioning."""
    client = s3_client(bucket)
    bucket["bucket"] = f"e2e-undo-{time.time_ns()}"
    client.create_bucket(Bucket=bucket["bucket"])
    client.put_bucket_versioning(Bucket=bucket["bucket"], VersioningConfiguration={"Status": "Enabled"})
    yield client
    client.close()
    for namespace in () if operator.environment.keep else (SHOP, RESTORED):
        installation.remove_namespace(operator, namespace)


def apply(kube, namespace, bucket, retention, **spec):
    """Apply a Cluster with the topics `orders` and `payments`, and return its address when it is ready."""
    objects = [cluster(kube.environment, NAME, bucket, NAME), secret(bucket)]
    objects[0]["spec"] |= spec | {
        "authorization": {"type": "simple", "superUsers": ["ANONYMOUS"]},
        "config": {"offsets.topic.num.partitions": 3},
        "retentionGracePeriod": "0s",
        "brokerConfig": {
            "tiering_restore_point_interval_ms": 5000,
            "tiering_tail_interval_ms": 0,
            "log.retention.check.interval.ms": 1000,
        },
    }
    for name, config in (("orders", {"retention.ms": retention}), ("payments", {})):
        objects.append(topic(NAME) | {"metadata": {"name": name}})
        objects[-1]["spec"] |= {"partitions": 1, "config": config}
    kube.kubectl("create", "namespace", namespace)
    kube.with_objects(objects, "apply", "--namespace", namespace)
    demo = Demo(kube, namespace, NAME)
    wait_for(
        lambda: all(map(is_ready, (demo.cluster(), *kube.customs(namespace, "topics")))),
        READY_S,
        "the Cluster",
    )
    return demo.outside()


def committed(server, group, name):
    with consumer(server, group) as client:
        return committed_offsets(client, [TopicPartition(name, 0)], READY_S)[0]


def make_mistake(kube, server):
    """Write the orders, lose them to a wrong retention, and return a time in between."""
    producer = Producer(CLIENT | {"bootstrap.servers": server, "enable.idempotence": True})
    for order in ORDERS:
        producer.produce("orders", order)
    assert not producer.flush(READY_S)
    with consumer(server, "billing") as client:
        client.commit(offsets=[TopicPartition("orders", 0, 40)], asynchronous=False)
        written_at, demo = format_time(time.time_ns() // 10**6), Demo(kube, SHOP, NAME)
        wait_for(
            lambda: demo.cluster()["status"].get("restorePoint", {}).get("time", "") > written_at,
            READY_S,
            "a point",
        )
        time.sleep(1)
        before = format_time(time.time_ns() // 10**6)
        client.commit(offsets=[TopicPartition("orders", 0, len(ORDERS))], asynchronous=False)
        kube.patch(SHOP, "topics", "orders", {"spec": {"config": {"retention.ms": "30"}}})
        partition = TopicPartition("orders", 0)
        wait_for(
            lambda: client.get_watermark_offsets(partition, READY_S)[0] == len(ORDERS), READY_S, "the loss"
        )
    return before


def run_cron_job(kube, bucket, as_of):
    *_, cron_job = yaml.safe_load_all((ROOT / "manifests/examples/verified-backup.yaml").read_text())
    (container,) = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    container |= {"image": kube.environment.image, "envFrom": [{"secretRef": {"name": "bucket"}}]}
    container["command"] += [f"--as-of={as_of}", f"--bucket=s3://{bucket['bucket']}/{NAME}"]
    container["command"] += [f"--endpoint-url={bucket['endpoint']}", "--region=us-east-1"]
    kube.with_objects([cron_job], "apply", "--namespace", SHOP)
    kube.kubectl("create", "job", "verify", "--from=cronjob/verify-backup", "--namespace", SHOP)
    kube.kubectl("wait", "job/verify", "--for=condition=Complete", "--timeout=110s", "--namespace", SHOP)


def test_the_guide_brings_back_a_topic_and_then_the_cluster(operator, bucket, s3, tmp_path):
    server = apply(operator, SHOP, bucket, "30d")
    variables = {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "AWS_ACCESS_KEY_ID": bucket["access_key"],
        "AWS_SECRET_ACCESS_KEY": bucket["secret_key"],
        "AWS_DEFAULT_REGION": "us-east-1",
        "STRANDLINE_TIERING_BUCKET": f"s3://{bucket['bucket']}/{NAME}",
        "STRANDLINE_TIERING_ENDPOINT_URL": bucket["host_endpoint"],
        "ID": operator.custom(SHOP, "clusters", NAME)["status"]["clusterId"],
        "SERVER": server,
    }

    def follow(*blocks):
        return "".join(
            documented.run(operator.environment, f"undo-{block}", tmp_path, variables) for block in blocks
        )

    with payments_keep_serving(server):
        variables["TIME"] = make_mistake(operator, server)
        follow("retention", "copy", "lag")
        assert values(server, "orders-restored") == ORDERS
        assert committed(server, "billing-restored", "orders-restored") == 40
        run_cron_job(operator, bucket, variables["TIME"])
    assert condition(operator.custom(SHOP, "clusters", NAME), "Ready")["reason"] == "Ready"
    assert operator.custom(SHOP, "topics", "orders-restored")["status"]["replicas"] == 3

    installation.remove_namespace(operator, SHOP)
    for page in s3.get_paginator("list_objects_v2").paginate(Bucket=bucket["bucket"]):
        for entry in page["Contents"]:
            s3.delete_object(Bucket=bucket["bucket"], Key=entry["Key"])
    bootstrap = {"fromBucket": "Required", "clusterId": variables["ID"], "asOf": variables["TIME"]}
    server = apply(operator, RESTORED, bucket, "30", bootstrap=bootstrap)
    follow("cluster")
    assert condition(operator.custom(RESTORED, "topics", "orders"), "Stalled")["reason"] == "RetentionHeld"
    assert (values(server, "orders"), committed(server, "billing", "orders")) == (ORDERS, 40)

    # The commands for a wrong reset need a cluster that has the records.
    variables["SERVER"] = server
    with consumer(server, "billing") as client:
        client.commit(offsets=[TopicPartition("orders", 0, len(ORDERS))], asynchronous=False)
    assert ["billing", "0", "40"] in map(str.split, follow("offsets").splitlines())
    assert committed(server, "billing", "orders") == 40
