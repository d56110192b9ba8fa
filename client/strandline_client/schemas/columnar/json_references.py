"""Resolves the `$ref` of a registered JSON Schema, within its own text and those of its references. No URL is fetched."""

import functools
import json
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote, urljoin

from strandline_client.schemas.model import Schema

if TYPE_CHECKING:
    from referencing import Registry


class Target(NamedTuple):
    """What a `$ref` names."""

    document: Any
    """The schema in which the `#` of further references is resolved."""
    part: Any
    """The subschema, or None if it was not found."""


class Documents:
    """The parsed texts of a schema and its references. An invalid text is None."""

    def __init__(self, schema: Schema) -> None:
        self.root = _parse_or_none(schema.text)
        self._references = {name: _parse_or_none(text) for name, text in schema.references}
        self._targets: dict[tuple[str, int], Target] = {}
        """The results of `by_uri`, by the reference and the `id` of its document."""

    def by_name(self, reference: str, document: Any) -> Target:
        """Resolve the name under which a reference is registered, and a JSON Pointer through objects."""
        name, _, pointer = reference.partition("#")
        if name:
            document = self._references.get(name)
        if pointer and not pointer.startswith("/"):
            return Target(document, None)  # The fragment names an anchor.
        part = document
        for step in pointer.split("/")[1:]:
            # A JSON Pointer escapes "/" as "~1" and "~" as "~0".
            key = unquote(step).replace("~1", "/").replace("~0", "~")
            part = part.get(key) if isinstance(part, dict) else None
        return Target(document, part)

    def by_uri(self, reference: str, document: Any) -> Target:
        """Resolve a reference as the specification does, with `$id`, relative URLs and anchors."""
        key = reference, id(document)
        if key not in self._targets:
            self._targets[key] = self._look_up(reference, document)
        return self._targets[key]

    def _look_up(self, reference: str, document: Any) -> Target:
        from referencing.exceptions import Unresolvable

        try:
            resolved = self._registry.resolver(self._uri_of(document)).lookup(reference)
            return Target(resolved.resolver.lookup("#").contents, resolved.contents)
        except Unresolvable, AttributeError, LookupError, TypeError, ValueError:
            return Target(document, None)  # The library raises the built-in errors for a malformed schema.

    def _uri_of(self, document: Any) -> str:
        name = next((name for name, other in self._references.items() if other is document), "")
        return str(urljoin(self.root.get("$id", ""), document.get("$id", name))).removesuffix("#")

    @functools.cached_property
    def _registry(self) -> Registry[Any]:
        from referencing import Registry
        from referencing.jsonschema import DRAFT7, specification_with

        registry: Registry[Any] = Registry()
        for name, document in [("", self.root), *self._references.items()]:
            if isinstance(document, dict):
                dialect = specification_with(document.get("$schema", ""), default=DRAFT7)
                resource = dialect.create_resource(document)
                registry = registry.with_resources([(name, resource), (self._uri_of(document), resource)])
        try:
            return registry.crawl()
        except AttributeError, TypeError, ValueError:
            return Registry()  # The schema is malformed. Otherwise each lookup would search all of it again.


def _parse_or_none(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return None
