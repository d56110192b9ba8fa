"""Iceberg's Java library reads exactly the records of Java's `read_committed` consumer from a Table, whatever fails.

Each test runs with a SQLite catalog on local files, and with Iceberg's REST catalog on MinIO.
"""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import io
import itertools
import json
import random
import re
import signal
import time

import botocore.session
import fastavro
import psutil
import pyarrow as pa
import pytest
from confluent_kafka import IsolationLevel, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec
from tests.foreign.cluster import show
from tests.foreign.table_faults import STEPS, Fault, start_writer
from tests.harness.cli import commands
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.harness.table.tables import Lake, spec_of
from tests.real.bucket_copy import copy_live_bucket
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.kafka_jars import KafkaUnavailableError
from tests.real.servers import with_server
from tests.real.servers.iceberg_java import S3Settings, outside_engine, rest_catalog
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

import strandline
from strandline_cluster.model.table import TableIdentity, TableReason
from strandline_workers.table import expiry

pytestmark = pytest.mark.foreign
PARTITIONS = 3
RECORDS = 100_000
JSON = {"format": "json", "columns": [{"name": "id", "type": "long"}]}
DAY_MS = 86_400_000
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def engine():
    with contextlib.ExitStack() as stack:
        try:
            yield stack.enter_context(outside_engine())
        except KafkaUnavailableError as missing:
            pytest.skip(str(missing))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with DevCluster(
        tmp_path_factory.mktemp("cluster"), options=("--config", "log.cleaner.backoff.ms=200")
    ) as made:
        yield made


@pytest.fixture(scope="module", params=["sqlite", "rest"])
def lake(request, tmp_path_factory, cluster, engine):
    folder = tmp_path_factory.mktemp(request.param)
    with contextlib.ExitStack() as stack:
        properties = None
        if request.param == "rest":
            properties = stack.enter_context(rest_catalog(folder, "s3://lake/tables", start_minio(stack)))
        made = Lake(folder, cluster.bootstrap, properties)
        engine.open(made.properties)
        yield made


