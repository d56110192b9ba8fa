"""`strandline table run` and its writer against a running broker, with a SQLite catalog."""

import dataclasses
import importlib.util
import json
import signal
import subprocess

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException, UnauthorizedError
from pyiceberg.types import TimeType
from tests.harness.cli import commands
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.harness.table.tables import NAME, Lake, spec_of
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_cluster.model.table import OpenTransaction, TableIdentity, TableReason
from strandline_workers.table import commit, data_files, session, writer
from strandline_workers.table.iceberg_table import IcebergTable

DAY_MS = 86_400_000
JSON = {"format": "json", "columns": [{"name": "id", "type": "long"}]}


class Topic:
    def __init__(self, server, name):
        self.name, self.server = name, server
        self.admin, self.producer = (
            AdminClient({"bootstrap.servers": server}),
            Producer({"bootstrap.servers": server}),
        )
        self.create()

    def create(self):
        self.admin.create_topics([NewTopic(self.name, 1, config={"retention.ms": "-1"})])[self.name].result()

    def write(self, *values, producer=None, times_ms=None):
        producer = producer or self.producer
        for value, time_ms in zip(values, times_ms or [0] * len(values), strict=True):
            producer.produce(self.name, value, partition=0, timestamp=time_ms)
        assert producer.flush(HANG_TIMEOUT_S) == 0

    def delete_below(self, offset):
        for future in self.admin.delete_records([TopicPartition(self.name, 0, offset)]).values():
            future.result()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with DevCluster(tmp_path_factory.mktemp("table"), internal_partitions=1) as made:
        yield made


@pytest.fixture
def topic(cluster, request):
    return Topic(cluster.bootstrap, request.node.name.removeprefix("test_")[:60])


