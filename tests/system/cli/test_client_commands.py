"""`produce`, `consume`, `groups` and `topics` against `strandline dev`, as people and scripts call them."""

import base64
import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result
from confluent_kafka import Consumer, Producer
from hypothesis import example, given
from hypothesis import strategies as st
from tests.harness import search
from tests.harness.cli.commands import PROGRAM, invoke, run_on_terminal, strandline
from tests.harness.share.share_workers import holding_first_record
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

from strandline_cli.client.admin import topics as admin_topics
from strandline_cli.client.results import UnknownTopicError

DEADLINE_S = 60
PASSWORD = "geheim =\u00e4"


class Shell:
    """Runs commands in a folder of their own, with a cluster in the environment."""

    def __init__(self, folder: Path, server: str, login: str) -> None:
        self.folder = folder
        self.server = server
        self.login = login
        self.environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")},
            "PATH": f"{PROGRAM.parent}{os.pathsep}{os.environ['PATH']}",
            "STRANDLINE_SERVER": server,
        }

    def run(self, *command: str, text: bytes = b"") -> Result:
        return invoke(*command, stdin=text, folder=self.folder, STRANDLINE_SERVER=self.server)

    def out(self, *command: str, text: bytes = b"") -> str:
        return strandline(*command, stdin=text, folder=self.folder, STRANDLINE_SERVER=self.server)

    def error(self, *command: str, text: bytes = b"", status: int = 1) -> str:
        result = self.run(*command, text=text)
        assert result.exit_code == status, result.output
        return result.stderr.splitlines()[-1]


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    folder = tmp_path_factory.mktemp("client")
    users = folder / "users.yaml"
    strandline("users", "add", "alice", "--password-stdin", "--file", users, stdin=PASSWORD)
    login = f"127.0.0.1:{reserve_ports()}"
    options = ("--listener", f"SASL_PLAINTEXT://{login}", "--config", f"sasl_users_file={users}")
    with DevCluster(folder / ".strandline", options=options) as cluster:
        yield Shell(folder, cluster.bootstrap, login)


def test_json_keeps_every_byte_of_a_record(shell: Shell) -> None:
    line = json.dumps(
        {
            "keyBase64": "/wA=",
            "value": None,
            "headers": [{"key": "a", "value": "1"}, {"key": "a", "valueBase64": "gA=="}],
            "timestamp": 1700000000000,
        }
    )
    shell.out("produce", "bytes", "--json", "--allow-expired", text=line.encode())
    first = shell.out("consume", "bytes", "--json")
    shell.out("produce", "bytes-2", "--json", "--allow-expired", text=first.encode())
    found = json.loads(shell.out("consume", "bytes-2", "--json"))
    assert found == json.loads(line) | {"topic": "bytes-2", "partition": 0, "offset": 0}


def on_a_terminal(shell: Shell, *command: str, typed: bytes = b"") -> str:
    """Return what a command shows on a terminal."""
    exit_code, shown = run_on_terminal(
        *command, typed=typed, folder=shell.folder, environment=shell.environment
    )
    assert exit_code == 0, shown
    return shown


def test_control_characters_of_records_do_not_reach_a_terminal(shell: Shell) -> None:
    records = [b"\x1b[31mred\x07\xc2\x9b \xe2\x80\xae\tF\xc3\xb6hr", b"\xff\x9b"]
    shell.out("produce", "odd", "--encoding", "binary", "--key", "\x1b", text=b"\n".join(records))
    shown = on_a_terminal(shell, "consume", "odd", "--show", "key")
    assert shown == "\\x1b\t\\x1b[31mred\\x07\\x9b \\u202e\tF\u00f6hr\n\\x1b\t\\xff\\x9b\n"
    assert not re.search("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e]", shell.out("consume", "odd", "--json"))
    assert shell.run("consume", "odd").stdout_bytes == b"\n".join(records) + b"\n", "a pipe gets every byte"


def test_the_time_that_a_record_shows_is_where_to_begin(shell: Shell) -> None:
    lines = (json.dumps({"value": str(ms), "timestamp": 1_700_000_000_000 + ms}) for ms in (93, 94, 95))
    shell.out("produce", "timed", "--json", "--allow-expired", text="\n".join(lines).encode())
    shown = shell.out("consume", "timed", "--from", "1", "-n", "1", "--show", "value,time")
    assert shown == "2023-11-14T22:13:20.094Z\t94\n"
    assert shell.out("consume", "timed", "--from", shown.partition("\t")[0]) == "94\n95\n"


