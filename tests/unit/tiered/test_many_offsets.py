"""Readers decode the offsets of all groups only where they need them, and hold them compactly."""

import pytest
from tests.harness.tiered.bucket_support import OLD, ORDERS
from tests.harness.tiered.built_tails import BuiltSource
from tests.virtual.memory_store import MemoryStore

from strandline_tiered.formats import restore_point
from strandline_tiered.formats.offsets_snapshot import decode_offsets, encode_offsets
from strandline_tiered.reading.verify import Finding, PointCheck, Verifier


async def source_with_groups() -> BuiltSource:
    source = BuiltSource(MemoryStore())
    (log,) = await source.create(ORDERS)
    log.append()
    for group in ("billing", "shipping"):
        await source.commit(group, log, 1)
    return source


async def test_a_broker_checks_its_point_without_decoding_the_offsets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The check runs on the broker's event loop, and a point has the offsets of the whole cluster."""
    source = await source_with_groups()
    point = await source.point()
    decoded = []
    monkeypatch.setattr(
        restore_point, "decode_offsets", lambda data: decoded.append(data) or decode_offsets(data)
    )
    findings: list[Finding] = []
    assert await Verifier(source.store, findings.append).check_point(OLD) == PointCheck(point.name)
    assert (findings, decoded) == ([], [])
    await Verifier(source.store, findings.append).run()
    assert len(decoded) == 1, "`tier verify` does decode them"


async def test_that_check_still_finds_a_flipped_bit_in_the_offsets() -> None:
    source = await source_with_groups()
    key = (await source.point()).name.part_key(OLD, 0)
    assert b"billing" in source.store.objects[key]
    source.store.objects[key] = source.store.objects[key].replace(b"billing", b"cilling")
    findings: list[Finding] = []
    await Verifier(source.store, findings.append).check_point(OLD)
    assert [finding.is_damage for finding in findings] == [True]


async def test_the_groups_of_a_snapshot_share_their_partitions_and_topic_ids() -> None:
    snapshot = await (await source_with_groups()).upload_offsets()
    decoded = decode_offsets(encode_offsets(snapshot))
    assert decoded == snapshot
    ((first_key, first),), ((second_key, second),) = (offsets.items() for offsets in decoded.groups.values())
    assert first_key is second_key
    assert first.topic_id is second.topic_id
