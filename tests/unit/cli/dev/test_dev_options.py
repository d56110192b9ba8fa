"""How `strandline dev` turns its options and its data directory into broker settings."""

import asyncio
import os
import re
import socket
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
from docs.generators.markdown import code
from docs.generators.settings import broker_page, tiering_page

from strandline_broker.config.broker import BrokerConfig, load
from strandline_cli.commands.dev import is_loopback, warn_if_exposed
from strandline_cli.dev.processes import (
    DevOptions,
    Restarts,
    listener_of,
    make_processes,
    racks_of,
    read_stored,
)
from strandline_cli.store.layout import DataDir, LayoutError, choose_ports
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LEASE,
    BrokerLease,
    ClusterState,
    Leaving,
    new_object,
)
from strandline_cluster.stores.sqlite_store import SqliteStore


def stored(tmp_path: Path, wanted: int | None, *, replicas: int, leases: int, removing: int) -> int:
    """Return how many brokers are started in a folder with so many Leases, of which the last `removing` are to end."""

    async def make() -> None:
        store = SqliteStore(DataDir(tmp_path).store_file)
        await store.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": replicas}))
        leaving = {number: Leaving(1, removing=True) for number in range(leases - removing, leases)}
        await store.create(CLUSTER_STATE, ClusterState("demo", leaving=leaving).to_object())
        for number in range(leases):
            await store.create(LEASE, BrokerLease(number, "", 7, {}, cluster="demo").to_object())
        await store.close()

    asyncio.run(make())
    return read_stored(DataDir(tmp_path), wanted).brokers


@pytest.mark.parametrize(
    ("wanted", "replicas", "leases", "removing", "started"),
    [
        (None, 5, 5, 0, 5),
        (3, 5, 5, 0, 5),  # two are emptied first
        (7, 5, 5, 0, 7),
        (3, 3, 5, 2, 3),  # they were about to end
        (5, 3, 5, 1, 4),  # broker 4 comes back only when it was gone
        (None, 2, 0, 0, 2),  # restored from a bucket
    ],
)
def test_every_broker_starts_that_may_have_something(
    tmp_path: Path, wanted: int | None, replicas: int, leases: int, removing: int, started: int
) -> None:
    assert stored(tmp_path, wanted, replicas=replicas, leases=leases, removing=removing) == started


def test_a_new_cluster_has_three_brokers(tmp_path: Path) -> None:
    assert read_stored(DataDir(tmp_path), None).brokers == 3
    assert read_stored(DataDir(tmp_path), 1).brokers == 1


def test_a_port_in_use_is_named_before_anything_starts() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        if port + 1000 > 65535:
            pytest.skip("no HTTP port above this one")
        with pytest.raises(LayoutError, match=f"port {port} of 127.0.0.1 cannot be used"):
            choose_ports("127.0.0.1", port, 1)


def test_free_ports_are_all_different() -> None:
    ports = [port for pair in choose_ports("127.0.0.1", 0, 20) for port in pair]
    assert len(set(ports)) == 40


def test_every_broker_gets_each_further_listener_on_a_port_of_its_own() -> None:
    more = ("SASL_SSL://broker.example:9193", "CONTROL://[::1]:9293")
    assert [listener_of(listener, 0) for listener in more] == list(more)
    assert [listener_of(listener, 2) for listener in more] == [
        "SASL_SSL://broker.example:9195",
        "CONTROL://[::1]:9295",
    ]


def test_the_inter_broker_token_is_created_once_and_is_private(tmp_path: Path) -> None:
    layout = DataDir(tmp_path)
    layout.ensure_token()
    token = layout.token_file.read_bytes()
    assert re.fullmatch(rb"[0-9a-f]{64}\n", token), "256 random bits"
    assert layout.token_file.stat().st_mode & 0o777 == 0o600
    layout.ensure_token()
    assert layout.token_file.read_bytes() == token
    layout.token_file.write_bytes(b"")
    layout.ensure_token()
    assert len(layout.token_file.read_bytes()) == 65
    other = DataDir(tmp_path / "other")
    with pytest.raises(LayoutError, match=r"inter-broker\.token cannot be created"):
        other.ensure_token()


def test_every_broker_gets_a_listener_for_the_others(tmp_path: Path) -> None:
    layout = DataDir(tmp_path)
    options = DevOptions(
        brokers=2,
        host="::1",
        advertise="::1",
        data_dir=layout,
        manifests=None,
        flush="Fsync",
        listeners=("SSL://h:9300",),
        assignments=(
            "listener_security_protocol_map=OTHER:PLAINTEXT",
            "ssl_certificate_file=/c",
            "ssl_key_file=/k",
        ),
        plain=True,
        ports=[(9092, 10092), (9093, 10093)],
    )
    for number, process in enumerate(make_processes(options)):
        command = process.command
        settings = [command[i + 1] for i, word in enumerate(command) if word == "--set"]
        config = load(None, settings, {})
        client, further, internal = config.resolve_listeners()
        assert (client.host, client.port, further.port) == ("::1", 9092 + number, 9300 + number)
        assert (internal.name, internal.host, internal.port) == ("INTERNAL", "127.0.0.1", 0)
        assert [each.internal for each in (client, further, internal)] == [False, False, True]
        assert config.inter_broker_token_file == str(layout.token_file)


