"""A client quota as the cluster stores it: the clients that it applies to, and its limits. Does no I/O.

As in Kafka, a quota applies to an entity, which is a user, a client id, or a combination of both. Each part of an
entity is a name, `DEFAULT`, or None:

    Entity("alice", None)       all clients of the user alice together
    Entity("alice", "billing")  only her clients with the client id "billing"
    Entity(DEFAULT, None)       each user that has no quota of its own

The stored form is a JSON object such as `{"user": "alice", "producerByteRate": 1048576}`.
"""

import math
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

DEFAULT: Final = ""
"""The name of the default entity, which matches every user or client id without its own quota."""


class Limit(StrEnum):
    """The kinds of quota, with the names that Kafka's tools use."""

    PRODUCE = "producer_byte_rate"
    FETCH = "consumer_byte_rate"
    REQUEST = "request_percentage"
    MUTATION = "controller_mutation_rate"


# The JSON field that stores each limit.
_FIELDS: Final = {
    Limit.PRODUCE: "producerByteRate",
    Limit.FETCH: "consumerByteRate",
    Limit.REQUEST: "requestPercentage",
    Limit.MUTATION: "controllerMutationRate",
}


class Entity(NamedTuple):
    """The user and client id that a quota applies to. A field is None if the quota does not depend on it."""

    user: str | None = None
    client_id: str | None = None

    def labels(self) -> tuple[str, str]:
        """Return the user and client id as Kafka's tools display them. An unused field is empty."""
        return _label(self.user), _label(self.client_id)


class Quota(NamedTuple):
    """The limits of one entity on each broker, as rates per second or as a percentage of one CPU."""

    entity: Entity
    limits: Mapping[Limit, float]

    @classmethod
    def from_object(cls, obj: Mapping[str, Any]) -> Quota:
        """Parse the JSON form. Raises KeyError, TypeError or ValueError."""
        limits = {
            limit: _parse_limit(obj[name]) for limit, name in _FIELDS.items() if obj.get(name) is not None
        }
        return cls(Entity(obj.get("user"), obj.get("clientId")), limits)

    def to_object(self) -> dict[str, Any]:
        """Return the JSON form."""
        names = {"user": self.entity.user, "clientId": self.entity.client_id}
        return {
            **{key: name for key, name in names.items() if name is not None},
            **{_FIELDS[limit]: _int_if_whole(value) for limit, value in sorted(self.limits.items())},
        }


def _label(name: str | None) -> str:
    if name is None:
        return ""
    return "<default>" if name == DEFAULT else name


def _parse_limit(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < math.inf:
        raise ValueError(f"a quota is a positive number, not {value!r}")
    return float(value)


def _int_if_whole(value: float) -> int | float:
    return int(value) if float(value).is_integer() else value
