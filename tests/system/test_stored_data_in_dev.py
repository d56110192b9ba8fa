"""The archives of formats 7 to 10 start through `strandline dev`, as those of the earlier formats do in their own tests.

Clusters on virtual time wrote these archives, so the tests first arrange them as a data directory. The archive of format 10
has only a bucket. `test_stored_releases.py` has whole data directories of formats 10 and 11.
"""

import contextlib
import json
from pathlib import Path

import pytest
from tests.crash.transactions import read_all
from tests.harness.cli.commands import strandline
from tests.harness.restore.stored_clusters import below, stored_leases
from tests.real.archives import read_archive
from tests.real.dev_cluster import DevCluster

from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import KINDS
from strandline_cluster.stores.sqlite_store import connect, prepare

DATA = Path(__file__).with_name("data")


def write_files(directory, files):
    for name, data in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(data)


def write_data_dir(data_dir, files):
    """Write the store, the volumes and the bucket of one cluster of an archive, all unchanged."""
    for broker_id in range(3):
        write_files(data_dir / f"broker-{broker_id}" / "data", below(files, f"volumes/{broker_id}"))
    (data_dir / "bucket").mkdir()
    write_files(data_dir / "bucket", below(files, "bucket"))
    (data_dir / "bucket.json").write_text(json.dumps({"directory": "bucket"}))
    rows = [(kind, name, body) for kind in KINDS for name, body in below(files, f"store/{kind}").items()]
    with contextlib.closing(connect(str(data_dir / "cluster.db"))) as database:
        prepare(database)
        database.executemany("INSERT INTO objects VALUES (?, ?, ?)", rows)
        database.execute("UPDATE counter SET version = ?", (int(files["store-version"]),))


def cluster_files(version, directory):
    return below(read_archive(DATA / f"format-{version}.tar.xz"), directory)


def records(cluster):
    return [(message.offset(), message.value()) for message in read_all(cluster.bootstrap, "t", 1)]


def numbered(offsets):
    return [(offset, b"record %d" % offset) for offset in offsets]


RECORDS = {
    7: numbered([2, 3, 4]),
    8: [*numbered([2, 3, 4]), (5, b"record 2")],  # The last record was requeued.
    9: numbered(range(5)),
    10: numbered(range(1, 6)),
}


@pytest.mark.parametrize(("version", "directory"), [(7, "original"), (8, "original"), (9, "joined")])
def test_a_stopped_cluster_starts(tmp_path, version, directory):
    write_data_dir(tmp_path, cluster_files(version, directory))
    assert {lease.format_version for lease in stored_leases(tmp_path)} == {version}
    with DevCluster(tmp_path) as cluster:
        assert records(cluster) == RECORDS[version]
    assert {lease.format_version for lease in stored_leases(tmp_path)} == {FORMAT_VERSION}


def test_a_cluster_starts_beside_the_held_leases_of_its_crashed_brokers(tmp_path):
    write_data_dir(tmp_path, cluster_files(9, "power-cut"))
    assert [(lease.held, lease.is_outdated) for lease in stored_leases(tmp_path)] == [(True, True)] * 3
    with DevCluster(tmp_path, brokers=3) as cluster:
        assert [offset for offset, _ in records(cluster)] == list(range(33))
        assert "cannot run beside" not in cluster.tail()


@pytest.mark.parametrize(("version", "directory"), [(7, "original"), (8, "original"), (10, "chain")])
def test_a_cluster_that_is_restored_from_the_bucket_starts(tmp_path, version, directory):
    bucket, data_dir = tmp_path / "bucket", tmp_path / "restored"
    write_files(bucket, below(cluster_files(version, directory), "bucket"))
    (source,) = bucket.glob("*-*")
    options = ("--bucket", bucket, "--from", source.name, "--data-dir", data_dir, "--brokers", 1)
    strandline("tier", "restore", *options)
    with DevCluster(data_dir) as cluster:
        assert records(cluster) == RECORDS[version]