def options_of(tmp_path: Path, brokers: int, **more: Any) -> DevOptions:
    given: dict[str, Any] = {
        "host": "127.0.0.1",
        "advertise": "127.0.0.1",
        "data_dir": DataDir(tmp_path),
        "manifests": None,
        "flush": "Fsync",
        "listeners": (),
        "assignments": (),
        "plain": True,
        "ports": [(9092 + number, 10092 + number) for number in range(brokers)],
    }
    return DevOptions(brokers=brokers, **{**given, **more})


def configs(options: DevOptions) -> list[BrokerConfig]:
    found = []
    for process in make_processes(options):
        settings = [process.command[i + 1] for i, word in enumerate(process.command) if word == "--set"]
        environment = {
            key: value for key, value in process.environment.items() if key.startswith("STRANDLINE_")
        }
        found.append(load(None, settings, environment))
    return found


def test_the_reference_shows_the_values_that_brokers_get(tmp_path: Path, monkeypatch) -> None:
    for name in [name for name in os.environ if name.startswith("STRANDLINE_")]:
        monkeypatch.delenv(name)
    (config,) = configs(options_of(tmp_path, 1))
    changed = [field.name for field in fields(config) if getattr(config, field.name) != field.default]
    assert "group_initial_rebalance_delay_ms" in changed
    pages = broker_page() + tiering_page()
    for name in changed:
        default, set_by = re.search(rf"^\| `{name}` \| (.*?) \| (.*?) \| ", pages, re.MULTILINE).groups()
        assert "dev" in set_by or f"{code(getattr(config, name))} with `strandline dev`" in default, name


def test_new_topics_get_the_built_in_factor_unless_it_is_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = "STRANDLINE_DEFAULT_REPLICATION_FACTOR"
    monkeypatch.delenv(key, raising=False)
    # An explicit value would block scale-downs.
    assert {c.default_replication_factor for c in configs(options_of(tmp_path, 5))} == {None}
    one = options_of(tmp_path, 3, assignments=("default.replication.factor=1",))
    assert configs(one)[0].default_replication_factor == 1
    monkeypatch.setenv(key, "2")
    assert configs(options_of(tmp_path, 3))[0].default_replication_factor == 2


def test_the_initial_rebalance_delay_is_zero_by_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = "STRANDLINE_GROUP_INITIAL_REBALANCE_DELAY_MS"
    monkeypatch.delenv(key, raising=False)
    assert configs(options_of(tmp_path, 1))[0].group_initial_rebalance_delay_ms == 0
    waits = options_of(tmp_path, 1, assignments=("group.initial.rebalance.delay.ms=3000",))
    assert configs(waits)[0].group_initial_rebalance_delay_ms == 3000
    monkeypatch.setenv(key, "100")
    assert configs(options_of(tmp_path, 1))[0].group_initial_rebalance_delay_ms == 100


def test_the_plaintext_listener_can_be_elsewhere(tmp_path: Path) -> None:
    options = options_of(tmp_path, 2, host="0.0.0.0", kafka_host="127.0.0.1")
    listeners = [config.resolve_listeners()[0] for config in configs(options)]
    assert [(one.host, one.port) for one in listeners] == [("127.0.0.1", 9092), ("127.0.0.1", 9093)]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(LayoutError, match=f"port {port} of 127.0.0.1 cannot be used"):
            choose_ports("127.0.0.1", 0, 1, ("127.0.0.1", port))


def test_loopback_addresses_are_recognized() -> None:
    assert all(map(is_loopback, ("127.0.0.1", "localhost", "127.1.2.3", "::1")))
    assert not any(map(is_loopback, ("0.0.0.0", "::", "", "192.0.2.7", "2001:db8::1")))


def test_unauthenticated_public_listeners_cause_a_warning(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    warn_if_exposed(options_of(tmp_path, 1))
    assert capsys.readouterr().err == ""
    warn_if_exposed(options_of(tmp_path, 1, host="0.0.0.0", kafka_host="127.0.0.1"))
    assert "need no authentication for status (HTTP) on 0.0.0.0." in capsys.readouterr().err
    warn_if_exposed(options_of(tmp_path, 1, host="192.0.2.7"))
    assert (
        "records (PLAINTEXT, port 9092) on 192.0.2.7 and status (HTTP) on 192.0.2.7"
        in capsys.readouterr().err
    )


def test_brokers_are_put_into_racks_in_turn(tmp_path: Path) -> None:
    def racks(text: str) -> list[str | None]:
        return [config.rack for config in configs(options_of(tmp_path, 3, racks=racks_of(text)))]

    assert racks("") == [None, None, None]
    assert racks("west, east") == ["west", "east", "west"]


def test_the_restart_backoff_resets_after_a_stable_run() -> None:
    restarts = Restarts()
    assert [restarts.delay_s(0.1) for _ in range(8)] == [0, 0.5, 1, 2, 4, 8, 10, 10]
    assert restarts.delay_s(60) == 0
    assert restarts.delay_s(0.1) == 0.5


def test_a_large_log_is_put_aside(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline_cli.store.layout._MAX_LOG_BYTES", 10)
    layout = DataDir(tmp_path)
    layout.broker_dir(0).mkdir()
    layout.log_file(0).write_text("more than ten bytes\n")
    os.close(layout.open_log(0))
    assert layout.log_file(0).read_text() == ""
    assert layout.log_file(0).with_suffix(".log.1").exists()
