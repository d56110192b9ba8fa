"""Posts the operator's notices as Kubernetes Events, which users see in `kubectl describe`.

A `Notice` describes something that has happened to one object, such as the restart of a Cluster's broker. The code that
reports a notice must not wait for the API server, so `EventPoster` queues the notices and posts them from one task.

Kopf could post Events too, but its queue has no limit. This queue is limited, and drops Events when it is full. Every
notice is also logged, so the log remains complete.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from strandline_cluster.model import API_VERSION, Object
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import Unavailable
from strandline_operator.controller.actions import Notice
from strandline_operator.kubernetes.client import KubernetesClient

logger = logging.getLogger(__name__)

# The capacity of the queue.
MAX_WAITING: Final = 1_000
# The name under which the operator appears as the source of an Event.
_COMPONENT: Final = "strandline-operator"
# Kubernetes' limit for the length of an Event's message.
_MAX_MESSAGE_LENGTH: Final = 1024


class _QueuedNotice(NamedTuple):
    """A notice, with the namespace and the UID of the object that it is about."""

    namespace: str
    notice: Notice
    uid: str


def event_object(namespace: str, notice: Notice, uid: str, now: datetime) -> Object:
    """Return the Event for a notice about one of Strandline's objects.

    `uid` is the UID of that object, or an empty string if it is unknown. Without the UID the Event is still stored, but
    `kubectl describe` does not show it.
    """
    time = now.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    involved: dict[str, Any] = {
        "apiVersion": API_VERSION,
        "kind": notice.kind,
        "namespace": namespace,
        "name": notice.name,
    }
    if uid:
        involved["uid"] = uid
    return {
        "apiVersion": "v1",
        "kind": "Event",
        # The API server appends a random suffix, so a long name is cut to leave room for it.
        "metadata": {"namespace": namespace, "generateName": f"{notice.name[:200]}."},
        "involvedObject": involved,
        "reason": notice.reason,
        "message": notice.message[:_MAX_MESSAGE_LENGTH],
        "type": "Warning" if notice.warning else "Normal",
        "source": {"component": _COMPONENT},
        "reportingComponent": _COMPONENT,
        "reportingInstance": socket.gethostname(),
        "firstTimestamp": time,
        "lastTimestamp": time,
        "count": 1,
    }


class EventPoster:
    """Posts notices in order. `post` never blocks, and the owner must run `run` in a task to empty the queue."""

    def __init__(self, client: KubernetesClient, now: Callable[[], datetime]) -> None:
        self._client = client
        self._now = now
        self._queue: asyncio.Queue[_QueuedNotice] = asyncio.Queue(MAX_WAITING)

    def post(self, namespace: str, notice: Notice, uid: str = "") -> None:
        """Log a notice and enqueue its Event. If the queue is full, the Event is dropped."""
        level = logging.WARNING if notice.warning else logging.INFO
        logger.log(
            level, "%s %s/%s: %s: %s", notice.kind, namespace, notice.name, notice.reason, notice.message
        )
        try:
            self._queue.put_nowait(_QueuedNotice(namespace, notice, uid))
        except asyncio.QueueFull:
            logger.warning("the Event queue is full, so this Event is not posted")

    async def run(self) -> None:
        """Post until cancelled. A failure is only logged, because nothing depends on Events."""
        while True:
            waiting = await self._queue.get()
            event = event_object(waiting.namespace, waiting.notice, waiting.uid, self._now())
            try:
                await self._client.create(event)
            except (ApiRejection, Unavailable) as error:
                logger.warning("an Event was not posted: %s", error)
