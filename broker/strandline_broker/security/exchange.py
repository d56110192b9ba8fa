"""The interface of all SASL mechanisms: each client token produces one of four outcomes.

An exchange is a pure state machine for one authentication. It receives the client's tokens until it returns `Success` or
`Failure`, and must not be used after that. No outcome includes a secret in its `repr`.

Source: RFC 4422.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

PLAIN: Final = "PLAIN"
OAUTHBEARER: Final = "OAUTHBEARER"
MECHANISMS: Final[tuple[str, ...]] = (PLAIN, "SCRAM-SHA-256", "SCRAM-SHA-512", OAUTHBEARER)
"""The mechanisms that a listener can enable. Listed literally, so that a broker without SASL need not import them."""


@dataclass(frozen=True, slots=True)
class Challenge:
    """The exchange continues. Send `token` and wait for the client's next token."""

    token: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Success:
    """The client authenticated as `name` for at most `lifetime_s`. `token` is the final token and may be empty."""

    name: str
    token: bytes = field(default=b"", repr=False)
    lifetime_s: float = math.inf


@dataclass(frozen=True, slots=True)
class Failure:
    """Authentication failed. `reason` is for the broker's log.

    `message` is sent to the client, and must never depend on whether the user exists. None selects Kafka's generic message,
    which names only the mechanism.
    """

    reason: str
    message: str | None = None
    name: str | None = None
    """The user that the client claimed to be, if that user exists. An unknown name may be a mistyped password."""


@dataclass(frozen=True, slots=True)
class Check:
    """The outcome needs milliseconds of CPU time. Call `run` in a thread and use its result.

    `run` does not access the exchange and never raises.
    """

    run: Callable[[], Success | Failure] = field(repr=False)


Outcome = Challenge | Success | Failure | Check


class Exchange(Protocol):
    """One authentication with one mechanism."""

    def step(self, token: bytes, /) -> Outcome:
        """Process the client's next token. Never raises because of client input."""
        ...
