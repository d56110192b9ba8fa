"""A directory of manifests: which objects are applied, which are pruned, and which must never be pruned."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from strandline_cli.dev.folder_sync import FolderSync
from strandline_cluster.model import CLUSTER, REBALANCE, TOPIC, TOPIC_FINALIZER, new_object
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Unavailable

HEAD = "apiVersion: strandline.io/v1alpha1\n"
TOPIC_TEXT = HEAD + "kind: Topic\nmetadata: {name: %s}\nspec: {clusterRef: {name: prod}, partitions: %d}\n"
CLUSTER_TEXT = (
    HEAD
    + "kind: Cluster\nmetadata: {name: prod}\n"
    + "spec: {replicas: 5, kafkaAdmin: None, config: {retention.ms: '7'}}\n"
)


class Bench:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.store = SqliteStore(":memory:")
        self.said: list[str] = []
        self.folder = self.sync()

    def sync(self, *, keep_replicas: bool = False) -> FolderSync:
        return FolderSync(self.path, self.store, self.said.append, keep_replicas=keep_replicas)

    def write(self, name: str, text: str) -> None:
        (self.path / name).write_text(text)

    async def look(self, times: int = 1) -> None:
        for _ in range(times):
            await self.folder.sync()

    async def topics(self) -> dict[str, Any]:
        return {obj["metadata"]["name"]: obj for obj in (await self.store.list(TOPIC))[0]}


def play(path: Path, scenario: Callable[[Bench], Awaitable[None]]) -> None:
    async def run() -> None:
        bench = Bench(path)
        try:
            await scenario(bench)
        finally:
            await bench.store.close()

    path.mkdir()
    asyncio.run(run())


def test_manifests_written_for_kubernetes_work_here(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.folder = b.sync(keep_replicas=True)
        given = {"replicas": 1, "flush": "Fsync", "tiering": {"bucket": "here"}}
        await b.store.create(CLUSTER, new_object(CLUSTER, "dev", given))
        b.write("all.yaml", CLUSTER_TEXT + "---\n" + TOPIC_TEXT % ("orders", 3))
        await b.look()
        assert (await b.topics())["orders"]["spec"]["clusterRef"] == {"name": "dev"}, (
            "as the Cluster here is named"
        )
        spec = (await b.store.get(CLUSTER, "dev"))["spec"]
        assert (spec["kafkaAdmin"], spec["config"]) == ("None", {"retention.ms": "7"})
        assert {key: spec[key] for key in given} == given, "the command line decides"
        b.said.clear()
        await b.look(3)
        assert b.said == []

    play(tmp_path / "m", scenario)


def test_the_number_of_brokers_follows_the_manifest_when_it_changes_there(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        async def replicas() -> int:
            count: int = (await b.store.get(CLUSTER, "demo"))["spec"]["replicas"]
            return count

        def say(spec: str) -> None:
            b.write("c.yaml", f"{HEAD}kind: Cluster\nmetadata: {{name: prod}}\nspec: {{{spec}}}\n")

        await b.store.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": 1}))
        say("kafkaAdmin: None")
        await b.look()
        assert await replicas() == 1, "a default is nobody's wish"
        say("replicas: 3")
        await b.look()
        assert await replicas() == 3
        # Somebody scales by hand; other changes of the file leave that alone.
        old = await b.store.get(CLUSTER, "demo")
        operation = {"op": "replace", "path": "/spec/replicas", "value": 5}
        await b.store.patch_if(CLUSTER, "demo", uid=old["metadata"]["uid"], tests=[], operations=[operation])
        say("replicas: 3, kafkaAdmin: None")
        await b.look()
        assert await replicas() == 5
        say("replicas: 2")
        await b.look()
        assert await replicas() == 2
        # At a start the file wins, unless the command line has a number.
        await b.store.patch_if(CLUSTER, "demo", uid=old["metadata"]["uid"], tests=[], operations=[operation])
        await b.sync(keep_replicas=True).sync()
        assert await replicas() == 5
        await b.sync().sync()
        assert await replicas() == 2

    play(tmp_path / "m", scenario)


def test_a_rebalance_is_applied_to_the_cluster_here_and_goes_with_its_file(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        await b.store.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": 1}))
        text = f"{HEAD}kind: Rebalance\nmetadata: {{name: look}}\nspec: {{clusterRef: {{name: prod}}}}\n"
        b.write("r.yaml", text)
        await b.look()
        spec = (await b.store.get(REBALANCE, "look"))["spec"]
        assert spec == {"clusterRef": {"name": "demo"}, "mode": "DryRun"}
        (b.path / "r.yaml").unlink()
        await b.look(2)
        assert b.said == ["rebalance/look created", "rebalance/look deleted: its manifest was removed"]
        assert (await b.store.list(REBALANCE))[0] == []

    play(tmp_path / "m", scenario)


def test_a_removed_file_prunes_its_topic_on_the_second_scan(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        b.write("b.yaml", TOPIC_TEXT % ("clicks", 3))
        await b.look()
        (b.path / "b.yaml").unlink()
        await b.look()
        assert set(await b.topics()) == {"orders", "clicks"}, "an editor may be about to write it again"
        await b.look()
        assert set(await b.topics()) == {"orders"}

    play(tmp_path / "m", scenario)


def test_a_file_that_comes_back_at_once_takes_nothing(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        uid = (await b.topics())["orders"]["metadata"]["uid"]
        (b.path / "a.yaml").unlink()
        await b.look()
        b.write("a.yaml", TOPIC_TEXT % ("orders", 4))
        await b.look(3)
        orders = (await b.topics())["orders"]
        assert (orders["metadata"]["uid"], orders["spec"]["partitions"]) == (uid, 4)

    play(tmp_path / "m", scenario)


def test_nothing_is_pruned_while_a_file_cannot_be_understood(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        b.write("a.yaml", f"{HEAD}kind: [")
        await b.look(4)
        assert set(await b.topics()) == {"orders"}
        assert sum("line 2 is not valid YAML" in line for line in b.said) == 1, "said once, not every second"

    play(tmp_path / "m", scenario)


@pytest.mark.parametrize("text", ["", "# orders\n", "kind: [", "partitions: 3\n", "\x00" * 200])
def test_a_file_that_holds_nothing_now_deletes_nothing(tmp_path: Path, text: str) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        b.write("b.yaml", TOPIC_TEXT % ("clicks", 3))
        await b.look()
        b.write("a.yaml", text)
        (b.path / "b.yaml").unlink()
        await b.look(4)
        assert set(await b.topics()) == {"orders"}, "an editor, or a full disk, left the one file so"
        assert sum("a.yaml contains no manifest now" in line for line in b.said) == 1
        (b.path / "a.yaml").unlink()
        await b.look(2)
        assert not await b.topics()

    play(tmp_path / "m", scenario)


def test_a_missing_directory_deletes_nothing(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        b.path.rename(tmp_path / "away")
        await b.look(4)
        assert set(await b.topics()) == {"orders"}

    play(tmp_path / "m", scenario)


def test_a_file_removed_during_downtime_is_reported_and_its_topic_stays(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        (b.path / "a.yaml").unlink()
        b.folder = b.sync()  # a new start
        await b.look(4)
        assert set(await b.topics()) == {"orders"}
        assert any("topic/orders is no longer in a.yaml; it stays" in line for line in b.said)

    play(tmp_path / "m", scenario)


def test_a_rename_during_downtime_is_reported_with_the_command_that_keeps_the_records(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        b.write("a.yaml", TOPIC_TEXT.replace("partitions", "topicName: orders, partitions") % ("renamed", 3))
        b.folder = b.sync()
        await b.look()
        assert b.said[-1].endswith("to topic/renamed with: strandline delete topic orders")

    play(tmp_path / "m", scenario)


def test_a_user_that_was_removed_during_downtime_is_reported_once(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        spec = "{clusterRef: {name: prod}, authentication: {type: scram-sha-512}}"
        b.write("a.yaml", HEAD + f"kind: User\nmetadata: {{name: orders}}\nspec: {spec}\n")
        await b.look()
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        b.folder = b.sync()
        await b.look(2)
        assert sum(line.endswith("strandline delete user orders") for line in b.said) == 1

    play(tmp_path / "m", scenario)


def test_an_invalid_manifest_at_the_start_is_not_reported_as_removed(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        b.write("a.yaml", TOPIC_TEXT % ("orders", -3))
        b.folder = b.sync()
        await b.look()
        assert not any("it stays" in line for line in b.said)
        (b.path / "a.yaml").unlink()
        await b.look()
        assert any("it stays" in line for line in b.said)

    play(tmp_path / "m", scenario)


def test_a_manifest_is_applied_when_the_deletion_of_its_object_ends(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        old = new_object(TOPIC, "orders", {"clusterRef": {"name": "dev"}})
        old["metadata"]["finalizers"] = [TOPIC_FINALIZER]
        uid = (await b.store.create(TOPIC, old))["metadata"]["uid"]
        await b.store.delete_if(TOPIC, "orders", uid=uid)
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look(2)
        release = {"op": "replace", "path": "/metadata/finalizers", "value": []}
        await b.store.patch_if(TOPIC, "orders", uid=uid, tests=[], operations=[release])
        await b.look()
        assert set(await b.topics()) == {"orders"}

    play(tmp_path / "m", scenario)


def test_topics_of_others_are_never_pruned(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        await b.store.create(TOPIC, new_object(TOPIC, "theirs", {"clusterRef": {"name": "dev"}}))
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        (b.path / "a.yaml").unlink()
        await b.look(4)
        assert set(await b.topics()) == {"theirs"}

    play(tmp_path / "m", scenario)


def test_pruning_is_retried_after_a_store_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise Unavailable("the database is locked")

    async def scenario(b: Bench) -> None:
        b.write("a.yaml", TOPIC_TEXT % ("orders", 3))
        await b.look()
        (b.path / "a.yaml").unlink()
        with monkeypatch.context() as patch:
            patch.setattr(SqliteStore, "delete_if", fail)
            with pytest.raises(Unavailable):
                await b.look(2)
        await b.look(2)
        assert await b.topics() == {}

    play(tmp_path / "m", scenario)


TENANTS_CLUSTER = (
    HEAD
    + "kind: Cluster\nmetadata: {name: prod, namespace: kafka}\nspec: {replicas: %s, tenants: [{namespace: shop}]}\n"
)
NAMESPACED_TOPIC = (
    HEAD
    + "kind: Topic\nmetadata: {name: %s, namespace: %s}\n"
    + "spec: {clusterRef: {name: prod, namespace: kafka}, partitions: %d}\n"
)


def test_a_tenants_topic_waits_for_an_invalid_cluster_manifest(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("platform.yaml", TENANTS_CLUSTER % "many")
        b.write("shop.yaml", NAMESPACED_TOPIC % ("shop.orders", "shop", 1))
        await b.look()
        assert not await b.topics()
        assert "topic/shop/shop.orders waits" in b.said[-1]
        b.write("platform.yaml", TENANTS_CLUSTER % 1)
        await b.look()
        assert not await b.topics()
        assert await b.store.in_namespace("shop").get(TOPIC, "shop.orders")

    play(tmp_path / "m", scenario)


def test_a_topic_beside_a_cluster_with_tenants_can_be_edited(tmp_path: Path) -> None:
    async def scenario(b: Bench) -> None:
        b.write("platform.yaml", TENANTS_CLUSTER % 1)
        for partitions in (1, 10):
            b.write("audit.yaml", NAMESPACED_TOPIC % ("audit", "kafka", partitions))
            await b.look()
            assert (await b.topics())["audit"]["spec"]["partitions"] == partitions, b.said

    play(tmp_path / "m", scenario)


@pytest.mark.parametrize(("cluster_namespace", "is_rejected"), [("kafka", False), ("other", True)])
def test_an_edit_of_the_namespace_does_not_delete_the_object(
    tmp_path: Path, cluster_namespace: str, is_rejected: bool
) -> None:
    text = HEAD + (
        "kind: Topic\nmetadata: {name: orders, namespace: %s}\n"
        "spec: {clusterRef: {name: prod, namespace: %s}, partitions: 1}\n"
    )

    async def scenario(b: Bench) -> None:
        b.write("orders.yaml", text % ("shop", "kafka"))
        await b.look()
        b.write("orders.yaml", text % ("billing", cluster_namespace))
        await b.look(3)
        assert any(line.startswith("rejected") for line in b.said) == is_rejected
        assert list(await b.topics()) == ["orders"]
        (b.path / "orders.yaml").unlink()
        await b.look(3)
        assert not await b.topics()

    play(tmp_path / "m", scenario)
