"""The interface between a connection's SASL session (`security.session`) and the individual SASL mechanisms.

In SASL, the client and the broker send each other opaque byte strings, called *tokens*, until the client has
authenticated or failed. An *exchange* is the broker's side of one such conversation. The session passes each client
token to `Exchange.step`, which returns one of four outcomes:

| outcome | what the caller does |
|---|---|
| `Challenge` | sends a token, and waits for the client's next one |
| `Success` | sends the final token, and serves the client |
| `Failure` | reports the error, and closes the connection |
| `Check` | runs a slow computation in a thread, which yields `Success` or `Failure` |

An exchange does no I/O, and must not be used after its final outcome. No outcome includes a secret in its `repr`.

Source: RFC 4422.
"""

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
