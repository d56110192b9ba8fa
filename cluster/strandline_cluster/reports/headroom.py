"""How busy a broker has been recently, in the forms in which brokers report it and commands read it.

A broker computes the values for each request, and nothing stores them. They therefore cost no write to the cluster
store, and a broker that does not respond has no values instead of old ones.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

WINDOW_S: Final = 15
"""The values are averages over at most this time, unless the broker was paused."""
BUSY_SHARE_KEY: Final = "strandline.busy.share"
SYNC_MS_KEY: Final = "strandline.sync.ms"


class Headroom(NamedTuple):
    """The recent load of one broker. None means unknown."""

    busy_share: float | None = None
    """The fraction of the time, from 0 to 1, in which the event loop had work."""
    sync_ms: float | None = None
    """The average duration of a sync of the volume. It is also None if no sync has finished."""

    def to_json(self) -> dict[str, float | None]:
        """Return the fields for HTTP responses and for the output of commands."""
        return {"busyShare": self.busy_share, "syncMs": self.sync_ms}

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Headroom:
        """Parse the result of `to_json`. Raises ValueError or TypeError."""
        return cls(_optional_float(fields.get("busyShare")), _optional_float(fields.get("syncMs")))

    def to_configs(self) -> dict[str, str]:
        """Return the known values as entries of DescribeConfigs."""
        values = {BUSY_SHARE_KEY: self.busy_share, SYNC_MS_KEY: self.sync_ms}
        return {key: str(value) for key, value in values.items() if value is not None}

    @classmethod
    def from_configs(cls, configs: Mapping[str, str | None]) -> Headroom:
        """Parse the result of `to_configs`. Raises ValueError."""
        return cls(_optional_float(configs.get(BUSY_SHARE_KEY)), _optional_float(configs.get(SYNC_MS_KEY)))


UNKNOWN_HEADROOM: Final = Headroom()


def _optional_float(value: str | float | None) -> float | None:
    return None if value is None else float(value)
