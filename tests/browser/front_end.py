"""Runs the front end's modules in Node.js, which is faster than a browser and lets a test decide when requests happen."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from tests.harness.cli.console import Console

from strandline_broker.monitoring import assets

SCRIPTS = Path(__file__).with_name("scripts")


def node() -> str:
    path = shutil.which("node")
    if path is None:
        pytest.skip("Node.js 26 is not installed")
    return path


class ExportedFile(NamedTuple):
    lines: list[dict[str, Any]]
    is_complete: bool
    """What the name of the file claims."""
    reasons: set[str]


class FrontEnd:
    """One search at a time. `state` is the output of search_driver.mjs after the last command."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.state: dict[str, Any] = {}

    def run(self, *command: object) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps(command), file=self._process.stdin, flush=True)
        self.state = json.loads(self._process.stdout.readline())
        assert "error" not in self.state, self.state["error"]

    def search(self, topic: str, **query: object) -> None:
        """Load the first page. Without the field `from`, the search begins with the newest records."""
        self.run(
            "search", topic, {"from": "end", "backward": "from" not in query, "uncommitted": False, **query}
        )

    def load_all(self) -> list[dict[str, Any]]:
        """Load the remaining pages, and return every record that was on the screen."""
        seen = {}
        while True:
            seen |= {(record["partition"], record["offset"]): record for record in self.state["records"]}
            if not self.state["remaining"]:
                return list(seen.values())
            self.run("more")

    def export(self) -> ExportedFile:
        self.run("export")
        reasons = {omission["reason"] for omission in self.state.get("exportOmissions", ())}
        return ExportedFile(
            self.state.get("lines", []), self.state.get("fileName") == "export.jsonl", reasons
        )

    @property
    def values(self) -> list[str]:
        """The value of each record in the order of display, and "gap" for each marker of a gap."""
        items = self.state.get("items", self.state["records"])
        return ["gap" if "gap" in item else item["value"]["text"] for item in items]

    @property
    def reasons(self) -> set[str]:
        return {omission["reason"] for omission in self.state.get("omissions", ())}


@contextlib.contextmanager
def front_end_of(console: Console) -> Iterator[FrontEnd]:
    command = [node(), "--no-warnings", str(SCRIPTS / "search_driver.mjs"), assets.ROOT.as_uri(), console.url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield FrontEnd(process)
        finally:
            process.kill()
