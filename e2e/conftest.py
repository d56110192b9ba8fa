"""Fixtures of the end-to-end tests: one operator and one Cluster for the whole run, installed as a user would.

The tests run only with `-m e2e`. They disrupt the same Cluster in turn, and each waits until it is healthy again. Their
measurements are printed at the end and saved for the documentation.
"""

import os
import time
import warnings
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from e2e import installation, operators, shards
from e2e.environment import Environment, MissingError, Release
from e2e.names import SYSTEM

if TYPE_CHECKING:
    from e2e.demo import Demo
    from e2e.environment import Hooks
    from e2e.kube import Kube
    from e2e.measured import Measured

NAMESPACE = "strandline-e2e"
# These tests would replace the installation that the other tests share, so they run first.
_WITH_OWN_INSTALLATION = (
    "test_broker_failures.py",
    "test_gitops.py",
    "test_maintenance.py",
    "test_openshift.py",
    "test_overlaps.py",
    "test_production_upgrade.py",
    "test_soak.py",
    "test_upgrade.py",
)
# The clients of this module wait ten minutes for a token to expire. Modules that disturb no other Cluster run meanwhile.
_WAITING_FOR_TOKEN = "test_service_accounts.py"
_DURING_TOKEN_WAIT = ("test_mirror.py", "test_passwords.py", "test_tenants.py")
_STARTED = time.monotonic()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "e2e: needs a Kubernetes cluster with nodes, and images (tests/README.md)"
    )
    config.addinivalue_line("markers", "after_token_wait: runs last, so that other tests fill the wait")
    try:
        shards.selected_modules(os.environ)
    except shards.ShardError as error:
        raise pytest.UsageError(str(error)) from None


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if "e2e" not in str(config.getoption("-m")):
        return True
    if collection_path.match("test_*.py") and collection_path.stem not in shards.selected_modules(os.environ):
        return True
    with warnings.catch_warnings():  # kafka-python warns when it is imported
        warnings.simplefilter("ignore", DeprecationWarning)
        import kafka  # type: ignore[import-untyped]  # noqa: F401
    return None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=_stage)


def _stage(item: pytest.Item) -> int:
    """Return a test's place in the run. Within a stage, the tests keep their order."""
    if item.path.name in _WITH_OWN_INSTALLATION:
        return 0
    if item.path.name == _WAITING_FOR_TOKEN:
        return 4 if item.get_closest_marker("after_token_wait") else 2
    return 3 if item.path.name in _DURING_TOKEN_WAIT else 1


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """In a shard, turn a skip into a failure, unless the test needs the lab and this cluster is another one."""
    report = yield
    if not os.environ.get("E2E_SHARD") or not report.skipped or not isinstance(report.longrepr, tuple):
        return report
    path, line, reason = report.longrepr
    feature = shards.needed_lab_feature(item.path.stem, item.originalname)
    if feature is not None and not Environment.read(os.environ).is_lab:
        report.longrepr = (path, line, f"only the lab has {feature}")
    else:
        report.outcome = "failed"
        report.longrepr = (
            f"{reason}\nA shard must run all its tests. Provide what is missing, or unset E2E_SHARD."
        )
    return report


_measured: list[Measured] = []


def pytest_terminal_summary(terminalreporter: Any) -> None:
    if _measured and _measured[0].noted:
        terminalreporter.section("measured")
        for line in _measured[0].noted:
            terminalreporter.write_line(line)
    shard, minutes = os.environ.get("E2E_SHARD"), (time.monotonic() - _STARTED) / 60
    if shard and minutes > shards.BUDGET_MINUTES and not os.environ.get("E2E_SOAK_MINUTES"):
        terminalreporter.write_line(
            f"{shard} took {minutes:.0f} minutes instead of {shards.BUDGET_MINUTES}; divide it in e2e/shards.py",
            yellow=True,
        )


@pytest.fixture(scope="session")
def environment() -> Environment:
    try:
        return Environment.read(os.environ)
    except MissingError as error:
        pytest.fail(str(error))


@pytest.fixture(scope="session")
def kube(environment: Environment) -> Kube:
    from e2e.kube import Kube

    return Kube(environment)


@pytest.fixture(scope="session")
def measured(environment: Environment) -> Measured:
    from e2e.measured import Measured

    _measured.append(Measured(environment.results))
    return _measured[0]


@pytest.fixture
def hooks(environment: Environment, kube: Kube) -> Iterator[Hooks]:
    """The node operations. The test is skipped if none are available, and ends when all nodes accept pods again."""
    if environment.hooks is None:
        pytest.skip("E2E_HOOKS is not set: nothing can be done to the machines of this cluster")
    yield environment.hooks
    kube.wait_for_nodes()


@pytest.fixture(scope="session")
def install_log(kube: Kube, environment: Environment) -> Iterator[list[str]]:
    """Install the operator with Helm, and yield its first log lines."""
    installation.reset(kube)
    yield installation.install(kube)
    if not environment.keep:
        installation.clean_up(kube, SYSTEM, NAMESPACE)


@pytest.fixture(scope="session")
def operator(kube: Kube, install_log: list[str]) -> Kube:
    """The Kubernetes cluster with the operator installed."""
    return kube


@pytest.fixture(scope="session")
def demo(operator: Kube, measured: Measured) -> Demo:
    """The example Cluster with an additional external listener. It is healthy when a test begins."""
    from e2e.demo import Demo

    cluster = Demo(operator, NAMESPACE)
    installation.start_client(operator, NAMESPACE)
    began = time.monotonic()
    measured.note("first-ack", installation.apply_examples(operator, NAMESPACE))
    cluster.wait_until_ready()
    measured.note("ready", time.monotonic() - began)
    cluster.add_outside_listener()
    return cluster


@pytest.fixture(scope="session")
def bucket() -> dict[str, str]:
    """The bucket and its address for pods. The bucket exists, and its contents are disposable."""
    names = ("E2E_S3_ENDPOINT", "E2E_S3_BUCKET", "E2E_S3_ACCESS_KEY", "E2E_S3_SECRET_KEY")
    missing = [name for name in names if not os.environ.get(name)]
    if missing:
        pytest.skip(f"no bucket: {', '.join(missing)} not set")
    found = {name.removeprefix("E2E_S3_").lower(): os.environ[name] for name in names}
    return found | {"host_endpoint": os.environ.get("E2E_S3_HOST_ENDPOINT") or found["endpoint"]}


@pytest.fixture(scope="session")
def previous_release() -> Release:
    """The version from which upgrades start."""
    image, chart = os.environ.get("E2E_PREVIOUS_IMAGE"), os.environ.get("E2E_PREVIOUS_CHART")
    if not image or not chart:
        pytest.skip("E2E_PREVIOUS_IMAGE and E2E_PREVIOUS_CHART are not set; the make targets set them")
    return Release(image, Path(chart))


@pytest.fixture
def operator_node(operator: Kube) -> str:
    """The node of the active operator."""
    return operators.active_and_standby(operator)[0].node


@pytest.fixture(autouse=True)
def well(request: pytest.FixtureRequest) -> None:
    """Ensure that no test starts with damage from an earlier one."""
    if "demo" in request.fixturenames:
        request.getfixturevalue("demo").wait_until_ready()
