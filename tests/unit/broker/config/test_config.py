from dataclasses import fields
from pathlib import Path

import pytest

from strandline_broker.config.broker import BrokerConfig, ConfigError, load, spec_of
from strandline_cluster.model import Authorization
from strandline_cluster.model.cluster import STANDARD_AUTHORIZER

NEEDED = ["broker_id=3", "data_dir=/data", "store=sqlite:/data/cluster.db"]


def load_with(*assignments: str, environment: dict[str, str] | None = None) -> BrokerConfig:
    return load(None, [*NEEDED, *assignments], environment or {})


def test_assignments_win_over_the_environment_and_that_over_the_file(tmp_path: Path) -> None:
    file = tmp_path / "broker.yaml"
    file.write_text("num_partitions: 2\nfetch.max.bytes: 2048\nrack: a\nauto_create_topics_enable: false\n")
    environment = {"STRANDLINE_NUM_PARTITIONS": "3", "STRANDLINE_RACK": "b", "PATH": "/bin"}
    config = load(file, [*NEEDED, "num.partitions=4"], environment)
    assert (config.num_partitions, config.rack, config.fetch_max_bytes) == (4, "b", 2048)
    assert config.auto_create_topics_enable is False
    assert config.default_replication_factor is None


def test_kafka_names_are_understood() -> None:
    config = load(None, ["node.id=7", "log.dirs=/d", "store=sqlite:/d/c", "broker.rack=r"], {})
    assert (config.broker_id, config.data_dir, config.rack) == (7, "/d", "r")


def test_times_and_sizes_may_have_units(tmp_path: Path) -> None:
    file = tmp_path / "broker.yaml"
    file.write_text("shutdown_timeout_ms: 1m\nnum_partitions: 3.0\n")
    environment = {"STRANDLINE_LEASE_DURATION_MS": "20s"}
    config = load(file, [*NEEDED, "fetch.max.bytes=64MiB"], environment)
    assert (config.shutdown_timeout_ms, config.lease_duration_ms, config.fetch_max_bytes) == (
        60_000,
        20_000,
        64 << 20,
    )
    assert config.num_partitions == 3
    assert config.kafka_configs()["fetch.max.bytes"][0] == str(64 << 20)


def test_an_empty_value_unsets_what_is_unset_by_default() -> None:
    assert load_with("rack=").rack is None


def test_replication_has_kafkas_names_and_defaults() -> None:
    shown = load_with().kafka_configs()
    defaults = {name: value for name, (value, *_) in shown.items() if name.startswith("replica.")}
    assert defaults == {
        "replica.fetch.backoff.ms": "1000",
        "replica.fetch.max.bytes": "1048576",
        "replica.fetch.min.bytes": "1",
        "replica.fetch.response.max.bytes": "10485760",
        "replica.fetch.wait.max.ms": "500",
        "replica.high.watermark.checkpoint.interval.ms": "5000",
        "replica.lag.time.max.ms": "30000",
        "replica.selector.class": None,
    }
    assert load_with("replica.selector.class=").replica_selector_class is None
    near = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
    assert load_with(f"replica.selector.class={near}").replica_selector_class == near


def test_authorization_uses_kafkas_settings(tmp_path: Path) -> None:
    assert load_with("super.users=User:alice").authorization is None, "a list alone closes nothing"
    on = f"authorizer.class.name={STANDARD_AUTHORIZER}"
    for users in ("User:alice;User:CN=ops,O=Example", " User:alice ; User:CN=ops,O=Example; "):
        found = load_with(on, f"super.users={users}").authorization
        assert found == Authorization(frozenset({"User:alice", "User:CN=ops,O=Example"}))
    file = tmp_path / "broker.yaml"
    file.write_text(
        f"authorizer.class.name: {STANDARD_AUTHORIZER}\nsuper.users: [User:alice, 'User:CN=ops,O=Example']\n"
    )
    assert load(file, NEEDED, {}).authorization == found
    assert load_with(on, "allow.everyone.if.no.acl.found=true").authorization == Authorization(
        allow_if_no_rule=True
    )
    with pytest.raises(ConfigError, match="is not a principal; write User:alice"):
        load_with(on, "super.users=alice")
    with pytest.raises(ConfigError, match="the only authorizer"):
        load_with("authorizer.class.name=com.example.Authorizer")


def test_a_file_as_windows_saves_it_and_people_type_it(tmp_path: Path) -> None:
    file = tmp_path / "broker.yaml"
    file.write_bytes('---\r\nLog.Level: info\r\nnum_partitions: "3"\r\n'.encode("utf-16"))
    config = load(file, NEEDED, {})
    assert (config.log_level, config.num_partitions) == ("INFO", 3)
    file.write_bytes(b"rack: a\nrack: b\n")
    with pytest.raises(ConfigError, match='line 2 has the key "rack" a second time'):
        load(file, NEEDED, {})


def test_lists_in_yaml_become_comma_separated(tmp_path: Path) -> None:
    file = tmp_path / "broker.yaml"
    file.write_text("listeners: [PLAINTEXT://a:1, 'SSL://b:2']\nssl_certificate_file: c\nssl_key_file: k\n")
    config = load(file, NEEDED, {})
    assert [listener.name for listener in config.resolve_listeners()] == ["PLAINTEXT", "SSL"]


