"""The broker and pod settings that a Cluster may and may not choose."""

from dataclasses import fields

import pytest
import yaml
from tests.harness.operator.kubernetes.builders import blueprint_of_spec

from strandline_broker.config.broker import BrokerConfig
from strandline_operator.clusters.resource_problems import outside_problems
from strandline_operator.kubernetes.chosen_settings import OPERATOR_SETTINGS, chosen_settings
from strandline_operator.kubernetes.objects import config_map, pod_template


def test_brokers_get_the_settings_in_every_spelling() -> None:
    spec = {
        "brokerConfig": {"max.connections": "20000", "tiering_uploads_max": 8, "log.cleaner.backoff.ms": "1m"}
    }
    blueprint = blueprint_of_spec(spec)
    given = yaml.safe_load(config_map(blueprint)["data"]["broker.yaml"])
    assert (given["max_connections"], given["tiering_uploads_max"]) == (20_000, 8)
    assert given["log_cleaner_backoff_ms"] == 60_000
    plain = blueprint_of_spec({})
    assert pod_template(blueprint) != pod_template(plain), "a change restarts the brokers"
    assert not list(outside_problems(blueprint, ()))


def test_invalid_broker_settings_are_omitted_and_reported() -> None:
    wrong = {
        "data_dir": "/tmp/x",
        "flush": "Replicated",
        "listeners": "PLAINTEXT://:1",
        "max_conections": 5,
        "max_connections_per_ip": "many",
        "retention.ms": "1d",
    }
    settings, problems = chosen_settings({"brokerConfig": {**wrong, "log_level": "debug"}})
    assert settings == {"log_level": "DEBUG"}
    assert len(problems) == len(wrong)
    assert "spec.flush" in problems[1]
    assert "max_connections" in problems[3]
    assert "spec.config" in problems[5]
    (problem,) = outside_problems(blueprint_of_spec({"brokerConfig": wrong}), ())
    assert problem.effect.is_stalled
    assert not problem.effect.is_unready, "brokers run as before"


def test_brokers_get_the_settings_of_tails() -> None:
    spec = {"brokerConfig": {"tiering_tail_interval_ms": "10s", "tiering_tail_span_ms": "1h"}}
    assert chosen_settings(spec) == (
        {"tiering_tail_interval_ms": 10_000, "tiering_tail_span_ms": 3_600_000},
        (),
    )


@pytest.mark.parametrize(
    ("interval_ms", "point_interval_ms", "advice"),
    [(10, 300_000, "10 is below 1000"), (10_000, 0, "remove one of the two settings")],
)
def test_a_tail_interval_that_would_stop_the_brokers_is_omitted(
    interval_ms, point_interval_ms, advice
) -> None:
    others = {"tiering_restore_point_interval_ms": point_interval_ms}
    settings, (problem,) = chosen_settings(
        {"brokerConfig": {"tiering_tail_interval_ms": interval_ms, **others}}
    )
    assert settings == others
    assert advice in problem


def test_the_operator_decides_about_files_and_listeners() -> None:
    words = ("_file_", "data_dir", "directory", "listener", "_store", "http_")
    for entry in fields(BrokerConfig):
        if any(word in f"_{entry.name}_" for word in words):
            assert entry.name in OPERATOR_SETTINGS, entry.name
    assert {entry.name for entry in fields(BrokerConfig)} >= OPERATOR_SETTINGS


def test_pod_settings_apply_but_the_operator_labels_stay() -> None:
    pod = {
        "resources": {"requests": {"cpu": 2, "memory": "4Gi"}},
        "nodeSelector": {"pool": "kafka"},
        "tolerations": [{"key": "kafka", "operator": "Exists"}],
        "priorityClassName": "high",
        "labels": {"team": "shop", "strandline.io/cluster": "other"},
        "annotations": {"sidecar.istio.io/inject": "false"},
    }
    template = pod_template(blueprint_of_spec({"pod": pod}))
    spec = template["spec"]
    assert spec["containers"][0]["resources"] == pod["resources"]
    assert {name: spec[name] for name in ("nodeSelector", "tolerations", "priorityClassName")} == {
        name: pod[name] for name in ("nodeSelector", "tolerations", "priorityClassName")
    }
    assert template["metadata"]["labels"]["team"] == "shop"
    assert template["metadata"]["labels"]["strandline.io/cluster"] == "demo"
    assert template["metadata"]["annotations"]["sidecar.istio.io/inject"] == "false"
