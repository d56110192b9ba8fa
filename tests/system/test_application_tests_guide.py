"""The fixtures and the script of the guide to application tests work as printed."""

from pathlib import Path

import pytest
from tests.harness.manual.pages import listing, run_shell

pytestmark = pytest.mark.long_running
PAGE = "docs/guides/local.md"


def test_the_fixtures_serve_the_example_test(tmp_path: Path) -> None:
    for name in ("conftest.py", "test_orders.py"):
        (tmp_path / name).write_text(listing(PAGE, name))
    done = run_shell(
        tmp_path,
        "PYTEST_ADDOPTS= PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -q -W error --basetemp tmp",
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 passed" in done.stdout
    assert list(tmp_path.glob("tmp/strandline0/data/broker-0/broker.log"))


def test_the_script_passes_on_the_address_and_the_exit_status(tmp_path: Path) -> None:
    (tmp_path / "with-strandline").write_text(listing(PAGE, "with-strandline"))
    (tmp_path / "tmp").mkdir()
    command = "bash -c ': > /dev/tcp/${BOOTSTRAP_SERVERS/://} && exit 7'"
    done = run_shell(tmp_path, f"TMPDIR=$PWD/tmp bash with-strandline {command}")
    assert (done.returncode, done.stderr) == (7, "")
    assert list((tmp_path / "tmp").iterdir()) == []
