"""Runs the longest modules first, so that the workers of `make test-system` finish at about the same time.

The run also fails if one of its clusters has demoted a broker without an injected fault.
"""

import contextlib
import sqlite3

import pytest
from tests.real.demotions import stored_demotion
from tests.real.dev_cluster import FAULTS_MARKER


@pytest.fixture(scope="session", autouse=True)
def no_demotions(tmp_path_factory: pytest.TempPathFactory):
    """Check the stores that the tests have left behind, however they have started their clusters."""
    yield
    demotions = {}
    for store in tmp_path_factory.getbasetemp().rglob("cluster.db"):
        with contextlib.suppress(sqlite3.DatabaseError):  # Some tests damage their store.
            demotion = stored_demotion(store.parent)
            if demotion is not None and not store.with_name(FAULTS_MARKER).exists():
                demotions[store.parent] = demotion
    assert not demotions, f"brokers were demoted without a fault: {demotions}"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "long_running: the module takes more than 15 seconds and is started early"
    )


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: item.get_closest_marker("long_running") is None)
