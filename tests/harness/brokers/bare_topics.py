"""Topics without a replication factor on the brokers of `trio`, and the status that they get."""

import asyncio
from datetime import timedelta

from tests.harness.api.topic_requests import topic
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.trio import TOPIC, Trio, ask, patch_spec, states

from strandline_cluster.model import CLUSTER, Object, new_object
from strandline_cluster.model import TOPIC as TOPIC_KIND
from strandline_cluster.reports.reasons import Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_protocol.apis import ApiKey


async def apply_bare_topic(three: Trio, **spec) -> None:
    await three.made.store.create(
        TOPIC_KIND, new_object(TOPIC_KIND, TOPIC, {"clusterRef": {"name": "test"}, **spec})
    )


async def set_cluster(three: Trio, **spec) -> None:
    """Change the Cluster, and wait until the controller and the brokers have seen it. `config` is merged."""
    stored = await three.made.store.get(CLUSTER, "test")
    for key, value in spec.items():
        merged = {**stored["spec"]["config"], **value} if key == "config" else value
        await patch_spec(three.made.store, CLUSTER, "test", key, merged)
    await asyncio.sleep(1)


async def has_replicas(three: Trio, count: int) -> None:
    def is_reached() -> bool:
        return {(len(state.replicas), len(state.isr)) for state in states(three)} == {(count, count)}

    await until(is_reached)


async def create(three: Trio, **fields):
    body = {
        "topics": [topic(TOPIC, -1, -1, **fields)],
        "timeout": timedelta(seconds=5),
        "validate_only": False,
    }
    return (await ask(three, ApiKey.CREATE_TOPICS, 7, body)).topics[0]


async def stored(three: Trio, kind: str = TOPIC_KIND) -> Object:
    return await three.made.store.get(kind, TOPIC if kind == TOPIC_KIND else "test")


def condition(obj: Object, kind: str) -> dict:
    return next((entry for entry in obj.get("status", {}).get("conditions", ()) if entry["type"] == kind), {})


async def reports(three: Trio, kind: str, condition_type: str) -> Object:
    return await eventually(
        lambda: stored(three, kind), lambda obj: condition(obj, condition_type).get("status") == "True"
    )


def report_restart(three: Trio, broker_id: int) -> None:
    """Tell the controller what the Kubernetes side reports during a rolling update."""
    three.made.controller.reports.set_platform(
        "", (Problem(Reason.ROLLING_UPDATE, "restarting", broker=broker_id),)
    )
