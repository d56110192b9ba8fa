"""Measures how long each partition of a topic had no acknowledged write, while the history is still being recorded."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise

from tests.checks.history import History, Key


class AckWatch:
    """Tracks a history's sends and acknowledgements. One thread uses it while other threads append to the history."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._sends_taken = 0
        self._acks_taken = 0
        self._sent_at: dict[Key, float] = {}
        self._acked: dict[int, list[float]] = defaultdict(list)
        """The acknowledgement times of each partition, in ascending order."""
        self._sent: dict[int, list[float]] = defaultdict(list)
        """The corresponding send times."""

    def update(self) -> None:
        """Process new entries. Acknowledgements are read first, so that their sends are already in the history."""
        acks = self._history.acks[self._acks_taken :]
        sends = self._history.sends[self._sends_taken :]
        self._acks_taken += len(acks)
        self._sends_taken += len(sends)
        for send in sends:
            self._sent_at[send.key] = send.at
        for ack in acks:
            times = self._acked[ack.partition]
            times.append(max(ack.at, times[-1] if times else ack.at))
            self._sent[ack.partition].append(self._sent_at.pop(ack.key, ack.at))

    def first_ack(self, partition: int, since: float) -> float | None:
        """Return when the first record sent after `since` was acknowledged, or None if none has been yet."""
        times, sent = self._acked[partition], self._sent[partition]
        for index in range(bisect_right(times, since), len(times)):
            if sent[index] > since:
                return times[index]
        return None

    def recovered_at(self, partitions: Iterable[int], since: float) -> float | None:
        """Return the time by which every partition had acknowledged a record sent after `since`."""
        firsts = [self.first_ack(partition, since) for partition in partitions]
        if any(first is None for first in firsts):
            return None
        return max((first for first in firsts if first is not None), default=since)

    def longest_gap(self, partitions: Iterable[int], since: float, until: float) -> float:
        """Return the longest time in [since, until] in which some partition had no acknowledgement, in seconds."""
        longest = 0.0
        for partition in partitions:
            times = self._acked[partition]
            inside = times[bisect_right(times, since) : bisect_right(times, until)]
            edges = [since, *inside, until]
            longest = max(longest, *(after - before for before, after in pairwise(edges)))
        return longest
