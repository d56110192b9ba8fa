"""Manifests are rejected as the API server would reject them, with a message that explains the fix."""

import copy
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from strandline_cluster.validation import manifests
from strandline_cluster.validation.manifests import load_path, load_text, validate
from strandline_cluster.validation.quantity import parse_quantity
from strandline_cluster.validation.schema import ManifestError

Change = Callable[[dict[str, Any]], Any]

TOPIC: dict[str, Any] = {
    "apiVersion": "strandline.io/v1alpha1",
    "kind": "Topic",
    "metadata": {"name": "orders"},
    "spec": {"clusterRef": {"name": "demo"}, "partitions": 3, "config": {"retention.ms": "1000"}},
}
CLUSTER: dict[str, Any] = {
    "apiVersion": "strandline.io/v1alpha1",
    "kind": "Cluster",
    "metadata": {"name": "demo"},
    "spec": {
        "storage": {"size": "10Gi"},
        "tiering": {"bucket": "archive"},
        "listeners": [{"name": "PLAIN", "port": 9092}, {"name": "TLS", "port": 9093}],
    },
}


def changed(base: dict[str, Any], change: Change) -> dict[str, Any]:
    result = copy.deepcopy(base)
    change(result)
    return result


def refusal(manifest: Any, old: dict[str, Any] | None = None) -> str:
    with pytest.raises(ManifestError) as caught:
        validate(manifest, old)
    return str(caught.value)


def test_defaults_are_the_ones_that_the_api_server_would_set() -> None:
    spec = validate(TOPIC)["spec"]
    assert spec == {
        "clusterRef": {"name": "demo"},
        "partitions": 3,
        "config": {"retention.ms": "1000"},
        "deletionPolicy": "Retain",
        "deletionGracePeriod": "24h",
    }
    assert validate(CLUSTER)["spec"]["listeners"][0] == {"name": "PLAIN", "port": 9092, "type": "ClusterIP"}
    assert validate({**CLUSTER, "spec": {}})["spec"]["replicas"] == 3


def test_arguments_are_left_as_they_were() -> None:
    before = copy.deepcopy(TOPIC)
    validate(TOPIC, TOPIC)
    assert before == TOPIC


def test_status_in_a_manifest_is_dropped_as_the_api_server_does() -> None:
    assert "status" not in validate({**TOPIC, "status": {"offline": 3}})


