"""Compares the objects of sample Clusters with golden files.

`STRANDLINE_REWRITE_GOLDEN=1` regenerates the files. Review the diff afterwards.
"""

import os
from pathlib import Path

import pytest
import yaml
from tests.harness.operator.kubernetes.builders import blueprint_of_spec, broker_config, named
from tests.harness.operator.kubernetes.golden_cases import CASES

from strandline_broker.config.broker import load
from strandline_operator.kubernetes.objects import children

GOLDEN = Path(__file__).with_name("golden")


@pytest.mark.parametrize("name", CASES)
def test_the_objects_are_as_they_were(name: str) -> None:
    spec, settings = CASES[name]
    text = yaml.safe_dump_all(
        children(blueprint_of_spec(spec, settings=settings)), sort_keys=False, width=120
    )
    path = GOLDEN / f"{name}.yaml"
    if os.environ.get("STRANDLINE_REWRITE_GOLDEN"):
        path.write_text(text, encoding="utf-8")
    assert text == path.read_text(encoding="utf-8")


@pytest.mark.parametrize("name", CASES)
def test_a_broker_understands_its_configuration(name: str, tmp_path: Path) -> None:
    spec, settings = CASES[name]
    objects = children(blueprint_of_spec(spec, settings=settings))
    file = tmp_path / "broker.yaml"
    file.write_text(broker_config(objects)["data"]["broker.yaml"])
    pod = named(objects, "StatefulSet", "demo-broker")["spec"]["template"]["spec"]
    environment = {"POD_NAME": "demo-broker-1", "STRANDLINE_BROKER_ID": "1"}
    for variable in pod["containers"][0]["env"]:
        text = variable.get("value")
        if text is not None:
            for key, value in {**environment}.items():
                text = text.replace(f"$({key})", value)
            environment[variable["name"]] = text
    config = load(file, (), environment)
    assert (config.broker_id, config.cluster_name, config.namespace) == (1, "demo", "shop")
    assert config.store == "kubernetes"
    shown = {one.name: (one.advertised_host, one.advertised_port) for one in config.resolve_listeners()}
    own = "demo-broker-1.demo-brokers.shop.svc.cluster.local"
    listener, port = ("CLIENTS", 9093) if name == "replicated" else ("PLAIN", 9092)
    assert shown[listener] == (own, port)
    assert shown["INTER-BROKER"] == (own, 9091)
    if name == "everything":
        assert shown["WORLD_1"] == ("b1.example.org", 9095)
        secure = next(one for one in config.resolve_listeners() if one.name == "SECURE")
        mounts = {mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]}
        assert secure.tls
        assert secure.certificate_file == "/etc/strandline/tls/secure/tls.crt"
        assert "/etc/strandline/tls/secure" in mounts
