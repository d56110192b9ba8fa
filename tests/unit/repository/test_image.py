"""The container image's environment and its lock file."""

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from tests.harness.cli.commands import invoke

from strandline_broker.config.broker import from_environment
from strandline_cli.commands.dev import dev

ROOT = Path(__file__).resolve().parents[3]
IMAGE_ENVIRONMENT = dict(re.findall(r"\b(STRANDLINE_\w+)=(\S+)", (ROOT / "Dockerfile").read_text()))


def requirements(extra):
    """Return the project's dependencies with those of an extra, which may name other extras."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    if extra is None:
        return project["dependencies"]
    lines = list(project["dependencies"])
    for line in project["optional-dependencies"][extra]:
        requirement = Requirement(line)
        if requirement.name != project["name"]:
            lines.append(line)
            continue
        for other in requirement.extras:
            lines += requirements(other)
    return lines


@pytest.mark.parametrize(
    ("lock", "extra"), [("requirements.lock", None), ("requirements-iceberg.lock", "iceberg")]
)
def test_the_lock_file_satisfies_every_dependency(lock, extra):
    pinned = dict(re.findall(r"^(\S+)==(\S+)", (ROOT / lock).read_text(), re.MULTILINE))
    assert ("pyarrow" in pinned) == (extra is not None), "the brokers' image stays small"
    for line in requirements(extra):
        requirement = Requirement(line)
        if requirement.marker and "darwin" in str(requirement.marker):
            continue  # The images run Linux.
        version = pinned.get(canonicalize_name(requirement.name))
        assert version is not None, f"{line} is not pinned; run `make lock`"
        assert version in requirement.specifier, f"{line} is pinned to {version}; run `make lock`"


def test_the_default_target_is_the_brokers_image():
    stages = re.findall(r"^FROM (\S+) AS (\S+)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    assert stages[-2:] == [("runtime", "iceberg"), ("runtime", "brokers")]


def test_dev_listens_on_all_addresses_only_in_the_image(monkeypatch):
    monkeypatch.delenv("STRANDLINE_DEV_HOST", raising=False)
    assert dev.make_context("dev", []).params["host"] == "127.0.0.1"
    for name, value in IMAGE_ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    assert dev.make_context("dev", []).params["host"] == "0.0.0.0"
    assert dev.make_context("dev", ["--host", "127.0.0.1"]).params["host"] == "127.0.0.1"


def test_brokers_take_no_settings_from_the_image():
    assert IMAGE_ENVIRONMENT
    assert from_environment(IMAGE_ENVIRONMENT) == {}


def test_a_command_that_needs_a_data_directory_points_to_kubectl_in_a_pod(tmp_path):
    result = invoke("scale", "5", folder=tmp_path, STRANDLINE_SERVER="demo-bootstrap.shop.svc:9092")
    assert result.exit_code == 1
    assert "use kubectl" in result.output