def test_a_null_with_a_default_becomes_the_default() -> None:
    assert validate(changed(TOPIC, lambda t: t["spec"].update(partitions=None)))["spec"]["partitions"] == 1


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda t: t["spec"].update(partitons=4), 'spec.partitons: unknown field (did you mean "partitions"?)'),
        (lambda t: t["spec"].update(xyz=4), "spec.xyz: unknown field; known fields: clusterRef, config"),
        (lambda t: t.update(sepc={}), 'sepc: unknown field (did you mean "spec"?)'),
        (lambda t: t["spec"]["clusterRef"].update(region="x"), "spec.clusterRef.region: unknown field"),
        (lambda t: t["spec"].update(partitions="4"), "spec.partitions: must be a whole number; remove the quotes: 4"),
        (lambda t: t["spec"].update(partitions=0), "spec.partitions: 0 is too small; use 1 or more"),
        (lambda t: t["spec"].update(partitions=10_001), "spec.partitions: 10001 is too large; use 10000 or less"),
        (lambda t: t["spec"].update(partitions=True), "spec.partitions: must be a whole number, not True"),
        (lambda t: t["spec"].update(config={"retention.ms": 0.5}), 'spec.config[retention.ms]: must be a string; put it'),
        (lambda t: t["spec"].update(config={"retention.ms": None}), "must be a string, not empty; give a value or remove"),
        (lambda t: t["spec"].update(config={"retentionMs": 5}), "(did you mean retention.ms?)"),
        (lambda t: t["spec"].update(config={"preallocate": True}), 'put it in quotes: "true"'),
        (lambda t: t["spec"].update(config=[]), "spec.config: must be a mapping, not []"),
        (lambda t: t["spec"].pop("clusterRef"), "spec: missing; add spec.clusterRef"),
        (lambda t: t.pop("spec"), "missing; add spec"),
        (lambda t: t.update(spec=None), "spec: must be a mapping, not empty"),
        (lambda t: t["spec"].update(deletionPolicy="delete"), '(did you mean "Delete"?)'),
        (lambda t: t["spec"].update(deletionGracePeriod="1 day"), "A duration such as 24h, 90m or 7d"),
        (lambda t: t["spec"].update(topicName="a b"), 'spec.topicName: "a b" does not match'),
        (lambda t: t["spec"].update(topicName=".."), "choose another name"),
        (lambda t: t["spec"].update(topicName="__consumer_offsets"), "this topic is internal"),
        (lambda t: t["spec"].update(topicName="x" * 250), "spec.topicName: is too long (250); at most 249"),
        (lambda t: t["metadata"].update(name="Orders_v1"), 'use "orders-v1" here and topicName: Orders_v1 in spec'),
        (lambda t: t["metadata"].pop("name"), "metadata.name: missing"),
        (lambda t: t["metadata"].update(lables={}), 'metadata.lables: unknown field (did you mean "labels"?)'),
        (lambda t: t["metadata"].update(labels={"a": 1}), 'metadata.labels[a]: must be a string; put it in quotes: "1"'),
        (lambda t: t["metadata"].update(labels={"a": None}), 'metadata.labels[a]: must be a string; put it in quotes: ""'),
        (lambda t: t["metadata"].update(labels={"a": True}), 'must be a string; put it in quotes: "true"'),
        (lambda t: t.update(kind="\uff34\uff4f\uff50\uff49\uff43"), 'is unknown (did you mean "Topic"?)'),
        (lambda t: t.update(kind="Topics"), 'kind: "Topics" is unknown (did you mean "Topic"?)'),
        (lambda t: t.update(kind="PartitionSet"), "kind: PartitionSet is internal to the operator"),
        (lambda t: t.update(apiVersion="strandline.io/v1"), '"strandline.io/v1" is not served; use strandline.io/v1alpha1'),
        (
            lambda t: t["spec"].update(replicas=1, config={"min.insync.replicas": "2"}),
            "min.insync.replicas is above spec.replicas",
        ),
        (lambda t: t["spec"].update(config={"min.insync.replicas": "two"}), "write a whole number"),
        (lambda t: t["spec"].update(config={"min.insync.replicas": "0"}), "Value must be at least 1"),
    ],
)  # fmt: skip
def test_one_topic_alone_is_rejected(change: Change, expected: str) -> None:
    message = refusal(changed(TOPIC, change))
    assert expected in message
    assert len(message.splitlines()) == 1, "one mistake gives one problem"


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda t: t["spec"].update(partitions=2), "partitions cannot be decreased"),
        (lambda t: t["spec"].pop("partitions"), "partitions cannot be decreased"),
        (lambda t: t["spec"]["clusterRef"].update(name="other"), "clusterRef is immutable"),
        (lambda t: t["spec"].update(topicName="other"), "spec.topicName: topicName is immutable"),
    ],
)
def test_one_topic_change_is_rejected(change: Change, expected: str) -> None:
    assert expected in refusal(changed(TOPIC, change), TOPIC)
    validate(changed(TOPIC, change))  # alone it is fine


@pytest.mark.parametrize(
    "change",
    [
        lambda t: t["spec"].update(partitions=4),
        lambda t: t["spec"].update(topicName="orders"),
        lambda t: t["spec"].update(
            config={"retention.ms": 604800000, "segment.ms": 6.048e08, "flush.ms": "7d"}
        ),
        lambda t: t["spec"].update(replicas=3, config={"min.insync.replicas": "2"}),
        lambda t: t["spec"].update(config={"min.insync.replicas": "2"}),
        lambda t: t["spec"].update(config={"remote.storage.enable": "true"}),
        lambda t: t["spec"].update(config={"remote.storage.enable": "false", "cleanup.policy": "compact"}),
        lambda t: t["spec"].update(config={"remote.storage.enable": "true", "cleanup.policy": "compact"}),
        lambda t: t["spec"].update(deletionPolicy="Delete", deletionGracePeriod="1h30m"),
    ],
)
def test_a_good_topic_change_is_accepted(change: Change) -> None:
    validate(changed(TOPIC, change), TOPIC)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda c: c["spec"]["storage"].update(size="9Gi"), "spec.storage.size: a volume cannot shrink"),
        (lambda c: c["spec"]["storage"].update(size="10G"), "a volume cannot shrink"),
        (
            lambda c: c["spec"]["storage"].update(className="fast"),
            "className cannot be added or removed later",
        ),
        (lambda c: c["spec"].pop("tiering"), "tiering cannot be removed"),
        (lambda c: c["spec"]["tiering"].update(bucket="other"), "bucket is immutable"),
        (lambda c: c["spec"]["tiering"].update(prefix="p"), "spec.tiering.prefix: prefix is immutable"),
        (lambda c: c["spec"]["listeners"][0].update(port=9093), "two listeners have the same port"),
        (
            lambda c: c["spec"].update(config={"min.insync.replicas": "4"}),
            "lower min.insync.replicas or raise replicas",
        ),
    ],
)
def test_one_cluster_change_is_rejected(change: Change, expected: str) -> None:
    assert expected in refusal(changed(CLUSTER, change), CLUSTER)


