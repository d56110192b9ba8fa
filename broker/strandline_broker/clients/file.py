"""The file in which a broker keeps its client history (docs/formats.md#client-history).

The file consists of lines with checksums. A line has either the `Observation` or one topic, and replaces any earlier line
about the same subject. A broker can therefore save one topic by appending a line.

A broker does not save every use. A topic's line instead has a *reservation*, a time up to which the broker may serve the
topic without saving it again. After a kill, the topic counts as used until that time.
"""

import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import orjson

from strandline_broker.clients.gaps import Observation
from strandline_broker.clients.history import TopicHistory, decode_row, encode_row
from strandline_broker.seams.disk import Disk

FILE: Final = "client-history"
_VERSION: Final = 1


@dataclass(slots=True)
class Saved:
    """The content of a file."""

    observation: Observation | None = None
    topics: dict[bytes, TopicHistory] = field(default_factory=dict)
    is_damaged: bool = False
    """Whether some lines could not be read. The other fields have the intact lines."""


def _line(fields: Mapping[str, Any]) -> bytes:
    content = orjson.dumps(fields)
    return b"%08x %s\n" % (zlib.crc32(content), content)


def observation_line(observation: Observation) -> bytes:
    """Encode an observation."""
    return _line(
        {
            "version": _VERSION,
            "startedMs": observation.started_ms,
            "gapMs": observation.gap_ms,
            "generations": sorted(observation.generations.items()),
        }
    )


def topic_line(topic_id: bytes, topic: TopicHistory, reserved_ms: int) -> bytes:
    """Encode a topic's history. `reserved_ms` is its reservation, or 0."""
    rows = [encode_row(client, row) for client, row in topic.rows.items()]
    return _line(
        {"topicId": topic_id.hex(), "usedMs": topic.used_ms, "reservedMs": reserved_ms, "rows": rows}
    )


def decode(data: bytes, now_ms: int) -> Saved:
    """Return what the intact lines of a file say."""
    saved = Saved()
    for line in data.splitlines():
        try:
            _apply_line(saved, line, now_ms)
        except ValueError, TypeError, KeyError:
            saved.is_damaged = True
    return saved


def _apply_line(saved: Saved, line: bytes, now_ms: int) -> None:
    checksum, _, content = line.partition(b" ")
    if checksum != b"%08x" % zlib.crc32(content):
        raise ValueError("wrong checksum")
    fields = orjson.loads(content)
    if "topicId" in fields:
        used_ms = max(int(fields["usedMs"]), min(int(fields["reservedMs"]), now_ms))
        rows = dict(map(decode_row, fields["rows"]))
        saved.topics[bytes.fromhex(fields["topicId"])] = TopicHistory(used_ms, rows)
    elif fields["version"] == _VERSION:
        generations = {int(broker_id): int(generation) for broker_id, generation in fields["generations"]}
        saved.observation = Observation(int(fields["startedMs"]), int(fields["gapMs"]), generations)
    else:
        raise ValueError("unknown version")


def load(disk: Disk, now_ms: int) -> Saved:
    """Read the file. A missing file is empty, and an unreadable file is damaged. Blocks."""
    try:
        return decode(disk.read_bytes(FILE), now_ms)
    except FileNotFoundError:
        return Saved()
    except OSError:
        return Saved(is_damaged=True)


def replace(disk: Disk, lines: Sequence[bytes]) -> None:
    """Replace the file durably. Blocks. Raises OSError."""
    disk.write_atomic(FILE, b"".join(lines))


def append(disk: Disk, lines: Sequence[bytes]) -> None:
    """Add lines to the file durably. Blocks. Raises OSError."""
    file = disk.open(FILE)
    try:
        file.append([b"".join(lines)])
        file.datasync()
    finally:
        file.close()


def remove(disk: Disk) -> None:
    """Remove the file durably, if it exists. Blocks. Raises OSError."""
    if disk.exists(FILE):
        disk.remove(FILE)
        disk.sync_dir("")
