"""`strandline tier ls`, `verify` and `scrub` on a directory, as a person runs them."""

import asyncio
import json
from pathlib import Path
from uuid import UUID

import pytest
from click.testing import CliRunner, Result
from tests.harness.tiered.bucket_support import (
    OFFSETS,
    OLD,
    ORDERS,
    put_offsets,
    put_partition,
    put_topic,
    segment,
)
from tests.harness.tiered.stored_tails import name_of, piece, put_point, put_tail, time_of

from strandline_cli.main import main
from strandline_tiered.formats.keys import TopicKeys
from strandline_tiered.formats.topic_manifest import final_tombstone
from strandline_tiered.protocol.newest_objects import write_topic_manifest
from strandline_tiered.stores.directory_store import DirectoryStore

KEYS = ORDERS.partition(0)


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    async def fill() -> None:
        store = DirectoryStore(tmp_path / "bucket")
        await put_partition(store, KEYS, (0, 20, 60), high_watermark=71, claims=(4, 5))
        await put_topic(store, ORDERS, 2, config={"retention.ms": "-1"})
        await put_offsets(store, 3, {"readers": {("orders", 0): 12}})
        await put_topic(store, OFFSETS, 50, deleted_at_ms=1_700_000_000_000)

    asyncio.run(fill())
    return tmp_path / "bucket"


def tier(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["tier", *arguments])


def test_ls_shows_clusters_topics_and_partitions(bucket: Path) -> None:
    result = tier("ls", "--bucket", str(bucket))
    assert result.exit_code == 0, result.output
    lines = result.output.splitlines()
    assert lines[0] == f"cluster {OLD}"
    assert f"topic __consumer_offsets ({OFFSETS.topic_id}): deleted at 2023-11-14T22:13:20Z" in lines
    assert "group offsets of partitions 3" in lines
    at = lines.index(
        f"topic orders ({ORDERS.topic_id}): 2 partitions, 3 replicas, settings stored at 2023-11-14T22:30:00Z"
    )
    assert lines[at + 1].split() == [
        "PARTITION", "START", "END", "HIGH-WATERMARK", "SEGMENTS", "BYTES", "NEWEST", "WRITTEN", "MANIFEST",
        "LEADER-EPOCHS",
    ]  # fmt: skip
    row = lines[at + 2].split()
    assert row[:5] == ["0", "0", "60", "71", "2"]
    assert row[-4:] == ["2023-11-14T22:13:20Z", "2023-11-14T22:30:00Z", "0000000004-0000000001", "4,5"]
    assert tier("ls", "--data-dir", str(bucket.parent)).output == result.output
    assert tier("ls", "--dir", str(bucket.parent), "--bucket", f"dir:{bucket}").output == result.output


def test_ls_as_json(bucket: Path) -> None:
    result = tier("ls", "--bucket", str(bucket), "--cluster", str(OLD), "--topic", "orders", "--json")
    (cluster,) = json.loads(result.output)["clusters"]
    (topic,) = cluster["topics"]
    assert (cluster["clusterId"], topic["topic"], topic["topicId"]) == (
        str(OLD),
        "orders",
        str(ORDERS.topic_id),
    )
    assert topic["manifest"]["config"] == {"retention.ms": "-1"}
    (partition,) = topic["partitions"]
    assert {
        key: partition[key] for key in ("startOffset", "endOffset", "highWatermark", "segments", "claims")
    } == {
        "startOffset": 0,
        "endOffset": 60,
        "highWatermark": 71,
        "segments": 2,
        "claims": [4, 5],
    }
    assert partition["objects"] == 5


def test_ls_says_what_cannot_be_read_and_when_nothing_is_there(bucket: Path, tmp_path: Path) -> None:
    next(bucket.glob("*/topics/orders-*/0/manifests/*.manifest")).write_bytes(b"broken")
    result = tier("ls", "--bucket", str(bucket))
    assert result.exit_code == 0
    assert "0000000004-0000000001.manifest cannot be read: 6 bytes are too few for SLMF" in result.output
    assert (
        "the bucket contains no Strandline data"
        in tier("ls", "--bucket", str(bucket), "--topic", "nothing").output
    )
    missing = tier("ls", "--bucket", str(tmp_path / "nowhere"))
    assert (missing.exit_code, "there is no bucket in" in missing.output) == (1, True)


def test_verify_names_damage_and_exits_with_1(bucket: Path) -> None:
    result = tier("verify", "--bucket", str(bucket))
    assert result.exit_code == 0, result.output
    assert "1 partition manifest, 0 pages, 2 segments, 1 snapshot of group offsets" in result.output
    file = next(bucket.glob("*/topics/orders-*/0/00000000000000000020-*.seg"))
    file.write_bytes(file.read_bytes()[:-10])
    result = tier("verify", "--bucket", str(bucket), "--deep")
    assert result.exit_code == 1
    assert (
        f"DAMAGE {file.relative_to(bucket)}: damaged segment, offsets 20 to 59 cannot be read"
        in result.output
    )
    assert result.output.splitlines()[-1].endswith("1 damaged")
    lines = [
        json.loads(line) for line in tier("verify", "--bucket", str(bucket), "--json").output.splitlines()
    ]
    assert [line["is_damage"] for line in lines[:-1]].count(True) == 1
    assert lines[-1]["damaged"] == 1


