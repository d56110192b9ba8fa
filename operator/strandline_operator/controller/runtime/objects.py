"""Runs a reconcile function for every object of one kind, for kinds whose objects do not depend on each other.

`strandline dev` starts `run_objects` for Mirrors and for Tables. The reconcile function receives one object and returns
an `Outcome`. This module does the rest: it watches the objects, queues the changed ones, and writes their statuses.

If the function raises a StoreError, it is retried with backoff and the status stays as it is. Any other exception is
retried too, and also becomes the object's `InternalError` condition.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from strandline_cluster.model import CLUSTER, Resource
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_cluster.views.cache import Change
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.runtime.writer import write
from strandline_operator.controller.status.conditions import Problem, conditions, internal_error
from strandline_operator.controller.status.summaries import status_patch

logger = logging.getLogger(__name__)


class Outcome(NamedTuple):
    """The status fields and the problems of an object, and when to reconcile it again without a change."""

    status: Mapping[str, Any] = {}
    problems: Sequence[Problem] = ()
    requeue_after_s: float | None = None


# The view contains the Cluster and the objects of the kind. A StoreError is retried without changing the status.
Reconcile = Callable[[Resource, ClusterView, ClusterStore], Awaitable[Outcome]]


async def run_objects(
    store: ClusterStore, cluster: str, kind: str, reconcile: Reconcile, now_ms: Callable[[], int]
) -> None:
    """Reconcile an object whenever it or the Cluster changes, until cancelled."""
    view = ClusterView(store, cluster, kinds=(CLUSTER, kind))
    queue = WorkQueue(asyncio.get_running_loop().time, random.SystemRandom())

    def enqueue(change: Change) -> None:
        # A change of only the status is not substantial. Reacting to it would reconcile again after each status write.
        if not change.substantial:
            return
        affected: Iterable[object] = view.objects(kind).values() if change.kind == CLUSTER else [change.new]
        for obj in affected:
            if isinstance(obj, Resource):
                queue.add(Key(kind, obj.meta.namespace, obj.meta.name))

    async def reconcile_key(key: Key) -> Result:
        await view.wait_fresh()
        obj = view.objects(kind).get(key.name)
        if not isinstance(obj, Resource):
            return Result()  # The object has been deleted.
        has_failed = False
        try:
            outcome = await reconcile(obj, view, store)
        except StoreError:
            raise
        except Exception as error:
            logger.exception("cannot reconcile %s %s", kind, key.name)
            outcome = Outcome(obj.status, [internal_error(error)])
            has_failed = True
        status: dict[str, Any] = {**outcome.status, "observedGeneration": obj.meta.generation}
        status["conditions"] = conditions(
            outcome.problems,
            ready_message="",
            generation=obj.meta.generation,
            previous=obj.status.get("conditions") or (),
            now_ms=now_ms(),
        )
        if status != obj.status:
            await write(store, status_patch(kind, obj.meta, status))
        return Result(retry=has_failed, requeue_after_s=outcome.requeue_after_s)

    view.on_change(enqueue)
    async with asyncio.TaskGroup() as group:
        group.create_task(view.run())
        group.create_task(queue.run(reconcile_key))
