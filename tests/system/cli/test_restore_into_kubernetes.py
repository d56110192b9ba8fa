"""`strandline tier restore` writes to a Kubernetes API server."""

import asyncio
from pathlib import Path

import pytest
from tests.harness.cluster.fake_api_server import NAMESPACE, FakeApiServer
from tests.harness.operator.restorable_bucket import fill_bucket
from tests.harness.tiered.bucket_support import OLD
from tests.virtual.async_plugin import run_with

from strandline_backup.restore.plan import Choice
from strandline_cli.commands.tier_restore import RestoreOptions, in_kubernetes
from strandline_cli.commands.tier_restore import restore as carry_out
from strandline_cli.store.bucket import BucketChoice
from strandline_cluster.model import CLUSTER, CLUSTER_STATE, PARTITION_SET, PartitionSet, new_object


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    return fill_bucket(tmp_path)


@run_with(asyncio.run)
async def test_into_kubernetes_before_and_after_the_cluster_is_applied(
    bucket: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with FakeApiServer() as server:
        (tmp_path / "config").write_text(KUBECONFIG % server.url)
        monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
        monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
        choice = BucketChoice(str(bucket), None, None, tmp_path)
        options = RestoreOptions(OLD, Choice(), None, dry_run=False, deep=True)
        _, first = await carry_out(choice, lambda: in_kubernetes(NAMESPACE, "demo"), options)
        async with in_kubernetes(NAMESPACE, "demo") as target:
            spec = {"replicas": 5, "config": {"offsets.topic.replication.factor": "2"}}
            await target.store.create(CLUSTER, new_object(CLUSTER, "demo", spec))
            (state,) = (await target.store.list(CLUSTER_STATE))[0]
            assert state["spec"]["clusterId"] == str(first.plan.request.target_id)
            made = list(map(PartitionSet.from_object, (await target.store.list(PARTITION_SET))[0]))
            assert {one.cluster for one in made} == {"demo"}
            assert {len(partition.replicas) for one in made for partition in one.partitions} == {3}
            for one in made:
                await target.store.delete_if(PARTITION_SET, one.name, uid=one.uid)
        _, second = await carry_out(choice, lambda: in_kubernetes(NAMESPACE, "demo"), options)
        assert second.plan.request.target_id == first.plan.request.target_id
        async with in_kubernetes(NAMESPACE, "demo") as target:
            made = list(map(PartitionSet.from_object, (await target.store.list(PARTITION_SET))[0]))
            factors = {one.topic_name: len(one.partitions[0].replicas) for one in made}
            assert factors == {"orders": 3, "__consumer_offsets": 2}
            used = {broker for one in made for state in one.partitions for broker in state.replicas}
            assert used == set(range(5))


KUBECONFIG = """
current-context: here
contexts: [{name: here, context: {cluster: here}}]
clusters: [{name: here, cluster: {server: "%s"}}]
"""
