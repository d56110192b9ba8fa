"""A cluster is tiered to Azurite, loses its data directory, and is restored from the container."""

import contextlib
import json
import shutil

import pytest
from confluent_kafka import Consumer
from tests.harness.commands import strandline
from tests.harness.dev_cluster import DevCluster

pytestmark = pytest.mark.azure


def test_a_lost_cluster_is_restored(azurite, tmp_path):
    before, after = tmp_path / "before", tmp_path / "after"
    bucket = ("--bucket", "az://records@shop/lost", "--endpoint-url", azurite.url)
    access = (*bucket, "--credentials-directory", azurite.keys)
    options = (*bucket, "--config", f"tiering_credentials_directory={azurite.keys}")
    values = [f"{number:01000}" for number in range(3000)]
    with DevCluster(before, options=options):
        strandline("topics", "create", "orders", "--config", "segment.bytes=1048576", "--data-dir", before)
        strandline("produce", "orders", "--data-dir", before, stdin="\n".join(values).encode())
        strandline("tier", "flush", "--data-dir", before)
    shutil.rmtree(before)

    (source,) = json.loads(strandline("tier", "ls", *access, "--json"))["clusters"]
    strandline("tier", "verify", *access, "--deep")
    strandline("tier", "restore", *access, "--from", source["clusterId"], "--data-dir", after, "--brokers", 1)
    with DevCluster(after, options=options) as cluster:
        settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "g", "auto.offset.reset": "earliest"}
        with contextlib.closing(Consumer(settings)) as consumer:
            consumer.subscribe(["orders"])
            messages = consumer.consume(len(values), timeout=60)
    assert sorted(message.value().decode() for message in messages) == values
