"""Every `strandline` command in the guides runs against `strandline dev`, or is listed with the reason why it cannot.

Commands in `console` blocks run in the order of their page. Commands inside a sentence are not run, but their names and
options must exist. test_tutorial.py runs the README and the tutorial. The export, Iceberg, tenants, tiering and
security guides have their own tests.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from tests.harness.manual.pages import ROOT, SECURITY_GUIDES, Command, commands, run_shell
from tests.real.dev_cluster import DevCluster

from strandline_cli.commands.words import Commands
from strandline_cli.main import main

pytestmark = pytest.mark.long_running
PAGES = (
    "README.md",
    "CONTRIBUTING.md",
    *sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md")),
)
TUTORIALS = (
    "README.md",
    "docs/getting-started.md",
    "docs/guides/export.md",
    "docs/guides/iceberg.md",
    "docs/guides/tenants.md",
    "docs/guides/tiering.md",
    *SECURITY_GUIDES,
)
# tests/foreign and e2e/ run the commands of these pages, which need a second cluster.
FOREIGN = ("docs/guides/migration.md", "docs/guides/undo.md")
OPTIONS = ("--config", "group.initial.rebalance.delay.ms=0", "--config", "offsets.topic.num.partitions=1")

# The beginning of a command, and why it cannot run here.
CANNOT_RUN = {
    "strandline dev ": "runs until it is stopped; this test's cluster is one",
    "strandline console": "runs until it is stopped; test_console.py starts it",
    "strandline clients --listener PLAIN": "needs two listeners; tests/foreign/test_client_list.py has them",
    "strandline perf": "fails on a slow machine; test_perf.py runs smaller loads",
    "strandline groups describe billing": "needs a stuck consumer; tests/browser/test_diagnosis.py runs it",
    "strandline tier flush --namespace": "needs Kubernetes",
    "strandline broker ": "needs Kubernetes and the operator",
    "strandline topics create tide --server": "needs the standalone broker",
    "echo high | strandline produce tide --server": "needs the standalone broker",
    "strandline consume tide --server": "needs the standalone broker",
    "strandline topics copy": "needs the records of an earlier day; tests/cluster/mirrors/test_topic_copy.py has them",
    "strandline consume orders --partition 2 --from 42": "needs a malformed batch that an earlier version stored",
    "strandline groups reset billing --topic orders --partition 2": "needs a group that such a batch blocks",
    "strandline topics delete-records orders --partition 3 --before 5000": "needs records that the bucket has lost",
}
# A bucket or server that a page invents may belong to a stranger, so no command with a remote URL is run.
REMOTE_URL = re.compile(r"://(?!/|localhost[:/]|127\.0\.0\.1[:/])")
# The output on other pages contains ids, dates and sizes.
STABLE_OUTPUT = ("docs/guides/command-line.md",)
CLUSTER_OF_THE_DOCS = "3824a165-bb2e-45ed-9e7e-66ac4fa5a42a"


def documented() -> list[Command]:
    found = (command for page in PAGES if page not in TUTORIALS + FOREIGN for command in commands(page))
    return [command for command in found if re.search(r"(^|[|;&(] *)(\S*/)?strandline ", command.line)]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("docs")
    (folder / "etc").mkdir()
    with DevCluster(folder / ".strandline", options=OPTIONS):
        yield folder


def test_every_command_of_the_docs_runs(folder: Path) -> None:
    cluster = json.loads(run_shell(folder, "strandline describe cluster -o json").stdout)["status"][
        "clusterId"
    ]
    here = {
        ".venv/bin/": "",
        "/etc/strandline": str(folder / "etc"),
        "/srv/strandline/bucket": str(folder / ".strandline/bucket"),
        "/srv/strandline/new": str(folder / "new"),
        CLUSTER_OF_THE_DOCS: cluster,
    }
    assert len(documented()) >= 20
    for one in documented():
        if one.line.startswith(tuple(CANNOT_RUN)) or REMOTE_URL.search(one.line):
            continue
        line = one.line
        for there, place in here.items():
            line = line.replace(there, place)
        done = run_shell(folder, line)
        assert (one.line, done.returncode) == (one.line, 0), done.stderr
        if one.page in STABLE_OUTPUT:
            assert one.matches(done.stderr + done.stdout), (one.line, done.stderr + done.stdout)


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
            if isinstance(command, Commands) and (word[0] != "-" or command.resolve_name(word)):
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
