"""The Kafka compatibility pages, generated from the API table and the docstrings of the handler modules."""

import ast
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from docs.generators.markdown import ROOT, page, table

from strandline_broker.api.served_apis import SERVED_APIS
from strandline_protocol.apis import KAFKA_RANGES, ApiKey

HANDLERS: Final = ROOT / "broker" / "strandline_broker" / "api" / "handlers"

_TITLE: Final = re.compile(r"(?P<name>\w+) \(key (?P<key>\d+)\), versions? (?P<low>\d+)(?:-(?P<high>\d+))?")
_DIFFERENCES: Final = "Differences from Kafka:"
_NOTES: Final = "Version notes:"

_SOURCE: Final = "the docstrings in api/handlers"
_INTRODUCTION: Final = """\
Strandline implements the protocol of Apache Kafka 4.2. It supports an API either in exactly Kafka's versions or not at
all, because clients infer features from the version ranges in ApiVersions. [Differences from Kafka](api-differences.md)
describes the behavior of each API.

## APIs

The last column is the ACL that a client needs when [authorization](../guides/authorization.md) is enabled.
"""
_REMARKS: Final = """\
As in Kafka, ApiVersions lists Produce from version 0 although brokers reject versions 0 to 2, because older librdkafka
versions check for them before they enable compression (KAFKA-18659). There is no KRaft controller, so its APIs, such as
Vote and BrokerRegistration, do not exist.
"""


class Handler(NamedTuple):
    """The facts in the docstring of a handler module."""

    key: ApiKey
    min_version: int
    max_version: int
    differences: str
    version_notes: str


def read_handlers(folder: Path = HANDLERS) -> list[Handler]:
    """Parse the docstrings of the handler modules below `folder`, sorted by API key.

    A module whose docstring begins with `Name (key 0), versions 0-1` is a handler. Raises ValueError if the
    name does not match the key, or if two modules have the same key.
    """
    found: dict[ApiKey, Handler] = {}
    for path in sorted(folder.rglob("*.py")):
        text = ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or ""
        title = _TITLE.match(text)
        if title is None:
            continue
        key = ApiKey(int(title["key"]))
        if key.display_name != title["name"]:
            raise ValueError(f"{path.name}: key {key} is {key.display_name}, not {title['name']}")
        if key in found:
            raise ValueError(f"{path.name}: {key.display_name} has another handler")
        low = int(title["low"])
        high = int(title["high"] or low)
        found[key] = Handler(key, low, high, _paragraph(text, _DIFFERENCES), _paragraph(text, _NOTES))
    return [found[key] for key in sorted(found)]


def _paragraph(docstring: str, start: str) -> str:
    """Return the text after `start` in the paragraph that begins with it, or an empty string. It may end with a list."""
    for paragraph in docstring.split("\n\n"):
        if paragraph.startswith(start):
            text, *items = (" ".join(part.split()) for part in paragraph.removeprefix(start).split("\n- "))
            return "\n- ".join([text + "\n", *items]) if items else text
    return ""


def _permissions(key: ApiKey) -> str:
    return ", and ".join(" or ".join(map(str, alternatives)) for alternatives in SERVED_APIS[key].permissions)


def compatibility_page(handlers: Iterable[Handler]) -> str:
    """Return the table of Kafka's APIs with the supported versions and the required permissions."""
    served = {handler.key: _versions(handler.min_version, handler.max_version) for handler in handlers}
    rows = [
        (str(int(key)), key.display_name, versions, _permissions(key)) for key, versions in served.items()
    ]
    apis = table(("key", "API", "versions", "permission"), rows)
    missing = ", ".join(
        f"{api.key.display_name} ({int(api.key)})" for api in KAFKA_RANGES if api.key not in served
    )
    return page(
        "Kafka compatibility", _SOURCE, _INTRODUCTION, apis, f"**Not supported:** {missing}.", _REMARKS
    )


def differences_page(handlers: Iterable[Handler]) -> str:
    """Return the known differences from Kafka, by API."""
    blocks = [
        (
            "This page lists the known differences from Apache Kafka 4.2 for each [supported API](compatibility.md). "
            "A [differential test](../../tests/README.md) of Produce, Fetch, ListOffsets, OffsetCommit and topic "
            "settings permits "
            "only the differences in the bulleted lists."
        )
    ]
    for handler in handlers:
        text = handler.differences or "none known."
        blocks += [f"## {handler.key.display_name}", text[:1].upper() + text[1:]]
    return page("Differences from Kafka", _SOURCE, *blocks)


def versions_page(handlers: Iterable[Handler]) -> str:
    """Return the changes between the versions of each API."""
    rows = [
        (handler.key.display_name, handler.version_notes) for handler in handlers if handler.version_notes
    ]
    introduction = "This page summarizes how the versions of each [supported API](compatibility.md) differ."
    return page("API versions", _SOURCE, introduction, table(("API", "version notes"), rows))


def _versions(low: int, high: int) -> str:
    return str(low) if low == high else f"{low}-{high}"


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    handlers = read_handlers()
    return {
        "compatibility.md": compatibility_page(handlers),
        "api-differences.md": differences_page(handlers),
        "api-versions.md": versions_page(handlers),
    }
