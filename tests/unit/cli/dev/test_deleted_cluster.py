"""`strandline dev` creates a deleted Cluster again without changing the settings of its topics."""

import asyncio

from tests.harness.operator.stored_cluster import StoredCluster

from strandline_broker.server.volume import STATE_FILE
from strandline_cli.dev.processes import DevOptions
from strandline_cli.dev.session import DevSession
from strandline_cli.store.layout import DataDir
from strandline_cluster.model import CLUSTER, CLUSTER_STATE
from strandline_cluster.view import ClusterCache


async def store_cluster(path, *assignments):
    """Write the Cluster as a start with these values of `--config` does."""
    options = DevOptions(
        brokers=3,
        host="127.0.0.1",
        advertise="127.0.0.1",
        data_dir=DataDir(path),
        manifests=None,
        flush="Fsync",
        listeners=(),
        assignments=assignments,
        plain=True,
        ports=[],
    )
    session = DevSession(options, [], {})
    try:
        await session._ensure_cluster()
    finally:
        await session.store.close()


def test_a_deleted_cluster_returns_from_the_newest_copy_of_a_broker(tmp_path, capsys):
    cluster = StoredCluster(tmp_path)
    asyncio.run(store_cluster(tmp_path, "retention.ms=-1"))
    cluster.add_topic("ledger")
    older = cluster.get(CLUSTER, "demo")
    restrictions = {"authorization": {"type": "simple", "superUsers": ["admin"]}, "kafkaAdmin": "None"}
    version = str(int(older["metadata"]["resourceVersion"]) + 1)
    newer = older | {
        "metadata": older["metadata"] | {"resourceVersion": version},
        "spec": older["spec"] | restrictions,
    }
    states, _ = cluster.use(lambda store: store.list(CLUSTER_STATE))
    for broker_id, copy in enumerate((older, newer, None)):
        view = ClusterCache("demo")
        view.replace(CLUSTER_STATE, states)
        view.replace(CLUSTER, [copy] if copy else [])
        volume = DataDir(tmp_path).broker_dir(broker_id) / "data"
        volume.mkdir(parents=True, exist_ok=True)
        (volume / STATE_FILE).write_bytes(view.to_bytes() if copy else b"damaged")
    cluster.use(lambda store: store.delete_if(CLUSTER, "demo", uid=older["metadata"]["uid"]))

    asyncio.run(store_cluster(tmp_path))

    assert cluster.spec == {"deletionPolicy": "Retain", **newer["spec"]}
    assert "from the brokers' copy" in capsys.readouterr().err


def test_topics_keep_the_defaults_of_a_deleted_cluster(tmp_path, capsys):
    cluster = StoredCluster(tmp_path)
    asyncio.run(store_cluster(tmp_path, "retention.ms=-1", "max.message.bytes=2000"))
    cluster.add_topic("ledger")
    cluster.add_topic("clicks", config={"retention.ms": "1h", "retention.bytes": "1GiB"})
    uid = cluster.get(CLUSTER, "demo")["metadata"]["uid"]
    cluster.use(lambda store: store.delete_if(CLUSTER, "demo", uid=uid))

    asyncio.run(store_cluster(tmp_path, "max.message.bytes=3000"))

    assert cluster.spec["config"] == {"retention.ms": "-1", "max.message.bytes": "3000"}
    assert "is created without spec.authorization" in capsys.readouterr().err
