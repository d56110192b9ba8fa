"""The access checks of the console's HTTP server, and how `strandline dev` starts it."""

import http.client
import json
import socket
import stat
import struct
from pathlib import Path
from urllib.parse import urlsplit

from aiokafka.record.default_records import DefaultRecordBatchBuilder
from confluent_kafka import Consumer, Message, Producer, TopicPartition
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster, is_descendant

from strandline_cli.commands.consume_records import text_lines
from strandline_cli.console.records import parse_search
from strandline_cli.dev.console import PORT_OFFSET, DevConsole
from strandline_cli.store.layout import DataDir


def command_lines(cluster: DevCluster) -> dict[int, bytes]:
    pids = (int(path.name) for path in Path("/proc").glob("[0-9]*"))
    return {
        pid: Path(f"/proc/{pid}/cmdline").read_bytes()
        for pid in pids
        if is_descendant(pid, cluster.supervisor_pid)
    }


def test_dev_starts_the_console_on_first_use_and_only_the_token_gives_access(tmp_path: Path) -> None:
    url_file = tmp_path / "data" / "console.url"
    with DevCluster(tmp_path / "data") as cluster:
        url = urlsplit(url_file.read_text().strip())
        token = url.fragment.removeprefix("token=")
        assert stat.S_IMODE(url_file.stat().st_mode) == 0o600
        assert not any(b"\0console\0" in line for line in command_lines(cluster).values())
        strandline("produce", "orders", "--server", cluster.bootstrap, stdin="first\n")

        def request(path: str, body: str | None = None, **headers: str) -> tuple[int, bytes]:
            connection = http.client.HTTPConnection(url.netloc, timeout=120)
            try:
                connection.request("POST" if body else "GET", path, body, headers)
                response = connection.getresponse()
                return response.status, response.read()
            finally:
                connection.close()

        search, bearer = ("/v1/topics/orders/search", '{"backward": true}'), f"Bearer {token}"
        assert request("/")[0] == 200
        assert request(*search)[0] == 401
        assert request(*search, Authorization=bearer[:-1])[0] == 401
        assert request(*search, Authorization=bearer, Host=f"example.org:{url.port}")[0] == 403
        assert request(*search, Authorization=bearer, Origin="http://127.0.0.1:1")[0] == 403
        assert request("/web/../assets.py", Authorization=bearer)[0] == 404
        assert request(search[0], "{", Authorization=bearer)[0] == 400
        status, body = request(*search, Authorization=bearer, Origin=f"http://{url.netloc}")
        assert status == 200
        assert [record["value"]["text"] for record in json.loads(body)["records"]] == ["first"]
        running = command_lines(cluster)
        (pid,) = [pid for pid, line in running.items() if b"\0console\0" in line]
        assert token.encode() not in b"".join(running.values())
        assert token not in cluster.tail() + cluster.broker_logs()
    assert not Path(f"/proc/{pid}").exists()
    assert not url_file.exists()


def test_a_busy_port_moves_the_console_to_a_free_one(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as busy:
        port = busy.getsockname()[1]
        console = DevConsole(DataDir(tmp_path), port - PORT_OFFSET)
        console.listen()
        assert urlsplit((tmp_path / "console.url").read_text()).port != port
        console.close()


def test_a_header_name_that_is_not_utf_8_does_not_crash_a_search() -> None:
    # The client libraries do not write such a name, so the batch is patched and sent to librdkafka's mock broker.
    builder = DefaultRecordBatchBuilder(2, 0, 0, -1, -1, -1, 1000)
    builder.append(0, 1, b"key", b"value", [("ZZ", b"")])
    batch = bytes(builder.build()).replace(b"\x04ZZ", b"\x04\xff\xfe")
    produce = struct.pack(">hhihhhiihciii", 0, 3, 1, -1, -1, 1, 1000, 1, 1, b"t", 1, 0, len(batch)) + batch
    mock = Producer({"test.mock.num.brokers": 1, "log_level": 0})
    (broker,) = mock.list_topics("t", timeout=60).brokers.values()
    with socket.create_connection((broker.host, broker.port)) as connection:
        connection.sendall(struct.pack(">i", len(produce)) + produce)
        connection.recv(1000)
    consumer = Consumer(
        {"bootstrap.servers": f"{broker.host}:{broker.port}", "group.id": "g", "log_level": 0}
    )
    consumer.assign([TopicPartition("t", 0, 0)])
    search = parse_search("t", {"text": "VAL"}, 0)
    # Python specializes a call after a few runs, and then no longer checks its result for a pending exception.
    for _ in range(100):
        ordinary = Message(topic="t", partition=0, offset=0, value=b"value")
        list(search.select([ordinary]))
        list(text_lines([ordinary], ["headers"], exact=True))
    ((_, record),) = search.select([consumer.poll(60)])
    consumer.assign([TopicPartition("t", 0, 0)])
    again = consumer.poll(60)
    consumer.close()
    assert (record["value"]["text"], record["headerCount"]) == ("value", None)
    assert list(search.omitted) == ["headers"]
    # `strandline consume` reads the headers once for its filter and once for its output.
    assert list(text_lines([again] * 2, ["headers"], exact=True)) == [b"\tvalue"] * 2
