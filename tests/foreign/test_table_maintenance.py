"""Iceberg's Java library and Spark maintain a table between the writer's commits, and no row is lost."""

import contextlib
import os
import re
import time

import pytest
from tests.foreign.cluster import show
from tests.harness.table.tables import IDENTITY, NAME, Lake, append, spec_of
from tests.real.kafka.kafka_jars import REPOSITORY, KafkaUnavailableError
from tests.real.servers.iceberg_java import ICEBERG_1_9, ICEBERG_NEWEST, outside_engine, spark

from strandline_workers.table import expiry
from strandline_workers.table.iceberg_table import IcebergTable

pytestmark = pytest.mark.foreign
COMMITS = 30
"""Enough to merge an engine's manifest into another one, and then to expire every snapshot that has it."""


@contextlib.contextmanager
def skipped_without_java():
    try:
        yield
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))


@pytest.fixture
def lake(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "MAX_SNAPSHOTS", 10)
    return Lake(tmp_path)


@pytest.fixture(params=[ICEBERG_1_9, ICEBERG_NEWEST], ids=lambda pom: pom.parent.name)
def java(request, lake):
    """Yield a function that runs a command on a table with three rows."""
    write(lake, 3)
    with skipped_without_java(), outside_engine(request.param) as engine:

        def run(command):
            engine.open(lake.properties)
            lines = engine.run(command, NAME)
            engine.run("close")  # An open catalog of Iceberg 1.9 locks the SQLite file.
            return lines

        yield run


def write(lake, commits):
    with contextlib.closing(IcebergTable(spec_of(), IDENTITY, lake.access)) as table:
        append(table, commits, time.time_ns() // 1_000_000)


def offsets(java):
    return sorted(int(row.split()[1]) for row in java("rows"))


def live_files(lake):
    with lake.table() as table:
        # Java writes `file:/PATH` for `file:///PATH`.
        return {re.sub("^file:/+", "file:///", task.file.file_path) for task in table.scan().plan_files()}


def leave_gap_after_rewrite(lake, java):
    """Expire only the writer's snapshots, as version 0.4.0 did."""
    java("rewrite")  # This is snapshot 4.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(expiry, "MAX_SNAPSHOTS", 2 * COMMITS)
        write(lake, COMMITS)
    lake.expire(1, 2, 3, *range(5, COMMITS))


def test_rewrites_and_expiry_between_commits(lake, java):
    rows = 3
    for commits in (COMMITS, 1, COMMITS):
        java("rewrite")
        write(lake, commits)
        java("expire")
        rows += commits
        assert offsets(java) == list(range(rows))
    show(f"3 rewrites and 3 expiries: all {rows} rows")


def test_one_commit_makes_a_table_with_a_gap_safe(lake, java):
    leave_gap_after_rewrite(lake, java)
    write(lake, 1)
    java("expire")
    assert offsets(java) == list(range(COMMITS + 4))


@pytest.mark.parametrize("java", [ICEBERG_1_9], indirect=True)
def test_the_control_without_that_commit_loses_a_file(lake, java):
    leave_gap_after_rewrite(lake, java)
    assert live_files(lake) <= lake.files("*.parquet")
    java("expire")
    assert len(live_files(lake) - lake.files("*.parquet")) == 1


def test_spark_runs_the_guides_jobs_and_frees_the_replaced_files(lake):
    guide = (REPOSITORY / "docs/guides/iceberg.md").read_text().replace("shop.carts", NAME)
    rewrite, expire, remove_orphans = re.findall(r"^(CALL .*);$", guide, re.MULTILINE)
    lake.properties["name"] = "lake"
    write(lake, 6)
    replaced = live_files(lake)
    with skipped_without_java(), spark(lake.folder) as sql:
        sql(f"DELETE FROM lake.{NAME} WHERE offset = 0")
        sql(rewrite)
        write(lake, COMMITS)
        sql(expire)
        assert lake.files("*.parquet") - live_files(lake) == replaced
        for path in lake.folder.glob("warehouse/**/*"):
            os.utime(path, (1, 1))  # Spark spares recent files.
        sql(remove_orphans)
        assert lake.files("*.parquet") == live_files(lake)
        write(lake, 1)
        rows = sql(f"SELECT offset FROM lake.{NAME} ORDER BY 1")
    assert list(map(int, rows)) == list(range(1, COMMITS + 7))
    show(f"Spark: {len(replaced)} replaced files removed, all {len(rows)} rows")
