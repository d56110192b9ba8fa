"""Runs a fuzz target in the compiled form, and compares each outcome with that of the uncompiled form.

atheris cannot instrument a binary. The fuzzer therefore follows the coverage of the source, and also sends every input to a
*twin*, a process that runs the same target compiled. A crash of the twin or a different outcome is a finding.
"""

import dataclasses
import logging
import subprocess
import sys
from collections.abc import Sequence

from tests.fuzz.target import Target

from strandline_broker.compiled.form import FORM


class Twin:
    """The process that runs a target compiled. It reads inputs as hexadecimal lines, and exits when its input ends."""

    def __init__(self, target: Target, command: Sequence[str] = ("-m", __name__)) -> None:
        self._target = target
        self.process = subprocess.Popen(
            [sys.executable, *command, target.name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.process.stdout.readline()  # wait for its imports, which must not count as the time of the first input

    def compare(self, data: bytes) -> None:
        """Run an input in both processes. Raises AssertionError, or the exception that the target does not document."""
        print(data.hex(), file=self.process.stdin, flush=True)
        uncompiled = outcome_of(self._target, data)
        compiled = self.process.stdout.readline().rstrip("\n")
        assert compiled, f"the compiled form has exited with status {self.process.wait()}"
        assert compiled == uncompiled, f"the forms differ\ncompiled:   {compiled}\nuncompiled: {uncompiled}"


def outcome_of(target: Target, data: bytes) -> str:
    """Return the decoded value or the rejection as one line. Messages are omitted, because mypyc words some differently."""
    try:
        decoded = target.decode(data)
    except target.refusals as error:
        return f"{type(error).__name__} caused by {_conversion_errors(error)}"
    return ascii(_plain(decoded))


def _conversion_errors(error: BaseException | None) -> list[str]:
    """Return the errors in a chain that a wrong annotation can cause, because a decoder may report them as bad input."""
    names = []
    while error is not None:
        if isinstance(error, TypeError | OverflowError):
            names.append(type(error).__name__)
        error = error.__context__
    return names


def _plain(value: object) -> object:
    """Convert a decoded value to one whose `repr` shows its contents and no address."""
    if isinstance(value, memoryview):
        return bytes(value)
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, dict):
        return _plain(list(value.items()))
    if dataclasses.is_dataclass(value):
        return [_plain(getattr(value, field.name)) for field in dataclasses.fields(value)]
    if type(value).__repr__ is object.__repr__:
        fields = {name: getattr(value, name) for name in dir(value) if not name.startswith("_")}
        return {name: _plain(field) for name, field in fields.items() if not callable(field)}
    return value


def _serve(name: str) -> None:
    from tests.fuzz.targets import TARGETS

    assert FORM == "compiled", "the twin must import the compiled form"
    logging.disable()
    target = next(target for target in TARGETS if target.name == name)
    print("ready", flush=True)  # noqa: T201 - the greeting
    for line in sys.stdin:
        print(outcome_of(target, bytes.fromhex(line)), flush=True)  # noqa: T201 - the response


if __name__ == "__main__":
    _serve(sys.argv[1])