def test_a_timestamp_in_microseconds_is_shown_as_a_number(shell: Shell) -> None:
    shell.out("topics", "create", "micros", "--config", f"message.timestamp.after.max.ms={2**63 - 1}")
    producer = Producer({"bootstrap.servers": shell.server})
    producer.produce("micros", b"a", timestamp=1_700_000_000_000_000)
    assert producer.flush(DEADLINE_S) == 0
    assert shell.out("consume", "micros", "--show", "time") == "1700000000000000\ta\n"


def test_consume_prints_no_record_that_fails_its_checksum(tmp_path: Path, monkeypatch) -> None:
    with DevCluster(tmp_path / ".strandline") as cluster:
        shell = Shell(tmp_path, cluster.bootstrap, login="")
        # The cluster's first restore point would otherwise seal and upload the segment at some moment.
        shell.out("topics", "create", "flipped", "--config", "remote.storage.enable=false")
        for line in (b"before", b"100 euros", b"after"):
            shell.out("produce", "flipped", "-X", "compression.type=none", text=line)
        (segment,) = tmp_path.glob(".strandline/broker-0/data/flipped-0/*0.log")
        with segment.open("r+b") as file:
            file.seek(file.read().index(b"100 euros"))
            file.write(b"9")
        # Java's consumer gets batches unverified, as every client does from Kafka.
        unverified = shell.run("consume", "flipped", "-X", "client.software.name=apache-kafka-java")
        monkeypatch.setattr("strandline_cli.commands.consume.RECORD_TIMEOUT_S", 5)
        verified = shell.run("consume", "flipped", "--from", "1")
    assert (unverified.exit_code, unverified.stdout) == (1, "before\n")
    assert re.search("flipped-0: .* offset 1 .*CRC.*; retry", unverified.stderr)
    assert (verified.exit_code, verified.stdout) == (1, "")
    assert "If `strandline status` reports damage" in verified.stderr


def test_records_are_found_by_key_header_and_place(shell: Shell) -> None:
    shell.out("produce", "mixed", "--key-separator", ":", text=b"a:1\nb:2\na:3\n")
    shell.out("produce", "mixed", "--key", "b", "--header", "unit=m", text=b"4\n")
    assert shell.out("consume", "mixed", "--key", "a") == "1\n3\n"
    assert shell.out("consume", "mixed", "--header", "unit") == "4\n"
    assert shell.out("consume", "mixed", "--header", "unit=km") == ""
    assert "no record matches" in shell.run("consume", "mixed", "--key", "A").stderr
    assert shell.out("consume", "mixed", "--from", "1", "--to", "3", "--show", "offset") == "1\t2\n2\t3\n"


def test_older_records_after_an_end_time_are_reported(shell: Shell) -> None:
    base_ms = time.time_ns() // 1_000_000 - 1000
    lines = (json.dumps({"value": str(delta), "timestamp": base_ms + delta}) for delta in (10, 30, 20, 40))
    shell.out("produce", "unordered", "--json", "--partition", "0", text="\n".join(lines).encode())
    result = shell.run("consume", "unordered", "--to", f"@{base_ms + 25}")
    assert result.stdout == "10\n"
    assert "not printed: unordered-0 at offset 2" in result.stderr
    result = shell.run("consume", "unordered", "--to", f"@{base_ms + 20}")
    assert (result.stdout, "not printed" in result.stderr) == ("10\n", False)


def test_a_group_is_moved_after_a_question_on_a_terminal(shell: Shell) -> None:
    shell.out("produce", "asked", text=b"1\n2\n")
    shell.out("consume", "asked", "--group", "careful")
    reset = ("groups", "reset", "careful", "--to", "beginning")

    def committed() -> int:
        one = json.loads(shell.out("describe", "group", "careful", "-o", "json"))
        return int(one["partitions"][0]["committed"])

    with pytest.raises(AssertionError):
        on_a_terminal(shell, *reset, typed=b"n\n")
    assert committed() == 2
    shown = on_a_terminal(shell, *reset, typed=b"y\n")
    assert "WOULD BE" in shown
    assert "Move group careful?" in shown
    assert committed() == 0
    assert "?" not in on_a_terminal(shell, *reset, "--yes")


