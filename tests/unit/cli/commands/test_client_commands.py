"""Input parsing of the record commands: lines, positions, properties, and the syntax of similar tools."""

import io
import shlex
from concurrent.futures import Future
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from click.core import ParameterSource
from click.testing import CliRunner
from confluent_kafka import KafkaError
from tests.harness.cli.commands import invoke

from strandline_cli.client.admin import all_groups, groups, protocol_admin, topics
from strandline_cli.client.admin.acls import Acl
from strandline_cli.client.connection import Target
from strandline_cli.client.results import explain
from strandline_cli.commands import acls
from strandline_cli.commands.topic_contents import describe_retention
from strandline_cli.loading.json_records import parse_json
from strandline_cli.loading.lines import read_lines
from strandline_cli.loading.model import InputError
from strandline_cli.main import main
from strandline_client.reading.positions import Kind, Position, parse

LINES = [b"high", "F\u00f6hr".encode(), b"mark 3"]
CLEAN = "high\nF\u00f6hr\nmark 3\n"


def lines(data: bytes, encoding: str | None = None) -> list[bytes]:
    return [line for _, line in read_lines(io.BufferedReader(io.BytesIO(data)), encoding)]  # type: ignore[type-var]


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode(),
        CLEAN.rstrip("\n").encode(),
        CLEAN.encode("utf-8-sig"),
        CLEAN.encode("utf-8-sig").replace(b"mark", b"\xef\xbb\xbfmark"),
        CLEAN.encode("utf-16"),
        CLEAN.encode("utf-16-be"),
        CLEAN.encode("utf-32"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", "\r\n").encode("utf-16"),
        CLEAN.replace("\n", "\r").encode(),
        CLEAN.replace("\n", "\r\n", 1).encode(),
        CLEAN.replace("\n", "\n  \n\n").encode(),
    ],
)
def test_a_file_gives_the_same_records_however_it_was_saved(data: bytes) -> None:
    assert lines(data) == LINES


def test_other_encodings_are_named_and_bytes_stay_bytes() -> None:
    assert lines(CLEAN.encode("cp1252"), "cp1252") == LINES
    assert lines(b"\xff\0\r\n\xef\xbb\xbf", "binary") == [b"\xff\0", b"\xef\xbb\xbf"]
    with pytest.raises(InputError) as found:
        lines(CLEAN.encode("cp1252"))
    assert found.value.args[1] == 2


@pytest.mark.parametrize(
    ("line", "why"),
    [
        (b"[", "one object per line"),
        (b"3", "without --json"),
        (b'{"vaule": 1}', 'did you mean "value"'),
        (b'{"key": "a"}', 'no "value"'),
        (b'{"valueBase64": "?"}', "not valid Base64"),
        (b'{"value": 1, "headers": {"key": "a", "value": 1}}', "one header or two"),
        (b'{"value": 1, "timestamp": "2026-12-24T18:00"}', "without a time zone"),
        (b'{"value": 1, "timestamp": "2026-13-24T18:00Z"}', "timestamp"),
        (b'{"value": 1, "timestamp": "1970-01-01T00:00Z"}', "not after 1970"),
        (b'{"value": 1, "headers": [{"key": null, "value": "a"}]}', "headers"),
        (b'{"value": NaN}', "not a JSON number"),
        (b'{"value": "\\ud800"}', "valueBase64"),
        (b'{"value": ["\\ud800"]}', "valueBase64"),
        (b'{"value": 1, "headers": [{"key": "\\ud800"}]}', "headers"),
        pytest.param(b"[" * 1_000_000, "nested too deeply", id="nested"),
        (b'{"value": 1, "timestamp": 1.5}', "timestamp"),
        (b'{"value": 1, "timestamp": "now"}', "timestamp"),
        (b'{"value": 1, "timestamp": 1700000000}', "write milliseconds"),
    ],
)
def test_json_that_is_no_record_is_rejected_with_its_cause(line: bytes, why: str) -> None:
    with pytest.raises(InputError, match=why.replace("?", r"\?")):
        parse_json(line, [])


def test_a_json_value_that_is_no_text_is_sent_as_json() -> None:
    assert parse_json(b'{"key": 7, "value": {"b": [1]}}', []).value == b'{"b":[1]}'
    assert parse_json(b'{"value": 1, "timestamp": "1700000000000"}', []).timestamp == 1_700_000_000_000


