"""Describes in words how long a setting keeps records, and which records a change deletes.

A retention limit is a bare number, so a wrong unit is easy to miss: 604800 is a week in seconds, but `retention.ms`
reads it as about 10 minutes. Commands therefore repeat each limit in words (`retention_notes`), and warn about the
records that a change would delete (`describe_loss`). This module only builds the sentences, and does no I/O.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from strandline_cli.topic_losses import Cause, Loss
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import duration_in_words, size

_LIMITS: Final = ("retention.ms", "retention.bytes", "local.retention.ms", "local.retention.bytes")
# A local limit with this value follows the limit of the whole topic.
_SAME_AS_TOTAL: Final = -2


def retention_notes(config: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each retention limit in `config`, such as `retention.ms=604800 is about 10 minutes`."""
    # Imported lazily, because most commands set no retention.
    from strandline_cluster.settings.topic_config import InvalidTopicConfig, parse_value

    for name in _LIMITS:
        if name not in config:
            continue
        try:
            limit = int(str(parse_value(name, config[name])))
        except InvalidTopicConfig:
            continue  # The command fails with a message that names the valid forms.
        yield f"{name}={config[name].strip()} is {limit_in_words(name, limit)}"


def limit_in_words(name: str, limit: int) -> str:
    """Return the value of a retention limit by age or by size, such as `7 days` or `1.0 GiB per partition`."""
    if limit == _SAME_AS_TOTAL:
        return f"the same as {name.removeprefix('local.')}"
    if limit < 0:
        return "unlimited"
    return duration_in_words(limit) if name.endswith(".ms") else f"{size(limit)} per partition"


def describe_loss(loss: Loss) -> str:
    """Return the warning for a loss."""
    hazard = loss.hazard
    match hazard.cause:
        case Cause.DELETION:
            effect = f"this deletes {_affected(loss)}"
        case Cause.AGE:
            effect = f"a retention of {duration_in_words(hazard.limit)} deletes {_affected(loss)}"
        case Cause.SIZE:
            effect = f"a retention of {size(hazard.limit)} per partition deletes {_affected(loss)}"
        case Cause.COMPACTION:
            effect = f"compaction removes records without a key and older values of a key, so it deletes {_affected(loss)}"
        case Cause.MOVED_KEYS:
            effect = (
                "more partitions move keys of this compacted topic to other partitions, where new values and "
                "tombstones do not replace the old values"
            )
    if hazard.cause is not Cause.DELETION and not loss.is_harmless:
        effect += "; this cannot be undone"
        if hazard.cause is not Cause.MOVED_KEYS:
            effect += ", but a versioned bucket may keep a copy (docs/guides/undo.md)"
    return f"topic/{hazard.topic}: {effect}"


def _affected(loss: Loss) -> str:
    """Return how many records a loss affects, as the object of a sentence, such as `about 20 of its 100 records`."""
    if loss.total is None:
        return "an unknown number of records"
    if loss.is_harmless:
        return "no existing record"
    records = plural(loss.total, "record", ",")
    if not loss.affected:
        return f"an unknown part of its {records}"
    if loss.affected >= loss.total:
        return "its only record" if loss.total == 1 else f"all {records}"
    if loss.is_partial:
        qualifier = "at least "
    elif loss.hazard.cause is Cause.SIZE:
        qualifier = "about "  # The count is estimated from the average size of a record.
    else:
        qualifier = ""
    return f"{qualifier}{loss.affected:,} of its {records}"
