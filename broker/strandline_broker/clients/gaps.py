"""Finds the *gaps* in a cluster's client history, which are the times before which a topic's use may have been lost. Pure.

Each broker knows only the clients that it has served. If its volume is lost, a topic that a monthly job reads would look
idle. A broker that is gone cannot report that loss, so every broker watches the Leases of all brokers:

| event | why uses may be missing |
|---|---|
| a Lease disappears | a scale-down has removed the broker with its history |
| a log generation changes | the volume is new, is an older copy, or has lost unsynced writes |
| a broker cannot write to its volume | it may be killed before it can save its history |
| a stopped broker's Lease is from before the previous release | that version has recorded nothing |
| this broker's clock jumps forward | its earlier uses look older than they are |

A new broker is no gap, because it has served nobody before. A gap applies to all topics, because partitions move, and a
broker's history can therefore concern any topic.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from strandline_cluster.model import BrokerLease

MAX_CLOCK_JUMP_MS: Final = 5_000
"""A smaller jump is no gap. This exceeds what an `AgreedClock` may move around the agreed time."""


@dataclass(slots=True)
class Observation:
    """What one broker knows about the completeness of all brokers' histories."""

    started_ms: int
    """When this broker began to watch. It knows nothing about earlier gaps."""
    gap_ms: int = 0
    """The end of the latest gap, or 0."""
    generations: dict[int, int] = field(default_factory=dict)
    """The last known log generation of each broker, including those that are down."""

    def add_gap(self, now_ms: int) -> None:
        """Record that uses until now may be missing."""
        self.gap_ms = max(self.gap_ms, now_ms)

    def observe(self, leases: Mapping[int, BrokerLease], own: Mapping[int, int], now_ms: int) -> None:
        """Compare the brokers with those of the last call.

        `own` maps this broker's id to its log generation, which its Lease does not show yet during the start.
        """
        generations = {broker_id: lease.generation for broker_id, lease in leases.items()} | dict(own)
        is_history_lost = not self.generations.items() <= generations.items()
        can_all_save = all(lease.writable and not lease.is_outdated for lease in leases.values())
        if is_history_lost or not can_all_save:
            self.add_gap(now_ms)
        self.generations = generations