@pytest.mark.parametrize(
    ("text", "position"),
    [
        ("Earliest", Position(Kind.BEGINNING)),
        ("end", Position(Kind.END)),
        ("42", Position(Kind.OFFSET, 42)),
        ("-10", Position(Kind.OFFSET, -10)),
        ("1h30m", Position(Kind.TIME, 10_000_000 - 5_400_000)),
        ("2:30Z", Position(Kind.TIME, 9_000_000)),
        ("03:00:07+03:00", Position(Kind.TIME, 7000)),
        ("1970-01-01T00:00+01:00", Position(Kind.TIME, 0)),
        ("24h", Position(Kind.TIME, 0)),
        ("@5", Position(Kind.TIME, 5)),
        ("@1700000000", Position(Kind.TIME, 1_700_000_000_000)),
        ("@1700000000123", Position(Kind.TIME, 1_700_000_000_123)),
        ("@1700000000123456", Position(Kind.TIME, 1_700_000_000_123)),
        ("@1700000000123456789", Position(Kind.TIME, 1_700_000_000_123)),
        ("1700000000", Position(Kind.OFFSET, 1_700_000_000)),
        ("PT1H30M", Position(Kind.TIME, 10_000_000 - 5_400_000)),
        ("p0dt1.5s", Position(Kind.TIME, 10_000_000 - 1_500)),
        ("1970-01-01T00:00:07Z", Position(Kind.TIME, 7000)),
        ("1970-01-01 01:00:07+01:00", Position(Kind.TIME, 7000)),
    ],
)
def test_positions_accept_human_friendly_syntax(text: str, position: Position) -> None:
    assert parse(text, 10_000_000) == position


@pytest.mark.parametrize(
    "text", ["yesterday", "01/02/2024", "", "1.5", "25:00", "6:00 pm", "P1M", "P", "PT", "P1DT"]
)
def test_an_ambiguous_position_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="write beginning, end"):
        parse(text, 0)


def reached(monkeypatch: pytest.MonkeyPatch, line: str) -> tuple[str, dict[str, object]]:
    """Return the command that a line runs, and what is typed for it, without running it."""
    found = []

    def note(command: click.Command, ctx: click.Context) -> None:
        if not isinstance(command, click.Group):
            typed = {
                name: value
                for name, value in ctx.params.items()
                if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE
            }
            found.append((f"{command.callback.__module__}.{command.name}", typed))

    monkeypatch.setattr(click.Command, "invoke", note)
    done = CliRunner().invoke(main, line.split(), prog_name="strandline")
    assert done.exit_code == 0, done.output
    return found[0]


@pytest.mark.parametrize(
    ("habit", "meant"),
    [
        # kubectl
        ("get topics", "topics list"),
        ("get topic/orders -o=JSON", "topics list orders -o json"),
        ("get -o wide nodes", "brokers list -o wide"),
        ("get Cluster", "clusters list"),
        ("delete topic orders", "topics delete orders"),
        ("delete topics.strandline.io/orders", "topics delete orders"),
        ("describe topic x", "topics describe x"),
        ("describe x -o yaml", "topics describe x -o yaml"),
        ("describe group readers", "groups describe readers"),
        ("describe broker 0", "brokers describe 0"),
        ("describe node 0", "brokers describe 0"),
        ("describe nodes", "topics describe nodes"),
        ("describe users", "topics describe users"),
        ("describe groups", "groups describe"),
        ("describe -o json", "clusters describe -o json"),
        ("create user alice --file users.yaml", "users add alice --file users.yaml"),
        # rpk
        ("topic list", "topics list"),
        ("TOPIC List", "topics list"),
        ("topic produce orders", "produce orders"),
        ("topic consume orders -n 1", "consume orders -n 1"),
        ("group seek readers --to start", "groups reset readers --to beginning"),
        ("cluster health", "status"),
        ("cluster info", "status"),
        # kcat
        ("-C -t orders -b h:1 -o beginning -e", "consume -t orders --server h:1 --from beginning"),
        ("-b h:1 -t orders -P", "produce --server h:1 -t orders"),
        ("-L -b h:1", "topics --server h:1"),
        # Kafka's scripts
        ("topics --create --topic orders --bootstrap-server h:1", "topics create -t orders --server h:1"),
        ("groups --describe --group readers", "groups describe -g readers"),
        ("groups --reset-offsets -g a --to-latest --execute", "groups reset -g a --to-latest --yes"),
        ("topics --server h:1 list", "topics list --server h:1"),
        ("--data-dir dev topics", "topics --data-dir dev"),
    ],
)
def test_habits_of_other_tools_reach_the_command_that_is_meant(
    monkeypatch: pytest.MonkeyPatch, habit: str, meant: str
) -> None:
    assert reached(monkeypatch, habit) == reached(monkeypatch, meant)