def start_minio(stack):
    """Start a server for these tests alone, even if the environment names one."""
    stack.enter_context(pytest.MonkeyPatch.context()).delenv("AWS_ENDPOINT_URL_S3", raising=False)
    try:
        variables = stack.enter_context(with_server.s3())
    except with_server.NoServerError as missing:
        pytest.skip(str(missing))
    s3 = S3Settings(
        *(variables[f"AWS_{name}"] for name in ("ENDPOINT_URL_S3", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"))
    )
    client = botocore.session.Session().create_client(
        "s3",
        s3.region,
        endpoint_url=s3.endpoint,
        aws_access_key_id=s3.access_key,
        aws_secret_access_key=s3.secret_key,
    )
    with contextlib.closing(client):
        client.create_bucket(Bucket="lake")
    return s3


class Pipeline:
    """A new topic and a new table."""

    def __init__(self, server, lake, engine, *, partitions=PARTITIONS, config=None, **fields):
        self.topic = f"orders{next(_NUMBERS)}"
        self.table, self.partitions, self.engine = f"shop.{self.topic}", partitions, engine
        self.spec = spec_of(self.topic, table=self.table, **{"values": JSON, **fields})
        self._rng, self._lake = random.Random(1), lake
        self.connect(server)
        self.create(config)

    def connect(self, server):
        self.server, self.lake = server, Lake(self._lake.folder, server, self._lake.properties)
        client = {"bootstrap.servers": server, "log_level": 0}
        self.admin, self.plain = AdminClient(client), Producer(client)
        self.transactional = Producer({**client, "transactional.id": self.topic, "compression.type": "lz4"})
        self.transactional.init_transactions(HANG_TIMEOUT_S)

    def create(self, config=None):
        topic = NewTopic(self.topic, self.partitions, config={"retention.ms": "-1", **(config or {})})
        self.admin.create_topics([topic])[self.topic].result()

    def produce(self, count):
        """Write `count` committed records over two days, of which 1 % are bad, and an aborted transaction between them."""
        self._send(self.plain, count // 2)
        for size, end in ((count // 10, "abort_transaction"), (count - count // 2, "commit_transaction")):
            self.transactional.begin_transaction()
            self._send(self.transactional, size)
            getattr(self.transactional, end)(HANG_TIMEOUT_S)
        # The broker writes the markers after its response.
        wait_for(self._has_no_open_transaction)

    def _has_no_open_transaction(self):
        wanted = {
            TopicPartition(self.topic, number): OffsetSpec.latest() for number in range(self.partitions)
        }
        ends = [
            [
                future.result().offset
                for future in self.admin.list_offsets(wanted, isolation_level=level).values()
            ]
            for level in (IsolationLevel.READ_COMMITTED, IsolationLevel.READ_UNCOMMITTED)
        ]
        return ends[0] == ends[1]

    def _send(self, producer, count):
        rng, now_ms = self._rng, time.time_ns() // 10**6
        for _ in range(count):
            value = b'{"id":%d}' % rng.randrange(1 << 62)
            if rng.random() < 0.01:
                value = rng.choice((b"", b'{"id":"text"}', b'{"id":1}{"id":2}', rng.randbytes(9)))
            time_ms, headers = now_ms - rng.randrange(2) * DAY_MS, [("trace", rng.randbytes(2))]
            producer.produce(
                self.topic,
                value,
                rng.randbytes(3),
                rng.randrange(self.partitions),
                timestamp=time_ms,
                headers=headers,
            )
        assert producer.flush(HANG_TIMEOUT_S) == 0

    def put(self, value, key=None):
        self.plain.produce(self.topic, value, key, 0)
        assert self.plain.flush(HANG_TIMEOUT_S) == 0

    def write(self):
        status = self.lake.write_once(self.spec)
        assert (status.problem, status.warning, status.lag) == (None, None, 0)
        return status

    def stall(self, reason, *identity):
        """Run a writer that must stall, and return its message."""
        problem = self.lake.write_once(self.spec, *identity).problem
        assert problem is not None
        assert problem.reason is reason, problem
        show(f"{reason}: {problem.message}")
        return problem.message

    def accept(self, message):
        entry = re.search(r"partition: (\d+), firstOffset: (\d+), lastOffset: (\d+)", message)
        loss = dict(zip(("partition", "firstOffset", "lastOffset"), map(int, entry.groups()), strict=True))
        self.spec = dataclasses.replace(
            self.spec, accepted_losses=spec_of(acceptedLosses=[loss]).accepted_losses
        )

    def java(self, command, *words):
        return self.engine.run(command, self.table, *words)

    def compare(self):
        """Return the numbers of records, of surplus rows and of missing rows."""
        rows = collections.Counter(self.java("rows"))
        records = collections.Counter(self.engine.run("consume", self.server, self.topic))
        return records.total(), (rows - records).total(), (records - rows).total()

    def suffer(self, fault, meanwhile):
        """Run a writer with a fault, and call `meanwhile` while it is stopped or dead."""
        process = start_writer(self.lake, self.server, self.spec, fault)
        try:
            if fault.signal is signal.SIGSTOP:
                child = psutil.Process(process.pid)
                wait_for(lambda: not process.is_alive() or child.status() == psutil.STATUS_STOPPED)
                assert process.is_alive(), fault
                meanwhile()
                child.resume()
            process.join(HANG_TIMEOUT_S)
            assert process.exitcode == (-signal.SIGKILL if fault.signal is signal.SIGKILL else 0), fault
        finally:
            process.kill()
        if fault.signal is not signal.SIGSTOP:
            meanwhile()

    def second_writer(self):
        self.produce(100)
        self.write()


@pytest.fixture
def pipeline(cluster, lake, engine):
    return Pipeline(cluster.bootstrap, lake, engine)


def test_two_writers_with_a_fault_before_and_after_each_step(pipeline, monkeypatch):
    monkeypatch.setattr(expiry, "MAX_SNAPSHOTS", 12)  # so that the second writer's expiry takes part
    faults = list(
        itertools.starmap(Fault, itertools.product(STEPS, (True, False), (signal.SIGSTOP, signal.SIGKILL)))
    )
    # The first fault makes both writers race for the first commit of an empty table.
    faults = [
        Fault("request", True, signal.SIGSTOP),
        *faults,
        Fault("request", True, None),
        Fault("request", False, None),
    ]
    for fault in faults:
        pipeline.produce(-(-RECORDS // len(faults)))
        pipeline.suffer(fault, pipeline.second_writer)
    status = pipeline.write()
    records, surplus, missing = pipeline.compare()
    show(
        f"{len(faults)} faults: {records:,} records, {status.error_rows:,} bad; {surplus} duplicates, {missing} missing"
    )
    assert (records >= RECORDS, status.rows, surplus, missing) == (True, records, 0, 0)
    assert 0.005 < status.error_rows / records < 0.02
    # Java skips files by the bounds in the manifests.
    offsets = [int(row.split()[1]) for row in pipeline.java("rows")]
    assert pipeline.java("count-from", "offset", 30_000) == [str(sum(offset >= 30_000 for offset in offsets))]


def test_the_control_with_commit_retries_has_duplicates(pipeline):
    pipeline.second_writer()
    pipeline.produce(1_000)
    pipeline.suffer(Fault("request", True, signal.SIGSTOP, with_retries=True), pipeline.write)
    records, surplus, missing = pipeline.compare()
    show(f"control with retries: {records:,} records; {surplus:,} duplicates, {missing} missing")
    assert (surplus, missing) == (1_000, 0)


def test_rewrites_expiry_and_a_rollback_by_java(pipeline):
    def maintain():
        pipeline.java("rewrite")
        pipeline.java("expire")

    pipeline.second_writer()
    for step in STEPS:
        pipeline.produce(300)
        pipeline.suffer(Fault(step, True, signal.SIGSTOP), maintain)
    # The response is lost, and the snapshot has expired before the writer can look for it.
    pipeline.produce(300)
    pipeline.suffer(Fault("request", False, signal.SIGSTOP), maintain)
    assert pipeline.compare() == (2_200, 0, 0)

    pipeline.second_writer()
    (earlier,) = pipeline.java("snapshot")
    pipeline.second_writer()
    pipeline.produce(300)
    pipeline.suffer(Fault("request", True, signal.SIGSTOP), lambda: pipeline.java("rollback", earlier))
    maintain()
    pipeline.second_writer()
    assert pipeline.compare() == (2_800, 0, 0)
    show("after 8 rewrites, 8 expiries and a rollback: 2,800 records; 0 duplicates, 0 missing")


def test_stalls_for_the_table(pipeline):
    pipeline.second_writer()
    pipeline.stall(TableReason.OWNED_BY_ANOTHER_TABLE, TableIdentity("staging", "orders"))
    with pipeline.lake.table(pipeline.table) as table:
        reserved = table.location().rpartition("/")[0]
    access = pipeline.lake.access
    pipeline.lake.access = dataclasses.replace(access, reserved_location=reserved)
    pipeline.stall(TableReason.WAREHOUSE_NOT_ALLOWED)
    pipeline.lake.access = access

    (own,) = pipeline.java("snapshot")
    pipeline.java("append")
    pipeline.stall(TableReason.FOREIGN_TABLE)
    pipeline.java("rollback", own)
    pipeline.second_writer()
    assert pipeline.compare() == (200, 0, 0)

    pipeline.java("rewrite")
    pipeline.java("expire")
    (rewritten,) = pipeline.java("snapshot")
    pipeline.second_writer()
    pipeline.java("rollback", rewritten)
    pipeline.stall(TableReason.CHECKPOINT_LOST)


def test_stalls_for_the_topic(cluster, lake, engine):
    config = {"cleanup.policy": "compact,delete", "segment.ms": "100", "delete.retention.ms": "500"}
    pipeline = Pipeline(
        cluster.bootstrap, lake, engine, partitions=1, config=config | {"min.cleanable.dirty.ratio": "0"}
    )
    pipeline.put(b'{"id":1}', b"deleted")
    pipeline.write()
    pipeline.put(None, b"deleted")

    def has_lost_the_tombstone():
        time.sleep(0.3)
        pipeline.put(b'{"id":2}', b"other")
        return (
            b"deleted"
            not in pa.table(strandline.read(pipeline.topic, server=pipeline.server))["key"].to_pylist()
        )

    wait_for(has_lost_the_tombstone)
    pipeline.accept(pipeline.stall(TableReason.TOMBSTONES_MAY_BE_MISSING))
    pipeline.write()

    pipeline = Pipeline(cluster.bootstrap, lake, engine, partitions=1)
    pipeline.second_writer()
    pipeline.produce(100)
    for future in pipeline.admin.delete_records([TopicPartition(pipeline.topic, 0, 122)]).values():
        future.result()
    pipeline.accept(pipeline.stall(TableReason.RECORDS_LOST))
    pipeline.write()
    assert pipeline.compare() == (90, 100, 0), "the rows of the first records outlive them"

    pipeline.admin.delete_topics([pipeline.topic])[pipeline.topic].result()
    pipeline.create()
    pipeline.stall(TableReason.TOPIC_RECREATED)


def test_a_restore_of_an_older_bucket_diverges_until_a_rollback(lake, engine, tmp_path):
    bucket, older = tmp_path / "first" / "bucket", tmp_path / "older"
    with DevCluster(tmp_path / "first") as first:
        pipeline = Pipeline(first.bootstrap, lake, engine)
        pipeline.second_writer()
        pipeline.second_writer()
        (agreeing,) = pipeline.java("snapshot")
        pipeline.produce(50)
        commands.strandline("tier", "flush", "--data-dir", first.data_dir)
        copy_live_bucket([first.wait_for_broker()], bucket, older)
        pipeline.second_writer()
        pipeline.second_writer()
    (stored,) = json.loads(commands.strandline("tier", "ls", "--json", "--bucket", older))["clusters"]
    folder = tmp_path / "restored"
    commands.strandline(
        "tier",
        "restore",
        "--bucket",
        older,
        "--from",
        stored["clusterId"],
        "--data-dir",
        folder,
        "--brokers",
        1,
    )
    with DevCluster(folder, options=("--bucket", str(older))) as restored:
        pipeline.connect(restored.bootstrap)
        pipeline.produce(1_000)
        assert f"back to snapshot {agreeing} " in pipeline.stall(TableReason.DIVERGED)
        pipeline.java("rollback", agreeing)
        pipeline.write()
        assert pipeline.compare() == (1_250, 0, 0)


def test_java_reads_all_types_while_the_schema_evolves(cluster, lake, engine):
    def record(**fields):
        return {
            "type": "record",
            "name": "Order",
            "fields": [{"name": name, "type": kind} for name, kind in fields.items()],
        }

    money = {"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2}
    later = {
        "id": ("long", 1 << 40),
        "total": (money | {"precision": 20}, decimal.Decimal("123456789012.50")),
        "at": ({"type": "long", "logicalType": "timestamp-millis"}, 86_400_001),
        "day": ({"type": "int", "logicalType": "date"}, datetime.date(2020, 2, 29)),
        "time": ({"type": "int", "logicalType": "time-millis"}, 61_000),
        "tags": ({"type": "array", "items": "string"}, ["a", "b"]),
        "counts": ({"type": "map", "values": "double"}, {"x": 0.5}),
        "either": (["boolean", "string"], True),
    }
    versions = [
        (
            record(id="int", total=money, old="string"),
            {"id": 1, "total": decimal.Decimal("-9.99"), "old": "gone"},
        ),
        (
            record(**{name: kind for name, (kind, _) in later.items()}),
            {name: value for name, (_, value) in later.items()},
        ),
        (record(id="string"), {"id": "text"}),
    ]
    with FakeRegistry() as registry:
        pipeline = Pipeline(
            cluster.bootstrap, lake, engine, partitions=1, values={"schemaRegistry": {"url": registry.url}}
        )
        for schema, value in versions:
            data = io.BytesIO()
            fastavro.schemaless_writer(data, schema, value)
            pipeline.put(
                b"\0" + registry.register(f"{pipeline.topic}-value", schema).to_bytes(4) + data.getvalue()
            )
            if value["id"] == "text":
                pipeline.stall(TableReason.SCHEMA_INCOMPATIBLE)
            else:
                pipeline.write()
    assert sorted(pipeline.java("values")) == [
        "Record(1, -9.99, gone, null, null, null, null, null, null)",
        (
            "Record(1099511627776, 123456789012.50, null, 1970-01-02T00:00:00.001Z, 2020-02-29, 00:01:01, [a, b], {x=0.5}, "
            "Record(true, null))"
        ),
    ]
    assert pipeline.java("count-from", "value.id", 1) == ["2"]
