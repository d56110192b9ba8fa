"""Counts the rows that have an error, and finds their commonest cause, for warnings, logs and a Table's status.

| kind of row | `value` | `error` |
|---|---|---|
| whole | complete, or null for a tombstone | null |
| partial | has every field that fits | names a field that was left out, or a bad key or timestamp |
| failed | null, although the record has a value | says why |

An error may quote the record, and people who may read a log or a status may not be allowed to read the topic. So a
*cause* is only the part of an error that is known to have no value of a record. It may have the names of columns.
"""

import re
from collections import Counter
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

_MAX_CAUSES: Final = 100
"""How many causes are remembered between batches. The rarest ones are forgotten."""
_PREFIX: Final = re.compile(r"(key: )?(schema \d+ cannot decode it: )?")
_PATH: Final = r"""(?:[^:"']*(?::[^ :"']+)*: )?"""
_BEGINNINGS_WITHOUT_VALUES: Final = (
    r"it is not (valid JSON|UTF-8)",
    r"it (does not begin with a schema id|is nested too deeply|is larger than \d+ MiB)",
    r"it needs (more than [\d.]+ s of CPU time|too much memory or is nested too deeply)",
    r"the data is truncated, or was written with another schema",
    r"the registry (has no schema \d+|denies access)",
    r"schema \d+ (cannot be used|is not a version of [^,]+)",
    r"a decimal has more digits than its precision",
    _PATH + r"expected .*?(?=, not )",
    _PATH + r"the field .* is unknown; [^;]*",
    _PATH + r"(its type does not fit the column|a Timestamp is outside|the value is outside)[^;]*",
    r"value\b[^;]* (in the table|differs only in case)[^;]*",
)
_SAFE_BEGINNING: Final = re.compile("|".join(_BEGINNINGS_WITHOUT_VALUES))
_CAUSE_BY_PHRASE: Final = {
    "fields that the schema does not declare": "it has fields that the schema does not declare",
    "the end of the data": "bytes follow the end of the data",
    "is not a time of day": "a time is outside the day",
    "ms is out of range": "the record's timestamp is out of range",
}
"""The causes of errors that begin with a number from the record."""
_UNKNOWN_FIELD: Final = re.compile(r"the field .* is unknown;")
"""The name of an unknown field may be data, as in an object whose keys are user names."""
UNKNOWN_FIELD_CAUSE: Final = "a field is unknown;"
_OTHER_CAUSE: Final = "it does not have the expected format"


class ErrorRow(NamedTuple):
    """The position and the error of one row."""

    partition: int
    offset: int
    error: str


def first_error(rows: pa.RecordBatch, phrase: str = "") -> ErrorRow | None:
    """Return the first row whose error has this phrase, or None if there is none."""
    if rows["error"].null_count == len(rows):
        return None
    index = pc.match_substring(rows["error"], phrase).index(value=True).as_py()
    return None if index < 0 else ErrorRow(*(rows[name][index].as_py() for name in ErrorRow._fields))


class RowErrors:
    """The partial and failed rows among the rows that were added."""

    def __init__(self) -> None:
        self.partial = 0
        self.failed = 0
        self.causes: Counter[str] = Counter()

    @property
    def total(self) -> int:
        """The number of rows that have an error."""
        return self.partial + self.failed

    @property
    def commonest_cause(self) -> str | None:
        """The cause that most rows have, or None if no row has an error."""
        return max(self.causes, key=self.causes.__getitem__, default=None)

    def add(self, rows: pa.RecordBatch) -> None:
        """Count decoded rows of an export or a table."""
        if rows["error"].null_count == len(rows):
            return
        errors = rows["error"].drop_null()
        has_failed = rows["raw"].is_valid()
        if "value" in rows.schema.names:  # A table gets this column with its first decoded value.
            has_failed = pc.and_(has_failed, rows["value"].is_null())
        self.failed += has_failed.true_count
        self.partial += len(errors) - has_failed.true_count
        texts, counts = pc.value_counts(errors).flatten()
        for text, count in zip(texts.to_pylist(), counts.to_pylist(), strict=True):
            self.causes[cause_of(text)] += count
        self._forget_rare_causes()

    def update(self, other: RowErrors) -> None:
        """Add the rows that `other` has counted."""
        self.partial += other.partial
        self.failed += other.failed
        self.causes.update(other.causes)
        self._forget_rare_causes()

    def describe(self) -> str:
        """Return the counts and the commonest cause for a user. At least one row must have an error."""
        return f"{self.partial:,} partial and {self.failed:,} failed; the commonest cause: {self.commonest_cause}"

    def _forget_rare_causes(self) -> None:
        self.causes = Counter(dict(self.causes.most_common(_MAX_CAUSES)))


def cause_of(error: str) -> str:
    """Return a row's error without any value of the record."""
    prefix = _PREFIX.match(error)
    assert prefix is not None, "the pattern also matches an empty text"
    beginning = _SAFE_BEGINNING.match(error, prefix.end())
    if beginning is not None:
        return _UNKNOWN_FIELD.sub(UNKNOWN_FIELD_CAUSE, error[: beginning.end()])
    for phrase, cause in _CAUSE_BY_PHRASE.items():
        if phrase in error:
            return prefix[0] + cause
    return prefix[0] + _OTHER_CAUSE
