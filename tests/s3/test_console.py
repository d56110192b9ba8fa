"""The console searches records that are only in a real bucket, and reports them once they are lost."""

import os
import signal
import uuid
from pathlib import Path

import botocore.session
import pytest
from tests.harness.cli.commands import strandline
from tests.harness.cli.console import Console
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = pytest.mark.s3
RECORDS = 3000


def test_a_search_reads_from_the_bucket_and_reports_a_loss(bucket: str, tmp_path: Path) -> None:
    endpoint, prefix = os.environ["AWS_ENDPOINT_URL_S3"], f"test-{uuid.uuid4()}"
    s3 = botocore.session.get_session().create_client("s3", endpoint_url=endpoint)
    if bucket not in [row["Name"] for row in s3.list_buckets()["Buckets"]]:
        s3.create_bucket(Bucket=bucket)

    def delete_objects(suffix: str = "") -> None:
        for row in s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", ()):
            if row["Key"].endswith(suffix):
                s3.delete_object(Bucket=bucket, Key=row["Key"])

    options = (
        *("--bucket", f"s3://{bucket}/{prefix}", "--endpoint-url", endpoint),
        *("--config", "log_retention_check_interval_ms=500", "--config", "tiering_cache_disk_bytes=0"),
    )
    cluster = DevCluster(tmp_path / "data", options=options, internal_partitions=1)
    try:
        cluster.start()
        console = Console((cluster.data_dir / "console.url").read_text().strip())
        server, settings = (
            ("--server", cluster.bootstrap),
            ("--config=segment.ms=1000", "--config=local.retention.ms=1"),
        )
        strandline("topics", "create", "orders", "--partitions", 1, *settings, *server)
        lines = "".join(f"{number}:x\n" for number in range(RECORDS))
        strandline("produce", "orders", "--key-separator", ":", *server, stdin=lines)
        wait_for(lambda: console.get("topics/orders")["partitions"][0].get("volumeStart") == RECORDS)
        records, reasons = console.search("orders", key="7")
        assert ([record["offset"] for record in records], reasons) == ([7], set())
        delete_objects(".seg")
        # The restart empties the broker's memory cache.
        cluster.wait_for_broker(other_than=cluster.signal_broker(signal.SIGKILL))
        console.await_loss("orders")
        assert console.search("orders", key="7") == ([], {"unavailable"})
    finally:
        cluster.stop(kill=True)
        delete_objects()
        s3.close()