@pytest.mark.parametrize(
    "change",
    [
        lambda c: c["spec"]["storage"].update(size="10240Mi"),
        lambda c: c["spec"]["storage"].update(size="1Ti"),
        lambda c: c["spec"].update(replicas=5),
        lambda c: c["spec"]["listeners"].reverse(),
    ],
)
def test_a_good_cluster_change_is_accepted(change: Change) -> None:
    validate(changed(CLUSTER, change), CLUSTER)


def test_two_listeners_of_one_name_are_rejected() -> None:
    both = changed(CLUSTER, lambda c: c["spec"]["listeners"][1].update(name="PLAIN"))
    assert "spec.listeners[1]: another item has the same name" in refusal(both)


def test_every_problem_is_reported_at_once() -> None:
    message = refusal(changed(TOPIC, lambda t: t["spec"].update(partitions=0, replicas=0, nope=1)))
    assert len(message.splitlines()) == 3


@pytest.mark.parametrize(
    "manifest", [None, [], "text", 5, {}, {"kind": "Topic"}, {"kind": ["Topic"], "metadata": 3}]
)
def test_a_non_object_is_rejected_without_a_crash(manifest: Any) -> None:
    assert refusal(manifest)


def test_a_key_that_appears_twice_is_rejected() -> None:
    found = load_text("a: 1\nb: 2\na: 3\n", "topics.yaml")
    assert 'topics.yaml: line 3 has the key "a" a second time; the first is on line 1' in str(
        found.problems[0]
    )


def test_other_peoples_objects_are_left_alone() -> None:
    found = load_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}\n", "f.yaml")
    assert (found.documents, found.problems) == ([], [])
    assert found.foreign == ["f.yaml: ConfigMap (v1) is not a strandline.io object"]


def test_a_directory_scan_reports_valid_and_invalid_documents(tmp_path: Path) -> None:
    good = "apiVersion: strandline.io/v1alpha1\nkind: Topic\nmetadata: {name: %s}\nspec: {clusterRef: {name: demo}}\n"
    (tmp_path / "a.yaml").write_text(good % "one" + "---\n" + good % "two")
    (tmp_path / "b.yaml").write_text(good % "one")
    (tmp_path / "c.json").write_text('{"apiVersion": "strandline.io/v1alpha1", "kind": "Topik"}')
    (tmp_path / ".hidden.yaml").write_text("nonsense")
    (tmp_path / "notes.txt").write_text("nonsense")
    found = load_path(tmp_path)
    assert [str(document.key) for document in found.documents] == ["Topic one", "Topic two"]
    assert found.bad_files == {"b.yaml", "c.json"}
    assert "b.yaml: Topic one: is declared in a.yaml too; keep one of them" in map(str, found.problems)


GOOD = "apiVersion: strandline.io/v1alpha1\nkind: Topic\nmetadata:\n  name: %s\nspec:\n  clusterRef: {name: demo}\n"


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("one", "2024", "line 4: Topic 2024: metadata.name: is not text but the number 2024; put it in quotes"),
        ("one", "yes", "line 4: Topic True: metadata.name: is not text but true (as yes, no, on and off are, too)"),
        ("one", "'one\u200b'", 'line 4: Topic one\\u200b: metadata.name: "one\\u200b" is not a Kubernetes name'),
        ("one", "User_events", 'line 4: Topic User_events: metadata.name: "User_events" is not a Kubernetes name'),
        ("one", "", "line 4: Topic (unnamed): metadata.name: missing"),
        ("apiVersion: strandline.io/v1alpha1\n", "", "line 1: Topic one: apiVersion: missing; add apiVersion: strandline"),
        ("strandline.io/", "", 'line 1: Topic one: apiVersion: "v1alpha1" is not served'),
        ("strandline.io/", "strandlin.io/", 'line 1: Topic one: apiVersion: "strandlin.io/v1alpha1" is not served'),
        ("kind: Topic\n", "", "line 1: object one: kind: missing; add kind: Cluster, Topic, User, Rebalance, Mirror or"),
        ("{name: demo}\n", "{name: demo}\n  partitions: x\n", "line 7: Topic one: spec.partitions: must be a whole number"),
        ("{name: demo}\n", "{name: demo}\n  partitons: 1\n", "line 7: Topic one: spec.partitons: unknown field"),
        ("  name: one", "\tname: one", "line 4 is indented with a tab"),
    ],
)  # fmt: skip
def test_a_problem_names_its_line(tmp_path: Path, old: str, new: str, expected: str) -> None:
    file = tmp_path / "a.yaml"
    text = GOOD % "one"
    assert old in text
    file.write_text(text.replace(old, new), encoding="utf-8")
    (problem,) = load_path(file).problems
    assert str(problem).startswith(f"{file}: {expected}")
    assert load_path(tmp_path).problems, "in a folder, too"


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("User__events..v1", 'use "user-events-v1" here and topicName: User__events..v1 in spec'),
        ("Bestellungen für", ""),
    ],
)
def test_only_names_that_kafka_takes_are_advised_as_topic_names(name: str, advice: str) -> None:
    message = refusal(changed(TOPIC, lambda t: t["metadata"].update(name=name)))
    assert advice in message
    assert ("topicName" in message) == bool(advice)


