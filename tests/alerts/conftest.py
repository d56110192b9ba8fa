"""The shipped alert rules in a real Prometheus: `make test-alerts`, which is `pytest tests/alerts -m alerts`.

Needs `prometheus` and `promtool`, as Debian's package `prometheus` installs them, and a C compiler. It takes about five
minutes of real time, because the rules wait. Without `-m alerts`, the test modules are not imported.
"""

import shutil
from pathlib import Path

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "alerts: needs prometheus, promtool and cc")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if "alerts" in (config.getoption("-m") or "") else True


@pytest.fixture(scope="session", autouse=True)
def programs() -> None:
    if missing := [name for name in ("prometheus", "promtool", "cc") if not shutil.which(name)]:
        pytest.fail(f"missing {', '.join(missing)}; install Prometheus and GCC 16", pytrace=False)
