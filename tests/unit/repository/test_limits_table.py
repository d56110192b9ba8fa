"""Compares the tables in docs/reference/limits.md with the code.

Each line of `data/limits.txt` has the path of a constant or dataclass field, and the first cell of its row. A row's default
is in human-readable form: `10,000`, `16 KiB`, `30 s`. Limits that are settings have no row, because the generated page of
settings lists them.
"""

from __future__ import annotations

import inspect
import re
from dataclasses import fields
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from strandline_broker.config.broker import BrokerConfig
from strandline_broker.net.limits import Limits

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "limits.md"
NAMES = Path(__file__).with_name("data") / "limits.txt"
UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
TIMES_MS = {"ms": 1, "s": 1_000, "min": 60_000, "h": 3_600_000}

NO_BOUNDS = {
    "max_requests_per_burst": "how work is shared out",
    "send_quantum_bytes": "how work is shared out",
    "receive_buffer_bytes": "one buffer for all",
    "request_memory_cache_bytes": "buffers that are kept for the next request",
    "frame_min_bytes_per_s": "part of the rows about half-arrived requests",
    "half_close_timeout_ms": "time for the last answers of who has gone",
    "certificate_check_interval_ms": "an interval",
}


def rows() -> list[tuple[str, str]]:
    """Return name and default of every row."""
    sections = PAGE.read_text(encoding="utf-8").split("\n## ")
    # The table of known limitations names no constants.
    lines = "\n".join(text for text in sections if not text.startswith("Known limitations\n")).splitlines()
    cells = [re.split(r"\s*\|\s*", line)[1:-1] for line in lines if line.startswith("| ")]
    assert all(len(row) == 3 for row in cells), "limit, default, at the limit"
    names = {limit: name for name, limit in (line.split(" ", 1) for line in NAMES.read_text().splitlines())}
    return [(names[limit], default) for limit, default, _ in cells if limit != "limit"]


def value_of(name: str) -> Any:
    """Return a constant, or the default of a field. Raises AttributeError, ImportError or KeyError if there is none."""
    module, _, attribute = name.rpartition(".")
    try:
        return getattr(import_module(module), attribute)
    except ModuleNotFoundError:
        module, _, owner = module.rpartition(".")
        found = getattr(import_module(module), owner)
        return {field.name: field.default for field in fields(found)}[attribute]


def read(text: str, name: str) -> float:
    """Return the number that people wrote, in the unit of `name`."""
    number, _, unit = text.replace(",", "").partition(" ")
    if unit in UNITS:
        return int(number) * UNITS[unit]
    if unit:
        milliseconds = float(number) * TIMES_MS[unit]
        return milliseconds if name.lower().endswith("_ms") else milliseconds / 1000
    return int(number)


@pytest.mark.parametrize(("name", "default"), rows())
def test_the_default_is_what_the_table_says(name: str, default: str) -> None:
    assert read(default, name) == value_of(name)


def test_every_network_limit_is_a_setting_or_has_a_row() -> None:
    named = {name for name, _ in rows()}
    settings = dict(re.findall(r"(\w+)=self\.(\w+)", inspect.getsource(BrokerConfig.net_limits)))
    missing = [
        field.name
        for field in fields(Limits)
        if field.name not in NO_BOUNDS
        and f"strandline_broker.net.limits.Limits.{field.name}" not in named
        and settings.get(field.name) not in {setting.name for setting in fields(BrokerConfig)}
    ]
    assert not missing
