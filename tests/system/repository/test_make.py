"""`make run` and the compilation on a new clone, with stand-ins for Python, pip and `strandline`."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PYTHON = """\
#!/bin/sh
[ "$1" = -m ] || exit 0
for folder; do :; done # the last argument
mkdir -p "$folder/bin"
cp pip strandline "$folder/bin/"
"""
PIP = """\
#!/bin/sh
echo "$@" >> asked
echo "$PIP_CONSTRAINT" "$PIP_BUILD_CONSTRAINT" > pinned
echo '  Installing build dependencies: started'
echo 'Collecting orjson>=3.10 (from strandline==0.1.0)'
echo '  Downloading orjson.whl (130 kB)'
[ -z "$BROKEN" ] || { echo 'ERROR: no such package' >&2; exit 1; }
[ -z "$EDITED" ] || [ "$1" != install ] || { sleep 1; touch "$EDITED"; } # macOS's make compares whole seconds
echo 'Installing collected packages: orjson, strandline'
"""

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="needs make")


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    shutil.copy(ROOT / "Makefile", tmp_path)
    (tmp_path / "pyproject.toml").touch()
    (tmp_path / "constraints.txt").touch()
    for name, text in (("python", PYTHON), ("pip", PIP), ("strandline", '#!/bin/sh\necho "strandline $*"\n')):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    return tmp_path


def make(clone: Path, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    inherited = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME")}
    return subprocess.run(
        ["make", "PYTHON=./python", *words],
        cwd=clone,
        env={**inherited, **environment},
        capture_output=True,
        text=True,
        check=False,
    )


def test_running_needs_no_tools_for_tests_and_takes_options(clone: Path) -> None:
    done = make(clone, "run", "PORT=19092", "OPTIONS=--flush Replicated")
    _, packages, unpacking, started = done.stdout.splitlines()
    assert packages.split() == ["orjson"]
    assert unpacking
    assert started == "strandline dev --manifests examples --port 19092 --flush Replicated"
    assert "[dev]" not in (clone / "asked").read_text()
    assert make(clone, "run").stdout == "strandline dev --manifests examples\n"
    assert make(clone, "setup").returncode == 0
    assert "[dev]" in (clone / "asked").read_text()


@pytest.mark.parametrize("target", ["run", "setup"])
def test_the_installation_and_its_build_are_pinned(clone: Path, target: str) -> None:
    make(clone, target)
    assert (clone / "pinned").read_text().split() == ["constraints.txt", "constraints.txt"]


def test_the_nightly_job_can_take_the_newest_versions(clone: Path) -> None:
    make(clone, "setup", "CONSTRAINTS=")
    assert (clone / "pinned").read_text().split() == []


def test_pip_installs_everything_if_uv_fails(clone: Path) -> None:
    done = make(clone, "setup", "PRELOAD=1")  # The stand-in for pip does not install uv.
    assert done.returncode == 0
    assert "uv has failed" in done.stdout
    assert "[dev]" in (clone / "asked").read_text()


def test_an_edit_during_a_compilation_reaches_the_next_one(clone: Path) -> None:
    words = (".cache/compiled/.product", "TURN=")
    assert make(clone, *words, EDITED="pyproject.toml").returncode == 0
    assert "compiling" in make(clone, *words).stdout
    assert "compiling" not in make(clone, *words).stdout


def test_a_failed_installation_starts_nothing_and_is_tried_again(clone: Path) -> None:
    done = make(clone, "run", BROKEN="yes")
    assert done.returncode == 2
    assert "ERROR: no such package" in done.stderr
    assert "strandline dev" not in done.stdout
    assert "strandline dev" in make(clone, "run").stdout


def test_help_shows_ten_targets_first_and_then_all_others(clone: Path) -> None:
    groups = [
        re.findall(r"^  (\S+)", group, re.MULTILINE) for group in make(clone, "help").stdout.split("\n\n")
    ]
    assert len(groups[0]) == 10
    assert {"setup", "run", "test", "test-cluster", "test-system", "lint"} <= set(groups[0])
    described = re.findall(r"^([a-z0-9-]+):.*## ", (clone / "Makefile").read_text(), re.MULTILINE)
    assert ["help", *(target for group in groups for target in group)] == described
