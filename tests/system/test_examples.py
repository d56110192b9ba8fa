"""Runs the programs in `examples/` as their READMEs describe, against the cluster of `make run`."""

import importlib.util
import os
import random
import re
import subprocess
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest
from tests.harness.manual.examples import ROOT, console_of, example_cluster
from tests.real.dev_cluster import DevCluster

pytestmark = pytest.mark.long_running
# These need a model, or Java and PostgreSQL: tests/foreign runs them as their pages say.
NEEDS_MORE = {"documents", "change-data-capture"}
# tests/system/test_tenants_guide.py runs the tenants example, which has no program.
PAGES = sorted(page for page in (ROOT / "examples").glob("*/README.md") if page.parent.name not in NEEDS_MORE)
DEADLINE_S = 600  # only detects a hang
# What differs from run to run, by example.
VARIES = {"event-sourcing": r"[\d,]+ events"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with example_cluster(tmp_path_factory.mktemp("examples")) as running:
        yield running


@pytest.fixture
def server(cluster: DevCluster) -> str:
    return cluster.bootstrap


def test_the_cluster_of_make_run_starts_without_a_complaint(cluster: DevCluster) -> None:
    output = cluster.tail().partition("--- /")[0]  # Without the brokers' logs.
    assert "topic/orders created" in output
    assert re.findall(r"(?im)^.*(?:error|rejected|skipped|warning).*$", output) == []


def comparable(text: str, varies: str) -> list[str]:
    return [re.sub(varies, "~", line).rstrip() if varies else line.rstrip() for line in text.splitlines()]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.parent.name)
def test_an_example_prints_what_its_page_shows(server: str, page: Path) -> None:
    command, shown = console_of(page)
    program = command.removeprefix(".venv/bin/python ")
    assert program != command
    done = subprocess.run(
        [sys.executable, *program.split()],
        capture_output=True,
        text=True,
        cwd=ROOT,
        env={**os.environ, "STRANDLINE_SERVER": server, "COLUMNS": "100"},
        timeout=DEADLINE_S,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    varies = VARIES.get(page.parent.name, "")
    assert comparable(done.stdout, varies) == comparable(shown, varies)


def load(program: str) -> ModuleType:
    """Import an example whose folder has no name that Python takes."""
    spec = importlib.util.spec_from_file_location(Path(program).stem, ROOT / "examples" / program)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_alarm_finds_every_leak_and_nothing_else() -> None:
    example = load("metrics-alarm/metrics_alarm.py")
    for seed in range(40):
        watches = {server: example.Watch() for server in example.SERVERS}
        alarms = [
            (server, minute)
            for server, minute, latency in example.measurements(random.Random(seed))
            if watches[server].is_alarm(latency)
        ]
        ((server, minute),) = alarms
        assert server == "web-3", seed
        assert 0 <= minute - example.LEAK.start <= 10, seed


def test_logs_of_every_kind_are_collected(
    server: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    example = load("log-aggregation/log_aggregation.py")
    journal = "\ufeff2025-03-20T10:00:00.5+0100 harbour cron[7]: tide gauge is dry\r\n"
    (tmp_path / "journal").write_bytes(journal.encode())
    # The first line is of an older syslog; and there are more lines than a producer queues.
    (tmp_path / "syslog").write_bytes(b"Mar 20 09:00:00 pier \xb0C\n" + b"fog\n" * 100_000)
    monkeypatch.setattr(
        sys, "argv", ["", "--server", server, "--search", "dry", *map(str, tmp_path.iterdir())]
    )
    example.main()
    assert capsys.readouterr().out.splitlines() == [
        "100002 lines collected",
        "1 lines with 'dry' found",
        "What all hosts logged in the second before the first of them:",
        "09:00:00.500 harbour cron[7]: tide gauge is dry",
    ]
    monkeypatch.setattr(sys, "argv", ["", "--server", server, str(tmp_path / "no.log")])
    with pytest.raises(SystemExit, match=r"No such file or directory: '.*no\.log'"):
        example.main()


def words(text: str) -> list[float]:
    """Stand in for the model: texts are alike when their first lines share words, in whatever form."""
    found = {word[:6] for word in re.findall("[a-z]{4,}", text.partition("\n")[0].lower())} - {"their"}
    vector = [0.0] * 4096
    for word in found:
        vector[zlib.crc32(word.encode()) % len(vector)] = len(found) ** -0.5
    return vector


def test_the_document_pipeline_can_run_repeatedly(
    server: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    example = load("documents/documents.py")
    monkeypatch.setattr(example, "embed", words)
    monkeypatch.setattr(sys, "argv", ["documents.py", "--server", server])
    _, shown = console_of(ROOT / "examples" / "documents" / "README.md")
    for _ in range(2):
        example.main()
        assert capsys.readouterr().out == shown
    # Notes of somebody else: another system's line ends, a mark of the byte order, no sections.
    (tmp_path / "boat.md").write_bytes("\ufeff# The boat\r\n\r\nComes at six.\r\n".encode())
    (tmp_path / "empty.md").write_bytes(b"")
    monkeypatch.setattr(sys, "argv", [*sys.argv, "--folder", str(tmp_path), "When does the boat come?"])
    example.main()
    assert capsys.readouterr().out == "When does the boat come?\n    The boat\n"
