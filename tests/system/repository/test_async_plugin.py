"""Runs pytest on sample tests, to show that no `async def` test passes without having run to its end."""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

CHECKOUT = Path(__file__).parents[3]
HANG_TIMEOUT_S = 300
SAMPLES = """
import asyncio

import pytest
from hypothesis import given, strategies
from tests.virtual.async_plugin import run_with
from tests.virtual.loop import VirtualLoop


def is_virtual():
    return isinstance(asyncio.get_running_loop(), VirtualLoop)


async def crash():
    raise ValueError("leaked by a task")


async def test_default_runner():
    assert is_virtual()
    await asyncio.sleep(60)


@pytest.mark.parametrize("number", [1, 2])
async def test_arguments(tmp_path, number):
    assert tmp_path.is_dir()
    assert number == 1, "wrong number"


@run_with(asyncio.run)
class TestClass:
    async def test_marker_of_the_class(self, tmp_path):
        assert not is_virtual()

    @run_with(lambda test: asyncio.run(asyncio.wait_for(test, 0.001)))
    async def test_closest_marker(self):
        await asyncio.sleep(1)

    def test_plain_function(self):
        with pytest.raises(RuntimeError):
            asyncio.get_running_loop()


async def test_failure():
    await asyncio.sleep(1)
    raise ValueError("raised by the test")


async def test_leak():
    asyncio.create_task(crash())
    await asyncio.sleep(1)


@run_with(asyncio.run)
async def test_leak_on_real_time():
    task = asyncio.create_task(crash())
    task.cycle = task
    await asyncio.sleep(0)


@run_with(lambda test: None)
async def test_idle_runner():
    pass


async def test_generator():
    yield


@given(strategies.none())
async def test_hypothesis(value):
    pass
"""


@pytest.fixture(scope="module")
def failures(tmp_path_factory):
    """Map the name of each sample to the message of its failure, or to None if it has passed."""
    folder = tmp_path_factory.mktemp("samples")
    (folder / "test_samples.py").write_text(SAMPLES)
    options = ["-p", "tests.virtual.async_plugin", "--junitxml=report.xml", "--basetemp=temporary"]
    process = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(CHECKOUT), "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        timeout=HANG_TIMEOUT_S,
        check=False,
    )
    assert process.returncode == pytest.ExitCode.TESTS_FAILED, process.stdout + process.stderr
    report = ElementTree.parse(folder / "report.xml")
    assert not report.findall(".//skipped") + report.findall(".//error"), process.stdout

    messages = {}
    for case in report.iter("testcase"):
        failure = case.find("failure")
        messages[case.get("name")] = None if failure is None else failure.attrib["message"]
    return messages


@pytest.mark.parametrize(
    "sample", ["test_default_runner", "test_arguments[1]", "test_marker_of_the_class", "test_plain_function"]
)
def test_a_correct_test_passes(failures, sample):
    assert failures[sample] is None


@pytest.mark.parametrize(
    ("sample", "cause"),
    [
        ("test_failure", "raised by the test"),
        ("test_leak", "nothing retrieved these exceptions"),
        ("test_leak_on_real_time", "leaked by a task"),
        ("test_arguments[2]", "wrong number"),
        ("test_closest_marker", "TimeoutError"),
        ("test_idle_runner", "did not run the test to its end"),
        ("test_generator", "not natively supported"),
        ("test_hypothesis", "async"),
    ],
)
def test_a_test_that_fails_leaks_or_cannot_run_fails_the_run(failures, sample, cause):
    assert cause in failures[sample]
