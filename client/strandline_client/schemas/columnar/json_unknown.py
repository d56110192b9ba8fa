"""Finds the fields of parsed JSON that a shape lacks.

Arrow's parser can skip such fields, but does not report them. Once a producer has added a field, every record has it,
so the search must be fast. It visits only objects and arrays, and stops at the first unknown field.
"""

import functools
from collections.abc import Callable
from typing import Any, Final

from strandline_client.schemas.columnar.shapes import ListOf, MapOf, Record, Scalar, Shape, Union
from strandline_client.schemas.model import reason_of
from strandline_client.schemas.scalars import mismatch

ADVICE: Final = "pass a schema that has it"
"""The end of the error. A Table replaces it with its own advice."""

Find = Callable[[Any], str | None]
"""Returns the error for a value's first unknown field, or None if it has none. The value may have any JSON type."""


def finder(shape: Shape, path: str = "") -> Find:
    """Return the function that searches the values at `path`."""
    if isinstance(shape, Record):
        return _record_finder(shape, path)
    if isinstance(shape, ListOf) and not isinstance(shape.item, Scalar):
        return _item_finder(list, finder(shape.item, f"{path}.*"))
    if isinstance(shape, MapOf) and not isinstance(shape.value, Scalar):
        return _item_finder(dict, finder(shape.value, f"{path}.*"))
    if isinstance(shape, Union):
        return functools.partial(
            _find_in_branches, [finder(branch, path) for branch in shape.fields.values()]
        )
    return lambda _: None


def _record_finder(shape: Record, path: str) -> Find:
    names = frozenset(shape.fields)
    nested = [
        (name, finder(field, f"{path}.{name}"))
        for name, field in shape.fields.items()
        if not isinstance(field, Scalar)
    ]

    def find(value: Any) -> str | None:
        if type(value) is not dict:
            return None
        for name in value:
            if name not in names:
                return _error(path, name[:60])
        for name, find_inside in nested:
            if error := find_inside(value.get(name)):
                return error
        return None

    return find


def _item_finder(collection_type: type[Any], find_inside: Find) -> Find:
    def find(value: Any) -> str | None:
        if type(value) is not collection_type:
            return None
        items = value.values() if collection_type is dict else value
        for item in items:
            if error := find_inside(item):
                return error
        return None

    return find


def _find_in_branches(branches: list[Find], value: Any) -> str | None:
    for find in branches:
        if error := find(value):
            return error
    return None


@functools.lru_cache(maxsize=1000)
def _error(path: str, name: str) -> str:
    return reason_of(mismatch(path, f"the field {name!r} is unknown; {ADVICE}"))
