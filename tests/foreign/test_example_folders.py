"""Runs the examples that need a downloaded model, or Java and PostgreSQL, as their READMEs describe."""

import os
import shutil
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.foreign.cluster import run
from tests.harness.manual.examples import EXAMPLES, ROOT, console_of, example_cluster

pytestmark = pytest.mark.foreign
# The first time, each of them downloads 80 MB or less.
DOWNLOAD_S = 600


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with example_cluster(tmp_path_factory.mktemp("examples")) as cluster:
        yield cluster.bootstrap


def test_documents_with_the_real_model(
    server: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    try:
        urllib.request.urlopen("https://huggingface.co", timeout=60).close()
    except urllib.error.HTTPError as response:
        response.close()  # The hub is reachable.
    except OSError as error:
        pytest.skip(f"the hub with the model cannot be reached: {error}")
    command, shown = console_of(EXAMPLES / "documents" / "README.md")
    install, start = (part.split() for part in command.split(" && "))
    assert install[:2] == [".venv/bin/pip", "install"]
    assert start[0] == ".venv/bin/python"
    # What other tests use stays as it is.
    run([sys.executable, "-m", "pip", *install[1:], "--target", str(tmp_path)], timeout_s=DOWNLOAD_S)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("STRANDLINE_SERVER", server)
    monkeypatch.chdir(ROOT)
    assert run([sys.executable, *start[1:]], timeout_s=DOWNLOAD_S).decode() == shown


def test_changes_of_a_database(server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(
        "PATH", os.pathsep.join([os.environ["PATH"], *map(str, Path("/usr/lib/postgresql").glob("*/bin"))])
    )
    for program in ("java", "mvn", "initdb"):
        if shutil.which(program) is None:
            pytest.skip(f"no {program} on the PATH")
    command, shown = console_of(EXAMPLES / "change-data-capture" / "README.md")
    for _ in range(2):
        assert run([str(ROOT / command), "--server", server], timeout_s=DOWNLOAD_S).decode() == shown
