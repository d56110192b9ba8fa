"""`strandline.read` and `strandline export` against running brokers, and as a process."""

import asyncio
import signal
import subprocess
import sys
import urllib.request

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from confluent_kafka import Producer
from tests.harness.cli import commands
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.servers.moto_server import create_bucket, moto_server
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

import strandline
from strandline_cli import progress_line

RECORDS = 40_000
"""At 1 KB each, they fill several chunks."""
ORDER = [("partition", "ascending"), ("offset", "ascending")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with DevCluster(tmp_path_factory.mktemp("export"), brokers=2) as made:
        commands.strandline("topics", "create", "orders", "--partitions", 4, "--data-dir", made.data_dir)
        producer = Producer({"bootstrap.servers": made.bootstrap, "compression.type": "lz4"})
        for number in range(RECORDS):
            producer.produce("orders", b"%1000d" % number, partition=number % 4)
        assert producer.flush(HANG_TIMEOUT_S) == 0
        yield made


def test_a_notebook_queries_all_leaders(cluster):
    async def cell():
        orders = strandline.read("orders", data_dir=cluster.data_dir, values="text")  # noqa: F841 - DuckDB finds it
        with duckdb.connect() as database:
            assert len(database.sql("select value from orders limit 3").fetchall()) == 3
            query = 'select count(*), count(distinct value) from orders where value::int = "offset" * 4 + partition'
            return database.sql(query).fetchall()

    assert asyncio.run(cell()) == [(RECORDS, RECORDS)]


def test_an_export_shows_its_progress_on_a_terminal(cluster, tmp_path, monkeypatch):
    shown = []
    monkeypatch.setattr(progress_line.ProgressLine, "is_due", lambda _: True)
    monkeypatch.setattr(progress_line.ProgressLine, "show", lambda _, text: shown.append(text))
    commands.strandline("export", "orders", tmp_path / "out.parquet", "--server", cluster.bootstrap)
    assert (len(shown) > 1, shown[-1]) == (True, "100% read, 40,000 rows written")
    expected = pa.table(strandline.read("orders", server=cluster.bootstrap)).sort_by(ORDER)
    assert pq.read_table(tmp_path / "out.parquet").sort_by(ORDER).equals(expected)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_export_leaves_no_file(cluster, tmp_path, number):
    # The export pauses after its first chunk. A shell's background job would inherit an ignored SIGINT.
    # It sleeps in steps, because a signal that arrives just before a sleep does not end that sleep.
    program = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler);"
        "import time; from strandline_cli import main, progress_line;"
        "progress_line.ProgressLine.is_due = lambda _: print(flush=True) or [time.sleep(0.1) for _ in range(6000)];"
        "main.main()"
    )
    command = [
        sys.executable,
        "-c",
        program,
        "export",
        "orders",
        "out.parquet",
        "--server",
        cluster.bootstrap,
    ]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.readline()
        wait_for(lambda: list(tmp_path.iterdir()))
        process.send_signal(number)
        _, errors = process.communicate(timeout=HANG_TIMEOUT_S)
    assert (process.returncode != 0, b"Traceback" in errors) == (True, False)
    assert not list(tmp_path.iterdir())


def test_the_import_is_light_and_an_unfinished_stream_does_not_block_the_exit(cluster):
    program = f"""
import sys, strandline
loaded = {{name.partition(".")[0] for name in sys.modules}}
assert not loaded & {{"asyncio", "click", "pyarrow", "strandline_cli"}}, loaded
import pyarrow
stream = pyarrow.RecordBatchReader.from_stream(strandline.read("orders", server={cluster.bootstrap!r}))
stream.read_next_batch()
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=HANG_TIMEOUT_S, check=False
    )
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_bucket_in_s3_has_the_rows_of_the_brokers(cluster, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    commands.strandline("tier", "flush", "--data-dir", cluster.data_dir)
    bucket = cluster.data_dir / "bucket"
    with moto_server() as endpoint:
        create_bucket(endpoint, "events")
        for path in bucket.glob("*/topics/orders-*/**/*.*"):
            try:
                data = path.read_bytes()
            except FileNotFoundError:
                continue  # The flush has replaced this manifest, and the broker has deleted it since.
            url = f"{endpoint}/events/demo/{path.relative_to(bucket)}"
            headers = {"Content-Type": "application/octet-stream"}
            urllib.request.urlopen(urllib.request.Request(url, data, headers, method="PUT")).close()
        stored = strandline.read(
            "orders", bucket="s3://events/demo", endpoint_url=endpoint, region="us-east-1"
        )
        served = strandline.read("orders", server=cluster.bootstrap)
        assert pa.table(stored).sort_by(ORDER).equals(pa.table(served).sort_by(ORDER), check_metadata=True)
        with pytest.raises(strandline.ReadError, match="rejected the request"):
            strandline.read("orders", bucket="s3://other", endpoint_url=endpoint, region="us-east-1")


def test_a_wrong_address_or_topic_fails_at_the_call(cluster):
    with pytest.raises(strandline.ReadError, match=r"no connection to .* Connection refused"):
        strandline.read("orders", server=f"127.0.0.1:{reserve_ports()}")
    with pytest.raises(strandline.ReadError, match="there is no topic order;"):
        strandline.read("order", settings={"bootstrap.servers": cluster.bootstrap})