@pytest.mark.parametrize(
    ("typed", "answer"),
    [
        ("produec orders", 'did you mean "produce"'),
        ("topics lsit", 'did you mean "list"'),
        ("get topisc", 'did you mean "topics"'),
        ("describe topik x", 'did you mean "topics"'),
        ("describe orders groups", "kinds are topics, groups, brokers, clusters"),
        ("describe acl x", "describe does not support acls; its kinds are topics"),
        ("delete clusterstate demo", "List clusterstates with: strandline get clusterstates"),
        ("get topics -o jsonpath={.items}", "pipe -o json into jq"),
        ("produce orders hello", "echo hello | strandline produce orders"),
        ("groups reset readers", "strandline groups reset readers --to beginning"),
        ("groups reset g --to end --to-earliest", "several positions"),
        ("groups reset g --to 1 --partition 0", "exactly one --topic"),
        ("groups reset g --to 1 -t a -t b --partition 0", "exactly one --topic"),
        ("groups reset g --to 1 -t a --all-topics", "cannot be combined"),
        ("groups --reset-offsets -g g --by-duration 42", "such as PT12H"),
        ("produce t --whole-file --json", "sends bytes as they are"),
        ("topics alter orders", "strandline topics alter orders --config"),
        ("delete topic", "list them with: strandline topics"),
        ("delete -f topic.yaml", "use: strandline delete KIND NAME"),
        ("create -f topic.yaml", "use: strandline apply -f FILE"),
        ("apply topic.yaml", "as in -f topic.yaml"),
        ("apply -f a.yaml b.yaml c.yaml", "as in -f a.yaml -f b.yaml -f c.yaml"),
        ("apply", "as in -f FILE"),
    ],
)
def test_an_unknown_command_suggests_the_right_one(typed: str, answer: str) -> None:
    done = CliRunner().invoke(main, typed.split(), prog_name="strandline")
    assert done.exit_code == 2
    assert answer in done.output


def test_help_and_version_also_work_as_commands() -> None:
    for words, options in (
        ("help topics list", "topics list --help"),
        ("version", "--version"),
        ("help", "-h"),
    ):
        first, second = (CliRunner().invoke(main, line.split(), prog_name="s") for line in (words, options))
        assert (first.exit_code, first.output) == (0, second.output)


def test_an_unreachable_advertised_address_is_reported() -> None:
    """As on Kubernetes through `kubectl port-forward`: the first connection works, and those that follow do not."""
    target = Target("127.0.0.1:9", Path("none"), {})
    assert target.unreachable() == ""
    for text in (
        "127.0.0.1:9/bootstrap: Disconnected (after 4ms in state UP)",
        "demo-broker-0.demo:9092/0: Failed to resolve: Name or service not known (after 1ms in state CONNECT)",
    ):
        target.failures.append(KafkaError(KafkaError._TRANSPORT, text))
    assert "; broker 0 advertises demo-broker-0.demo:9092, which" in target.unreachable()
    assert "Name or service not known. Kafka clients" in target.unreachable()


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"retention.ms": "604800000", "retention.bytes": "-1", "local.retention.ms": "-2"}, "7 days"),
        ({"retention.ms": "5400000", "retention.bytes": "1024"}, "90 minutes or up to 1.0 KiB per partition"),
        (
            {"retention.ms": "-1", "local.retention.ms": "3600000"},
            "unlimited; uploaded records stay on the volumes for 1 hour",
        ),
        ({"cleanup.policy": "", "retention.ms": "1"}, "unlimited"),
        (
            {"cleanup.policy": "compact", "retention.ms": "1", "local.retention.ms": "1"},
            "the latest record of each key",
        ),
        (
            {"cleanup.policy": "compact,delete", "retention.ms": "1000"},
            "the latest record of each key, for 1 second",
        ),
    ],
)
def test_retention_is_described(settings: dict[str, str], text: str) -> None:
    assert describe_retention(settings) == text


def test_a_sum_of_lags_is_unknown_if_a_partition_is_offline(monkeypatch: pytest.MonkeyPatch) -> None:
    committed = {("offline", 0): 1, ("partly", 0): 1, ("partly", 1): 1, ("online", 0): 1, ("online", 1): 1}
    monkeypatch.setattr(groups, "committed_offsets", lambda *_, **__: {"g": committed})
    monkeypatch.setattr(groups, "end_offsets", lambda *_: {("partly", 0): 5})
    monkeypatch.setattr(
        groups, "lags", lambda *_: {(("partly", 1), 1): 4, (("online", 0), 1): 0, (("online", 1), 1): 2}
    )
    group = groups.Group("g", "classic", "empty", 0, "", [])
    assert topic_lags(monkeypatch, None, {"g": group}) == {
        "g": {"offline": None, "partly": None, "online": 2}
    }
    assert (groups.total_lag([0, None]), groups.total_lag([0, 2])) == (None, 2)


