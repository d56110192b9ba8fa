"""Clusters with a bucket, and records whose bytes can be recomputed for comparison."""

import json
import os
import random
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import botocore.session
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.crash.kill_load import CLIENT

from e2e.demo import Demo
from e2e.environment import INSIDE_LISTENER, Environment

TOPIC = "tiered"
PARTITIONS = 3
RECORD_BYTES = 2000
SEGMENT_BYTES = 1 << 20
Bucket = dict[str, str]
"""The values of E2E_S3_*: endpoint, host_endpoint, bucket, access_key and secret_key."""


class Tier:
    """`strandline tier` as an administrator runs it, with the kubeconfig and the bucket's credentials."""

    def __init__(self, environment: Environment, bucket: Bucket, prefix: str) -> None:
        self._options = (
            "--bucket", f"s3://{bucket['bucket']}/{prefix}",
            "--endpoint-url", bucket["host_endpoint"],
            "--region", "us-east-1",
        )  # fmt: skip
        self._environment = {
            **os.environ,
            "KUBECONFIG": str(environment.kubeconfig),
            "AWS_ACCESS_KEY_ID": bucket["access_key"],
            "AWS_SECRET_ACCESS_KEY": bucket["secret_key"],
        }

    def __call__(self, command: str, *arguments: str) -> dict[str, Any]:
        """Run the command and return its parsed JSON output."""
        program = str(Path(sys.executable).with_name("strandline"))
        done = subprocess.run(
            [program, "tier", command, *self._options, *arguments, "--json"],
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        found: dict[str, Any] = json.loads(
            done.stdout.splitlines()[-1] if command == "verify" else done.stdout
        )
        return found


def s3_client(bucket: Bucket) -> Any:
    """Return a client of the bucket's server. The caller closes it."""
    return botocore.session.get_session().create_client(
        "s3",
        "us-east-1",
        endpoint_url=bucket["host_endpoint"],
        aws_access_key_id=bucket["access_key"],
        aws_secret_access_key=bucket["secret_key"],
    )


def list_keys(bucket: Bucket, prefix: str) -> list[str]:
    """Return the keys of the objects under a prefix."""
    with closing(s3_client(bucket)) as client:
        pages = client.get_paginator("list_objects_v2").paginate(Bucket=bucket["bucket"], Prefix=prefix)
        return [entry["Key"] for page in pages for entry in page.get("Contents", ())]


def secret(bucket: Bucket) -> dict[str, Any]:
    """Return the Secret that a Cluster's `credentialsSecret` names."""
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "bucket"},
        "stringData": {
            "AWS_ACCESS_KEY_ID": bucket["access_key"],
            "AWS_SECRET_ACCESS_KEY": bucket["secret_key"],
        },
    }


def cluster(environment: Environment, name: str, bucket: Bucket, prefix: str) -> dict[str, Any]:
    """Return a Cluster of three brokers that tiers to a prefix of the bucket, and whose deletion removes its data."""
    return {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Cluster",
        "metadata": {"name": name},
        "spec": {
            "replicas": 3,
            "storage": {"size": "1Gi"},
            "deletionPolicy": "Delete",
            "brokerConfig": {
                # By default, uploaded segments stay on the volumes for up to five more minutes.
                "log.retention.check.interval.ms": 10_000,
                # The tests count what segments alone bring back, and wait for deletions that a point would delay.
                "tiering_tail_interval_ms": 0,
            },
            "listeners": [INSIDE_LISTENER, environment.outside_listener(slot=1)],
            "tiering": {
                "bucket": bucket["bucket"],
                "prefix": prefix,
                "endpointUrl": bucket["endpoint"],
                "region": "us-east-1",
                "credentialsSecret": {"name": "bucket"},
            },
        },
    }


def topic(cluster_name: str) -> dict[str, Any]:
    """Return a Topic with small segments and short local retention."""
    return {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Topic",
        "metadata": {"name": TOPIC},
        "spec": {
            "clusterRef": {"name": cluster_name},
            "partitions": PARTITIONS,
            "replicas": 3,
            "config": {"segment.bytes": str(SEGMENT_BYTES), "local.retention.bytes": str(SEGMENT_BYTES)},
        },
    }


def value(partition: int, number: int) -> bytes:
    """Return the value of the record at an offset."""
    return random.Random(f"{partition} {number}").randbytes(RECORD_BYTES)


def produce(where: Demo, ranges: dict[int, range]) -> None:
    """Write the records of some offsets, and wait until all are acknowledged."""
    failed: list[object] = []
    producer = Producer(
        CLIENT | {"bootstrap.servers": where.outside(), "acks": "all", "enable.idempotence": True}
    )
    for number in range(max(len(offsets) for offsets in ranges.values())):
        for partition, offsets in ranges.items():
            if number < len(offsets):
                producer.produce(
                    TOPIC,
                    value(partition, offsets[number]),
                    partition=partition,
                    on_delivery=lambda error, _: failed.append(error) if error else None,
                )
        producer.poll(0)
        if number % 500 == 0:
            producer.flush(60)
    assert producer.flush(60) == 0
    assert not failed


def read_all(where: Demo, ends: dict[int, int], *, timeout_s: float = 180.0) -> None:
    """Read every partition from offset 0 to its end, and compare every byte."""
    consumer = Consumer(
        CLIENT
        | {
            "bootstrap.servers": where.outside(),
            "group.id": "reader",
            "auto.offset.reset": "error",
            "enable.auto.commit": False,
        }
    )
    try:
        consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in ends])
        expected = dict.fromkeys(ends, 0)
        deadline = time.monotonic() + timeout_s
        while expected != ends:
            assert time.monotonic() < deadline, f"read as far as {expected} of {ends}"
            for message in consumer.consume(500, timeout=1.0):
                assert message.error() is None, message.error()
                partition, offset = message.partition(), message.offset()
                assert partition is not None
                assert offset == expected[partition]
                assert message.value() == value(partition, offset)
                expected[partition] += 1
    finally:
        consumer.close()
