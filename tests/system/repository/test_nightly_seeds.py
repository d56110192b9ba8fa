"""The nightly searches take new seeds from the date. The workflow's script and `make --dry-run` show the commands."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from tests.simulation import run as simulator

ROOT = Path(__file__).resolve().parents[3]
LINES = re.findall(r"^(make [^|]*[^ |]) *\|", (ROOT / ".ci/nightly").read_text(), re.MULTILINE)
SEARCHES = [line for line in LINES if "e2e-kind" not in line]
PATH = {"PATH": os.environ["PATH"]}

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="needs make")


def commands_of(line: str) -> list[str]:
    """Return the commands that a call of make would run."""
    words = [*line.split(), "--dry-run", "STAMP=", "TOOLS="]
    done = subprocess.run(words, cwd=ROOT, env=PATH, capture_output=True, text=True, check=True)
    return done.stdout.replace("\\\n", "").splitlines()


def takes_seed(command: str) -> bool:
    if "pytest" in command:
        return any(path in command for path in ("tests/deep ", "tests/foreign", "test_power_loss"))
    modules = re.findall(r"-m (tests\.\S+)", command)
    sources = [(ROOT / f"{module.replace('.', '/')}.py").read_text() for module in modules]
    return any('add_argument("--seed' in source or "add_arguments(parser" in source for source in sources)


@pytest.fixture
def simulated(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The seeds that the simulator's command would run."""
    seeds: list[int] = []
    monkeypatch.setattr(simulator, "_run_seeds", lambda chosen, *_: seeds.extend(chosen))
    return seeds


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs jq")
def test_the_workflow_appends_the_date_in_utc(tmp_path: Path) -> None:
    (tmp_path / "date").write_text('#!/bin/sh\n[ "$*" = "-u +%Y%m%d" ] && echo 20270106\n')
    (tmp_path / "date").chmod(0o755)
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yaml").read_text())
    script, output = workflow["jobs"]["list"]["steps"][-1]["run"], tmp_path / "output"
    environment = {"PATH": f"{tmp_path}:{PATH['PATH']}", "GITHUB_OUTPUT": str(output)}
    subprocess.run(["bash", "-ec", script], cwd=ROOT, env=environment, check=True)
    outputs = dict(line.split("=", 1) for line in output.read_text().splitlines())
    assert json.loads(outputs["commands"]) == [f"{line} NIGHT=20270106" for line in SEARCHES]


def test_exactly_the_commands_that_take_a_seed_get_the_date() -> None:
    targets = {word for line in SEARCHES for word in line.split()[1:] if "=" not in word}
    # make runs a recipe that calls make even in a dry run.
    commands = commands_of(f"make {' '.join(sorted(targets - {'test-portable', 'lint'}))} NIGHT=20270106")
    dated = [command for command in commands if "20270106" in command]
    assert dated
    assert dated == [command for command in commands if takes_seed(command)]


def test_nights_share_no_schedule_with_each_other_or_with_the_fixed_seeds(simulated: list[int]) -> None:
    lines = [line for line in SEARCHES if line.startswith("make simulate")]
    for night in ("", "NIGHT=20271231", "NIGHT=20280101", "NIGHT=20280102"):
        for line in lines:
            (command,) = commands_of(f"{line} {night} CORES=1")
            simulator.main(command.partition("tests.simulation.run")[2].split())
    assert len(set(simulated)) == len(simulated) > 4 * len(lines)


def test_seeds_beyond_the_end_of_a_mode_are_rejected(simulated: list[int]) -> None:
    with pytest.raises(SystemExit):
        simulator.main(["--combined", "--seeds", "999999:1000001"])
    simulator.main(["--combined", "--seeds", "999999:1000000"])
    assert simulated == [4_999_999]