def test_kubernetes_service_variables_are_no_settings() -> None:
    environment = {
        "STRANDLINE_SERVICE_HOST": "10.0.0.1",
        "STRANDLINE_SERVER": "localhost:9092",
        "STRANDLINE_PROPERTIES": "client.properties",
        "STRANDLINE_KAFKA_SERVICE_PORT_HTTP": "9092",
        "STRANDLINE_HTTP_PORT": "tcp://10.0.0.1:80",
        "STRANDLINE_PORT_9092_TCP_ADDR": "10.0.0.1",
    }
    assert load_with(environment=environment).http_port == -1


@pytest.mark.parametrize(
    ("assignment", "why"),
    [
        ("num_partitons=1", r"unknown key num_partitons \(did you mean num_partitions\?\)"),
        ("log.retention.hours=1", "set retention.ms in the Cluster's spec.config"),
        ("min.insync.replicas=2", "spec.config"),
        ("num_partitions=0", "0 is below 1"),
        ("num_partitions=1.5", "not a whole number"),
        ("fetch.max.bytes=9999999999", "above 2147483647"),
        ("auto_create_topics_enable=yes", "neither true nor false"),
        ("log_level=", "log_level: is empty; give it a value, or leave it out"),
        ("num_partitions=", "num_partitions: is empty"),
        ("flush=sync", "not one of Fsync, Replicated"),
        ("store=etcd:x", "neither sqlite:PATH nor kubernetes"),
        ("store=sqlite:", "needs a path"),
        ("lease_renew_ms=6000", "lease_duration_ms"),
        ("queued_max_request_bytes=2000000", "request_memory_bytes must be at least"),
        ("replica.fetch.wait.max.ms=30001", "leave the ISR while they wait"),
        ("replica.selector.class=a.B", "neither .*LeaderSelector nor .*RackAwareReplicaSelector"),
        ("replica.fetch.min.bytes=-1", "-1 is below 0"),
        ("nonsense", "not key=value"),
    ],
)
def test_bad_settings_are_rejected_with_the_reason(assignment: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        load_with(assignment)


def test_every_problem_is_named_at_once() -> None:
    with pytest.raises(ConfigError) as caught:
        load(None, ["num_partitions=0", "foo=1"], {"STRANDLINE_FLUSH": "x"})
    assert len(str(caught.value).splitlines()) == 3
    assert "environment: flush" in str(caught.value)


def test_the_broker_id_is_required() -> None:
    with pytest.raises(ConfigError, match="broker_id: needed"):
        load(None, ["data_dir=/d", "store=sqlite:/d/c"], {})


def test_a_file_that_is_no_mapping_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "broker.yaml"
    file.write_text("- a\n")
    with pytest.raises(ConfigError, match="key: value"):
        load(file, NEEDED, {})
    file.write_text("rack: {a: b}\n")
    with pytest.raises(ConfigError, match="not a mapping"):
        load(file, NEEDED, {})
    file.write_text("rack: [")
    with pytest.raises(ConfigError, match="is not valid YAML at column"):
        load(file, NEEDED, {})


def test_defaults_lie_within_their_own_limits_and_are_documented() -> None:
    for field in fields(BrokerConfig):
        spec = spec_of(field.metadata)
        assert spec.doc.endswith("."), field.name
        if isinstance(field.default, int) and field.name != "broker_id":
            assert spec.minimum is None or field.default >= spec.minimum, field.name
            assert spec.maximum is None or field.default <= spec.maximum, field.name


def test_the_defaults_make_limits_for_the_network() -> None:
    limits = load_with("max.connections=7").net_limits()
    assert (limits.max_connections, limits.max_frame_bytes) == (7, 100 << 20)


def test_kafka_configs_show_kafkas_names_and_defaults() -> None:
    shown = load_with("num_partitions=2").kafka_configs()
    assert shown["node.id"][0] == "3"
    partitions = "Default number of partitions of a new topic."
    assert shown["num.partitions"] == ("2", "INT", partitions, "1")
    assert shown["auto.create.topics.enable"][:2] == ("true", "BOOLEAN")
    assert shown["auto.create.topics.enable"][3] == "true"
    assert shown["queued.max.request.bytes"][1] == "LONG"
    assert shown["strandline.flush"][0] == "Fsync"


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("rack: 010", "YAML reads `rack: 010` as 8"),
        ("broker.rack: no", "YAML reads `broker.rack: no` as false"),
        ("rack: 1.10", "as 1.1;"),
        ("num_partitions: 010", "as 8;"),
        ("rack: '010'", ""),
        ("rack: 1", ""),
        ("rack: null", ""),
        ("core_dumps: no", ""),
        ("num_partitions: 3.0", ""),
    ],
)
def test_a_value_that_yaml_changes_causes_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, line: str, warning: str
) -> None:
    file = tmp_path / "broker.yaml"
    file.write_text(f"---\n{line}\n---\n")
    load(file, NEEDED, {})
    assert warning in caplog.text if warning else not caplog.text
