"""Makes `asyncio.TaskGroup` cancel its tasks in the order of their creation.

It keeps them in a set, whose order depends on their addresses. A run must depend only on its seed.
"""

import asyncio

from tests.harness.mutation.patching import Patch


class _OrderedSet(dict):
    def add(self, task: asyncio.Task) -> None:
        self[task] = None

    def discard(self, task: asyncio.Task) -> None:
        self.pop(task, None)


class _OrderedTaskGroup(asyncio.TaskGroup):
    def __init__(self) -> None:
        super().__init__()
        self._tasks = _OrderedSet()


ORDERED_TASK_GROUPS: Patch = (asyncio, "TaskGroup", _OrderedTaskGroup)
