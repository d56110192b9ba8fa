"""Describes the differences between schemas that a merged column hides, so that a read can warn about them."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from strandline_client.schemas.columnar import shapes
from strandline_client.schemas.columnar.shapes import ListOf, MapOf, Record, Shape, Union


def describe(versions: Sequence[Shape], merged: Shape, path: str) -> Iterator[str]:
    """Yield a warning for types with different full names that share a struct, and for each renamed field."""
    if isinstance(merged, Union):
        for label, branch in merged.fields.items():
            branches = [shapes.branches_of(version).get(label, shapes.NULL) for version in versions]
            yield from describe(branches, branch, f"{path}.{label}")
    elif isinstance(merged, ListOf):
        items = [version.item for version in versions if isinstance(version, ListOf)]
        yield from describe(items, merged.item, path)
    elif isinstance(merged, MapOf):
        values = [version.value for version in versions if isinstance(version, MapOf)]
        yield from describe(values, merged.value, path)
    elif isinstance(merged, Record):
        records = [version for version in versions if isinstance(version, Record)]
        yield from _describe_records(records, path)
        for name, field in merged.fields.items():
            fields = [record.fields[name] for record in records if name in record.fields]
            yield from describe(fields, field, f"{path}.{name}")


def _describe_records(records: Sequence[Record], path: str) -> Iterator[str]:
    full_names = sorted({record.origin.full_name for record in records} - {""})
    if len(full_names) > 1:
        yield f"{path} unites the types {' and '.join(full_names)}, so a row does not show which one it has"
    names_by_identity: dict[str, set[str]] = defaultdict(set)
    for record in records:
        for name in record.fields:
            for identity in record.origin.identities(name):
                names_by_identity[identity].add(f"{path}.{name}")
    renamings = {", ".join(sorted(names)) for names in names_by_identity.values() if len(names) > 1}
    for names in sorted(renamings):
        yield f"a schema has renamed a field, and each name has only its own records; query coalesce({names})"
