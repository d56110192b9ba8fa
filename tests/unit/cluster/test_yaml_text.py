"""YAML from editors, web pages and shells parses like the clean file, or fails with the line and the cause."""

import codecs
import json
from typing import Any

import pytest
import yaml

from strandline_cluster.validation.manifests import load_text
from strandline_cluster.validation.yaml_text import ManifestLimits, TextError, decode, load_documents

TOPIC = "apiVersion: strandline.io/v1alpha1\nkind: Topic\nmetadata:\n  name: orders\nspec: {clusterRef: {name: demo}}\n"
CLEAN = [
    {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Topic",
        "metadata": {"name": "orders"},
        "spec": {"clusterRef": {"name": "demo"}},
    }
]


def read(data: str | bytes) -> list[Any]:
    return load_documents(decode(data.encode() if isinstance(data, str) else data))


def refusal(data: str | bytes) -> str:
    with pytest.raises(TextError) as refused:
        read(data)
    return str(refused.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_endings_do_not_change_the_result(encoding: str, line_end: str) -> None:
    assert read(TOPIC.replace("\n", line_end).encode(encoding)) == CLEAN


def test_joined_files_have_the_marks_of_all() -> None:
    one = codecs.BOM_UTF8 + TOPIC.encode()
    assert read(one + b"---\n" + one) == CLEAN * 2


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (TOPIC.replace("  name", "\tname"), "line 4 is indented with a tab"),
        (TOPIC.replace("kind: ", "kind:\u00a0"), "line 2 has a no-break space (U+00A0)"),
        (TOPIC.replace("apiVersion: ", "apiVersion:\u00a0"), "line 1 has a no-break space"),
        (TOPIC.replace("  name", "\u00a0\u00a0name"), "line 4 has a no-break space"),
        (TOPIC.replace("orders", "orders\u200b"), "line 4 has a zero width space (U+200B)"),
        (f"```yaml\n{TOPIC}```\n", "line 1 is not valid YAML at column 1: found character that cannot start"),
        (f"{TOPIC}```\n", "line 6 is not valid YAML at column 1: found character that cannot start"),
        (f"\n# café\n{TOPIC}".encode("latin-1"), "line 2 has a byte that is not UTF-8"),
        (codecs.BOM_UTF8 + b"a:\n\xe9", "line 2 has a byte that is not UTF-8; save the file as UTF-8"),
        ("a:\n".encode("utf-16") + b"x", "line 2 has a byte that is not UTF-16; save the file as UTF-8"),
        (
            TOPIC.replace("orders", "{{ .Release.Name }}"),
            "line 4 is not valid YAML at column 10: found unhashable key",
        ),
        (f"<<<<<<< HEAD\n{TOPIC}", "line 2 is not valid YAML at column 11: mapping values are not allowed"),
        (TOPIC.replace("kind: ", "kind:"), "could not find expected ':', in the part that begins on line 2"),
        (
            TOPIC.replace("orders", "a: b"),
            "line 4 is not valid YAML at column 10: mapping values are not allowed",
        ),
        (TOPIC.replace("spec", " spec"), "line 5 is not valid YAML at column 2: did not find expected key"),
        (TOPIC.replace("orders", "'orders"), "unexpected end of stream, in the part that begins on line 4"),
        (TOPIC.replace("}}", "}"), "did not find expected ',' or '}', in the part that begins on line 5"),
        (
            TOPIC.replace("orders", "@orders"),
            "line 4 is not valid YAML at column 9: found character that cannot start",
        ),
        (TOPIC.replace("orders", "or\x07ders"), "line 4 has a control character"),
        (f"{TOPIC}kind: Cluster\n", 'line 6 has the key "kind" a second time; the first is on line 2'),
        ('{"a": 1, "a": 2}', 'the key "a" twice'),
        ('{"a": [1, 2}', "line 1"),
    ],
)
def test_errors_name_their_line(text: str | bytes, why: str) -> None:
    assert why in refusal(text)


@pytest.mark.parametrize(
    "value", ["!hunter2", "!!hunter2", "*hunter2", "@hunter2", '"\\hunter2"', "!!int hunter2"]
)
def test_no_error_quotes_a_value(value: str) -> None:
    assert "unter2" not in refusal(f"password: {value}\n")


def test_a_syntax_error_in_a_secret_file_has_only_its_position() -> None:
    with pytest.raises(TextError, match=r"^line 1 is not valid YAML at column 11$"):
        load_documents("password: @hunter2\n", quote=False)


def test_odd_characters_inside_a_text_are_the_users_own() -> None:
    text = 'a: "Attention\u00a0: \u00a0"\nb: x\u00a0y\nc: |\n  ```\n  \td:\u00a0e\n'
    assert read(text) == [{"a": "Attention\u00a0: \u00a0", "b": "x\u00a0y", "c": "```\n\td:\u00a0e\n"}]


def test_values_are_what_kubectl_makes_of_them() -> None:
    assert read("a: 2024-01-01\nb: 2024-13-45\nc: 12:30\nd: yes\ne: 7\n") == [
        {"a": "2024-01-01", "b": "2024-13-45", "c": "12:30", "d": True, "e": 7}
    ]
    assert read('{\n\t"a": "\\ud83d\\ude00 \\/"\n}\n{"b": 1}') == [{"a": "\U0001f600 /"}, {"b": 1}]


def test_a_small_text_cannot_become_huge() -> None:
    laughs = ["a: &a [x, x, x, x, x, x, x, x, x, x]"]
    laughs += [
        f"{c}: &{c} [{', '.join([f'*{b}'] * 10)}]" for b, c in zip("abcdefgh", "bcdefghi", strict=True)
    ]
    assert "aliases that expand to too many values" in refusal("\n".join(laughs))
    assert "a recursive alias" in refusal("&a [*a]")
    assert read("a: &a {x: 1}\nb: {<<: *a, y: 2}\n") == [{"a": {"x": 1}, "b": {"x": 1, "y": 2}}]
    for deep in ("[" * 100_000, "- " * 5_000, "[" * 50_000 + "]" * 50_000):
        assert "nested more than 100 deep" in refusal(deep)


@pytest.mark.parametrize(
    "dump", [yaml.safe_dump_all, lambda documents: "\n".join(map(json.dumps, documents))]
)
@pytest.mark.parametrize(
    ("documents", "why"),
    [
        ([[1] * 9] * 4, None),
        ([{"items": [[1] * 9 for _ in range(3)], "kind": "List"}], None),
        ([[1] * 10], "10 keys and values"),
        ([{"data": [[1] * 4, [2] * 4]}], "10 keys and values"),
        ([{"items": [[1] * 10]}], "10 keys and values"),
        ([{"a": 1}] * 5, "4 manifests"),
        ([{"items": [1] * 4}], "4 manifests"),
    ],
)
def test_limits_apply_to_each_document_and_each_item(
    dump: Any, documents: list[Any], why: str | None
) -> None:
    limits = ManifestLimits(objects=4, nodes_per_object=10)
    if why is None:
        assert load_documents(dump(documents), limits=limits) == documents
    else:
        with pytest.raises(TextError, match=f"exceeds the limit of {why}"):
            load_documents(dump(documents), limits=limits)


def test_a_data_file_is_rejected_before_its_end_is_read() -> None:
    (problem,) = load_text("- 1\n" * 100_000 + "]", "data.yaml").problems
    assert problem.message.startswith("line 100000 exceeds the limit of 100,000 keys and values")
