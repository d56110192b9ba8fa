"""Settings that apply to every tier."""

import gc
import os
import socket
from collections.abc import Generator
from pathlib import Path

import pytest
from tests.harness import search
from tests.harness.mutation import patch_guard_plugin
from tests.real.waiting import describe_load
from tests.virtual import async_plugin

from strandline_broker.seams.collector import raise_gc_threshold

# Without credentials, AWS's and Google's libraries query the instance metadata service. No test may do that.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
os.environ["NO_GCE_CHECK"] = "true"

# Every HTTPServer looks up its own name, which takes 35 s on a Mac without reverse DNS.
socket.getfqdn = lambda name="": name or "localhost"

raise_gc_threshold()  # as brokers do
search.configure_hypothesis()
pytest.register_assert_rewrite("tests.harness.histories")

DEEP_TIER = Path(__file__).with_name("deep")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(patch_guard_plugin)
    config.pluginmanager.register(async_plugin)
    if search.DEPTH is not search.Depth.FAST:
        config.option.hypothesis_seed = str(search.SEED)


def pytest_itemcollected(item: pytest.Item) -> None:
    if DEEP_TIER in item.path.parents:
        item.add_marker("deep")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Show the machine's load with each failure. Clients report their timeouts in too many ways to select those."""
    report = yield
    if report.failed:
        report.sections.append(("machine", describe_load()))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if search.DEPTH is not search.Depth.FAST:
        size = "" if search.FULL else " SLICE=1"
        terminalreporter.write_line(f"To repeat this search: make test-deep SEED={search.SEED}{size}")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide the imported modules and collected tests from the garbage collector.

    They live until the process exits. Every scenario on virtual time ends with a full garbage collection, and scanning
    them each time would cost more than the scenario.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True, scope="module")
def _freeze_survivors() -> None:
    """Likewise hide what earlier modules have imported or cached, after collecting their garbage."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def unknown_successors(monkeypatch) -> None:
    """Keep a leader without the store from learning of its successor, as when it cannot reach its peers either."""
    monkeypatch.setattr("strandline_broker.server.successor_watch.is_successor", lambda *_: False)
