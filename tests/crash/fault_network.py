"""The interface of a network whose links faults can cut. `netns` implements it."""

import random
from collections.abc import Callable
from typing import Protocol

Heal = Callable[[], None]


class Network(Protocol):
    """Links between brokers and between brokers and clients."""

    def cut(self, broker: int, rng: random.Random) -> tuple[str, Heal]:
        """Partition a broker from the network. Return a description and a function that undoes the fault."""
        ...

    def slow(self, broker: int, rng: random.Random) -> tuple[str, Heal]:
        """Slow down a broker's link. Return a description and a function that undoes the fault."""
        ...
