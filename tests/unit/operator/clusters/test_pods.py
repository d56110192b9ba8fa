import asyncio
import random
from typing import Any, cast

from tests.harness.operator.clusters.pods import pod
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.server.volume import write_exit_reason, write_incarnation
from strandline_cluster.model import BrokerLease, Endpoint, Object
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.pods import (
    PodWatcher,
    broker_id_of,
    ended_incarnations,
    is_idle,
    is_ready,
    never_ran,
    waiting_reason,
)

PODS = "/api/v1/namespaces/shop/pods"


def terminated(incarnation: str) -> dict[str, Any]:
    return {"terminated": {"exitCode": 137, "message": f"incarnation={incarnation}\n"}}


def test_the_broker_is_the_index_of_the_pod() -> None:
    assert broker_id_of(pod(7)) == 7
    assert broker_id_of({"metadata": {}}) is None


def test_a_termination_message_names_the_ended_incarnation() -> None:
    assert list(ended_incarnations(pod())) == []
    assert list(ended_incarnations(pod(state=terminated("a")))) == ["a"]
    assert list(ended_incarnations(pod(last=terminated("a")))) == ["a"]
    assert list(ended_incarnations(pod(state=terminated("b"), last=terminated("a")))) == ["a", "b"]
    silent = {"terminated": {"exitCode": 137}}
    assert list(ended_incarnations(pod(state=silent))) == []
    other = pod(state=terminated("a"))
    other["status"]["containerStatuses"][0]["name"] = "sidecar"
    assert list(ended_incarnations(other)) == []


def test_a_pod_that_is_being_deleted_is_not_ready() -> None:
    ready = pod(conditions=[{"type": "Ready", "status": "True"}])
    assert is_ready(ready)
    ready["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert not is_ready(ready)
    assert not is_ready(pod(conditions=[{"type": "Ready", "status": "False"}]))


def test_why_a_pod_does_not_run() -> None:
    assert waiting_reason(pod()) == ""
    assert waiting_reason(pod(state={"waiting": {"reason": "ContainerCreating"}})) == ""
    pulling = {"waiting": {"reason": "ErrImageNeverPull", "message": "no such image"}}
    assert waiting_reason(pod(state=pulling)) == "ErrImageNeverPull: no such image"
    unscheduled = [
        {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes"}
    ]
    assert waiting_reason(pod(conditions=unscheduled)) == "Unschedulable: 0/3 nodes"


def test_a_pod_in_which_no_broker_ever_ran_is_idle() -> None:
    creating = {"waiting": {"reason": "ContainerCreating"}}
    assert never_ran(pod(state=creating))
    assert is_idle(pod(state=creating)), "a Secret that is not there shows in Events only"
    assert never_ran({"metadata": {}, "status": {"phase": "Pending"}})
    assert not never_ran(pod())
    assert not never_ran(pod(state=creating, last=terminated("a")))
    assert not is_idle(pod(state=creating, last=terminated("a"))), "it starts again"
    restarted = pod(state=creating)
    restarted["status"]["containerStatuses"][0]["restartCount"] = 1
    assert not never_ran(restarted)


@run_with(run_with_virtual_threads)
async def test_the_http_port_is_the_pods_own() -> None:
    """Whoever may write Leases could name any address there."""
    api = FakeApi()
    watcher = PodWatcher(
        KubernetesClient(cast(KubernetesApi, api)), "shop", "demo",
        on_change=lambda: None, on_ended=lambda *_: None, rng=random.Random(1),
    )  # fmt: skip
    lease = BrokerLease(1, "a", 1, {}, http=Endpoint("198.51.100.1", 80))
    assert watcher.http_endpoint(lease) is None
    ports = [{"name": "http", "containerPort": 10092}]
    watcher.pods["demo-broker-1"] = {
        **pod(1, podIP="10.0.0.7"),
        "spec": {"containers": [{"name": "broker", "ports": ports}]},
    }
    assert watcher.http_endpoint(lease) == Endpoint("10.0.0.7", 10092)


def test_every_broker_exit_is_reported_once_including_earlier_ones() -> None:
    async def scenario() -> None:
        api = FakeApi()
        ended: list[tuple[int, str]] = []
        changed = asyncio.Event()
        watcher = PodWatcher(
            KubernetesClient(cast(KubernetesApi, api)),
            "shop",
            "demo",
            on_change=changed.set,
            on_ended=lambda broker_id, incarnation: ended.append((broker_id, incarnation)),
            rng=random.Random(1),
        )

        async def put(obj: Object) -> None:
            changed.clear()
            await api.put(f"{PODS}/{obj['metadata']['name']}", obj)
            await changed.wait()

        await api.put(f"{PODS}/demo-broker-0", pod(0, last=terminated("before")))
        task = asyncio.create_task(watcher.run())
        await changed.wait()
        assert ended == [(0, "before")]
        await put(pod(1))
        await put(pod(1, state=terminated("a")))
        await put(pod(1, last=terminated("a")))
        await put(pod(1, state=terminated("b"), last=terminated("a")))
        await put(pod(1, last=terminated("b")))
        assert ended == [(0, "before"), (1, "a"), (1, "b")]
        assert set(watcher.pods) == {"demo-broker-0", "demo-broker-1"}
        changed.clear()
        await api.remove(f"{PODS}/demo-broker-1")
        await changed.wait()
        assert set(watcher.pods) == {"demo-broker-0"}
        assert len(ended) == 3, "a pod that vanished proves nothing"
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    run_with_virtual_threads(asyncio.wait_for(scenario(), 10))


def test_a_crash_loop_names_the_cause_of_the_last_exit(tmp_path) -> None:
    file = tmp_path / "termination-log"
    write_incarnation(str(file), "abc")
    silent = {"exitCode": 139, "message": file.read_text()}
    write_exit_reason(str(file), "the volume\nis read-only")
    for terminated, cause in (
        (silent, "exit code 139; see kubectl logs --previous"),
        (silent | {"reason": "OOMKilled"}, "OOMKilled; raise the container's memory request and limit"),
        ({"exitCode": 1, "message": file.read_text()}, "exit code 1: the volume is read-only"),
    ):
        waiting = pod(state={"waiting": {"reason": "CrashLoopBackOff"}}, last={"terminated": terminated})
        assert waiting_reason(waiting) == f"CrashLoopBackOff: {cause}"
        assert list(ended_incarnations(waiting)) == ["abc"]
        exited = pod(state={"terminated": terminated})
        exited["status"]["containerStatuses"][0]["restartCount"] = 1
        assert waiting_reason(exited) == cause
        exited["metadata"]["deletionTimestamp"] = "2024-01-01T00:00:00Z"
        assert waiting_reason(exited) == ""
