"""Every `strandline` command of the docs runs against a cluster of `strandline dev`, or stands in a list that says why not.

Pages show commands in `console` blocks, which run in the order of their page. Commands within a sentence are read, not run:
each names a command and options that exist.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
import pytest
from tests.harness.dev_cluster import DevCluster

from strandline_operator.cli import main
from strandline_operator.cli.words import Commands

pytestmark = pytest.mark.long_running
ROOT = Path(__file__).resolve().parents[2]
PAGES = (
    "README.md",
    "CONTRIBUTING.md",
    *(
        str(page.relative_to(ROOT))
        for page in sorted((ROOT / "docs").rglob("*.md"))
        if page.name != "getting-started.md"
    ),
)
PROGRAM = Path(sys.executable).with_name("strandline")
OPTIONS = ("--config", "group.initial.rebalance.delay.ms=0", "--config", "offsets.topic.num.partitions=1")
DEADLINE_S = 120

# The beginning of a command, and why it cannot run here.
CANNOT_RUN = {
    "strandline dev ": "runs until somebody stops it; the cluster of this test is one",
    "echo 'hello kind' | ": "needs the cluster of `make kind`",
    ".venv/bin/strandline consume history ": "needs the cluster of `make kind`",
    "strandline tier restore --bucket s3://NAME/PREFIX": "needs Kubernetes and an S3 server",
}
# What these pages print is the same each time; elsewhere it has ids, dates and sizes.
PRINTS_THE_SAME = ("README.md", "docs/guides/command-line.md")
CLUSTER_OF_THE_DOCS = "3824a165-bb2e-45ed-9e7e-66ac4fa5a42a"


class Documented(NamedTuple):
    """A command as a page has it, with what it prints there."""

    page: str
    line: str
    printed: str

    @property
    def why_not(self) -> str:
        """Why it cannot run here; empty if it can."""
        return next((why for start, why in CANNOT_RUN.items() if self.line.startswith(start)), "")


def documented() -> Iterator[Documented]:
    for page in PAGES:
        text = (ROOT / page).read_text(encoding="utf-8")
        for block in re.findall(r"^ *```console\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE):
            for command in re.split(r"^\$ ", textwrap.dedent(block), flags=re.MULTILINE)[1:]:
                line, printed = re.fullmatch(r"((?:[^\n]*\\\n)*[^\n]*)\n?(.*)", command, re.DOTALL).groups()
                if re.search(r"(^|[|;&(] *)(\S*/)?strandline ", line):
                    yield Documented(page, line, printed)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("docs")
    (folder / "etc").mkdir()
    with DevCluster(folder / ".strandline", options=OPTIONS):
        yield folder


def run(folder: Path, line: str) -> subprocess.CompletedProcess[str]:
    """Run a line of the shell without a terminal; who asks for a password gets one."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}
    return subprocess.run(
        ["bash", "-o", "pipefail", "-c", line],
        input="a password\n" * 2,
        capture_output=True,
        text=True,
        cwd=folder,
        env={**environment, "PATH": f"{PROGRAM.parent}{os.pathsep}{os.environ['PATH']}"},
        timeout=DEADLINE_S,
        check=False,
        start_new_session=True,
    )


def test_every_command_of_the_docs_runs(folder: Path) -> None:
    cluster = json.loads(run(folder, "strandline describe cluster -o json").stdout)["status"]["clusterId"]
    here = {
        ".venv/bin/": "",
        "/etc/strandline": str(folder / "etc"),
        "/srv/strandline/bucket": str(folder / ".strandline/bucket"),
        "/srv/strandline/new": str(folder / "new"),
        CLUSTER_OF_THE_DOCS: cluster,
    }
    commands = list(documented())
    assert len(commands) >= 20
    for one in commands:
        if one.why_not:
            continue
        line = one.line
        for there, place in here.items():
            line = line.replace(there, place)
        done = run(folder, line)
        assert (one.line, done.returncode) == (one.line, 0), done.stderr
        if one.page in PRINTS_THE_SAME:
            assert (one.line, done.stdout, done.stderr) == (one.line, one.printed, "")


def test_no_reason_is_left_over() -> None:
    lines = [one.line for one in documented()]
    for start in CANNOT_RUN:
        assert any(line.startswith(start) for line in lines), f"no page has {start!r} any more"


def test_commands_within_sentences_exist() -> None:
    found = [
        (page, words.split())
        for page in PAGES
        for words in re.findall(r"`strandline ([^`]+)`", (ROOT / page).read_text(encoding="utf-8"))
    ]
    assert len(found) > 20
    for page, words in found:
        command: click.Command = main
        context = click.Context(main)
        options = {"--help"}
        for word in words:
            if isinstance(command, Commands) and (word[0] != "-" or command.meant(word)):
                inner = command.get_command(context, word)
                options |= {word}
                assert inner is not None or command is not main, f"{page}: there is no command {words}"
                command = inner or command
            options |= {
                option for one in command.params for option in (*one.opts, *getattr(one, "aliases", ()))
            }
            assert word[0] != "-" or word.partition("=")[0] in options, (
                f"{page}: {words} has an unknown option"
            )
