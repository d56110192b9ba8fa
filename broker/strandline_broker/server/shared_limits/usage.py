"""Describes how much of a shared limit is in use, and finds the application that uses the most."""

import re
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from strandline_broker.coordinator.pacing import paced

# The start of a UUID, a later word with a digit, or a final number.
_GENERATED_PART: Final = re.compile(r"[0-9a-f]{8}-|(?<=[-._:/])[a-z]*[0-9]|[0-9]+$", re.IGNORECASE)
_MAX_NAME_CHARACTERS: Final = 100


@dataclass(frozen=True, slots=True)
class Usage:
    """One measurement of a limit."""

    name: str
    """The label `limit` of the metrics. Limits on the number and on the size of the same things share a name."""
    used: int
    maximum: int
    unit: str
    """What the limit counts, as in "groups per broker"."""
    remedy: str
    amounts: Callable[[], Iterable[tuple[str, int]]]
    """Returns the name of each id, group or topic with its part of `used`. The iteration must tolerate changes."""
    failover_factor: float = 1.0
    """By how much `used` would grow if another broker failed."""

    @property
    def ratio(self) -> float:
        """The share of the limit that is in use."""
        return self.used / self.maximum


def name_pattern(name: str) -> str:
    """Replace the generated end of a name, so that all names of an application match: `sink-0-41` becomes `sink-*`."""
    name = name[:_MAX_NAME_CHARACTERS]
    generated = _GENERATED_PART.search(name)
    return name if generated is None else f"{name[: generated.start()]}*"


async def largest_user(usage: Usage) -> str | None:
    """Return the pattern of names that uses most of a limit, or None if there is no name."""
    totals: Counter[str] = Counter()
    async for name, amount in paced(usage.amounts()):
        totals[name_pattern(name)] += amount
    return max(totals, key=totals.__getitem__, default=None)
