"""Gives the cells of a CSV row the types of a schema. It runs in the worker process.

A cell is text, and has up to three *readings*. The first reading that its field accepts is used, so `007` stays text in a
string field, and becomes 7 in an integer field.

    cell       readings
    007        "007", 7
    TRUE       "TRUE", true
    [1, 2]     "[1, 2]", [1, 2]
    (empty)    "", null, no field at all, so that the schema's default applies
"""

import contextlib
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from strandline_client import exact_json
from strandline_client.schemas.model import Format

_ABSENT: Final = object()
_BOOLEANS: Final = {"true": True, "false": False}
_NUMBER: Final = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d{1,4})?", re.ASCII)


def encode_cells(schema: Format, text: bytes, message: str) -> bytes:
    """Like `Format.encode`, for a JSON object of cells. If no reading of a cell fits, the error concerns the last."""
    readings = {name: _readings(cell) for name, cell in exact_json.loads(text).items()}
    while undecided := {name for name, values in readings.items() if len(values) > 1}:
        mistyped = schema.mistyped_fields(_first_readings(readings), undecided, message)
        if not mistyped:
            break
        for name in mistyped:
            del readings[name][0]
    return schema.encode(exact_json.dumps(_first_readings(readings)), message)


def _first_readings(readings: Mapping[str, list[Any]]) -> dict[str, Any]:
    return {name: values[0] for name, values in readings.items() if values[0] is not _ABSENT}


def _readings(cell: str) -> list[Any]:
    content = cell.strip()
    if not content:
        return [cell, None, _ABSENT]
    if content.lower() in _BOOLEANS:
        return [cell, _BOOLEANS[content.lower()]]
    if _NUMBER.fullmatch(content):
        # Decimal removes the plus sign and the leading zeros, which JSON forbids, and keeps all other digits.
        notation = "E" if "e" in content.lower() else "f"
        return [cell, exact_json.Number(format(Decimal(content), notation))]
    if content.startswith(("[", "{")):
        with contextlib.suppress(ValueError):
            return [cell, exact_json.loads(content.encode(), unique_names=True)]
    return [cell]