def test_scrub_reports_and_deletes_nothing(bucket: Path) -> None:
    entry, data = segment(KEYS, 60, 80, 3)
    asyncio.run(DirectoryStore(bucket).put(KEYS.key(entry.name), (data,)))
    before = sorted(bucket.rglob("*"))
    result = tier("scrub", "--bucket", str(bucket))
    assert result.exit_code == 0
    assert f"{KEYS.key(entry.name)} ({len(data)} bytes): for the next scrub of its leader" in result.output
    assert "1 object," in result.output
    assert "nothing was deleted" in result.output
    (line,) = tier("scrub", "--bucket", str(bucket), "--json").output.splitlines()
    assert json.loads(line) == {"key": KEYS.key(entry.name), "size": len(data), "waitsFor": ""}
    assert sorted(bucket.rglob("*")) == before


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("ls", "--bucket", "s3://"), "names no bucket"),
        (("ls", "--endpoint-url", "http://x"), "needs --bucket s3://"),
        (("ls", "--cluster", "mine"), "is not a valid UUID"),
        (("frobnicate",), "frobnicate"),
    ],
)
def test_usage_errors_are_reported(arguments: tuple[str, ...], message: str) -> None:
    result = tier(*arguments)
    assert (result.exit_code, message in result.output) == (2, True), result.output


@pytest.fixture
def bucket_with_tails(bucket: Path) -> Path:
    async def fill() -> None:
        store = DirectoryStore(bucket)
        await put_point(store, 7, 60)
        await put_tail(store, 8, [piece(60, 70)])
        await put_tail(store, 9, [piece(70, 80)])

    asyncio.run(fill())
    return bucket


def test_ls_and_verify_show_the_time_of_the_last_tail(bucket_with_tails: Path) -> None:
    where = ("--bucket", str(bucket_with_tails))
    size = sum(path.stat().st_size for path in bucket_with_tails.rglob("*.batches"))
    chain = f"the restore point of 2023-11-14T22:31:10Z, and 2 tails ({size / 1024:.1f} KiB) up to 2023-11-14T22:31:30Z"
    assert tier("ls", *where).output.splitlines()[:2] == [f"cluster {OLD}", chain]
    (cluster,) = json.loads(tier("ls", *where, "--json").output)["clusters"]
    times = {"pointAtMs": time_of(7), "restorableAtMs": time_of(9)}
    assert cluster["tails"] == {**times, "count": 2, "bytes": size, "problem": "", "confirmed": True}
    result = tier("verify", *where, "--deep")
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-2] == f"cluster {OLD} has {chain}"
    (verified,) = json.loads(tier("verify", *where, "--json").output.splitlines()[-1])["chains"]
    assert (verified["cluster_id"], verified["restorable_at_ms"]) == (str(OLD), time_of(9))


def test_ls_and_verify_name_the_object_that_breaks_the_chain(bucket_with_tails: Path) -> None:
    key = name_of(8).batches_key(OLD, 0, 0)
    (bucket_with_tails / key).unlink()
    assert tier("ls", "--bucket", str(bucket_with_tails)).output.splitlines()[1:3] == [
        "the restore point of 2023-11-14T22:31:10Z, and no usable tail after it",
        f"later tails cannot be used: {key} is missing",
    ]
    result = tier("verify", "--bucket", str(bucket_with_tails))
    assert result.exit_code == 1
    assert f"{key} is missing" in result.output


def test_scrub_does_not_take_tails_for_leftovers(bucket_with_tails: Path) -> None:
    assert "/tails/" not in tier("scrub", "--bucket", str(bucket_with_tails), "--json").output


def test_the_purged_topics_of_years_do_not_bury_the_output(bucket: Path, tmp_path: Path) -> None:
    async def purge_topics() -> None:
        for number in range(3):
            keys = TopicKeys(OLD, f"scratch{number}", UUID(int=number + 1))
            await write_topic_manifest(DirectoryStore(bucket), keys, final_tombstone(keys))

    asyncio.run(purge_topics())
    restore = ("restore", "--from", str(OLD), "--data-dir", str(tmp_path / "new"), "--dry-run")
    for words in (("ls",), ("verify",), restore):
        result = tier(*words, "--bucket", str(bucket))
        assert result.exit_code == 0, result.output
        assert "scratch" not in result.output
    assert "3 purged topics" in tier("ls", "--bucket", str(bucket)).output
    assert tier("ls", "--bucket", str(bucket), "--json").output.count("scratch") == 3
    named = tier("ls", "--bucket", str(bucket), "--topic", "scratch0").output
    assert f"topic scratch0 ({UUID(int=1)}): purged" in named
