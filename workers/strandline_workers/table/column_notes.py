"""What the writer must remember about a column besides its name and type.

An Iceberg type does not show whether a struct is a record or a union, or whether a string is JSON text. A later schema
could therefore change a column's meaning unnoticed. The writer keeps such facts at the end of the column's comment, so
that they are committed together with the column:

    The amount in cents. strandline:{"identities":["shop.Order#3"]}

A column may lack its notes, because an engine can replace a comment. The next record with that field adds them again,
except that a JSON Schema cannot show whether the earlier strings have quotes.
"""

import functools
import json
from enum import StrEnum
from typing import Final, NamedTuple

from pyiceberg.types import IcebergType, NestedField, StructType

_MARKER: Final = "strandline:"
_MAX_ENTRIES: Final = 100
"""The limit for each list in the notes."""


class Content(StrEnum):
    """What a column holds. For a list or a map, this describes the innermost items."""

    TEXT = "text"
    """Strings from JSON, without their quotes."""
    JSON = "json"
    TIME = "time"
    """Times of day as text."""
    UNION = "union"


class Notes(NamedTuple):
    """The notes of one column."""

    name: str | None = None
    """The field's name in the records, if the column could not have that name."""
    content: Content | None = None
    records: tuple[str, ...] = ()
    """The names of the records whose fields are directly in this struct."""
    identities: tuple[str, ...] = ()
    """The Protobuf numbers and Avro aliases of the field. See `Origin.identities`."""
    reused_in: tuple[str, ...] = ()
    """The full names of the Avro records in which this field has shared a name or an alias with another field."""
    branches: tuple[str, ...] = ()
    """The columns of this struct that are branches of a union, if the struct also has the fields of a record."""
    parent_records: tuple[str, ...] = ()
    """The `records` of the column `value`, if its own comment has no room for them. See `value_notes`."""
    parent_branches: tuple[str, ...] = ()
    """The same for its `branches`."""


def extended(entries: tuple[str, ...], additions: set[str]) -> tuple[str, ...]:
    """Return a list of the notes with further entries, as far as the limit allows."""
    return (*entries, *sorted(additions.difference(entries)))[:_MAX_ENTRIES]


class Column(NamedTuple):
    """A column at any depth, or the items of a list or a map."""

    type: IcebergType | None = None
    """None if the table lacks the column."""
    notes: Notes = Notes()
    comment: str = ""
    """The part of the comment that users have written."""

    @classmethod
    def of(cls, field: NestedField) -> Column:
        """Return a field of the table's schema as a column."""
        return cls(field.field_type, *_parse(field.doc or ""))

    def children(self) -> dict[str, Column]:
        """Return the columns of a struct by their names. Other types have none."""
        fields = self.type.fields if isinstance(self.type, StructType) else ()
        return {field.name: Column.of(field) for field in fields}

    def comment_with(self, notes: Notes) -> str:
        """Return the whole comment for new notes."""
        entries = {name: value for name, value in notes._asdict().items() if value}
        if not entries:
            return self.comment
        return f"{self.comment} {_MARKER}{json.dumps(entries, separators=(',', ':'))}".lstrip()


@functools.lru_cache(maxsize=10_000)
def _parse(text: str) -> tuple[Notes, str]:
    """Split a comment into the notes and the rest. Text that only resembles notes belongs to the rest."""
    before, _, tail = text.rpartition(_MARKER + "{")
    try:
        entries, end = json.JSONDecoder().raw_decode("{" + tail)
        notes = Notes(
            name=str(entries["name"]) if "name" in entries else None,
            content=Content(entries["content"]) if "content" in entries else None,
            records=tuple(map(str, entries.get("records", ()))),
            identities=tuple(map(str, entries.get("identities", ()))),
            reused_in=tuple(map(str, entries.get("reused_in", ()))),
            branches=tuple(map(str, entries.get("branches", ()))),
            parent_records=tuple(map(str, entries.get("parent_records", ()))),
            parent_branches=tuple(map(str, entries.get("parent_branches", ()))),
        )
    except ValueError, TypeError:
        return Notes(), text
    return notes, before.rstrip() + tail[end - 1 :]