@pytest.fixture
def lake(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(session, "IDLE_PAUSE_S", 0.05)
    monkeypatch.setattr(writer, "FIRST_PAUSE_S", 0.05)
    return Lake(tmp_path, cluster.bootstrap)


def command(lake, topic, **fields):
    spec = {"topic": topic.name, "table": NAME, **fields}
    (lake.folder / "orders.yaml").write_text(
        json.dumps({"kind": "Table", "metadata": {"name": "orders"}, "spec": spec})
    )
    (lake.folder / "lake.properties").write_text("type=sql\nuri=sqlite:///catalog.db\nwarehouse=warehouse\n")
    return "table", "run", "orders.yaml", "--catalog-properties", "lake.properties", "--server", topic.server


def test_bad_records_are_rows_and_a_second_run_continues(lake, topic):
    words = (*command(lake, topic, values=JSON), "--once")
    topic.write(b'{"id": 1}', b"{", None)
    assert commands.strandline(*words, folder=lake.folder) == "shop.orders has 3 rows, 1 with errors\n"
    topic.write(b'{"id": 2, "new": 1}', b'{"id": 3}')
    for _ in range(2):
        assert commands.strandline(*words, folder=lake.folder) == "shop.orders has 5 rows, 2 with errors\n"
    assert lake.rows("value", "raw") == [
        ({"id": 1}, None),
        (None, b"{"),
        (None, None),
        ({"id": 2}, b'{"id": 2, "new": 1}'),
        ({"id": 3}, None),
    ]
    assert "declare it in spec.values.columns" in lake.rows("error")[3]
    with lake.table() as table:
        assert len(table.snapshots()) == 2, "an idle writer commits nothing"
    (future,) = topic.admin.list_consumer_group_offsets(
        [ConsumerGroupTopicPartitions(f"{NAME}.table")]
    ).values()
    assert [entry.offset for entry in future.result().topic_partitions if entry.topic == topic.name] == [5]


def test_a_signal_stops_the_process_cleanly(lake, topic):
    topic.write(b"a")
    words = [commands.PROGRAM, *command(lake, topic)]
    with subprocess.Popen(words, cwd=lake.folder, stderr=subprocess.PIPE, text=True) as process:
        assert "created the table" in process.stderr.readline()
        assert "committed 1 rows" in process.stderr.readline()
        process.send_signal(signal.SIGTERM)
        assert (process.stderr.read(), process.wait()) == ("", 0)


def test_the_command_names_the_extra_and_rejects_bad_input(lake, topic, monkeypatch):
    def error(*words):
        result = commands.invoke(*words, "--once", folder=lake.folder)
        assert result.exit_code == 1
        return result.stderr

    assert "orders.yaml: spec.table: expected NAMESPACE.NAME" in error(*command(lake, topic, table="orders"))
    topic.name = "missing"
    words = command(lake, topic)
    assert "TopicNotFound: there is no topic missing" in error(*words)
    (lake.folder / "lake.properties").write_text("warehouse=here\n")
    assert "lack uri" in error(*words)
    monkeypatch.setattr(importlib.util, "find_spec", lambda _: None)
    assert '-m pip install ".[iceberg]"' in error(*words)


def test_only_committed_transactions_are_rows(lake, topic):
    spec = spec_of(topic.name)
    producer = Producer({"bootstrap.servers": topic.server, "transactional.id": "one"})
    producer.init_transactions(HANG_TIMEOUT_S)
    producer.begin_transaction()
    topic.write(b"aborted", producer=producer)
    producer.abort_transaction()
    producer.begin_transaction()
    topic.write(b"open", producer=producer)
    topic.write(b"held back")
    status = lake.write_once(spec)
    assert (status.rows, status.lag, status.open_transactions) == (0, 2, (OpenTransaction(0, 2),))
    # The checkpoint has passed the aborted records without a row, so their deletion loses nothing.
    topic.delete_below(2)
    producer.commit_transaction()
    wait_for(lambda: lake.write_once(spec).lag == 0)
    assert lake.rows("value") == [b"open", b"held back"]


def test_lost_records_stall_until_they_are_accepted(lake, topic):
    topic.write(b"gone before the start", b"a")
    topic.delete_below(1)
    assert lake.write_once(spec_of(topic.name)).problem is None
    topic.write(b"b", b"c", b"d")
    topic.delete_below(4)

    def accepting(last_offset):
        return spec_of(
            topic.name, acceptedLosses=[{"partition": 0, "firstOffset": 2, "lastOffset": last_offset}]
        )

    status = lake.write_once(accepting(2))
    assert (status.problem.reason, status.rows, status.lag) == (TableReason.RECORDS_LOST, 1, 3)
    assert "[{partition: 0, firstOffset: 2, lastOffset: 3}]" in status.problem.message
    assert lake.write_once(accepting(100)).problem is None
    assert lake.rows("value") == [b"a", b"d"], (
        "a row outlives its record, and readable records are never skipped"
    )


def test_records_that_expire_after_a_start_on_an_empty_topic_are_lost(lake, topic):
    spec = spec_of(topic.name)
    status = lake.write_once(spec)
    assert (status.problem, status.lag, status.rows) == (None, 0, 0)
    topic.write(b"a", b"b")
    topic.delete_below(1)
    assert lake.write_once(spec).problem.reason is TableReason.RECORDS_LOST


def test_a_catalog_that_refuses_every_commit_is_a_problem(lake, topic, monkeypatch):
    refusals = iter(range(commit.MAX_ATTEMPTS))

    def refuse(*_):
        assert next(refusals, None) is not None, "the writer started again without reporting a problem"
        raise CommitFailedException("the branch is locked")

    monkeypatch.setattr(SqlCatalog, "commit_table", refuse)
    topic.write(b"a")
    problem = lake.write_once(spec_of(topic.name)).problem
    assert problem.reason is TableReason.CATALOG_UNAVAILABLE
    assert "the branch is locked" in problem.message


@pytest.mark.parametrize("change", ["token", "name"])
def test_a_rejected_commit_reads_the_properties_again(lake, cluster, monkeypatch, change):
    commit_table = SqlCatalog.commit_table

    def revoke(catalog, *arguments):
        if catalog.properties.get("token") != "second":
            lake.properties |= {"token": "second", change: "second"}
            raise UnauthorizedError("expired")
        return commit_table(catalog, *arguments)

    monkeypatch.setattr(SqlCatalog, "commit_table", revoke)
    topic = Topic(cluster.bootstrap, f"new-{change}")
    topic.write(b"a")
    assert lake.write_once(spec_of(topic.name)).problem is None
    assert lake.rows("value") == [b"a"]


def test_a_gap_in_the_history_is_repaired_while_the_topic_is_idle(lake, topic):
    spec = spec_of(topic.name)
    for value in (b"a", b"b", b"c"):
        topic.write(value)
        lake.write_once(spec)
    lake.expire(2)
    with lake.table() as table:
        table.manage_snapshots().create_tag(table.snapshots()[0].snapshot_id, "audit").commit()
        assert [note.reason for note in lake.write_once(spec).notes] == ["SnapshotGap"]
        table.manage_snapshots().remove_tag("audit").commit()
        assert lake.write_once(spec).notes == ()
        assert [snapshot.sequence_number for snapshot in table.refresh().snapshots()] == [3, 4]


def test_a_running_writer_follows_new_partitions_and_a_rollback(lake, topic):
    topic.write(b"a")
    with lake.writing(spec_of(topic.name, commitInterval="1s")) as reports:
        wait_for(lambda: reports[-1].rows == 1)
        topic.admin.create_partitions([NewPartitions(topic.name, 2)])[topic.name].result()
        producer = Producer({"bootstrap.servers": topic.server})
        producer.produce(topic.name, b"b", partition=1)
        assert producer.flush(HANG_TIMEOUT_S) == 0
        wait_for(lambda: reports[-1].rows == 2)
        with lake.table() as table:
            table.manage_snapshots().rollback_to_snapshot(table.snapshots()[0].snapshot_id).commit()
        wait_for(lambda: lake.rows("value") == [b"a", b"b"])
    assert {report.problem for report in reports} == {None}


def test_partial_and_failed_rows_are_reported_with_their_cause_across_restarts(lake, topic, monkeypatch):
    topic.write(b'{"id": 1, "card": "4111"}', b'{"id": 2, "card": "4111"}', b"4111 4111")
    spec = spec_of(topic.name, values=JSON)
    first = lake.write_once(spec)
    topic.write(b'{"id": 3, "card": "4111"}')
    status = lake.write_once(spec_of(topic.name, values=JSON | {"ignoreUnknownFields": True}))
    assert (status.rows, status.partial_rows, status.failed_rows) == (4, 2, 1)
    (note,) = status.notes
    assert "2 partial and 1 failed" in note.message
    assert ("a field is unknown" in note.message, "4111" in note.message) == (True, False)
    monkeypatch.setattr(session, "RECENT_ERRORS_MS", 0)
    status = lake.write_once(spec)
    assert (status.notes, status.last_errors) == ((), first.last_errors)


def test_mistyped_columns_are_named_at_any_depth(lake, topic):
    types = {
        "id": "long",
        "cnets": "long",
        "lines": "list<struct<n: int, sku: int>>",
        "by": "map<string, struct<n: int>>",
        "to": "struct<zip: int>",
    }
    columns = [{"name": name, "type": text} for name, text in types.items()]
    topic.write(b'{"cents": 1, "lines": [{"n": 1}], "by": {"ada": {}}}', b'{"id": 1}')
    cause = lake.write_once(spec_of(topic.name, values=JSON | {"columns": columns})).last_errors.cause
    assert cause.endswith("stay empty: value.cnets, value.lines.sku, value.by.n, value.to")
    assert "cents" not in cause


def test_a_new_writer_warns_of_columns_and_hides_names_that_are_data(lake, topic):
    spec = spec_of(topic.name, values=JSON)
    topic.write(b'{"id": 1, "ada@example.com": 1}')
    assert lake.write_once(spec).last_errors.cause.startswith("a field is unknown;")
    with lake.table() as table:
        table.update_schema().add_column(("value", "opens"), TimeType()).commit()
    assert "value.opens is a time of day" in dict(lake.write_once(spec).notes)["ColumnWarning"]


def test_a_recreated_topic_and_a_staging_copy_stall(lake, topic):
    spec = spec_of(topic.name)
    topic.write(b"a")
    lake.write_once(spec)
    topic.write(b"b")
    problem = lake.write_once(spec, TableIdentity("staging", "orders")).problem
    assert (problem.reason, "shop/orders" in problem.message) == (TableReason.OWNED_BY_ANOTHER_TABLE, True)
    topic.admin.delete_topics([topic.name])[topic.name].result()
    topic.create()
    status = lake.write_once(spec)
    assert (status.problem.reason, status.lag, lake.rows("value")) == (
        TableReason.TOPIC_RECREATED,
        None,
        [b"a"],
    )


def test_a_copy_with_the_same_names_stalls_at_the_table_of_its_source(lake, topic):
    spec, production = spec_of(topic.name), lake.access
    topic.write(b"a")
    lake.write_once(spec)
    topic.write(b"b")
    cluster_id = topic.admin.list_topics(timeout=HANG_TIMEOUT_S).cluster_id
    lake.access = dataclasses.replace(production, copied_from=cluster_id)
    problem = lake.write_once(spec).problem
    assert (problem.reason, lake.rows("value")) == (TableReason.OWNED_BY_ANOTHER_TABLE, [b"a"])
    assert "remove its spec.bootstrap.source" in problem.message
    lake.access = dataclasses.replace(production, copied_from="another cluster")
    assert (lake.write_once(spec).problem, lake.rows("value")) == (None, [b"a", b"b"])


def test_wild_timestamps_commit_early_even_inside_a_batch(lake, topic, monkeypatch):
    monkeypatch.setattr(data_files, "MAX_OPEN_FILES", 2)
    monkeypatch.setattr(data_files, "MAX_DAYS_PER_WRITE", 3)
    topic.write(*[b"x"] * 8, times_ms=[day * DAY_MS for day in range(1, 9)])
    spec, reload = spec_of(topic.name), IcebergTable.reload

    def fail_after_one_commit(table):
        if table.checkpoint is not None:
            raise KeyboardInterrupt
        reload(table)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(IcebergTable, "reload", fail_after_one_commit)
        lake.write_once(spec)
    assert lake.rows("offset") == [0, 1, 2]
    assert lake.write_once(spec).problem is None
    assert lake.rows("offset") == list(range(8))


def test_a_schema_change_stalls_at_its_record_and_the_writer_waits_for_the_registry(lake, topic):
    def record(kind):
        return {"type": "record", "name": "Order", "fields": [{"name": "id", "type": kind}]}

    with FakeRegistry(authorization="closed") as registry:
        for kind in ("long", "string"):
            registry.register(f"{topic.name}-value", record(kind))
        topic.write(b"\0\0\0\0\1\2", b"\0\0\0\0\2\2x", b"\0\0\0\0\1\4")
        values = {"schemaRegistry": {"url": registry.url}}
        with lake.writing(spec_of(topic.name, values=values)) as reports:
            wait_for(lambda: reports[-1].problem)
            assert (reports[-1].problem.reason, reports[-1].rows) == (TableReason.REGISTRY_UNAVAILABLE, 0)
            registry.authorization = None
            wait_for(lambda: reports[-1].problem.reason is TableReason.SCHEMA_INCOMPATIBLE)
        assert (
            "value.id is long in the table, but string in the record at offset 1"
            in reports[-1].problem.message
        )
        assert lake.rows("value") == [{"id": 1}]
        lake.write_once(spec_of(topic.name, values=values | {"onIncompatible": "KeepRaw"}))
    assert lake.rows("value", "raw") == [
        ({"id": 1}, None),
        ({"id": None}, b"\0\0\0\0\2\2x"),
        ({"id": 2}, None),
    ]
