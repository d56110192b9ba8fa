"""`S3History.versions` on servers whose pages are not in the order of the keys."""

import asyncio
from datetime import UTC, datetime

import pytest

from strandline_tiered.stores.object_store import CorruptResponse
from strandline_tiered.stores.s3_client import S3Config
from strandline_tiered.stores.s3_history import S3History
from strandline_tiered.stores.s3_store import S3Store

# Point 2 was abandoned, so it has only a part.
KEYS = [
    "id/cluster/1.cluster",
    "id/points/1.point",
    "id/points/1/0.part",
    "id/points/1/1.part",
    "id/points/2/0.part",
    "id/points/3.point",
    "id/points/3/0.part",
    "id/topics/t/0/1.seg",
]


def entries_of(key):
    """Return the delete marker and the version of a key."""
    time = datetime(2026, 1, 1, tzinfo=UTC)
    return [
        {"Key": key, "VersionId": "1", "LastModified": time, "IsLatest": True},
        {"Key": key, "VersionId": "2", "LastModified": time, "Size": 1},
    ]


def position(entry):
    return entry["Key"], entry["VersionId"]


def response_of(entries, *, is_truncated):
    response = {
        "Versions": [entry for entry in entries if "Size" in entry],
        "DeleteMarkers": [entry for entry in entries if "Size" not in entry],
        "IsTruncated": is_truncated,
    }
    if is_truncated:
        response["NextKeyMarker"], response["NextVersionIdMarker"] = position(entries[-1])
    return response


async def walk_directories(_operation, **request):
    """Respond like SeaweedFS, which collects one entry more than a page, and sorts only those."""
    marker = request.get("KeyMarker", ""), request.get("VersionIdMarker", "~")
    keys = sorted((key for key in KEYS if key.startswith(request["Prefix"])), key=lambda key: key.split("/"))
    remaining = [entry for key in keys for entry in entries_of(key) if position(entry) > marker]
    size = request["MaxKeys"]
    return response_of(sorted(remaining[: size + 1], key=position)[:size], is_truncated=len(remaining) > size)


def list_versions(respond, page_size, prefix="id/", after=""):
    async def collect():
        config = S3Config("bucket")
        history = S3History(S3Store(config), config, page_size=page_size)
        history._call = respond
        return [
            (versions[0].key, [version.is_delete_marker for version in versions])
            async for versions in history.versions(prefix, after=after)
        ]

    return asyncio.run(collect())


@pytest.mark.parametrize("page_size", range(1, 17))
@pytest.mark.parametrize(
    ("prefix", "after"), [("id/", ""), ("id/", "id/points/1.point"), ("id/points/1/", "")]
)
def test_a_page_that_ends_at_a_part_does_not_skip_its_point(page_size, prefix, after):
    wanted = [(key, [False, True]) for key in KEYS if key.startswith(prefix) and key > after]
    assert list_versions(walk_directories, page_size, prefix, after) == wanted


def test_a_key_that_arrives_too_late_stops_the_listing():
    pages = [
        response_of([*entries_of("id/b"), *entries_of("id/c")], is_truncated=True),
        response_of(entries_of("id/a"), is_truncated=False),
    ]

    async def respond(_operation, **_request):
        return pages.pop(0)

    with pytest.raises(CorruptResponse, match="id/a out of order"):
        list_versions(respond, 4)
