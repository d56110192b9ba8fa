"""The definition of a fuzz target, which distinguishes a bug from a documented rejection.

A target's `decode` accepts any bytes. `run` catches the exceptions that the decoder documents, and any other exception is a
bug, including a failed assertion. `seeds` are valid inputs, so that mutations get past the first length check.
Whatever `decode` returns must be equal in the compiled and the uncompiled form (`compiled_twin`).
"""

from collections.abc import Callable
from dataclasses import dataclass

MAX_INPUT_BYTES = 1 << 13


@dataclass(frozen=True, slots=True)
class Target:
    """A named decoder, the exceptions by which it may refuse, and inputs that it accepts."""

    name: str
    decode: Callable[[bytes], object]
    refusals: tuple[type[Exception], ...]
    seeds: tuple[bytes, ...]

    def run(self, data: bytes) -> None:
        """Decode; return normally if the input was taken or refused as documented."""
        try:
            self.decode(data)
        except self.refusals:
            return


def split(data: bytes, count: int) -> tuple[list[int], bytes]:
    """Take `count` numbers from 0 to 255 off the front; missing ones are 0."""
    head = list(data[:count])
    return head + [0] * (count - len(head)), data[count:]
