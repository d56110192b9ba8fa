"""The subset of JSON Pointer (RFC 6901) and JSON Patch (RFC 6902) that cluster stores need. Pure.

Objects in the cluster store are changed with JSON patches. The Kubernetes API server applies a patch itself, and the
embedded stores use `apply` to get the same result. A *pointer* such as "/spec/partitions/0" names a value in a document,
and its *tokens* are the keys and array indexes between the slashes.

The module supports `add`, `replace`, `remove` and `test`. No caller uses `move` or `copy`.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final

import orjson

MISSING: Final = object()
"""The result of `resolve` for a path that does not exist. None would be JSON's null."""


class PatchError(ValueError):
    """The patch is malformed, or an operation's path does not exist."""


class FailedTestError(PatchError):
    """A `test` operation in the patch failed."""

    __test__ = False  # keeps pytest from collecting the class

    def __init__(self, path: str, expected: Any, actual: Any) -> None:
        super().__init__(f"test of {path} failed")
        self.path = path
        self.expected = expected
        self.actual = actual


def pointer(*tokens: str | int) -> str:
    """Return the JSON pointer of the given reference tokens, escaped."""
    return "".join("/" + str(token).replace("~", "~0").replace("/", "~1") for token in tokens)


@lru_cache(maxsize=1_024)  # thousands of patches use the same few paths
def parse(path: str) -> tuple[str, ...]:
    """Return the reference tokens of a JSON pointer. Raises PatchError."""
    if path == "":
        return ()
    if not path.startswith("/"):
        raise PatchError(f"{path!r} is not a JSON pointer")
    return tuple(token.replace("~1", "/").replace("~0", "~") for token in path[1:].split("/"))


def resolve(document: Any, path: str) -> Any:
    """Return the value at `path`, or `MISSING` if any part of the path does not exist."""
    return _resolve(document, parse(path))


def _resolve(document: Any, tokens: Iterable[str]) -> Any:
    value = document
    for token in tokens:
        if isinstance(value, dict):
            value = value.get(token, MISSING)
        elif isinstance(value, list):
            index = _index(token, len(value) - 1)
            value = MISSING if index is None else value[index]
        else:
            return MISSING
        if value is MISSING:
            return MISSING
    return value


def copied(value: Any) -> Any:
    """Return a deep copy made by a round trip through JSON. Raises PatchError."""
    try:
        return orjson.loads(orjson.dumps(value))
    except TypeError as error:
        raise PatchError(f"a value cannot be encoded as JSON: {error}") from error


def equal(a: Any, b: Any) -> bool:
    """Return whether two JSON values are equal. Unlike in Python, `true` does not equal 1."""
    if a is b:
        return True
    if isinstance(a, bool) or isinstance(b, bool):
        return False  # equal booleans are identical, which was tested above
    if isinstance(a, dict) and isinstance(b, dict):
        return a.keys() == b.keys() and all(equal(value, b[key]) for key, value in a.items())
    if isinstance(a, (list, tuple)) and isinstance(b, (list, tuple)):
        return len(a) == len(b) and all(map(equal, a, b, strict=True))
    return bool(a == b)


def failed_tests(document: Any, tests: Iterable[tuple[str, Any]]) -> list[tuple[str, Any, Any]]:
    """Return (pointer, expected, actual) for every test that fails. Raises PatchError for an invalid pointer.

    As in the API server's patch library, an expected None also matches a missing member, but only if its parent exists.
    """
    failed = []
    for path, expected in tests:
        actual = _resolve(document, parse(path))
        if actual is expected:
            continue  # the usual case, because epochs are small integers
        if actual is MISSING:
            if expected is not None or not _has_parent_object(document, path):
                failed.append((path, expected, None))
        elif not equal(actual, expected):
            failed.append((path, expected, actual))
    return failed


def _has_parent_object(document: Any, path: str) -> bool:
    return isinstance(_resolve(document, parse(path)[:-1]), dict)


def apply(document: Any, operations: Sequence[dict[str, Any]]) -> Any:
    """Return `document`, a parsed JSON value, with all operations applied.

    The argument is not modified. Raises PatchError, FailedTestError.
    """
    import jsonpatch  # Brokers on Kubernetes apply no patch themselves.

    result = copied(document)
    # Copy the operations, so that a value that appears twice in the patch is not aliased in the document.
    for operation in copied(operations):
        op, path = operation.get("op"), operation.get("path")
        if op not in ("add", "replace", "remove", "test") or not isinstance(path, str):
            raise PatchError(f"{operation!r} is not a supported operation (add, replace, remove, test)")
        if op != "remove" and "value" not in operation:
            raise PatchError(f"{op} of {path} has no value")
        if op == "test":
            # Unlike the API server, the library takes `true` for 1, and does not take a missing member for null.
            if failed := failed_tests(result, [(path, operation["value"])]):
                raise FailedTestError(*failed[0])
        elif not path:
            raise PatchError("the whole document cannot be patched")
        else:
            try:
                jsonpatch.apply_patch(result, [operation], in_place=True)
            except jsonpatch.JsonPatchException, jsonpatch.JsonPointerException, TypeError:
                # The library's message can quote the document, which may be a Secret.
                raise PatchError(f"cannot {op} {path}: the path does not exist") from None
    return result


@lru_cache(maxsize=1_024)
def _index(token: str, last: int) -> int | None:
    """Return an array index in [0, last], or None. RFC 6901 allows neither signs nor leading zeros."""
    is_number = token.isascii() and token.isdigit()
    has_leading_zero = len(token) > 1 and token[0] == "0"
    if not is_number or has_leading_zero:
        return None
    index = int(token)
    return index if index <= last else None
