from dataclasses import replace
from typing import Any
from uuid import UUID

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness.search import examples
from tests.harness.tiered.manifest_support import TOPIC_ID
from tests.harness.tiered.samples import MANIFEST, TOMBSTONE, TOPIC, golden

from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion, seal
from strandline_tiered.formats.keys import (
    MAX_EPOCH,
    MAX_SEQUENCE,
    ClaimName,
    ManifestName,
    SegmentName,
    TopicManifestName,
    parse_key,
)
from strandline_tiered.formats.topic_manifest import (
    MAGIC,
    TopicManifest,
    decode_topic_manifest,
    encode_topic_manifest,
    final_tombstone,
    same_definition,
    swept,
)

MANIFESTS = st.builds(
    TopicManifest,
    topic=st.text("abc._-", min_size=1, max_size=20),
    topic_id=st.uuids(),
    name=st.builds(TopicManifestName, st.integers(0, MAX_EPOCH), st.integers(0, MAX_SEQUENCE)),
    topic_epoch=st.integers(0, 1 << 60),
    partitions=st.integers(1, 1 << 20),
    replicas=st.integers(1, 10),
    config=st.dictionaries(st.text(max_size=10), st.text(max_size=10), max_size=4),
    deleted_at_ms=st.none() | st.integers(0, 1 << 50),
    written_at_ms=st.integers(0, 1 << 50),
    owner=st.sampled_from(["", "shop"]),
)


def test_the_bytes_never_change() -> None:
    assert encode_topic_manifest(TOMBSTONE) == golden("topic-manifest-v1.hex")
    assert decode_topic_manifest(golden("topic-manifest-v1.hex")) == TOMBSTONE


@examples(60)
@given(MANIFESTS)
def test_topic_manifests_round_trip(manifest: TopicManifest) -> None:
    data = encode_topic_manifest(manifest)
    assert decode_topic_manifest(data) == manifest
    assert encode_topic_manifest(decode_topic_manifest(data)) == data


@examples(60)
@given(st.data())
def test_any_changed_byte_is_noticed(data: st.DataObject) -> None:
    damaged = bytearray(encode_topic_manifest(MANIFEST))
    damaged[data.draw(st.integers(0, len(damaged) - 1))] ^= data.draw(st.integers(1, 255))
    with pytest.raises(FormatError):
        decode_topic_manifest(bytes(damaged))


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"partitions": 0}, "not an integer of at least 1"),
        ({"partitions": True}, "not an integer"),
        ({"partitions": "12"}, "not an integer"),
        ({"partitions": 1 << 40}, "out of range"),
        ({"sequence": -1}, "not an integer of at least 0"),
        ({"leaderEpoch": 1 << 31}, "out of range"),
        ({"topicId": TOPIC_ID.hex}, "not a UUID"),
        ({"topicId": 5}, "not a string"),
        ({"config": []}, "not an object"),
        ({"config": {"a": 1}}, "not a string"),
        ({"deletedAtMs": "now"}, "not an integer"),
        ({"topic": None}, "not a string"),
        ({"more": 1}, "unknown fields more"),
    ],
    ids=str,
)
def test_fields_that_cannot_be_are_rejected(change: dict[str, object], problem: str) -> None:
    fields = orjson.loads(encode_topic_manifest(MANIFEST)[16:])
    with pytest.raises(FormatError, match=problem):
        decode_topic_manifest(seal(MAGIC, 1, orjson.dumps(fields | change)))
    for name in change:
        fields.pop(name, None)
    if "more" not in change:
        with pytest.raises(FormatError, match="no field"):
            decode_topic_manifest(seal(MAGIC, 1, orjson.dumps(fields)))


@pytest.mark.parametrize("body", [b"", b"[]", b"{", b"{}", b"\xff"])
def test_bodies_that_are_no_objects_are_rejected(body: bytes) -> None:
    with pytest.raises(FormatError):
        decode_topic_manifest(seal(MAGIC, 1, body))


def test_a_later_version_is_rejected() -> None:
    with pytest.raises(UnsupportedVersion, match="SLTM of version 3"):
        decode_topic_manifest(seal(MAGIC, 3, b"{}"))


def test_writer_specific_fields_do_not_change_the_definition() -> None:
    later = replace(MANIFEST, name=TopicManifestName(9, 9), topic_epoch=12, written_at_ms=1)
    assert same_definition(later, MANIFEST)
    changes: list[dict[str, Any]] = [
        {"partitions": 13},
        {"replicas": 1},
        {"config": {}},
        {"deleted_at_ms": 5},
        {"topic_id": UUID(int=9)},
        {"topic": "other"},
    ]
    for change in changes:
        assert not same_definition(replace(later, **change), MANIFEST)


def test_a_final_tombstone_sorts_after_every_manifest() -> None:
    final = final_tombstone(TOPIC)
    assert final.deleted_at_ms is not None
    assert final.name >= TopicManifestName(MAX_EPOCH, MAX_SEQUENCE)
    key = TOPIC.key(final.name)
    assert parse_key(key) == (TOPIC, None, final.name)
    assert decode_topic_manifest(encode_topic_manifest(final)) == final
    assert all(key > TOPIC.key(name) for name in (MANIFEST.name, TopicManifestName(MAX_EPOCH, 5)))


def test_a_sweep_leaves_the_final_tombstone_and_what_is_not_ours() -> None:
    partition = TOPIC.partition(0)
    ours = [
        TOPIC.key(MANIFEST.name),
        TOPIC.key(TOMBSTONE.name),
        partition.key(ManifestName(4, 1)),
        partition.key(ClaimName(4)),
        partition.key(SegmentName(0, 4, UUID(int=1))),
        TOPIC.partition(11).key(SegmentName(5, 3, UUID(int=2))),
    ]
    others = [
        TOPIC.key(final_tombstone(TOPIC).name),
        TOPIC.prefix + "readme.txt",
        TOPIC._replace(topic_id=UUID(int=8)).key(MANIFEST.name),
        TOPIC._replace(topic="order").partition(0).key(ClaimName(4)),
    ]
    assert swept(TOPIC, [*ours, *others]) == ours