@pytest.mark.parametrize(
    ("name", "topic", "has_member", "lag"),
    [
        ("cut-over", "mirrored", False, None),
        ("cut-over.state", "mirrored", False, None),
        ("mirrored.mirror", "mirrored", False, None),
        ("cut-over", "mirrored", True, 4),
        ("wiki.mirror", "mirrored", False, 4),
        ("plain.mirror", "plain", False, 4),
        ("cut-over", "denied", False, 4),
    ],
)
def test_the_offsets_of_a_copier_have_no_lag(monkeypatch, name, topic, has_member, lag) -> None:
    source = SimpleNamespace(is_default=False, value="" if topic == "plain" else "cluster/topic")
    future = Future()
    future.set_result({"mirror.source": source})
    admin = SimpleNamespace(describe_configs=lambda resources, **_: dict.fromkeys(resources, future))
    monkeypatch.setattr(topics, "permitted_topics", lambda _, names, __: set(names) - {"denied"})
    monkeypatch.setattr(groups, "committed_offsets", lambda *_, **__: {name: {(topic, 0): 1}})
    monkeypatch.setattr(groups, "end_offsets", lambda *_: {(topic, 0): 5})
    monkeypatch.setattr(groups, "lags", lambda _, __, positions, ___: dict.fromkeys(positions, 4))
    group = groups.Group(
        name, "classic", "empty", 0, "", [groups.Member("m", "c", "h", None, [])] * has_member
    )
    assert topic_lags(monkeypatch, admin, {name: group}) == {name: {topic: lag} if lag else {}}
    assert groups.partition_lags(None, admin, None, group) == [groups.PartitionLag(topic, 0, 1, 5, lag, [])]


def test_an_error_without_a_message_is_named() -> None:
    error = KafkaError(KafkaError.NOT_COORDINATOR, "ConsumerGroupDescribe: ")
    assert explain(error).startswith("ConsumerGroupDescribe: NOT_COORDINATOR")


def test_a_denial_does_not_name_the_request() -> None:
    error = KafkaError(KafkaError.GROUP_AUTHORIZATION_FAILED, "FindCoordinator response error: Denied.")
    assert explain(error) == "Denied; your user needs the permission Describe on the group"


@pytest.mark.parametrize(
    ("command", "kind"),
    [
        ("groups describe ''", "group"),
        ("groups describe group/", "group"),
        ("groups list g ''", "group"),
        ("groups delete --group ''", "group"),
        ("groups alter '' --config a=b", "group"),
        ("groups reset '' --to end", "group"),
        ("groups reset g --topic '' --to end", "topic"),
        ("groups delete g --topic ''", "topic"),
        ("topics describe ''", "topic"),
        ("topics alter t --unset ''", "config"),
        ("topics alter t --config =1", "config"),
        ("topics create t --config ' =1'", "config"),
        ("groups alter g --unset ' '", "config"),
        ("consume ''", "topic"),
        ("consume t --group ''", "group"),
        ("produce ''", "topic"),
        ("transactions list --topic ''", "topic"),
        ("transactions abort --topic '' --partition 0 --start-offset 0", "topic"),
        ("transactions describe ''", "transaction"),
        ("transactions abort ''", "transaction"),
    ],
)
def test_an_empty_name_is_a_usage_error(command: str, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Target, "admin", lambda _: pytest.fail("the command tried to connect"))
    monkeypatch.setattr(protocol_admin, "connect", lambda _: pytest.fail("the command tried to connect"))
    result = CliRunner().invoke(main, shlex.split(command))
    assert result.exit_code == 2
    assert f"the name of a {kind} must not be empty" in result.output


def test_a_group_with_an_empty_name_does_not_hide_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = {name: groups.GroupListing(name, "classic", "empty") for name in ("", "g")}
    monkeypatch.setattr(groups, "list_groups", lambda _: (listed, []))
    monkeypatch.setattr(groups, "list_other_groups", lambda _: ({}, []))
    found, (error,) = all_groups.AllGroups(None, None, SimpleNamespace(use=nullcontext)).list_all()
    assert list(found) == ["g"]
    assert "empty name" in error


