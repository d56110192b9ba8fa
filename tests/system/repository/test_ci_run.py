"""How `.ci/run` chooses its steps, with stand-ins for make and the other programs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
MAKE = """\
#!/bin/sh
[ "$1" = setup ] || echo "$1" >> .cache/targets
[ "$1" != "$EDITING" ] || echo edited > source
[ "$1" != "$KILLING_LANE" ] || kill -KILL 0
[ "$1" != "$FAILING" ]
"""


@pytest.fixture
def clone(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    shutil.copy(ROOT / ".gitignore", tmp_path)
    programs = tmp_path / ".cache" / "bin"
    programs.mkdir(parents=True)
    for name in ("make", "helm", "java", "mvn", "node", "openssl", "kcat", "chromium", "haproxy"):
        (programs / name).write_text(MAKE)
        (programs / name).chmod(0o755)
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    return tmp_path


def ci(clone, *arguments, **environment):
    """Return the exit status, and the make targets that ran."""
    targets = clone / ".cache" / "targets"
    targets.write_text("")
    environment |= {
        "PATH": f"{clone}/.cache/bin:{os.environ['PATH']}",
        "PYTHON": sys.executable,
        "HEAVY_TURN_FILE": f"{clone}/.cache/lock",
    }
    command = ["bash", clone / ".ci" / "run", *arguments]
    # A session of its own keeps the signal of KILLING_LANE away from pytest.
    done = subprocess.run(command, env=environment, check=False, start_new_session=True)
    return done.returncode, targets.read_text().split()


def test_resuming_repeats_only_what_has_not_passed_with_these_files(clone):
    assert ci(clone, "browser", "site", FAILING="site") == (1, ["site", "test-browser"])
    assert ci(clone, "--resume", "browser", "site") == (0, ["site"])
    assert ci(clone, "--resume", "browser", "site") == (0, [])
    assert ci(clone, "site", FAILING="site") == (1, ["site"])
    assert ci(clone, "--resume", "browser", "site") == (0, ["site"])
    (clone / "source").touch()
    assert ci(clone, "--resume", "browser", "site") == (0, ["site", "test-browser"])


def test_a_step_during_which_a_file_changed_is_repeated(clone):
    ci(clone, "site", EDITING="site")
    (clone / "source").unlink()
    assert ci(clone, "--resume", "site") == (0, ["site"])


@pytest.mark.parametrize("step", ["lint", "test"])
def test_a_basic_failure_stops_the_run(clone, step):
    assert ci(clone, step, "browser", FAILING=step) == (1, [step])


@pytest.mark.parametrize(
    ("fault", "status"), [({}, 0), ({"FAILING": "test-cluster"}, 1), ({"KILLING_LANE": "test-cluster"}, 1)]
)
def test_a_step_in_the_background_decides_the_result(clone, fault, status):
    found, targets = ci(clone, "cluster", **fault)
    assert (found, targets[-1]) == (status, "test-cluster")


def test_an_unknown_step_runs_nothing(clone):
    assert ci(clone, "lint", "tset") == (2, [])
