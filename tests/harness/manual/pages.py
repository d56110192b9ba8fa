"""Reads the `console` blocks of Markdown pages, and runs their commands as a reader would."""

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.real.waiting import HANG_TIMEOUT_S

ROOT = Path(__file__).resolve().parents[3]
SECURITY_GUIDES = tuple(
    f"docs/guides/{name}.md" for name in ("authentication", "authorization", "transactions")
)
"""Pages that continue on the same cluster, in order."""


class Command(NamedTuple):
    """A command and the output that its page shows."""

    page: str
    line: str
    output: str

    def matches(self, output: str) -> bool:
        """Compare real output with the page's, in which `...` stands for any text."""
        pattern = ".*".join(map(re.escape, re.split(r"^\.\.\.\n|\.\.\.", self.output, flags=re.MULTILINE)))
        return re.fullmatch(pattern, output, re.DOTALL) is not None


def commands(page: str) -> Iterator[Command]:
    """Yield the commands of a page in order. `page` is relative to the repository's root."""
    text = (ROOT / page).read_text(encoding="utf-8")
    for block in re.findall(r"^ *```console\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE):
        for command in re.split(r"^\$ ", textwrap.dedent(block), flags=re.MULTILINE)[1:]:
            line, output = re.fullmatch(r"((?:[^\n]*\\\n)*[^\n]*)\n?(.*)", command, re.DOTALL).groups()
            yield Command(page, line, output)


def environment() -> dict[str, str]:
    """Return the environment of a reader who has activated the virtual environment."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}
    return inherited | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}


def run_shell(directory: Path, line: str) -> subprocess.CompletedProcess[str]:
    """Run a shell command without a terminal. Standard input has a password for the commands that prompt for one."""
    return subprocess.run(
        ["bash", "-o", "pipefail", "-c", line],
        input="a password\n" * 2,
        capture_output=True,
        text=True,
        cwd=directory,
        env=environment(),
        timeout=HANG_TIMEOUT_S,
        check=False,
        start_new_session=True,
    )


def code_blocks(page: str, language: str) -> list[str]:
    """Return the page's code blocks in a language, without the indentation of a list."""
    text = (ROOT / page).read_text(encoding="utf-8")
    blocks = re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(block) for block in blocks]


def listing(page: str, name: str) -> str:
    """Return the code block that has a comment line with only `name`, which is usually a file name."""
    title = re.compile(rf"^(#|--) {re.escape(name)}$", re.MULTILINE)
    (block,) = filter(title.search, code_blocks(page, r"\w+"))
    return block