@pytest.mark.parametrize(
    ("options", "file", "message"),
    [
        (["--server", ""], "", "--server is empty"),
        (["--server", " ,"], "", "--server is empty"),
        ([], "bootstrap.servers=", "bootstrap.servers is empty"),
        ([], "bootstrap.server=h:1", "write bootstrap.servers"),
        ([], "KAFKA_BOOTSTRAP_SERVERS=h:1", "write bootstrap.servers"),
        ([], "metadata.broker.list=h:1", "write bootstrap.servers"),
        (["-X", "brokers=h:1"], "", "write bootstrap.servers"),
        (["--server", "h:1"], "security_protocol=SSL", "write security.protocol"),
    ],
)
def test_an_empty_or_misspelled_setting_selects_no_cluster(
    tmp_path, monkeypatch, options, file, message
) -> None:
    monkeypatch.setattr(Target, "admin", lambda _: pytest.fail("the command tried to connect"))
    (tmp_path / "client.properties").write_text(file)
    result = invoke("topics", "delete", "t", "--properties", "client.properties", *options, folder=tmp_path)
    assert (result.exit_code > 0, message in result.stderr) == (True, True), result.stderr


@pytest.mark.parametrize(("verb", "count"), [("--remove", 1), ("delete", 3)])
def test_kafkas_spelling_removes_only_the_acl_that_kafka_would(monkeypatch, verb, count) -> None:
    found = [
        Acl("User:a", "Topic", "t", "Literal", operation, "Allow", host)
        for operation, host in (("All", "*"), ("Read", "*"), ("All", "192.0.2.1"))
    ]
    monkeypatch.setattr(Target, "admin", lambda _: None)
    monkeypatch.setattr(acls, "list_acls", lambda _: found)
    result = invoke("acls", verb, "--allow-principal", "User:a", "--topic", "t", "--dry-run")
    assert result.stdout.count("User:a") == count


@pytest.mark.parametrize(
    "time", [b"2023-11-14T22:13:20.123Z", b"2023-11-14 23:13:20.123456789+01", b"2023-11-14 22:13:20.123 UTC"]
)
def test_json_lines_may_have_iso_times_and_headers_as_an_object(time):
    record = parse_json(
        b'{"value": 1, "timestamp": "%s", "headers": {"a": "b", "n": 1.0, "z": null}}' % time, []
    )
    assert record.timestamp == 1_700_000_000_123
    assert record.headers == [("a", b"b"), ("n", b"1.0"), ("z", None)]


def test_an_empty_properties_file_does_not_select_the_local_cluster_silently(tmp_path):
    (tmp_path / "prod").touch()
    result = invoke("topics", "--properties", "prod", folder=tmp_path)
    assert "prod has no bootstrap.servers, so the local cluster" in result.stderr


def topic_lags(monkeypatch, admin, described):
    monkeypatch.setattr(all_groups, "with_losses", lambda *arguments: arguments[-2])
    monkeypatch.setattr(all_groups, "coordinator_counts", lambda *_: {})
    progress = all_groups.AllGroups(None, admin, None).topic_progress(described)
    return {name: {topic: row.lag for topic, row in topics.items()} for name, topics in progress.items()}


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("topics create orders --partitions 1000000", "not in the range"),
        ("topics create orders --replicas 65537", "not in the range"),
        ("topics alter orders --partitions 9223372036854775807", "not in the range"),
        ("produce orders --partition 4294967296", "not in the range"),
        ("groups describe b\udcfcro", "not valid UTF-8"),
        ("consume orders --group b\udcfcro", "not valid UTF-8"),
        ("acls create --allow-principal ann --operation read --group b\udcfcro", "not valid UTF-8"),
        ("acls create --allow-principal j\udcf6rg --operation read --group a", "not valid UTF-8"),
        ("topics alter orders --config retention.ms=7\udca0d", "not valid UTF-8"),
        ("mirror plan -f mirror.yaml --source ''", "pass --filename and --source"),
        ("users list --file misspelled.yaml", "misspelled.yaml does not exist"),
    ],
)
def test_an_unusable_argument_is_explained_before_any_request(tmp_path, command, message):
    assert message in invoke(*shlex.split(command), folder=tmp_path).stderr


@pytest.mark.parametrize(
    ("age", "time"),
    [
        ("6mo", "2026-02-28T12:00"),
        ("1 Month", "2026-07-31T12:00"),
        ("20months", "2024-12-31T12:00"),
        ("6M", "2026-08-31T11:54"),
    ],
)
def test_months_follow_the_calendar(age, time):
    now_ms = parse("2026-08-31T12:00", 0).number
    assert parse(age, now_ms) == parse(time, now_ms)
