"""A builder for broker Pods."""

from typing import Any

from strandline_cluster.model import Object


def pod(broker_id: int = 0, *, state: Any = None, last: Any = None, **status: Any) -> Object:
    name = f"demo-broker-{broker_id}"
    labels = {"strandline.io/cluster": "demo", "apps.kubernetes.io/pod-index": str(broker_id)}
    container = {"name": "broker", "state": state or {"running": {}}, "lastState": last or {}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "shop", "labels": labels},
        "status": {"containerStatuses": [container], **status},
    }


async def no_cordons() -> dict[str, int]:
    """Stand in for the read of the pods' Nodes."""
    return {}