def completed(shell: Shell, line: str) -> list[str]:
    """Return what bash offers behind a line, by the script that the docs tell people to load."""
    script = f"""
        eval "$(strandline completion bash)"
        COMP_WORDS=({line} ''); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
        _strandline_completion strandline
        printf '%s\\n' "${{COMPREPLY[@]}}"
    """
    done = subprocess.run(
        ["bash", "-c", script],
        capture_output=True,
        text=True,
        cwd=shell.folder,
        env=shell.environment,
        timeout=DEADLINE_S,
        check=True,
    )
    assert done.stderr == ""
    return done.stdout.split()


def names_offered(shell: Shell, line: str) -> list[str]:
    """Return the first completion that is not empty. A cluster that takes more than a second yields no names."""
    return wait_for(lambda: completed(shell, line), lambda: line)


def test_a_shell_completes_the_names_that_the_cluster_has(shell: Shell) -> None:
    shell.out("produce", "tab", text=b"1\n")
    shell.out("consume", "tab", "--group", "pressed")
    assert {"list", "create"} <= set(completed(shell, "strandline topics"))
    for line in (
        "strandline consume",
        "strandline describe topic",
        "strandline produce --data-dir .strandline",
    ):
        assert "tab" in names_offered(shell, line), line
    assert "pressed" in names_offered(shell, "strandline groups reset")
    assert completed(shell, "strandline drain --data-dir .strandline") == ["0"]
    assert completed(shell, "strandline consume --data-dir nowhere") == []
    with socket.socket() as silent:  # takes connections, and says nothing
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        assert (
            completed(shell, f"strandline groups describe --server 127.0.0.1:{silent.getsockname()[1]}") == []
        )


def test_the_status_of_a_remote_cluster_uses_the_kafka_protocol(shell: Shell) -> None:
    assert shell.out("status").startswith(f"{shell.server}: 1 broker, ")
    assert json.loads(shell.out("cluster", "health", "-o", "json"))["offline"] == 0
    assert shell.out("status", "--data-dir", str(shell.folder / ".strandline")).startswith(
        "cluster demo: ready True"
    )


def test_the_status_lists_the_same_risks_from_both_sources(shell: Shell) -> None:
    for options in ((), ("--data-dir", str(shell.folder / ".strandline"))):
        risks = [line for line in shell.out("status", *options).splitlines() if line.startswith("risk ")]
        assert risks[:2] == [
            "risk OpenListener: listener PLAINTEXT requires no password",
            "risk OneCopy: there is one broker, so the loss of its volume loses records",
        ]


def test_lists_and_descriptions_take_the_formats_of_kubectl(shell: Shell) -> None:
    shell.out("create", "topic", "formats", "--partitions", "2")
    for place in ((), ("--data-dir", str(shell.folder / ".strandline"))):
        assert "topic/formats" in shell.out("get", "topics", "-o", "name", *place).split()
        assert json.loads(shell.out("get", "topic", "formats", "-o=json", *place))["kind"] == "Topic"
        assert "partitions: 2" in shell.out("get", "topic/formats", "-o", "yaml", *place)
        assert shell.out("get", "brokers", "-o", "name", *place) == "broker/0\n"
        narrow, wide = (shell.out("get", "brokers", "-o", form, *place) for form in ("table", "wide"))
        assert len(wide.splitlines()[0]) > len(narrow.splitlines()[0])
    shell.out("alter", "topic", "formats", "--partitions", "3", "--config", "retention.ms=1d")
    found = json.loads(shell.out("describe", "formats", "-o", "json"))
    assert (len(found["partitions"]), found["config"]["retention.ms"]) == (3, "86400000")
    shell.out("topics", "alter", "formats", "--unset", "retention.ms")
    assert shell.out("delete", "topic/formats") == "topic/formats deleted\n"


