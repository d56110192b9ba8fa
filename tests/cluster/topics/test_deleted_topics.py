"""Deleting, recreating, undeleting and purging topics, with a running broker and a bucket."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.harness.brokers.in_process import Cluster, cluster, leads, running, until
from tests.harness.brokers.raw_client import batch, fetch, produce, row
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.server.broker import Broker
from strandline_cluster.model import TOPIC, new_object
from strandline_protocol.apis import ApiKey
from strandline_tiered.stores.directory_store import DirectoryStore

UNDELETE = "strandline.io/undelete"


class Scene:
    """One broker with a directory as bucket, and one topic name."""

    def __init__(self, made: Cluster, broker: Broker, name: str) -> None:
        self.made, self.broker, self.name = made, broker, name

    async def apply(self, grace: str = "1h", undelete: str | None = None) -> None:
        spec: dict[str, Any] = {
            "clusterRef": {"name": "test"},
            "topicName": self.name,
            "deletionPolicy": "Delete",
            "deletionGracePeriod": grace,
        }
        annotations = {} if undelete is None else {UNDELETE: undelete}
        await self.made.store.create(TOPIC, new_object(TOPIC, "topic", spec, annotations=annotations))
        await leads(self.broker, self.name)

    async def delete(self) -> None:
        topic = await self.made.store.get(TOPIC, "topic")
        await self.made.store.delete_if(TOPIC, "topic", uid=topic["metadata"]["uid"])
        await until(lambda: self.name not in self.broker.replicas.by_key)
        while (await self.made.store.list(TOPIC))[0]:  # its finalizer goes last
            await asyncio.sleep(0.01)

    async def write(self, *values: bytes) -> None:
        client = await self.made.connect(self.broker)
        answer = await client.ask(ApiKey.PRODUCE, 9, produce(self.name, {0: batch(*values)}))
        assert row(answer).error_code == 0

    async def records(self) -> bytes:
        """Ask as consumers do, again and again: there is an error, or nothing, while the bucket has not delivered."""
        client = await self.made.connect(self.broker)
        while True:
            found = row(await client.ask(ApiKey.FETCH, 11, fetch(self.name, {0: 0})))
            if found.records:
                return bytes(found.records)

    @property
    def topic_id(self) -> str:
        view = self.broker.view.topic_by_name(self.name)
        assert view is not None
        return str(view.topic_id)


@pytest.mark.parametrize("length", [6, 249])
def test_delete_and_undelete_work_for_any_name_length(tmp_path: Path, length: int) -> None:
    name = "orders" + "s" * (length - 6)

    def left(made: Cluster) -> list[str]:
        return [entry for entry in made.disk().listdir("") if entry.startswith("orders")]

    async def scenario() -> None:
        async with cluster(tmp_path) as made:
            made.bucket = DirectoryStore(tmp_path / "bucket")
            async with running(made, tiering_max_unuploaded_age_ms="1000") as broker:
                scene = Scene(made, broker, name)
                await scene.apply()
                await scene.write(b"precious", b"records")
                first = scene.topic_id
                await until(lambda: any((tmp_path / "bucket").rglob("*.seg")))
                await scene.delete()
                await scene.apply(grace="0s")
                await scene.write(b"stray")
                assert b"stray" in await scene.records()
                second = scene.topic_id
                await scene.delete()
                await until(lambda: len(left(made)) == 1)
                await scene.apply(undelete=first)
                assert scene.topic_id == first != second
                found = await scene.records()
                assert b"precious" in found
                assert b"records" in found
                assert left(made) == [f"{name}-0"]
                assert broker.storage.health.failures == 0

    run_on_virtual_time(scenario())


async def test_an_undelete_that_cannot_be_obeyed_is_in_the_status(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        scene = Scene(made, broker, "orders")
        await scene.apply()
        first = scene.topic_id
        await scene.delete()
        await scene.apply()
        topic = await made.store.get(TOPIC, "topic")
        await made.store.patch_if(
            TOPIC,
            "topic",
            uid=topic["metadata"]["uid"],
            tests=[],
            operations=[{"op": "add", "path": "/metadata/annotations", "value": {UNDELETE: "true"}}],
        )
        async with asyncio.timeout(10):
            while True:
                status = (await made.store.get(TOPIC, "topic")).get("status", {})
                found = {one["type"]: one for one in status.get("conditions", ())}
                if "NotUndeleted" in found:
                    break
                await asyncio.sleep(0.02)
        assert first in found["NotUndeleted"]["message"]
        assert found["Ready"]["status"] == "True"
