"""Lets the long jobs of many logs take turns in the threads that all file changes share.

A long job is a series of short steps in its log's `FileChanges`. One event can start such a job in every log, and a roll
would then wait for one step of each. With turns, only a few of those steps are queued at a time.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.disk.changes import FileChanges

MAX_TURNS: Final = 2
"""The number of simultaneous turns, which leaves half of the threads to rolls and truncations."""


class Turns:
    """The logs of one broker that wait to add a step, at most once each. Only the event loop may use it."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[FileChanges, Callable[[], None]] = OrderedDict()
        self._running_count = 0
        self._is_stopped = False

    def request(self, changes: FileChanges, add_step: Callable[[], None]) -> None:
        """Call `add_step` in its turn, which lasts until that step has finished. This replaces a log's earlier request."""
        self._waiting[changes] = add_step
        self._start_turns()

    def stop(self) -> None:
        """Start no further turn, because a shutdown waits until no log has a step."""
        self._is_stopped = True

    def _start_turns(self) -> None:
        while self._waiting and self._running_count < MAX_TURNS and not self._is_stopped:
            changes, add_step = self._waiting.popitem(last=False)
            added_before = changes.added
            add_step()
            if changes.added > added_before:
                self._running_count += 1
                changes.after(self._end_turn)  # also if the step is skipped, because its log has failed

    def _end_turn(self) -> None:
        self._running_count -= 1
        self._start_turns()
