"""Runs external programs and prints progress."""

import os
import shlex
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_TIMEOUT_S = 1800
# These variables could send a program to another cluster, or make kind use another container engine.
_IGNORED_VARIABLES = ("KUBECONFIG", "KUBERNETES_", "HELM_KUBE", "HELM_NAMESPACE", "KIND_", "STRANDLINE_")
_STARTED = time.monotonic()


class SetupError(Exception):
    """A step failed. The message says what to do next."""


class ProgramError(SetupError):
    """A program exited with an error."""


def announce(step: str) -> None:
    """Print the step that starts now, with the elapsed time."""
    minutes, seconds = divmod(int(time.monotonic() - _STARTED), 60)
    print(f"[{minutes}:{seconds:02}] {step}", flush=True)


def clean_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(_IGNORED_VARIABLES)}


def run(
    *command: str, stdin: str = "", show: bool = False, variables: Mapping[str, str] | None = None
) -> str:
    """Run a program in the root of the checkout and return its output, or pass the output on with `show`.

    Raises SetupError.
    """
    try:
        done = subprocess.run(
            command,
            cwd=ROOT,
            env={**clean_environment(), **(variables or {})},
            input=stdin,
            capture_output=not show,
            text=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise SetupError(f"`{shlex.join(command)}` did not finish in {_TIMEOUT_S} s") from None
    if done.returncode != 0:
        detail = "; see its output above" if show else f":\n{(done.stderr or done.stdout).strip()}"
        raise ProgramError(f"`{shlex.join(command)}` failed{detail}")
    return done.stdout or ""


def succeeds(*command: str) -> bool:
    try:
        run(*command)
    except SetupError:
        return False
    return True