def test_a_list_of_topics_counts_records_without_transaction_markers(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline_cli.commands.topics._COUNT_TIMEOUT_S", DEADLINE_S)
    shell.out("create", "topic", "counted", "--partitions", "2")
    producer = Producer({"bootstrap.servers": shell.server, "transactional.id": "counted"})
    producer.init_transactions(DEADLINE_S)
    producer.begin_transaction()
    for partition in (0, 1, 1):
        producer.produce("counted", b"record", partition=partition)
    producer.commit_transaction(DEADLINE_S)
    for place in ((), ("--data-dir", str(shell.folder / ".strandline"))):
        header, row = shell.out("get", "topic", "counted", *place).splitlines()
        assert row[header.index("RECORDS") :].split()[0] == "3"


def test_invalid_input_is_reported_with_its_line(shell: Shell) -> None:
    error = shell.error("produce", "lines", "--key-separator", ":", text=b"a:1\n\nb\n")
    assert error == "Error: line 3 has no ':' between key and value (1 record written to lines)"
    assert "line 1 has a byte that is not UTF-8" in shell.error("produce", "lines", text=b"caf\xe9\n")
    assert "there is no such file" in shell.error("produce", "lines", "-f", "nothing.txt")


def test_an_unknown_topic_is_an_error_and_stays_unknown(shell: Shell) -> None:
    shell.out("topics", "create", "payments", "--partitions", "12", "--config", "retention.ms=7d")
    assert 'there is no topic paymnets (did you mean "payments"?)' in shell.error("consume", "paymnets")
    assert "there is no topic paymnets" in shell.error("topics", "delete", "payments", "paymnets")
    names = [item["metadata"]["name"] for item in json.loads(shell.out("topics", "-o", "json"))["items"]]
    assert "payments" in names
    assert "paymnets" not in names
    assert "retention.ms=604800000" in shell.out("topics", "describe", "payments")
    assert "already exists" in shell.error("topic", "create", "payments")
    assert shell.out("topics", "delete", "payments") == "topic/payments deleted\n"


def test_the_data_dir_option_overrides_the_environment(shell: Shell) -> None:
    shell.out("produce", "here", text=b"x")
    listed = shell.out("topics", "--data-dir", ".strandline")
    assert listed.startswith("NAME")
    assert "SIZE" in listed
    assert "UNPROTECTED" not in listed
    assert "UNPROTECTED" in shell.out("topics", "-o", "wide", "--data-dir", ".strandline")
    assert "SIZE" not in shell.out("topics")
    assert "there is no cluster in nowhere" in shell.error("consume", "here", "--data-dir", "nowhere")


@contextlib.contextmanager
def following(shell: Shell, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run `consume --follow` as a terminal does, also where this process was told to ignore ctrl-C; it ends in any case."""
    former = signal.signal(
        signal.SIGINT, signal.default_int_handler
    )  # what is ignored here would be ignored there
    process = subprocess.Popen(
        [str(PROGRAM), "consume", *arguments, "--follow"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=shell.environment,
    )
    signal.signal(signal.SIGINT, former)
    with process:
        try:
            yield process
        finally:
            process.kill()


def test_ctrl_c_ends_a_follower_quietly_and_so_does_a_closed_pipe(shell: Shell) -> None:
    shell.out("produce", "follow", text=b"1\n2\n")
    with following(shell, "follow", "--from-beginning") as follower:
        assert follower.stdout is not None
        assert follower.stderr is not None
        assert follower.stdout.readline() == b"1\n"
        follower.send_signal(signal.SIGINT)
        assert (follower.wait(DEADLINE_S), follower.stderr.read()) == (0, b"")
    with following(shell, "follow", "--from-beginning") as follower:
        assert follower.stdout is not None
        assert follower.stderr is not None
        assert follower.stdout.readline() == b"1\n"
        follower.stdout.close()
        shell.out("produce", "follow", text=b"3\n")
        assert (follower.wait(DEADLINE_S), follower.stderr.read()) == (0, b"")


def test_a_group_with_members_is_not_moved(shell: Shell) -> None:
    shell.out("produce", "busy", text=b"1\n")
    with following(shell, "busy", "--group", "workers") as member:
        assert member.stdout is not None
        assert member.stdout.readline() == b"1\n"
        error = shell.error("groups", "reset", "workers", "--to", "end")
        assert error.startswith("Error: group workers has 1 member (strandline); stop them first")
        member.send_signal(signal.SIGINT)
        assert member.wait(DEADLINE_S) == 0
    assert "there is no group worker " in shell.error("groups", "describe", "worker")
    assert "there is no group worker " in shell.error(
        "groups", "reset", "workers", "worker", "--to", "beginning"
    )
    described = json.loads(shell.out("groups", "describe", "workers", "-o", "json"))
    assert [(one["committed"], one["lag"]) for one in described["partitions"]] == [(1, 0)]


def test_a_reset_creates_a_group_only_with_a_topic_and_says_so(shell: Shell) -> None:
    shell.out("produce", "ahead", text=b"1\n2\n3\n")
    assert "create it with --topic" in shell.error("groups", "reset", "auditors", "--to", "2")
    reset = ("--topic", "ahead", "--to", "2")
    assert "the reset creates it" in shell.run("groups", "reset", "auditors", *reset).stderr
    typo = shell.run("groups", "reset", "auditros", *reset, "--dry-run")
    assert 'there is no group auditros (did you mean "auditors"?)' in typo.stderr
    assert "auditros" not in shell.out("groups")
    assert "is a consumer group" in shell.error("groups", "reset", "auditors", *reset, "--type", "share")
    assert shell.out("consume", "ahead", "--group", "auditors") == "3\n"
    shell.out("produce", "aside", text=b"1\n")
    assert "has no offsets in aside" in shell.error("groups", "delete", "auditors", "--topic", "aside")
    shell.out("groups", "reset", "auditors", "--topic", "aside", "--to", "end")
    shell.out("groups", "delete", "auditors", "--topic", "ahead")
    assert json.loads(shell.out("groups", "list", "auditors", "-o", "json"))["topics"] == ["aside"]


def test_a_share_group_is_listed_described_reset_and_deleted(shell: Shell) -> None:
    def rows(*command: str) -> list[list[str]]:
        return [line.split() for line in shell.out(*command).splitlines()]

    shell.out("produce", "jobs", text=b"0\n1\n2\n3\n")
    shell.out("groups", "reset", "queue", "--type", "share", "--topic", "jobs", "--to", "1")
    with holding_first_record(shell.server, "queue", "jobs", 3):
        assert ["queue", "stable", "1", "jobs", "share"] in rows("groups")
        described = shell.out("groups", "describe", "queue")
        assert ["jobs", "0", "1", "4", "1", "1"] in [line.split() for line in described.splitlines()]
        assert (
            "records dropped since the leaders started: 0\nrecords rejected since the brokers started: 0\n"
            "dropped records that wait for a requeue: 0\ndead-letter topic: none\n"
        ) in described
        assert ["queue", "stable", "1", "1", "share"] in rows("describe", "jobs")
        assert "has 1 member (worker)" in shell.error("groups", "reset", "queue", "--to", "beginning")
    assert "because it is a share group" in shell.error("consume", "jobs", "--group", "queue")
    # Completion omits share groups if their separate request takes more than a second.
    wait_for(lambda: "queue" in completed(shell, "strandline groups describe"))
    assert ["jobs", "0", "1", "0"] in rows("groups", "reset", "queue", "--to", "beginning")
    assert json.loads(shell.out("groups", "list", "queue", "-o", "json"))["lag"] == 4
    shell.out("groups", "delete", "queue", "--topic", "jobs")
    assert rows("groups", "describe", "queue") == [["share", "group", "queue:", "empty,", "0", "members"]]
    shell.out("groups", "delete", "queue")
    assert "there is no group queue" in shell.error("groups", "describe", "queue")


def test_group_configs_are_set_shown_and_removed_before_and_after_the_group_exists(shell: Shell) -> None:
    reset, lock = "share.auto.offset.reset", "share.record.lock.duration.ms"

    def described() -> tuple[str, dict[str, str]]:
        group = json.loads(shell.out("groups", "describe", "tuned", "-o", "json"))
        return group["state"], group["config"]

    shell.out("groups", "alter", "tuned", "--config", f"{reset}=earliest", "--config", f"{lock}=45s")
    assert lock in shell.error("groups", "alter", "tuned", "--unset", reset, "--config", f"{lock}=1")
    wait_for(lambda: f"{reset}=earliest, {lock}=45000" in shell.error("groups", "describe", "tuned"))
    shell.out("produce", "tuning", text=b"1\n")
    shell.out("groups", "reset", "tuned", "--type", "share", "--topic", "tuning", "--to", "end")
    removed = shell.run("groups", "alter", "tuned", "--unset", lock, "--unset", "share.auto.ofset.reset")
    assert f'does not set share.auto.ofset.reset (did you mean "{reset}"?)' in removed.stderr
    wait_for(lambda: described() == ("empty", {reset: "earliest"}))
    assert shell.out("groups", "describe", "tuned").endswith(f"\n{reset}=earliest\n")


def test_a_login_comes_from_a_file_and_never_from_the_command_line(shell: Shell) -> None:
    shell.out("produce", "secured", text=b"in\n")
    file = shell.folder / "client.properties"
    file.write_text(
        f"# of a Java client\r\nbootstrap.servers: {shell.login}\r\nsecurity.protocol=SASL_PLAINTEXT\r\n"
        "sasl.mechanism=SCRAM-SHA-512\r\nsasl.jaas.config=org.apache.kafka.ScramLoginModule required \\\r\n"
        f'   username="alice" password="{PASSWORD}";\r\n',
        encoding="utf-8-sig",
    )
    assert shell.out("consume", "secured", "--properties", str(file)) == "in\n"
    file.write_text(file.read_text(encoding="utf-8-sig").replace(PASSWORD, "wrong"), encoding="utf-8")
    assert "Authentication failed" in shell.error("consume", "secured", "--properties", str(file))
    refused = shell.error("consume", "secured", "--property", "sasl.password=x", status=2)
    assert "--properties FILE" in refused


def test_an_unreachable_server_is_reported_with_the_next_step(shell: Shell) -> None:
    with socket.socket() as silent:  # bound, so that nobody else answers there, and not listening
        silent.bind(("127.0.0.1", 0))
        server = f"127.0.0.1:{silent.getsockname()[1]}"
        error = shell.error("consume", "any", "--bootstrap-server", server)
    assert error.startswith(
        f"Error: no connection to {server}: Connect to ipv4#{server} failed: Connection refused;"
    )
    assert "check --server" in error


def test_a_consumer_that_is_stuck_before_its_first_commit_has_lag(shell: Shell) -> None:
    shell.out("produce", "poison", text=b"1\n2\n3\n")
    settings = {"group.id": "poisoned", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer({"bootstrap.servers": shell.server, **settings})) as consumer:
        consumer.subscribe(["poison"])
        assert consumer.poll(DEADLINE_S) is not None
        listed = json.loads(shell.out("groups", "list", "poisoned", "-o", "json"))
        assert (listed["lag"], listed["topics"]) == (3, ["poison"])
        assert json.loads(shell.out("describe", "poison", "-o", "json"))["consumers"][0]["lag"] == 3
        _, _, row, *facts = shell.out("groups", "describe", "poisoned").splitlines()
        assert row.split()[-4:] == ["3", "rdkafka", "127.0.0.1", "-"]
        assert facts[-1].endswith("ago, rdkafka on 127.0.0.1: joined")
    assert json.loads(shell.out("groups", "list", "poisoned", "-o", "json"))["lag"] == 3
    assert "deleted" in shell.out("groups", "delete", "poisoned", "--topic", "poison")


def test_an_error_keeps_the_name_of_its_topic(shell: Shell) -> None:
    shell.out("topics", "create", "BY_NAME")
    error = shell.error("topics", "create", "BY_NAME")
    assert error.startswith("Error: topic BY_NAME: ")
    assert error.endswith("strandline topics describe BY_NAME")


def test_describe_waits_for_a_broker_that_lags_the_store(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell.out("topics", "create", "fresh", "--partitions", "1")
    find_topic, errors = admin_topics.find_topic, [UnknownTopicError("fresh", known=())] * 2

    def find_topic_late(admin, name):
        if errors:
            raise errors.pop()
        return find_topic(admin, name)

    monkeypatch.setattr(admin_topics, "find_topic", find_topic_late)
    result = shell.run("describe", "fresh", "--data-dir", str(shell.folder / ".strandline"))
    assert (result.stderr, result.stdout.splitlines()[0]) == ("", "topic fresh: 1 partition, 0 records")
    assert re.search(r"^0 +0 +0 +0 +0 +0 +0 +0 +- +-$", result.stdout, re.MULTILINE), result.stdout
    assert "retention: 7 days\n" in result.stdout


def test_produce_reads_a_pipe_that_is_named_as_a_file(shell: Shell) -> None:
    read_end, write_end = os.pipe()
    os.write(write_end, b"1\n2\n")
    os.close(write_end)
    with os.fdopen(read_end):
        assert shell.out("produce", "piped", "-f", f"/dev/fd/{read_end}") == "2 records written to piped\n"


def stored_values(shell: Shell, topic: str) -> list[bytes]:
    rows = map(json.loads, shell.out("consume", topic, "--json").splitlines())
    return [
        base64.b64decode(row["valueBase64"]) if "valueBase64" in row else row["value"].encode()
        for row in rows
    ]


def committed(shell: Shell, group: str) -> list[int]:
    return [
        row["committed"]
        for row in json.loads(shell.out("groups", "describe", group, "-o", "json"))["partitions"]
    ]


JSON_NUMBERS = st.from_regex(r"-?(0|[1-9][0-9]{0,40})(\.[0-9]{1,40})?([eE][+-]?[0-9]{1,4})?", fullmatch=True)


@search.examples(3)
@given(st.lists(st.binary(), min_size=20, max_size=40), st.lists(JSON_NUMBERS, min_size=20, max_size=40))
@example(
    [b"", b"\n", b"\r\n", b"\xef\xbb\xbf a\n\n", b"\xff\xfea\0", bytes(range(256))],
    ["19.90", "-0", "1E400", "9" * 5000, "1234567890.123456789"],
)
def test_produce_stores_every_byte_and_every_digit(
    shell: Shell, blobs: list[bytes], numbers: list[str]
) -> None:
    topic = f"exact-{uuid.uuid4().hex}"
    shell.out("topics", "create", topic, "-p", "1")
    files = []
    for number, blob in enumerate(blobs):
        (shell.folder / f"{number}.bin").write_bytes(blob)
        files += ["-f", f"{number}.bin"]
    shell.out("produce", topic, "--whole-file", *files)
    objects = [*numbers, *(f'{{"n":[{number}]}}' for number in numbers)]
    lines = [json.dumps({"valueBase64": base64.b64encode(blob).decode()}) for blob in blobs]
    lines += [f'{{"value": {text}}}' for text in objects]
    shell.out("produce", topic, "--json", text="\n".join(lines).encode())
    assert stored_values(shell, topic) == [*blobs, *blobs, *(text.encode() for text in objects)]


def test_produce_warns_once_about_each_surprise(shell: Shell) -> None:
    shell.out("topics", "create", "surprises", "-p", "2")

    def warnings(*options: str, text: bytes) -> list[str]:
        return shell.run("produce", "surprises", *options, text=text * 3).stderr.splitlines()

    assert warnings("-k", "a", text=b"x\n") == warnings(text=b"x\n") == []
    (field,) = warnings("--json", text=b'{"value": 1, "partition": 0}\n')
    assert '"partition" is ignored' in field
    (loss,) = warnings("--encoding", "binary", text=b"\xff\n")
    assert "--whole-file" in loss
    assert warnings("--encoding", "binary", text=b"\xff") == []


def partitions_by_key(shell: Shell, topic: str) -> dict[str, set[int]]:
    partitions: dict[str, set[int]] = {}
    for record in map(json.loads, shell.out("consume", topic, "--json").splitlines()):
        partitions.setdefault(record["key"], set()).add(record["partition"])
    return partitions


KEYED_LINES = b"".join(b"key-%d:x\n" % number for number in range(30))


@pytest.mark.parametrize(
    ("first", "second"),
    [("murmur2_random", None), ("consistent_random", None), (None, "murmur2_random")],
)
def test_a_key_stays_in_its_partition(shell: Shell, first: str | None, second: str | None) -> None:
    topic = f"hashed-{first}"
    shell.out("topics", "create", topic, "-p", "3")
    for partitioner in (first, second):
        options = ("-X", f"partitioner={partitioner}") if partitioner else ()
        shell.out("produce", topic, "-K", ":", *options, text=KEYED_LINES)
        # Later records without keys hide the keys from the first sample.
        shell.out("produce", topic, "-X", "sticky.partitioning.linger.ms=0", text=b"x\n" * 1500)
    partitions = partitions_by_key(shell, topic)
    del partitions[None]
    assert [len(numbers) for numbers in partitions.values()] == [1] * 30


def test_keys_that_no_hash_explains_need_an_option(shell: Shell) -> None:
    shell.out("topics", "create", "unhashed", "-p", "3")
    shell.out("produce", "unhashed", "-K", ":", "-p", "0", text=KEYED_LINES)
    error = shell.error("produce", "unhashed", "--json", text=b'{"value": 1}\n{"key": "new", "value": 2}\n')
    assert re.search(r"line 2 has a key, but neither .* -X partitioner=.*\(1 record written", error)
    assert "new" not in partitions_by_key(shell, "unhashed")
    shell.out("produce", "unhashed", "-k", "new", "-X", "partitioner=murmur2_random", text=b"x\n")


def test_a_header_is_split_as_in_the_tool_whose_spelling_is_used(shell: Shell) -> None:
    shell.out("topics", "create", "headers", "-p", "1")
    shell.out("topic", "produce", "headers", "-H", "trace:YQ==", text=b"rpk")
    shell.out("-P", "-t", "headers", "-H", "urn:a=1", "-H", "urn:b", text=b"kcat")
    found = [json.loads(line)["headers"] for line in shell.out("consume", "headers", "--json").splitlines()]
    assert found == [
        [{"key": "trace", "value": "YQ=="}],
        [{"key": "urn:a", "value": "1"}, {"key": "urn:b", "value": None}],
    ]


def test_a_reset_is_previewed_clamped_or_rejected_with_a_message(shell: Shell) -> None:
    shell.out("topics", "create", "dated", "-p", "2", "-c", "retention.ms=-1")
    lines = (
        json.dumps({"value": "x", "timestamp": 1_700_000_000_000 + 2000 * number}) for number in range(3)
    )
    shell.out("produce", "dated", "-p", "0", "--json", text="\n".join(lines).encode())
    shell.out("groups", "reset", "dated", "-t", "dated", "-p", "0", "--to", "0")

    for verb in ("--reset-offsets", "--reset-offset", "Reset-Offset"):
        preview = shell.run("groups", verb, "--group", "dated", "--all-topics", "--to-latest")
        assert ("add --execute" in preview.stderr, committed(shell, "dated")) == (True, [0])
    assert "write @1700000001" in shell.error("groups", "reset", "dated", "--to", "1700000001", status=2)
    for position, offset in (("99", 3), ("-99", 0), ("2099-01-01", 3)):
        clamped = shell.run("groups", "reset", "dated", "--to", position)
        assert f"dated-0 at offset {offset}" in clamped.stderr
    for epoch in ("1700000001", "1700000001000", "1700000001000000000"):
        # rpk also moves the partitions that the group has not read.
        assert shell.out("group", "seek", "dated", "--to", epoch).split()[7::4] == ["1", "0"]


def test_a_reset_of_one_partition_skips_one_record_however_often_it_runs(shell: Shell) -> None:
    shell.out("topics", "create", "stuck", "-p", "3")
    producer = Producer({"bootstrap.servers": shell.server, "transactional.id": "stuck"})
    producer.init_transactions(DEADLINE_S)
    for values in (["read"], ["bad", "next"]):
        producer.begin_transaction()
        for partition in range(3):
            for value in values:
                producer.produce("stuck", f"{value}{partition}", partition=partition)
        producer.commit_transaction(DEADLINE_S)
    # The group has read offset 0. A marker has offset 1, and the bad record has offset 2.
    shell.out("groups", "reset", "stuck", "--topic", "stuck", "--to", "1")
    for _ in range(2):
        shell.out("groups", "reset", "stuck", "--topic", "stuck", "--partition", "1", "--to", "3")
        assert committed(shell, "stuck") == [1, 3, 1]
    assert "only 0 to 2" in shell.error("groups", "reset", "stuck", "-t", "stuck", "-p", "3", "--to", "0")
    wait_for(lambda: len(shell.out("consume", "stuck").split()) == 9)
    assert sorted(shell.out("consume", "stuck", "-g", "stuck").split()) == [
        "bad0",
        "bad2",
        "next0",
        "next1",
        "next2",
    ]
    assert "also commits" in shell.run("consume", "stuck", "-g", "stuck", "-k", "a").stderr


def test_a_consumer_that_is_told_not_to_commit_keeps_the_offsets(shell: Shell) -> None:
    shell.out("topics", "create", "peeked", "-p", "1")
    shell.out("produce", "peeked", text=b"a\nb\n")
    shell.out("groups", "reset", "peeked", "-t", "peeked", "--to", "1")
    (shell.folder / "peek.properties").write_text("enable.auto.commit=false\n")
    for options, offset in (
        ("-X enable.auto.commit=false", 1),
        ("--consumer.config peek.properties", 1),
        ("--properties peek.properties", 2),
    ):
        assert shell.out("consume", "peeked", "-g", "peeked", *options.split()) == "b\n"
        assert committed(shell, "peeked") == [offset]
