"""Parses and validates the spec of a Mirror, which tells the copier what to copy from the source cluster.

The manifest comes from a file or from the Kubernetes resource. Its spec selects names with lists of *selectors*:

    topics: [{prefix: shop.}, {name: orders}]    # the topics to copy
    groups: [{prefix: ""}]                       # the groups whose offsets are copied; here, all
    acls: true                                   # also copy the ACLs for these names
    promote: [{name: orders}]                    # stop copying this topic, and open it to producers

`strandline topics copy` uses the same copier. It has no manifest, and builds a `MirrorSpec` with a `TopicCopy` instead.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

# The fields that a spec may have. Only the operator reads `clusterRef`, `source` and `target`.
_FIELDS: Final = ("clusterRef", "source", "target", "topics", "groups", "acls", "promote")
MAX_SELECTORS: Final = 1000
"""The maximum length of each list of selectors."""


class SpecError(ValueError):
    """The manifest is not a valid Mirror. The message names the field."""


class Selector(NamedTuple):
    """One name, or all names with a prefix. The empty prefix selects every name."""

    text: str
    is_prefix: bool = False
    force: bool = False
    """Only in `promote`: promote even if records are lost."""

    def matches(self, name: str) -> bool:
        """Return whether the selector selects the name."""
        return name.startswith(self.text) if self.is_prefix else name == self.text


def selects(selectors: Iterable[Selector], name: str) -> bool:
    """Return whether any of the selectors selects the name."""
    return any(selector.matches(name) for selector in selectors)


@dataclass(frozen=True)
class TopicCopy:
    """The additional parameters of `strandline topics copy`.

    An ordinary mirror keeps a topic's name and follows the source until it is promoted. A topic copy can have another
    name, stops at fixed offsets, and is promoted only when it has reached them.
    """

    name: str
    """The name of the new topic."""
    ends: Mapping[int, int]
    """The first offset that is not copied, for every partition. Ends that an earlier run has stored take precedence."""
    groups: Mapping[str, str] = field(default_factory=dict)
    """The new name of each group whose offsets are copied."""
    settings: Mapping[str, str] = field(default_factory=dict)
    """Topic settings that replace those of the source."""
    starts: Mapping[int, int] = field(default_factory=dict)
    """The source's log start offsets when the copy was planned. The copy stalls if records after them are deleted."""
    allow_incomplete: bool = False
    """Whether the copy may lack tombstones that compaction has removed, and oldest records that are unavailable."""
    restored_id: str = ""
    """See `CopyRequest.restored_id`."""


@dataclass(frozen=True)
class MirrorSpec:
    """The fields of a Mirror that the copier uses."""

    topics: tuple[Selector, ...]
    groups: tuple[Selector, ...] = ()
    acls: bool = False
    promote: tuple[Selector, ...] = ()
    copy: TopicCopy | None = None
    """Set by `strandline topics copy`, together with one name in `topics`."""

    @classmethod
    def from_manifest(cls, manifest: object) -> MirrorSpec:
        """Parse a whole Mirror object. Raises SpecError."""
        if not isinstance(manifest, Mapping) or manifest.get("kind") != "Mirror":
            raise SpecError("kind: expected a manifest with `kind: Mirror`")
        spec = manifest.get("spec")
        if not isinstance(spec, Mapping):
            raise SpecError("spec: expected a mapping with `topics`")
        _reject_unknown("spec", spec, _FIELDS)
        topics = _selectors(spec, "topics")
        if not topics:
            raise SpecError("spec.topics: select a topic, as in [{prefix: shop.}] or [{name: orders}]")
        return cls(
            topics, _selectors(spec, "groups"), _flag("spec", spec, "acls"), _selectors(spec, "promote")
        )


def _reject_unknown(path: str, fields: Mapping[Any, Any], known: tuple[str, ...]) -> None:
    for name in fields:
        if name not in known:
            raise SpecError(f"{path}.{name}: unknown field; the fields are {', '.join(known)}")


def _flag(path: str, fields: Mapping[str, Any], name: str) -> bool:
    """Return an optional boolean field, which defaults to False. `path` locates `fields` in the error message."""
    value = fields.get(name)
    if value is not None and not isinstance(value, bool):
        raise SpecError(f"{path}.{name}: expected true or false, without quotes")
    return bool(value)


def _selectors(spec: Mapping[str, Any], name: str) -> tuple[Selector, ...]:
    entries = spec.get(name) or []
    if not isinstance(entries, list) or len(entries) > MAX_SELECTORS:
        raise SpecError(f"spec.{name}: expected a list of at most {MAX_SELECTORS} entries")
    return tuple(_selector(name, index, entry) for index, entry in enumerate(entries))


def _selector(list_name: str, index: int, entry: object) -> Selector:
    """Parse one entry of `spec.topics`, `spec.groups` or `spec.promote`."""
    path = f"spec.{list_name}[{index}]"
    if not isinstance(entry, Mapping) or ("name" in entry) == ("prefix" in entry):
        raise SpecError(f"{path}: expected either {{name: NAME}} or {{prefix: PREFIX}}")
    known = ("name", "prefix", "force") if list_name == "promote" else ("name", "prefix")
    _reject_unknown(path, entry, known)
    kind = "name" if "name" in entry else "prefix"
    text = entry[kind]
    if not isinstance(text, str) or (kind == "name" and not text):
        raise SpecError(f"{path}.{kind}: expected text; put a number in quotes")
    # A `*` is probably meant as a wildcard, which would silently select nothing. A group id may really contain `*`, so
    # for groups only a trailing one is rejected.
    if text.endswith("*") or ("*" in text and list_name != "groups"):
        raise SpecError(f'{path}.{kind}: patterns are not supported; {{prefix: ""}} selects all names')
    return Selector(text, is_prefix=kind == "prefix", force=_flag(path, entry, "force"))
