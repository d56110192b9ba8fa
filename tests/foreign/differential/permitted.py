"""The differences from Kafka that the differential test permits.

Each rule is named by the beginning of a list item in docs/reference/api-differences.md, which gives the reason.
"""

import re
from collections.abc import Callable
from typing import Any, NamedTuple


class Difference(NamedTuple):
    """Two responses to one request. Each begins with the name of its error code. `message` is Strandline's."""

    case: str
    kafka: tuple[Any, ...]
    ours: tuple[Any, ...]
    message: str

    def has_errors(self, kafka: str, *ours: str) -> bool:
        return self.kafka[0] == kafka and self.ours[0] in ours


def _is_unreadable(difference: Difference) -> bool:
    return difference.has_errors("UNKNOWN_SERVER_ERROR", "INVALID_RECORD", "UNSUPPORTED_COMPRESSION_TYPE")


def _has_wrong_size(difference: Difference) -> bool:
    is_altered = re.search(r"(record size|mutation).*, (GZIP|SNAPPY|LZ4|ZSTD)$", difference.case)
    return bool(is_altered and re.search("malformed records: .*(size|truncated|exceeds)", difference.message))


def _is_respelled(difference: Difference) -> bool:
    if not difference.has_errors("NONE", "NONE"):
        return False
    kafka, ours = (
        [text.replace(" ", "").lower().removeprefix("+").removesuffix(".0") for text in values]
        for _, values in (difference.kafka, difference.ours)
    )
    return kafka == ours


def _ends_earlier(difference: Difference) -> bool:
    if not difference.has_errors("NONE", "NONE"):
        return False
    *kafka_offsets, kafka_batches = difference.kafka[1]
    *our_offsets, our_batches = difference.ours[1]
    return (
        kafka_offsets == our_offsets
        and bool(our_batches)
        and our_batches == kafka_batches[: len(our_batches)]
    )


def _only_we_accept(case_pattern: str, kafka_error: str) -> Rule:
    return lambda difference: (
        difference.has_errors(kafka_error, "NONE") and bool(re.search(case_pattern, difference.case))
    )


def _we_reject(case_pattern: str, message: str) -> Rule:
    return lambda difference: message in difference.message and bool(re.search(case_pattern, difference.case))


_UNSET_DEAD_LETTERS = Difference(
    "errors.deadletterqueue.group.enable=None", ("NONE", ["false"]), ("NONE", []), ""
)
Rule = Callable[[Difference], bool]
PERMITTED: dict[str, dict[str, Rule]] = {
    "Produce": {
        "An unreadable batch": _is_unreadable,
        "Wrong offset deltas": _we_reject("offset|mutation", "offset delta of a record"),
        "A wrong record size": _has_wrong_size,
        "A varint with more bits": _we_reject("bits beyond|mutation", "too many bits"),
        "Bytes after the batch": _we_reject("bytes after the batch", "exactly one"),
        "Recompression accepts negative": _only_we_accept(
            "^converted: .*(negative|producer id -|mutation)", "UNKNOWN_SERVER_ERROR"
        ),
    },
    "Fetch": {
        "A response may end": _ends_earlier,
        "A negative size limit": _only_we_accept("-1 (and|at)", "UNKNOWN_SERVER_ERROR"),
    },
    "ListOffsets": {},
    "OffsetCommit": {},
    "OffsetFetch": {},
    "CreateTopics": {
        "`min.insync.replicas` must not exceed": _we_reject("^min.insync", "above the replication factor"),
        "Times and sizes may have units": _only_we_accept("ms=7d$", "INVALID_CONFIG"),
        "Values are returned in their canonical form": _is_respelled,
        "`remote.storage.enable=true`": _only_we_accept("^remote.storage.enable=true", "INVALID_CONFIG"),
        "`errors.deadletterqueue.group.enable`": lambda difference: difference == _UNSET_DEAD_LETTERS,
    },
}