def test_a_non_manifest_is_skipped_in_a_directory_and_rejected_if_named(tmp_path: Path) -> None:
    (tmp_path / "a.YAML").write_text(GOOD % "one")
    others = {
        "docker-compose.yml": "services:\n  kafka: {image: x}\n",
        "values.yaml": "replicas: 3\n",
        "template.yaml": "{{- if .Values.x }}\nkind: Secret\n{{- end }}\n",
        "package.json": '{"name": "x"}',
        "tsconfig.json": '{\n  // comments\n  "a": 1,\n}',
        "list.yaml": "- a\n",
        "latin.yaml": "name: caf\udce9\n",
    }
    for name, text in others.items():
        (tmp_path / name).write_text(text, errors="surrogateescape")
    (tmp_path / "data.json").write_text(f'["{"x" * 2**20}"]')
    found = load_path(tmp_path)
    assert found.problems == []
    assert [str(document.key) for document in found.documents] == ["Topic one"]
    assert {line.partition(":")[0] for line in found.foreign} == {*others, "data.json"}
    assert all(load_path(tmp_path / name).problems for name in others)


def test_links_are_followed_and_nothing_is_read_twice(tmp_path: Path) -> None:
    folder, elsewhere = tmp_path / "m", tmp_path / "elsewhere"
    (folder / "deep").mkdir(parents=True)
    elsewhere.mkdir()
    (folder / "deep" / "a.yaml").write_text(GOOD % "a")
    (elsewhere / "b.yml").write_text(GOOD % "b")
    (folder / "deep" / "up").symlink_to(folder)
    (folder / "also").symlink_to(folder / "deep")
    (folder / "far").symlink_to(elsewhere)
    (folder / "again.yaml").symlink_to(elsewhere / "b.yml")
    (folder / "itself").symlink_to(folder / "itself")
    found = load_path(folder)
    assert found.problems == []
    assert sorted(document.key.path for document in found.documents) == ["a", "b"]
    assert "deep/a.yaml" in {document.file for document in found.documents}
    (folder / "gone.yaml").symlink_to(tmp_path / "nowhere")
    assert "gone.yaml: cannot be read: No such file" in str(load_path(folder).problems[0]), (
        "it might hold anything"
    )


def test_too_many_manifests_are_rejected_before_one_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert manifests.MAX_FILES >= 50_000
    monkeypatch.setattr(manifests, "MAX_FILES", 2)
    monkeypatch.setattr(manifests, "load_text", None)
    for name in "abcd":
        (tmp_path / f"{name}.yaml").write_text("x")
    assert "contains more than 2 manifests" in str(load_path(tmp_path).problems[0])


def test_only_changed_files_are_read_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "a.yaml").write_text(GOOD % "a")
    known: manifests.FileCache = {}
    before = load_path(tmp_path, known).documents
    (tmp_path / "b.yaml").write_text(GOOD % "b")
    read: list[str] = []
    load = manifests.load_text
    monkeypatch.setattr(
        manifests, "load_text", lambda data, file, **how: read.append(file) or load(data, file, **how)
    )
    assert [document.key.path for document in load_path(tmp_path, known).documents] == ["a", "b"]
    assert read == ["b.yaml"]
    assert before == load_path(tmp_path, known).documents[:1]


def test_a_list_object_holds_several() -> None:
    items = [{**TOPIC, "metadata": {"name": name}} for name in ("a", "b")]
    found = load_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}), "l.json")
    assert [document.key.path for document in found.documents] == ["a", "b"]


@pytest.mark.parametrize(
    ("text", "value"),
    [("1Ki", 1024), ("1k", 1000), ("1.5Gi", 1610612736), ("2e3", 2000), ("1500m", 1.5), ("0", 0)],
)
def test_quantities(text: str, value: float) -> None:
    assert parse_quantity(text) == value


@pytest.mark.parametrize("text", ["", "Gi", "1 Gi", "1KB", "0x10", "1GiB"])
def test_bad_quantities(text: str) -> None:
    with pytest.raises(ValueError, match="not a quantity"):
        parse_quantity(text)
