"""Builds the wheel from the source distribution, and tests it in a clean environment."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from strandline_operator.validation.schema import definitions

pytestmark = pytest.mark.package

REPOSITORY = Path(__file__).resolve().parents[2]
BUILD_S = 600
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")
TOPIC = """\
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {clusterRef: {name: demo}, partitions: 2}
"""


def run(*command: object, folder: Path) -> str:
    done = subprocess.run(
        [str(word) for word in command],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=BUILD_S,
        check=False,
    )
    assert done.returncode == 0, f"{command}:\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel that `python -m build` makes from the source distribution that it makes first."""
    folder = tmp_path_factory.mktemp("build")
    run(*PIP, "install", "--target", "tools", "build", folder=folder)
    run(sys.executable, "-m", "build", "--outdir", folder / "dist", REPOSITORY, folder=folder / "tools")
    assert len(list((folder / "dist").glob("*.tar.gz"))) == 1
    (found,) = (folder / "dist").glob("*.whl")
    return found


def test_the_wheel_holds_every_module_and_definition(wheel: Path) -> None:
    names = set(zipfile.ZipFile(wheel).namelist())
    assert {f"strandline_operator/crds/{entry.plural}.yaml" for entry in definitions().values()} <= names
    tracked = run("git", "ls-files", "cli", "operator", "broker", "tiered", folder=REPOSITORY).split()
    assert {name.partition("/")[2] for name in tracked} <= names


def test_the_installed_wheel_runs_in_an_empty_directory(wheel: Path, tmp_path: Path) -> None:
    run(sys.executable, "-m", "venv", "--without-pip", "venv", folder=tmp_path)
    run(*PIP, "--python", "venv", "install", "--no-compile", wheel, folder=tmp_path)
    strandline = tmp_path / "venv" / "bin" / "strandline"
    folder = tmp_path / "empty"
    folder.mkdir()
    environment = {**os.environ, "AWS_EC2_METADATA_DISABLED": "true"}
    command = [strandline, "dev", "--brokers", "1", "--port", "0", "--plain"]
    with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            assert cluster.stdout is not None
            ready, _, bootstrap = cluster.stdout.readline().strip().partition(" bootstrap=")
            assert ready == "ready"
            (folder / "topic.yaml").write_text(TOPIC)
            assert run(strandline, "apply", "-f", "topic.yaml", folder=folder) == "topic/orders created\n"
            produce_and_consume(bootstrap)
            assert "orders" in run(strandline, "topics", folder=folder)
        finally:
            cluster.terminate()
    assert cluster.returncode == 0


def produce_and_consume(bootstrap: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("orders", b"hello tide", partition=1)
    assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "one"})
    consumer.assign([TopicPartition("orders", 1, 0)])
    message = consumer.poll(60)
    consumer.close()
    assert message is not None
    assert message.value() == b"hello tide"
